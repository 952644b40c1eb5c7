package change

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// forwarderWorld returns a cluster with the durable room ops, and a reader of it for each name.
func forwarderWorld(t *testing.T, names ...bus.Handle) (*Memory, []bus.UserKey) {
	t.Helper()
	m := NewMemory(time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC))
	storeRecord(t, m, access.RoomKey("ops"), bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Durable: true, Creator: newKey(t)})

	var keys []bus.UserKey
	for _, name := range names {
		key := newKey(t)
		keys = append(keys, key)
		storeRecord(t, m, key.Hex(), goodUser(key, name))
		storeRecord(t, m, access.MemberKey("ops", key), record.Membership{V: record.MembershipVersion, Room: "ops", User: key, Role: bus.Reader, Status: bus.Present})
	}
	return m, keys
}

// The record of a stopped forwarder never gets old enough to expire, and still shows when its worker was last seen.
func TestStoppedForwarderKeepsItsPosition(t *testing.T) {
	m, keys := forwarderWorld(t, "ann")
	stoppedAt := m.State().Now
	f := bus.Forward{V: 1, Room: "ops", User: keys[0], Name: "mail", Next: 42, Holder: "m1/1"}
	if _, err := m.Store.newAttempt().Write(t.Context(), stream.Forwards, forwardKey(f), f, 0); err != nil {
		t.Fatal(err)
	}

	const days = 90
	for hour := range days * 24 {
		m.SetTime(stoppedAt.Add(time.Duration(hour+1) * time.Hour))
		stored, err := LoadForwarder(t.Context(), m.Store, f.Room, f.User, f.Name)
		if err != nil || stored.Forward != f || !stored.Seen.Equal(stoppedAt) || stored.Is != bus.ForwarderNoWorker {
			t.Fatalf("after %d hours: %+v, %v", hour+1, stored, err)
		}
		if err := refreshForwarder(t.Context(), m.Store, stored, 24*time.Hour); err != nil {
			t.Fatal(err)
		}
	}

	last, _ := m.Last(t.Context(), stream.Forwards, forwardKey(f))
	if age := m.State().Now.Sub(last.At); age > 24*time.Hour || last.Sequence > days+10 {
		t.Errorf("the record is %s old, after %d writes", age, last.Sequence)
	}
}

// A position is kept for as long as somebody can resume from it, also under a key that has since been replaced.
func TestOnlyResumableForwardersAreKept(t *testing.T) {
	m, keys := forwarderWorld(t, "ann")
	former, current, stranger := keys[0], newKey(t), newKey(t)
	if _, err := m.Store.RotateUser(t.Context(), former, current); err != nil {
		t.Fatal(err)
	}

	kept := []bus.ForwardInfo{
		{Room: "ops", User: former, Name: "stopped"},
		{Room: "ops", User: current, Name: "moved"},
	}
	expiring := []bus.ForwardInfo{
		{Room: "ops", User: former, Name: "moved"},
		{Room: "ops", User: former, Name: "removed"},
		{Room: "ops", User: current, Name: "removed", Ended: true},
		{Room: "ops", User: stranger, Name: "orphan"},
		{Room: "gone", User: current, Name: "mail"},
	}
	if got := resumableForwarders(m.State(), slices.Concat(kept, expiring)); !slices.Equal(got, kept) {
		t.Errorf("kept: %+v", got)
	}
}
