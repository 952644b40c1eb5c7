package appwatch

import (
	"maps"
	"time"
)

// history holds the newest records from any node. The next poll is compared with them.
type history struct {
	streams   map[streamKey]*streamRecord
	consumers map[consumerKey]*consumerRecord
	absences  map[consumerKey]absence
}

func newHistory() *history {
	return &history{consumers: map[consumerKey]*consumerRecord{}, absences: map[consumerKey]absence{}}
}

// update replaces the history with the records in stats, and tracks which consumers have disappeared. A durable
// consumer that is missing from stats is kept for up to maxHistoryGap, because its leader may just have died.
func (h *history) update(stats *mergedStats, now time.Time) {
	h.updateAbsences(stats, now)
	maps.DeleteFunc(h.consumers, func(_ consumerKey, r *consumerRecord) bool {
		return !r.Durable || now.Sub(r.MeasuredAt) > maxHistoryGap
	})
	maps.Copy(h.consumers, stats.consumersByKey)
	h.streams = stats.streamsByKey
}
