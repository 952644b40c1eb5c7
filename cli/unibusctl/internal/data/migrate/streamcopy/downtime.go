package streamcopy

import (
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// copyTime is how long the copy of one stream has taken, without its wait for others.
type copyTime struct {
	Transfer    time.Duration `json:"transfer"`
	Replication time.Duration `json:"replication"`
}

// estimateDowntime returns how long a final run takes if every stream has changed, or 0 unless all are rehearsed. elapsed, the time of
// this run, is not enough, because a repeated rehearsal copies only what is left.
func (r *run) estimateDowntime(elapsed time.Duration) time.Duration {
	for _, j := range r.jobs {
		if r.Final || !j.isDone() || j.record == nil || j.record.IsActive {
			return 0
		}
	}
	var sum time.Duration
	for _, wave := range streamio.InWaves(r.jobs, (*job).readsFrom) {
		var longest, large, transfers, all time.Duration
		for _, j := range wave {
			took := j.record.Took
			if len(j.old.Config.Sources) > 0 { // the final run reads it twice, to find its positions
				took.Transfer *= 2
			}
			longest = max(longest, took.Transfer+took.Replication)
			if j.isLarge() {
				large += took.Transfer
			}
			transfers += took.Transfer
			all += took.Transfer + took.Replication
		}
		sum += max(longest, large, transfers/maxConcurrentTransfers, all/streamio.MaxConcurrentStreams)
	}
	return max(sum, elapsed)
}
