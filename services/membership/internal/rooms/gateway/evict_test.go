package gateway

import (
	"fmt"
	"testing"
	"time"
)

// Only a gateway that stays silent without notice is disconnected, and only by one that has a lease.
func TestOnlySilentGatewaysAreEvicted(t *testing.T) {
	start := time.Unix(1000, 0)
	for _, hasLease := range []bool{true, false} {
		e, got := evictionSchedule{}, ""
		for s := range 10 {
			now := start.Add(time.Duration(s) * time.Second)
			late := start.Add(time.Duration(s/4*4) * time.Second)
			lastHeard := map[string]time.Time{"frozen": start, "away": {}, "well": now, "late": late}
			for _, node := range e.due(hasLease, lastHeard, now) {
				got += fmt.Sprintf("%s@%d ", node, s)
			}
		}
		if want := map[bool]string{true: "frozen@4 frozen@9 "}[hasLease]; got != want {
			t.Errorf("with a lease %v: got %q, want %q", hasLease, got, want)
		}
	}
}
