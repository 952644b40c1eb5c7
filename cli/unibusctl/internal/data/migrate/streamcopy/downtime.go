package streamcopy

import (
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// copyTime is how long the copy of one stream took, not counting the wait for other streams.
type copyTime struct {
	Transfer    time.Duration `json:"transfer"`
	Replication time.Duration `json:"replication"`
}

// estimateDowntime estimates how long a final run will take if every stream has to be copied again. It returns 0 unless
// this run is a rehearsal, and all its streams have inactive copies. The estimate uses the recorded time of each
// stream's last copy. elapsed, the duration of this run, is only a lower bound, because a repeated rehearsal copies
// only what has changed.
func (r *run) estimateDowntime(elapsed time.Duration) time.Duration {
	for _, j := range r.jobs {
		if r.Final || !j.hasSucceeded() || j.record == nil || j.record.IsActive {
			return 0
		}
	}

	// The waves run one after another: first the streams that others mirror or source, and then those others.
	var total time.Duration
	for _, wave := range streamio.InWaves(r.jobs, (*job).readsFrom) {
		var longest, largeTransfers, allTransfers, allWork time.Duration
		for _, j := range wave {
			took := j.record.Took
			if len(j.old.Config.Sources) > 0 { // the final run reads it twice, to find its positions
				took.Transfer *= 2
			}
			longest = max(longest, took.Transfer+took.Replication)
			if j.isLarge() {
				largeTransfers += took.Transfer
			}
			allTransfers += took.Transfer
			allWork += took.Transfer + took.Replication
		}

		// A wave takes as long as its tightest bottleneck: the slowest stream, the large streams (which are transferred
		// one at a time), the limit on concurrent transfers, or the limit on streams in progress.
		total += max(longest, largeTransfers, allTransfers/maxConcurrentTransfers, allWork/streamio.MaxConcurrentStreams)
	}
	return max(total, elapsed)
}
