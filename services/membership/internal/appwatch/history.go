package appwatch

import (
	"maps"
	"time"
)

// history has the newest records from any node, with which the next readings are compared.
type history struct {
	streams   map[streamKey]*streamRecord
	consumers map[consumerKey]*consumerRecord
	absences  map[consumerKey]absence
}

func newHistory() *history {
	return &history{consumers: map[consumerKey]*consumerRecord{}, absences: map[consumerKey]absence{}}
}

// update takes the records of f. That of a consumer which f lacks is kept for a while, because its leader may just have died.
func (h *history) update(f *figures, now time.Time) {
	h.followAbsences(f, now)
	maps.DeleteFunc(h.consumers, func(_ consumerKey, r *consumerRecord) bool {
		return !r.Durable || now.Sub(r.MeasuredAt) > maxHistoryGap
	})
	maps.Copy(h.consumers, f.byKey)
	h.streams = f.streamsByKey
}
