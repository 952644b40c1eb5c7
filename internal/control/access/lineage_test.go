package access_test

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// putRotatedKeys puts the keys of one person into a View, each of which replaced the previous
// one. made has the creator of each key from the second on. chain returns the keys.
func putRotatedKeys(t *testing.T, v *accesstest.Records, handle bus.Handle, at time.Time, made ...string) []bus.UserKey {
	t.Helper()
	users := []record.User{goodUser(newKey(t), handle)}
	for _, by := range made {
		old := &users[len(users)-1]
		next := goodUser(newKey(t), handle)
		next.Rotates, next.CreatedAt, next.CreatedBy = &old.Key, at, by
		if by == "itself" {
			next.CreatedBy = old.Key.NKey()
		}
		old.Status, old.RotatedTo, old.RevokedAt = bus.Revoked, &next.Key, &at
		users = append(users, next)
	}
	keys := make([]bus.UserKey, len(users))
	for i, u := range users {
		keys[i] = u.Key
		put(t, v, uint64(i+1), u.Key.Hex(), encode(t, u))
	}
	return keys
}

// A revoke by handle ends the newest key of the person. A revoke by key also ends the
// successors that this key made, but none that an admin made.
func TestLineageSelectsKeysToRevoke(t *testing.T) {
	admin := newKey(t).NKey()
	for _, x := range []struct {
		name  string
		made  []string
		from  int // the key that is named; -1: the handle
		ends  int
		keeps int // -1: none
	}{
		{"one key", nil, 0, 0, -1},
		{"a handle", nil, -1, 0, -1},
		{"a thief made another one", []string{"itself"}, 0, 1, -1},
		{"a thief made many", []string{"itself", "itself", "itself"}, 0, 3, -1},
		{"an admin made another one", []string{admin}, 0, 0, 1},
		{"made with the ops seed", []string{"direct"}, 0, 0, 1},
		{"an admin, and then they themselves", []string{admin, "itself"}, 0, 0, 2},
		{"they themselves, and then an admin", []string{"itself", admin}, 0, 1, 2},
		{"a person is all of it", []string{admin, "itself", admin}, -1, 3, -1},
		{"the newest key", []string{"itself", admin}, 2, 2, -1},
	} {
		t.Run(x.name, func(t *testing.T) {
			v := accesstest.New(t)
			keys := putRotatedKeys(t, v, "erin", v.T, x.made...)
			name := "erin"
			if x.from >= 0 {
				name = keys[x.from].Hex()
			}
			lineage, err := v.State().Lineage(name)
			if err != nil || lineage.Last != keys[x.ends] {
				t.Errorf("ends %s, %v; want key %d of %v", lineage.Last, err, x.ends, keys)
			}
			if keeps := lineage.Kept != (bus.UserKey{}); keeps != (x.keeps >= 0) || (keeps && lineage.Kept != keys[x.keeps]) {
				t.Errorf("keeps %s; want key %d of %v", lineage.Kept, x.keeps, keys)
			}
			valid := x.ends > 0 && x.ends == len(x.made)
			if next := v.State().Replacement(keys[0]); x.from == 0 && (next == keys[x.ends]) != valid {
				t.Errorf("replaced by %s, want key %d of %v: %v", next, x.ends, keys, valid)
			}
		})
	}
}

// A handle stands for all keys that its owner has had, and for no key of a former
// owner of that handle.
func TestKeysOf(t *testing.T) {
	v := accesstest.New(t)
	keys := putRotatedKeys(t, v, "erin", v.T, newKey(t).NKey(), "itself")
	slices.Reverse(keys)
	for name, want := range map[string][]bus.UserKey{"erin": keys, keys[0].Hex(): keys[:1], keys[2].NKey(): keys[2:]} {
		if got, err := v.State().KeysOf(name); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %v, %v; want %v", name, got, err, want)
		}
	}
	if _, err := v.State().KeysOf("frank"); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("nobody: %v", err)
	}
}

// If several new keys wait for the end of a rotation, the handle belongs to the one
// that the old key names.
func TestHandleBelongsToNamedSuccessor(t *testing.T) {
	v := accesstest.New(t)
	keys := putRotatedKeys(t, v, "erin", v.T, "itself")
	rival := goodUser(newKey(t), "erin")
	for i, k := range []bus.UserKey{keys[1], rival.Key} {
		u := goodUser(k, "erin")
		u.Status, u.Becomes, u.Rotates = bus.Suspended, bus.Active, &keys[0]
		put(t, v, uint64(10+i), k.Hex(), encode(t, u))
	}
	for range 20 { // because the order of a map is random
		if u, _, ok := v.State().UserByHandle("erin"); !ok || u.Key != keys[1] {
			t.Fatalf("erin is %s, want %s", u.Key, keys[1])
		}
	}
}

// A revoke also ends the new key of an unfinished rotation. The handle stays with the
// old key, until an admin gives the person another one.
func TestHandleMovesToReadmittedKey(t *testing.T) {
	v := accesstest.New(t)
	old := goodUser(newKey(t), "erin")
	left := goodUser(newKey(t), "erin")
	next := goodUser(newKey(t), "erin")
	old.Status, old.RevokedAt = bus.Revoked, &v.T
	left.Status, left.RevokedAt, left.Rotates = bus.Revoked, &v.T, &old.Key
	next.Rotates = &old.Key
	is := func(want bus.UserKey) {
		t.Helper()
		for range 20 { // because the order of a map is random
			if u, _, ok := v.State().UserByHandle("erin"); !ok || u.Key != want {
				t.Fatalf("erin is %s, want %s", u.Key, want)
			}
		}
	}
	put(t, v, 1, old.Key.Hex(), encode(t, old))
	put(t, v, 2, left.Key.Hex(), encode(t, left))
	is(old.Key)
	old.RotatedTo = &next.Key
	put(t, v, 3, old.Key.Hex(), encode(t, old))
	put(t, v, 4, next.Key.Hex(), encode(t, next))
	is(next.Key)
}
