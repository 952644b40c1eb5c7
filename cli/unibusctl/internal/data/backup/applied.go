package backup

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// appliedPart has the files from which the cluster was installed, so that it can be installed again after the loss of all nodes.
const appliedPart = "applied"

func appliedSources(files map[string][]byte, at time.Time) []partSource {
	if len(files) == 0 {
		return nil
	}
	return []partSource{{appliedPart, "", at, func(emit func(stream.Record) error) (stream.Extent, error) {
		for i, name := range slices.Sorted(maps.Keys(files)) {
			record := stream.Record{Key: name, Revision: uint64(i + 1), At: at, Value: append([]byte{}, files[name]...)}
			if err := emit(record); err != nil {
				return stream.Extent{}, err
			}
		}
		return stream.Extent{}, nil
	}}}
}

// Applied returns the nodes.env and nats.conf that were last applied to the node that has made the backup, or nil. After Overlay
// they are those of the state backup, if it has them. Any node can sign a backup, so a person must check them before their use.
func (r *Restorable) Applied() map[string][]byte { return r.applied }
