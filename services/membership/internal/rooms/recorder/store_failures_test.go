package recorder

import (
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

func TestFailuresToStoreAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		why    string
		stored uint64 // for every two rejections
		want   bool
	}{
		"most messages fail":       {"not_stored", 1, true},
		"all messages time out":    {"unknown", 0, true},
		"most messages are stored": {"no_leader", 3, false},
		"the sender is at fault":   {"forbidden", 0, false},
		"the room is lost":         {"lost", 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Unix(1e9, 0)
			r := &Recorder{cfg: Config{Now: func() time.Time { return now }}, metrics: newMetrics(prometheus.NewRegistry())}
			isReportedAfter := func(d time.Duration, isSending bool) (isReported bool) {
				for end := now.Add(d); now.Before(end); now = now.Add(5 * time.Second) {
					if isSending {
						r.reject(c.why, bus.Unavailable, "")
						r.reject(c.why, bus.Unavailable, "")
						r.outcomes.stored.Add(c.stored)
					}
					isReported = slices.ContainsFunc(r.Conditions(), func(f bus.NodeFault) bool { return f.Code == condition.MessagesNotStored })
				}
				return isReported
			}
			if isReportedAfter(30*time.Second, true) {
				t.Error("reported after only 30 seconds")
			}
			if got := isReportedAfter(time.Minute, true); got != c.want {
				t.Errorf("reported after 90 seconds: %t, want %t", got, c.want)
			}
			if isReportedAfter(failureWindow+failureSampleInterval, false) {
				t.Error("still reported five minutes after the last failure")
			}
		})
	}
}
