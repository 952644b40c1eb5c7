package change

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

func TestDisablingKeyIsRestricted(t *testing.T) {
	machine := record.User{Role: bus.Member, Machine: true}
	disable := bus.UserPatch{DisableKey: true}
	for name, c := range map[string]struct {
		was   record.User
		patch bus.UserPatch
		want  string
	}{
		"a machine":      {machine, disable, "<nil>"},
		"a person":       {record.User{Role: bus.Member}, disable, "not a machine user"},
		"an admin":       {record.User{Role: bus.Admin, Machine: true}, disable, "an admin needs a key"},
		"single sign-on": {record.User{Role: bus.Member, Machine: true, Account: &bus.Account{}}, disable, "single sign-on"},
		"a later promotion": {
			record.User{Role: bus.Member, Machine: true, KeyDisabled: true}, bus.UserPatch{Role: new(bus.Admin)}, "can't become an admin",
		},
	} {
		state := access.NewTable(access.Keep{}).At(time.Now(), stream.NewestLevel)
		if err := checkDisabledKey(c.was, applyUserPatch(c.was, c.patch, state)); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func TestOnlyAnotherUsersRotationEnablesKey(t *testing.T) {
	old := record.User{Key: newKey(t), Machine: true, KeyDisabled: true}
	for by, want := range map[string]bool{old.Key.NKey(): true, "direct": false} {
		if got := successorRecord(old, newKey(t), by, time.Now()).KeyDisabled; got != want {
			t.Errorf("after a rotation by %s, the key is disabled: %t", by, got)
		}
	}
}

// A user who added a machine may have kept its key, and so may know whatever was created with that key.
func TestSeenByFollowsMachineKeys(t *testing.T) {
	m := NewMemory(time.Now())
	add := func(name bus.Handle, by string, edit func(*record.User)) record.User {
		u := accesstest.User(newKey(t), name)
		u.CreatedBy = by
		u.Machine = true
		edit(&u)
		storeRecord(t, m, u.Key.Hex(), u)
		return u
	}
	withTokenBy := func(u *record.User, by string) {
		_, token := record.GenerateLoginToken()
		token.CreatedBy = by
		*u = u.WithLoginTokens([]record.LoginToken{token})
	}
	ann := add("ann", "direct", func(u *record.User) { u.Machine = false })
	add("orders", ann.Key.NKey(), func(u *record.User) { withTokenBy(u, u.Key.NKey()) })
	add("retired", ann.Key.NKey(), func(u *record.User) { u.KeyDisabled = true; withTokenBy(u, u.Key.NKey()) })
	deploy := add("deploy", ann.Key.NKey(), func(u *record.User) { u.Status = bus.Revoked })
	add("search", deploy.Key.NKey(), func(u *record.User) { withTokenBy(u, deploy.Key.NKey()) })
	add("other", "direct", func(u *record.User) { withTokenBy(u, u.Key.NKey()) })
	room := bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: ann.Key}
	storeRecord(t, m, access.RoomKey(room.ID), room)
	add("", "direct", func(u *record.User) {
		u.Machine = false
		u.Handle = record.HookHandle(u.Key)
		secret := record.HookSecret{SHA256: record.HashHookSecret(record.NewHookSecret()), MadeAt: time.Now(), SeenBy: deploy.Key.NKey()}
		u.Hook = &record.Hook{Room: room.ID, Name: "git", Topic: "git", Secrets: []record.HookSecret{secret}}
	})

	state := m.State()
	before := access.UserAccess(state, ann)
	before.Seen = access.SeenBy(state, ann.Key)
	after := before
	after.User.Status = bus.Revoked
	left := impact.ConsequencesOf(before, after, state.Now).Left
	var got []string
	for _, u := range left.Keys {
		got = append(got, "key of "+string(u.Handle))
	}
	for _, token := range left.Tokens {
		got = append(got, "token of "+string(token.Handle))
	}
	for _, h := range left.Hooks {
		got = append(got, "hook seen by "+string(h.SeenThrough))
	}
	slices.Sort(got)
	if want := []string{"hook seen by deploy", "key of orders", "key of search", "token of orders", "token of search"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
