package accesscmd

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/join"
)

func TestNextStepAfterJoinFitsTheUsersAccess(t *testing.T) {
	r := join.Result{Context: "unibus-bob"}
	r.User.Handle = "bob"
	check := func(want string) {
		t.Helper()
		if got := strings.Join(nextStepsAfterJoin(r), "\n"); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
	check("unibusctl account grant ACCOUNT bob --read-only")

	r.User.Grants = make([]bus.GrantInfo, 1)
	r.User.Grants[0].Account = "shop"
	check("unibusctl account context shop")

	r.User.Rooms = []bus.RoomGrant{{Room: "ops", Role: bus.Reader}}
	check("nats --context unibus-bob sub 'room.ops.>'")
}
