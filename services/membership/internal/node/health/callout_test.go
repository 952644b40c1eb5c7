package health

import (
	"context"
	"log/slog"
	"testing"
)

// Only rejections without any auth callout message show that the callout is missing. A slow server or auth service
// never does.
func TestObserveCallout(t *testing.T) {
	const unreadable = -1
	for _, tt := range []struct {
		name       string
		rejections int     // how many logins are rejected before one times out
		counts     []int64 // before the first login, and after each
		want       calloutEvidence
	}{
		{"the auth service rejects the login", 1, []int64{7, 9}, calloutUsed},
		{"the server counts the messages late", 3, []int64{7, 7, 7, 9}, calloutUsed},
		{"the server rejects logins on its own", 3, []int64{7, 7, 7, 7}, calloutMissing},
		{"the login times out", 0, []int64{7}, calloutUnknown},
		{"the last login times out", 2, []int64{7, 7, 7}, calloutUnknown},
		{"the monitor fails before the login", 1, []int64{unreadable, 0}, calloutUnknown},
		{"the monitor fails after the login", 1, []int64{0, unreadable}, calloutUnknown},
	} {
		logins := 0
		isRejected := func() bool {
			logins++
			return logins <= tt.rejections
		}
		countMessages := func() (int64, error) {
			if tt.counts[logins] == unreadable {
				return 0, context.DeadlineExceeded
			}
			return tt.counts[logins], nil
		}

		if got := observeCallout(isRejected, countMessages); got != tt.want {
			t.Errorf("%s: evidence %d, want %d", tt.name, got, tt.want)
		}
	}
}

// A server stays out of service until it is seen to use the callout, or restarts.
func TestRecordCallout(t *testing.T) {
	c := New(Config{Log: slog.New(slog.DiscardHandler)})
	for i, step := range []struct {
		server                   string
		evidence                 calloutEvidence
		wantFault, wantConfirmed bool
	}{
		{"A", calloutUnknown, false, false},
		{"A", calloutMissing, true, false},
		{"A", calloutUnknown, true, false},
		{"A", calloutUsed, false, false},
		{"A", calloutMissing, true, false},
		{"B", calloutUnknown, false, false},
		{"B", calloutUsed, false, true},
	} {
		isConfirmed := c.recordCallout(step.server, step.evidence)
		if hasFault := c.serverWithoutCallout != ""; hasFault != step.wantFault || isConfirmed != step.wantConfirmed {
			t.Errorf("step %d: fault %t, confirmed %t", i, hasFault, isConfirmed)
		}
	}
}
