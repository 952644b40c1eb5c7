package change

import (
	"testing"
	"time"

	"unibus.internal/internal/control/lease"
)

// Busy servers get time for their lists, and a frozen one delays no revoke.
func TestSweepWaitsOnlyForServersThatRan(t *testing.T) {
	auth1 := lease.Holder{Service: "authcallout", Node: "n1"}
	auth2 := lease.Holder{Service: "authcallout", Node: "n2"}
	for name, c := range map[string]struct {
		proven lease.Proven
		want   time.Duration
	}{
		"all have acknowledged": {lease.Proven{Acked: []lease.Holder{auth1, auth2}}, longSweepTimeout},
		"a lease has run out":   {lease.Proven{Acked: []lease.Holder{auth1}, Expired: []lease.Holder{auth2}}, shortSweepTimeout},
		"a lease was released":  {lease.Proven{Acked: []lease.Holder{auth1, auth2}, Released: []lease.Holder{auth2}}, shortSweepTimeout},
		"only membership":       {lease.Proven{Acked: []lease.Holder{auth1, {Service: "membership", Node: "n2"}}}, shortSweepTimeout},
	} {
		if got := chooseSweepTimeout(c.proven, []string{"n1", "n2"}); got != c.want {
			t.Errorf("%s: waits %s, want %s", name, got, c.want)
		}
	}
}
