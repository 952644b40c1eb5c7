package change

import (
	"reflect"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

func storeRecord(t *testing.T, m *Memory, key string, record any) {
	t.Helper()
	if err := m.Store.Add(t.Context(), stream.Users, stream.Record{Key: key, Value: encode(t, record)}); err != nil {
		t.Fatal(err)
	}
}

// A new key gets every field of its user and their memberships that accesstest.Fields keeps, and none of
// the others. Rooms and hooks stay as they are.
func TestRotationKeepsFields(t *testing.T) {
	now := time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	samples, m := accesstest.NewSamples(t, "", now, ""), NewMemory(now.Add(time.Minute))
	for _, u := range samples.Users {
		storeRecord(t, m, u.Key.Hex(), u)
	}
	for _, r := range samples.Rooms {
		storeRecord(t, m, access.RoomKey(r.ID), r)
	}
	for _, in := range samples.Members {
		storeRecord(t, m, access.MemberKey(in.Room, in.User), in)
	}
	storeRecord(t, m, access.SSOKey, samples.SSO)

	before, next := m.State(), map[bus.UserKey]bus.UserKey{}
	for _, u := range samples.Users {
		if next[u.Key] = u.Key; u.Hook == nil && u.RotatedTo == nil && u.Becomes == "" {
			next[u.Key] = newKey(t)
			if _, err := m.Store.As(Caller{Name: "rotator"}).RotateUser(t.Context(), u.Key, next[u.Key]); err != nil {
				t.Fatalf("%s: %v", u.Handle, err)
			}
		}
	}

	after, proven := m.State(), map[string]bool{}
	compare := func(was, is any) {
		for _, f := range accesstest.Fields {
			old, ok := f.Value(was)
			if !ok || old.IsZero() {
				continue
			}
			got, ok := f.Value(is)
			proven[f.Name] = true
			if kept := ok && reflect.DeepEqual(old.Interface(), got.Interface()); kept != (f.Rotation == accesstest.Kept) {
				t.Errorf("%s was %v and is %v, and its row says: %s", f.Name, old, got, f.Rotation)
			}
		}
	}
	for _, u := range before.Users() {
		switch newUser, _, _ := after.User(next[u.Key]); {
		case u.Hook != nil:
			compare(record.User{Hook: u.Hook}, newUser)
		case newUser.Key != u.Key:
			compare(u.User, newUser)
		}
	}
	for _, in := range before.Memberships() {
		if is, _, ok := after.Membership(in.Room, next[in.User]); ok {
			compare(in.Membership, is)
		} else if in.Status != bus.Removed && in.Through == "" {
			t.Errorf("%s has lost room %s", before.NameOf(in.User), in.Room)
		}
	}
	for _, r := range before.Rooms() {
		is, _, _ := after.Room(r.ID)
		compare(r.Room, is)
	}
	was, _ := access.SSO(before)
	is, _ := access.SSO(after)
	compare(was, is)

	// The samples have some fields only in records that do not move.
	full := record.Membership{RemovedAt: &now, RemovedBy: "direct", Answers: &now, Assigned: true, Admission: []byte("for the old key")}
	compare(full, movedMembership(full, bus.UserKey{}, nil))
	revoked := record.User{RevokedAt: &now, RotatedTo: new(newKey(t)), Becomes: bus.Suspended}
	compare(revoked, successorRecord(revoked, newKey(t), "rotator", now))
	for _, f := range accesstest.Fields {
		if f.Rotation == accesstest.Kept && !proven[f.Name] && f.Name != "SSO.CA" {
			t.Errorf("no rotated sample has %s", f.Name)
		}
	}
}

// The read token of a revoked key stays invalid after a rotation, even if the node that rotates has a slower clock than
// the node that revoked.
func TestRotationAfterRevokeOnASlowerClock(t *testing.T) {
	now := time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	m, ann := NewMemory(now), newKey(t)
	must := func(_ Result, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(m.Store.AddUser(t.Context(), ann, "ann", bus.Member))
	must(m.Store.CreateRoom(t.Context(), "log", ann, bus.RoomOptions{Durable: true}))
	made, err := m.Store.As(Caller{Name: ann.NKey(), Key: ann}).CreateHook(t.Context(), "log", record.RandomPublicKey(),
		bus.NewHook{Name: "tickets", Reads: true})
	if err != nil || access.LookupReadToken(m.State(), record.HashHookSecret(made.Secret)) == nil {
		t.Fatalf("the token does not read: %v", err)
	}
	m.SetTime(now.Add(time.Minute))
	must(m.Store.RevokeUser(t.Context(), ann))
	m.SetTime(now.Add(time.Minute - time.Second))
	must(m.Store.RotateUser(t.Context(), ann, newKey(t)))
	if access.LookupReadToken(m.State(), record.HashHookSecret(made.Secret)) != nil {
		t.Error("the token reads again")
	}
}
