package client

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// rotateIdentity moves a user's membership of room ops to a new identity, as a key rotation does. It
// returns the new user.
func (u *testUser) rotateIdentity(t *testing.T, v *hostileServer) *testUser {
	t.Helper()
	next := v.user(t, u.name+"2")
	admissions, err := u.keys.Successor(t.Context(), next.Key())
	requireNoError(t, err)
	v.set(func() {
		role := v.members[u.Key()]
		delete(v.members, u.Key())
		v.members[next.Key()] = role
		v.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) {
			newest := v.rosters[len(v.rosters)-1]
			if _, in := newest.Member(u.Key()); in {
				departed := u.Key()
				k.RekeyRequired, k.Why = true, []bus.RekeyReason{{Why: bus.RekeyDeparted, User: &departed}}
			}
			if _, in := newest.Member(next.Key()); !in {
				k.Waiting = []bus.WaitingMember{{User: next.Key(), Role: role, Key: true, Admission: admissions["ops"]}}
			}
		}
	})
	return next
}

// After a key rotation, a user can still read and write in their encrypted rooms, even as the only
// owner, and from every process. The old key is not in the next roster.
func TestInheritKeysAfterRotation(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	v.set(func() { delete(v.members, carol.Key()) })
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	old, err := alice.seal(t, "from before")
	requireNoError(t, err)
	next := alice.rotateIdentity(t, v)
	if _, err := next.seal(t, "x"); bus.CodeOf(err) != bus.Forbidden {
		t.Fatalf("the new key writes before it has taken over the room: %v", err)
	}
	got, err := next.keys.Inherit(t.Context(), alice.Identity)
	requireNoError(t, err)
	if len(got) != 1 || got[0].Epochs != len(v.rosters)-2 || !got[0].HasKey || got[0].Err != nil {
		t.Fatalf("%d epochs, %+v", len(v.rosters), got)
	}
	next.restart(t, v) // without the old identity
	text, err := next.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), alice.Key(), "disk", old)
	requireNoError(t, err)
	if string(text) != "from before" {
		t.Errorf("it reads %q", text)
	}
	raw, err := next.seal(t, "from now on")
	requireNoError(t, err)
	bob.advanceClock(2 * keyRefreshInterval)
	text, err = bob.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), next.Key(), "disk", raw)
	requireNoError(t, err)
	newest := v.rosters[len(v.rosters)-1]
	if _, in := newest.Member(alice.Key()); in || string(text) != "from now on" || !newest.IsOwner(next.Key()) {
		t.Errorf("bob reads %q, and the old key is in the roster: %v", text, in)
	}
	if n := next.alertCount() + bob.alertCount(); n != 0 {
		t.Errorf("%+v %+v", next.alerts, bob.alerts)
	}
}

// The keys of a room are sealed for the user's own encryption key, whatever the servers say
// after it was published.
func TestInheritSealsForOwnKey(t *testing.T) {
	for _, owner := range []bool{true, false} {
		v, alice, bob, carol := newEncryptedRoom(t)
		mallory, member := v.user(t, "mallory"), bob
		if owner {
			member = alice
			v.set(func() { delete(v.members, carol.Key()) })
			requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
		}
		old, err := member.seal(t, "from before")
		requireNoError(t, err)
		next := member.rotateIdentity(t, v)
		if !owner {
			requireNoError(t, alice.keys.RekeyIfNeeded(t.Context(), "ops"))
		}
		v.set(func() {
			before := v.tamperKeys
			v.tamperKeys = func(caller bus.UserKey, k *bus.RoomKeys) {
				before(caller, k)
				v.users[next.Key()].EncryptionKey = v.users[mallory.Key()].EncryptionKey
			}
		})
		got, err := next.keys.Inherit(t.Context(), member.Identity)
		requireNoError(t, err)
		if len(got) != 1 || (got[0].Err != nil) != owner { // the next epoch of an owner would have the false key in its roster
			t.Fatalf("owner %v: %+v", owner, got)
		}
		next.restart(t, v) // it has only the keys that are stored for it
		text, err := next.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), member.Key(), "disk", old)
		if err != nil || string(text) != "from before" {
			t.Errorf("owner %v: it reads %q: %v", owner, text, err)
		}
	}
}

// An owner's client admits a member's new key if the old key has signed it as its successor. That does
// not make a writer an owner.
func TestSuccessorIsAdmitted(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	old, err := alice.seal(t, "from before")
	requireNoError(t, err)
	for _, member := range []*testUser{bob, carol} {
		role := v.members[member.Key()]
		next := member.rotateIdentity(t, v)
		requireNoError(t, alice.keys.RekeyIfNeeded(t.Context(), "ops"))
		newest := v.rosters[len(v.rosters)-1]
		if m, _ := newest.Member(next.Key()); m.Role != role {
			t.Errorf("%s was %s, and is %q", member.name, role, m.Role)
		}
		got, err := next.keys.Inherit(t.Context(), member.Identity)
		requireNoError(t, err)
		if len(got) != 1 || got[0].Err != nil || !got[0].HasKey {
			t.Fatalf("%+v", got)
		}
		text, err := next.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), alice.Key(), "disk", old)
		requireNoError(t, err)
		if string(text) != "from before" {
			t.Errorf("%s reads %q", next.name, text)
		}
		if got, err = next.keys.Inherit(t.Context(), member.Identity); err != nil || len(got) != 0 {
			t.Errorf("the second time: %+v %v", got, err)
		}
	}
}

// A writer who has left can have only one successor.
func TestOnlyOneSuccessorIsAdmitted(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	rival := v.user(t, "rival")
	other, err := bob.keys.Successor(t.Context(), rival.Key())
	requireNoError(t, err)
	next := bob.rotateIdentity(t, v)
	v.set(func() {
		before := v.tamperKeys
		v.members[rival.Key()] = bus.Writer
		v.tamperKeys = func(caller bus.UserKey, k *bus.RoomKeys) {
			if before(caller, k); len(k.Waiting) > 0 {
				k.Waiting = append(k.Waiting,
					bus.WaitingMember{User: rival.Key(), Role: bus.Writer, Key: true, Admission: other["ops"]})
			}
		}
	})
	requireNoError(t, alice.keys.RekeyIfNeeded(t.Context(), "ops"))
	newest := v.rosters[len(v.rosters)-1]
	_, first := newest.Member(next.Key())
	if _, second := newest.Member(rival.Key()); !first || second {
		t.Errorf("in the roster: %v and %v", first, second)
	}
}

// A successor is rejected while the predecessor is still a member, with a higher role, or too late.
func TestInvalidSuccessorIsRejected(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	_ = alice
	next := v.user(t, "next")
	signed, err := bob.keys.Successor(t.Context(), next.Key())
	requireNoError(t, err)
	a, err := seal.ParseAdmission(signed["ops"])
	requireNoError(t, err)
	left := func(bus.UserKey) bool { return true }
	good := func(a seal.Admission, chain []*seal.Roster, departed func(bus.UserKey) bool) bool {
		return a.AllowsSuccessor("ops", next.Key(), chain, next.now(), departed)
	}
	if !good(a, v.rosters, left) {
		t.Fatal("bob's next key does not get his place")
	}
	owner := a
	owner.Role = bus.Owner
	without := v.rosters[len(v.rosters)-1]
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	v.set(func() { delete(v.members, bob.Key()) })
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	for what, is := range map[string]bool{
		"beside bob":                 good(a, v.rosters[:without.Epoch], func(bus.UserKey) bool { return false }),
		"as an owner":                good(owner, v.rosters[:without.Epoch], left),
		"after an epoch without bob": good(a, v.rosters, left),
	} {
		if is {
			t.Errorf("bob's next key gets a place %s", what)
		}
	}
}
