package appwatch

import (
	"testing"
	"time"
)

func TestConsumerAheadOfItsStream(t *testing.T) {
	for name, tt := range map[string]struct {
		position, step, leaderEnd uint64
		duration                  time.Duration
		isIntended, want          bool
	}{
		"beyond the end":   {position: 11, leaderEnd: 10, duration: time.Minute, want: true},
		"only briefly":     {position: 11, leaderEnd: 10, duration: 50 * time.Second},
		"at the end":       {position: 10, leaderEnd: 10, duration: time.Hour},
		"its replica lags": {position: 50, leaderEnd: 50, duration: time.Hour},
		"still delivering": {position: 11, step: 1, leaderEnd: 10, duration: time.Hour},
		"on purpose":       {position: 11, leaderEnd: 10, duration: time.Hour, isIntended: true},
	} {
		s, c := newStream(), newConsumer("billing")
		s.State.LastSeq = 10
		c.Delivered.StreamSeq = tt.position
		if tt.isIntended {
			c.Config.Metadata.Losses = "intended"
		}
		r := evaluateConsumer("shop", s, c, nil, start)
		for r.MeasuredAt.Sub(start) < tt.duration {
			c.Delivered.StreamSeq += tt.step
			r = evaluateConsumer("shop", s, c, r, r.MeasuredAt.Add(pollInterval))
		}
		leader := &streamRecord{Leader: "n2", LastSeq: tt.leaderEnd, MeasuredAt: r.MeasuredAt}
		if got := r.isAheadOf(leader); got != tt.want {
			t.Errorf("%s: ahead is %t", name, got)
		}
	}
}
