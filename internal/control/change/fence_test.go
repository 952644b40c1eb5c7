package change

import (
	"slices"
	"testing"

	"unibus.internal/internal/control/lease"
)

// A room is fenced again whenever a gateway has not done so itself, by one that still has its lease.
func TestGatewaysToRequest(t *testing.T) {
	type holders = []lease.Holder
	gateway := func(boot string) lease.Holder { return lease.Holder{Service: "membership", Boot: boot} }
	a := gateway("a")
	b := gateway("b")
	restarted := gateway("restarted")
	auth := lease.Holder{Service: "authcallout", Boot: "auth"}
	for name, tt := range map[string]struct {
		proven        lease.Proven
		current, want holders
	}{
		"all have fenced":            {lease.Proven{Acked: holders{a, b, auth}}, holders{a, b, auth}, nil},
		"only an auth service fails": {lease.Proven{Acked: holders{a, auth}, Failed: holders{auth}}, holders{a}, nil},
		"one has expired":            {lease.Proven{Acked: holders{a, auth}, Expired: holders{b}}, holders{a, b}, holders{a}},
		"one has stopped":            {lease.Proven{Acked: holders{a, b}, Released: holders{a}}, holders{b}, holders{b}},
		"the only one has failed":    {lease.Proven{Acked: holders{a}, Failed: holders{a}}, holders{a}, holders{a}},
		"all have expired":           {lease.Proven{Acked: holders{auth}, Expired: holders{a, b}}, holders{a, auth}, nil},
		"one has started since":      {lease.Proven{Expired: holders{a, b}}, holders{restarted}, holders{restarted}},
	} {
		if got := gatewaysToFenceAgain(tt.proven, tt.current); !slices.Equal(got, tt.want) {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}
