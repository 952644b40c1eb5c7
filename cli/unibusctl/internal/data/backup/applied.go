package backup

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// appliedPart is the backup part with the configuration files from which the cluster was installed. They allow it to be
// installed again after all nodes are lost.
const appliedPart = "applied"

// appliedSources returns the backup part that stores the configuration files from which the cluster was installed, one
// per record, or nil if there are none. at is the time given to the part and its records.
func appliedSources(files map[string][]byte, at time.Time) []partSource {
	if len(files) == 0 {
		return nil
	}

	return []partSource{{appliedPart, "" /* no stream */, at, func(emit func(stream.Record) error) (stream.Extent, error) {
		for i, name := range slices.Sorted(maps.Keys(files)) {
			// The value must not be nil, which would mean a deleted record.
			record := stream.Record{Key: name, Revision: uint64(i + 1), At: at, Value: append([]byte{}, files[name]...)}
			if err := emit(record); err != nil {
				return stream.Extent{}, err
			}
		}
		return stream.Extent{}, nil // an extent is needed only for a room's messages
	}}}
}

// Applied returns the nodes.env and nats.conf that were last applied to the node that made the backup, or nil. After
// Overlay, they come from the state backup, if it has them. Any node can sign a backup, so a person must check the
// files before using them.
func (r *Restorable) Applied() map[string][]byte { return r.applied }
