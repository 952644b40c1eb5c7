package api

import (
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/api/schema"
)

// teams holds the records of users in the accounts shop and lab.
type teams struct {
	t *testing.T
	*accesstest.Records
	revision uint64
}

func newTeams(t *testing.T) *teams { return &teams{t: t, Records: accesstest.New(t)} }

var fullRights = bus.AccountRights{Mode: bus.AccountFull}

// user returns the record of an active member with one grant.
func (ts *teams) user(name bus.Handle, account bus.AppAccount, rights bus.AccountRights) record.User {
	return withGrant(accesstest.User(accesstest.Key(ts.t), name), account, rights)
}

func withGrant(u record.User, account bus.AppAccount, rights bus.AccountRights) record.User {
	return u.WithAccountGrants([]record.AccountGrant{{Account: account, AccountRights: rights}})
}

// put stores u, and returns them as a caller who sees the records as they are then.
func (ts *teams) put(u record.User) *caller {
	ts.t.Helper()
	ts.revision++
	ts.Put(ts.revision, u.Key.Hex(), accesstest.Encode(ts.t, u))
	userAccess, err := ts.State().Access(u.Key)
	if err != nil {
		ts.t.Fatal(err)
	}
	return &caller{key: u.Key, state: ts.State(), access: userAccess}
}

// Of what a member may not do, a standing opens exactly these actions.
func TestMayByStanding(t *testing.T) {
	forViewers := []action{loginList, connectionList, userAccess}
	forOwners := slices.Concat(forViewers, []action{
		audit.AccountGrant, grantPreview, audit.AccountRevoke, serviceCreate, audit.InviteCreate, inviteList, audit.InviteWithdraw,
		audit.TokenCreate, audit.TokenRotate, audit.TokenRevoke, audit.WorkloadSet, audit.WorkloadRevoke, workloadTest, issuerList,
		audit.ConnectionKick, auditList,
	})

	member := principal{bus.UserKey{1}, bus.Member}
	for s, opened := range map[standing][]action{outsider: nil, viewer: forViewers, owner: forOwners} {
		for act := range mayTable {
			want := slices.Contains(opened, act) || checkPermission(member, act, target{user: bus.UserKey{2}}) == nil
			if err := checkPermission(member, act, target{user: bus.UserKey{2}, account: "shop", standing: s}); (err == nil) != want {
				t.Errorf("%s with standing %d: %v", act, s, err)
			}
		}
	}
}

func TestResponseNeedsTheEarlierStanding(t *testing.T) {
	ts := newTeams(t)
	ann := ts.user("ann", "shop", bus.OwnerRights())
	asOwner := ts.put(ann)
	asViewer := ts.put(withGrant(ann, "shop", fullRights))
	asOutsider := ts.put(withGrant(ann, "lab", bus.OwnerRights()))
	ann.Role = bus.Admin
	asAdmin := ts.put(ann)

	for name, c := range map[string]struct {
		earlier, now *caller
		isKept       bool
	}{
		"unchanged":       {asOwner, asOwner, true},
		"promoted":        {asViewer, asOwner, true},
		"made an admin":   {asOutsider, asAdmin, true},
		"demoted":         {asOwner, asViewer, false},
		"moved":           {asViewer, asOutsider, false},
		"no longer admin": {asAdmin, asOwner, false},
	} {
		if err := c.now.checkStandingKept(c.earlier, loginList); (err == nil) != c.isKept {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestOwnerFindsOnlyTeammates(t *testing.T) {
	ts := newTeams(t)
	suspended := ts.user("sue", "shop", fullRights)
	suspended.Status = bus.Suspended
	foreignSuspended := ts.user("sam", "lab", fullRights)
	foreignSuspended.Status = bus.Suspended
	foreignService := ts.user("lab-svc", "lab", fullRights)
	foreignService.Home, foreignService.DefaultAccount = "lab", "lab"
	for _, u := range []record.User{suspended, foreignSuspended, foreignService, ts.user("lea", "lab", fullRights)} {
		ts.put(u)
	}
	c := ts.put(ts.user("ann", "shop", bus.OwnerRights()))

	for name, want := range map[apibody.UserName]struct{ isTeammate, isGrantee bool }{
		"sue": {true, true}, "lea": {false, true}, "sam": {}, "lab-svc": {}, "nobody": {},
	} {
		if _, err := c.findTeammate(name, "shop"); (err == nil) != want.isTeammate {
			t.Errorf("%s as a teammate: %v", name, err)
		}
		if _, err := c.findGrantee(name, "shop"); (err == nil) != want.isGrantee {
			t.Errorf("%s as a grantee: %v", name, err)
		}
	}
}

func TestOnlyOwnersReachAnotherUsersToken(t *testing.T) {
	ts := newTeams(t)
	_, token := record.GenerateLoginToken()
	token.Account = "shop"
	token.CreatedAt = ts.T
	holder := ts.user("bob", "shop", fullRights).WithLoginTokens([]record.LoginToken{token})
	ts.put(holder)

	path := &tokenPath{ID: schema.LoginTokenID(token.ID)}
	for c, want := range map[*caller]bool{
		ts.put(ts.user("ann", "shop", bus.OwnerRights())): true,
		ts.put(ts.user("dev", "shop", fullRights)):        false,
		ts.put(ts.user("lea", "lab", bus.OwnerRights())):  false,
	} {
		if isFound := path.target(c).user == holder.Key; isFound != want {
			t.Errorf("%s finds the token: %t", c.access.User.Handle, isFound)
		}
	}
}

func TestHomeUserOperations(t *testing.T) {
	c := &caller{access: &access.Access{User: record.User{Home: "shop"}}}
	var open []string
	for _, op := range append(operations(), publishStreamOperation()) {
		if c.checkHomeUserMayCall(&op) == nil {
			open = append(open, op.ID)
		}
	}

	slices.Sort(open)
	if want := slices.Sorted(slices.Values(homeUserOperations)); !slices.Equal(open, want) {
		t.Errorf("a home user may call %v, want %v", open, want)
	}
}

func TestOlderClientCannotPruneOwners(t *testing.T) {
	ts := newTeams(t)
	admin := accesstest.User(accesstest.Key(t), "root")
	admin.Role = bus.Admin
	homeInvite := []bus.InviteInfo{{Home: "shop", Status: bus.InviteOpen, ExpiresAt: ts.T.AddDate(0, 0, 1)}}

	ts.put(ts.user("dev", "shop", fullRights))
	if err := ts.put(admin).checkClientKnowsOwners(nil); err != nil {
		t.Errorf("without owners: %v", err)
	}
	if ts.put(admin).checkClientKnowsOwners(homeInvite) == nil {
		t.Error("an older client lists an invite with a home")
	}

	ts.put(ts.user("ann", "shop", bus.OwnerRights()))
	c := ts.put(admin)
	if c.checkClientKnowsOwners(nil) == nil {
		t.Error("an older client lists the invites of a cluster with owners")
	}
	c.knowsOwners = true
	if err := c.checkClientKnowsOwners(homeInvite); err != nil {
		t.Errorf("a current client: %v", err)
	}
}

func TestOlderClientSeesOwnerAsExtended(t *testing.T) {
	grants := []bus.GrantInfo{{Account: "shop", AccountRights: bus.OwnerRights()}}
	for knowsOwners, want := range map[bool]bus.AccountMode{false: bus.AccountExtended, true: bus.AccountFull} {
		support := rightsSupport{knowsRights: true, knowsReadStream: true, knowsOwners: knowsOwners}
		if seen, _ := support.maskUnknownRights(grants).([]bus.GrantInfo); seen[0].Mode != want {
			t.Errorf("a client with %+v sees the mode %s", support, seen[0].Mode)
		}
	}
}
