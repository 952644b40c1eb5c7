package change_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// The check accepts and refuses what the Store then does, also where only several steps together go beyond a limit.
func TestMachineCheckAgreesWithStore(t *testing.T) {
	topics := &bus.TopicPermissions{Subscribe: strings.Split("abcdefghijklmnop", "")}
	rooms := func(n int, role bus.RoomRole, topics *bus.TopicPermissions) (list []bus.MachineRoom) {
		for i := range n {
			list = append(list, bus.MachineRoom{Room: bus.RoomID(fmt.Sprint("r", i)), Role: role, Topics: topics})
		}
		return list
	}
	accounts := func(n int) (list []bus.AppAccount) {
		for i := range n {
			list = append(list, bus.AppAccount(fmt.Sprint("a", i)))
		}
		return list
	}
	readsAll := &bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{">"}}}
	for name, c := range map[string]struct {
		setup bus.MachineSetup
		want  string
	}{
		"only a key":          {bus.MachineSetup{Replace: true}, ""},
		"against the inbox":   {bus.MachineSetup{Replace: true, Accounts: []bus.AppAccount{shop}, Rights: readsAll, Amend: true}, "inbox"},
		"in place of it":      {bus.MachineSetup{Replace: true, Accounts: []bus.AppAccount{shop}, Rights: readsAll}, ""},
		"a limited owner":     {bus.MachineSetup{Replace: true, Rooms: rooms(1, bus.Owner, nil)}, "an owner cannot be"},
		"a new owner":         {bus.MachineSetup{Rooms: rooms(1, bus.Owner, nil), Role: bus.Admin}, ""},
		"all patterns":        {bus.MachineSetup{Replace: true, Rooms: rooms(8, bus.Reader, topics)}, ""},
		"too many patterns":   {bus.MachineSetup{Rooms: rooms(9, bus.Reader, topics)}, "144 topic patterns"},
		"all accounts":        {bus.MachineSetup{Accounts: accounts(32)}, ""},
		"too many accounts":   {bus.MachineSetup{Replace: true, Accounts: accounts(32)}, "at most 32"},
		"a temporary machine": {bus.MachineSetup{Expires: true, ExpiresAt: new(startTime.Add(time.Hour)), Accounts: accounts(1)}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s, ctx := newWorkloadSite(t), t.Context()
			store := s.cluster.Store
			root, _, _ := store.State().Find("root")
			for _, r := range rooms(9, bus.Reader, nil) {
				s.must(store.CreateRoom(ctx, r.Room, root.Key, bus.RoomOptions{}))
			}
			s.must(store.AdmitMember(ctx, "r0", s.machine, bus.MemberGrant{Role: bus.Reader, Topics: topics}))
			s.must(store.GrantAccount(ctx, shop, s.machine, bus.GrantChange{Rights: &bus.AccountRights{
				Mode: bus.AccountPatterns, Inbox: bus.PrivateInbox, Subscribe: bus.SubjectPatterns{Allow: []string{"orders.>"}},
			}}))
			c.setup.Handle = "other"
			if c.setup.Replace {
				c.setup.Handle = "billing"
			}
			checked := change.CheckMachineSetup(store.State(), change.Caller{Name: root.Key.NKey(), Key: root.Key}, c.setup)
			made := s.setUpMachine(c.setup)
			if fmt.Sprint(checked) != fmt.Sprint(made) || (made == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(made), c.want) {
				t.Errorf("the check says %v, and the Store %v; want %q", checked, made, c.want)
			}
		})
	}
}

func (s *workloadSite) setUpMachine(setup bus.MachineSetup) error {
	store, ctx, key := s.cluster.Store, s.Context(), record.RandomPublicKey()
	if setup.Replace {
		s.must(store.RotateUser(ctx, s.machine, key))
	} else {
		s.must(store.AddUser(ctx, key, setup.Handle, bus.Member))
	}
	s.must(store.PatchUser(ctx, key, bus.UserPatch{Machine: new(true), Expires: setup.Expires, ExpiresAt: setup.ExpiresAt}))
	for _, r := range setup.Rooms {
		if _, err := store.AdmitMember(ctx, r.Room, key, r.Grant()); err != nil {
			return err
		}
	}
	for _, account := range setup.Accounts {
		if _, err := store.GrantAccount(ctx, account, key, bus.GrantChange{Rights: setup.Rights, Amend: setup.Amend}); err != nil {
			return err
		}
	}
	return nil
}
