package callout

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// connectReplicas opens n connections of the fixture's user to an application account, and returns their access and IDs.
func (f *enforcerFixture) connectReplicas(t *testing.T, n int) (part *access.Access, cids []uint64) {
	a := f.newAccess(t)
	a.User = a.User.WithAccountGrants([]record.AccountGrant{
		{Account: "shop", Mode: bus.AccountFull},
	})
	f.setAccess(a)
	part, _ = a.ForLogin(access.Login{Account: "shop"}, testTime)
	for cid := 1; cid <= n; cid++ {
		f.connectWithAccess(cid, part)
		cids = append(cids, uint64(cid))
	}
	return part, cids
}

// Each check of a connection to an account allocates, so allocations count the work.
func TestWorkDoesNotGrowWithAUsersConnections(t *testing.T) {
	count := func(n int) (sweepEach, login float64) {
		f := newEnforcerFixture(t)
		part, cids := f.connectReplicas(t, n)
		sweep := testing.AllocsPerRun(1, func() { f.sendListWithAccess(part, cids...) })
		login = testing.AllocsPerRun(10, func() {
			f.connectWithAccess(n+1, part)
			f.sendEvent("DISCONNECT", n+1, "")
		})
		f.wantSent(t)
		f.wantConns(t, cids...)
		return sweep / float64(n), login
	}
	fewSweep, fewLogin := count(20)
	manySweep, manyLogin := count(400)
	if manySweep > 2*fewSweep {
		t.Errorf("a sweep allocates %.0f times for each of 400 connections, and %.0f times for each of 20", manySweep, fewSweep)
	}
	if manyLogin > 2*fewLogin {
		t.Errorf("a login allocates %.0f times beside 400 connections, and %.0f times beside 20", manyLogin, fewLogin)
	}
}
