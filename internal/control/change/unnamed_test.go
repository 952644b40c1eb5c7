package change_test

import (
	"reflect"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
)

func isUnnamedAccess(err error) bool {
	reason, _ := bus.ReasonOf(err)
	return bus.CodeOf(err) == bus.Conflict && reason == bus.ReasonUnnamedAccess
}

func onlySubscribeLimited(pattern string) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{pattern}}}
}

// A new invite or single sign-on group must name a direction that it leaves open. A stored group needn't.
func TestInvitesAndGroupsNameTheirAccess(t *testing.T) {
	s := newWorkloadSite(t)
	store := s.cluster.Store
	implicit := []bus.AccountAccess{{Account: shop, AccountRights: onlySubscribeLimited("prices.>")}}
	explicit := []bus.AccountAccess{{Account: shop, AccountRights: onlySubscribeLimited("prices.>").WithExplicitAllowAll()}}

	for _, reuse := range []*bus.InviteReuse{nil, {MaxUses: 2, Handles: "web-*"}} {
		_, err := store.CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Reusable: reuse, Accounts: implicit})
		if !isUnnamedAccess(err) {
			t.Errorf("an invite with an open direction: got %v", err)
		}
		created, err := store.CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Reusable: reuse, Accounts: explicit})
		if err != nil || !reflect.DeepEqual(created.Accounts, implicit) {
			t.Errorf("an invite that names the direction: got %+v, %v", created.Accounts, err)
		}
	}

	setGroup := func(accounts []bus.AccountAccess) (change.Result, error) {
		return change.SetSSO(t.Context(), store, bus.SSOSettings{
			Issuer: "https://id.example.com", Client: "unibus", Lasts: 86400, SignIn: 86400,
			Groups: []bus.SSOGroup{{Group: "dev", Rooms: []bus.InvitedRoom{}, Accounts: accounts}},
		})
	}
	if _, err := setGroup(implicit); !isUnnamedAccess(err) {
		t.Errorf("a group with an open direction: got %v", err)
	}
	s.must(setGroup(explicit))
	if stored, _ := access.SSO(store.State()); !reflect.DeepEqual(stored.Groups[0].Accounts, implicit) {
		t.Errorf("the group is stored as %+v", stored.Groups[0])
	}
	for _, accounts := range [][]bus.AccountAccess{implicit, explicit} {
		if result, err := setGroup(accounts); err != nil || !result.Already {
			t.Errorf("repeating the group as %v: got %+v, %v", accounts, result, err)
		}
	}
}

// A request for a role is rejected if the member would keep it for longer than the request says.
func TestMembershipsNameTheirTerm(t *testing.T) {
	inOneHour := new(startTime.Add(time.Hour).UTC())
	reader, writer := bus.MemberGrant{Role: bus.Reader}, bus.MemberGrant{Role: bus.Writer}
	shift := bus.MemberGrant{Role: bus.Writer, ExpiresAt: inOneHour}

	for name, tt := range map[string]struct {
		earlier    []bus.MemberGrant
		request    bus.MemberGrant
		isRejected bool
	}{
		"a new member":                 {nil, writer, false},
		"a promotion":                  {[]bus.MemberGrant{reader}, writer, false},
		"a temporary promotion":        {[]bus.MemberGrant{reader}, shift, false},
		"ending a promotion":           {[]bus.MemberGrant{reader, shift}, reader, false},
		"a named permanent role":       {[]bus.MemberGrant{shift}, bus.MemberGrant{Role: bus.Writer, Replace: true}, false},
		"demoting a temporary member":  {[]bus.MemberGrant{shift}, reader, true},
		"keeping a promotion":          {[]bus.MemberGrant{reader, shift}, writer, true},
		"an expiry that has no effect": {[]bus.MemberGrant{writer}, shift, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newWorkloadSite(t)
			store := s.cluster.Store
			root, _, _ := store.State().Find("root")
			s.must(store.CreateRoom(t.Context(), "ops", root.Key, bus.RoomOptions{}))
			for _, grant := range tt.earlier {
				s.must(store.AdmitMember(t.Context(), "ops", s.machine, grant))
			}

			_, err := store.AdmitMember(t.Context(), "ops", s.machine, tt.request)
			if isUnnamedAccess(err) != tt.isRejected || (err != nil) != tt.isRejected {
				t.Errorf("got %v", err)
			}
		})
	}
}
