package impact

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// A workload login ends with its grant, but outlasts a suspension and a new key. It is listed as left behind when
// its creator loses access.
func TestConsequencesForWorkloads(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	login := bus.WorkloadInfo{ID: "1", Name: "k8s", Account: "shop"}
	before := bus.UserAccess{
		User:      bus.UserInfo{SignPub: record.RandomPublicKey(), Role: bus.Admin, Status: bus.Active, Machine: true},
		Grants:    []bus.GrantInfo{{Account: "shop", Mode: bus.AccountFull}},
		Workloads: []bus.WorkloadInfo{login}, Seen: bus.Credentials{Workloads: []bus.WorkloadInfo{login}, Issuers: []bus.IssuerName{"prod"}},
	}
	for name, c := range map[string]struct {
		edit        func(*bus.UserAccess)
		ended, left int
	}{
		"nothing":    {func(*bus.UserAccess) {}, 0, 0},
		"suspension": {func(a *bus.UserAccess) { a.User.Status = bus.Suspended }, 0, 2},
		"new key":    {func(a *bus.UserAccess) { a.User.SignPub = record.RandomPublicKey() }, 0, 2},
		"revoke":     {func(a *bus.UserAccess) { a.User.Status = bus.Revoked }, 1, 2},
		"no grant":   {func(a *bus.UserAccess) { a.Grants = nil }, 1, 0},
		"a person":   {func(a *bus.UserAccess) { a.User.Machine = false }, 1, 0},
	} {
		after := before
		c.edit(&after)
		got := ConsequencesOf(before, after, now)
		if len(got.Ended.Workloads) != c.ended || len(got.Left.Workloads)+len(got.Left.Issuers) != c.left {
			t.Errorf("%s: ends %+v, and leaves %+v", name, got.Ended, got.Left)
		}
	}
}

// A workload login is named when its grant gets an end, and when a new grant fails to bring it back. Its machine's expiry ends none.
func TestWorkloadsAndExpiries(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	soon := new(now.Add(time.Hour))
	full := bus.AccountRights{Mode: bus.AccountFull}
	machine := func(userEnd, grantEnd *time.Time, next *bus.NextGrant) bus.UserAccess {
		return bus.UserAccess{
			User:      bus.UserInfo{Status: bus.Active, Machine: true, ExpiresAt: userEnd},
			Grants:    []bus.GrantInfo{{Account: "shop", AccountRights: full, ExpiresAt: grantEnd, Afterwards: next}},
			Workloads: []bus.WorkloadInfo{{ID: "1", Account: "shop"}},
		}
	}
	lasting := machine(nil, nil, nil)
	for name, c := range map[string]struct {
		before, after        bus.UserAccess
		expiring, stillEnded int
	}{
		"the grant expires":   {lasting, machine(nil, soon, nil), 1, 0},
		"another follows":     {lasting, machine(nil, soon, &bus.NextGrant{AccountRights: full}), 0, 0},
		"the machine expires": {lasting, machine(soon, nil, nil), 0, 0},
		"renewed in time":     {machine(nil, soon, nil), lasting, 0, 0},
		"renewed too late":    {machine(nil, &now, nil), lasting, 0, 1},
	} {
		if got := ConsequencesOf(c.before, c.after, now); len(got.Expiring.Workloads) != c.expiring || len(got.StillEnded) != c.stillEnded {
			t.Errorf("%s: expiring %v, still ended %v", name, got.Expiring.Workloads, got.StillEnded)
		}
	}
}
