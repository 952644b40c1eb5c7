package rescue

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// twoSnapshots returns last night's snapshot of a cluster, and one from after a revoke.
func twoSnapshots(t *testing.T) (full, state *Snapshot) {
	ann := accesstest.Key(t)
	s := newRecordFixture(t)
	s.putUser(ann, "ann", nil)
	s.putRoom("vault", ann, nil)
	s.putRoom("gone", ann, nil)
	for _, key := range []string{"vault.1", "vault.1.p0", "gone.1", "gone.1.p0"} {
		s.put(PartRoomKeys, key, []byte("sealed"))
	}
	full = s.snapshot()
	s.putUser(ann, "ann", markRevoked)
	s.putRoom("gone", ann, func(r *bus.Room) { r.Status, r.Purged = bus.RoomArchived, true })
	s.put(PartRoomKeys, "vault.2", []byte("sealed"))
	for _, key := range []string{"vault.1.p0", "gone.1", "gone.1.p0"} {
		delete(s.records[PartRoomKeys], key)
	}
	state = s.snapshot()
	state.At = full.At.Add(time.Hour)
	for i := range full.Parts {
		full.Parts[i].Created = time.Unix(int64(1_600_000_000+i), 0)
		state.Parts[i].Created = full.Parts[i].Created
	}
	return full, state
}

func TestCombineTakesRecordsFromTheStateBackup(t *testing.T) {
	full, state := twoSnapshots(t)
	got, err := Combine(full, state)
	if err != nil {
		t.Fatal(err)
	}
	if u := got.Users().Users(); len(u) != 1 || u[0].Status != bus.Revoked {
		t.Errorf("users: %+v", u)
	}
	var keys []string
	for _, r := range got.Part(PartRoomKeys).Records {
		keys = append(keys, r.Key)
	}
	// The outdated envelope comes back with its messages. Nothing of the purged room does.
	if want := []string{"vault.1", "vault.1.p0", "vault.2"}; !slices.Equal(keys, want) {
		t.Errorf("room keys %q, want %q", keys, want)
	}
}

func TestCombineRefusesOlderState(t *testing.T) {
	for name, c := range map[string]struct {
		refused bool
		edit    func(full, state *Snapshot)
	}{
		"swapped":                   {true, func(full, state *Snapshot) { *full, *state = *state, *full }},
		"swapped, with a bad clock": {true, func(full, state *Snapshot) { full.Parts, state.Parts = state.Parts, full.Parts }},
		"earlier and the same":      {true, func(full, state *Snapshot) { state.Parts, state.At = full.Parts, full.At.Add(-time.Second) }},
		"a record is lost":          {true, func(_, state *Snapshot) { state.Part(PartUsers).Records = nil }},
		"a revision is used twice": {true, func(full, state *Snapshot) {
			state.Part(PartUsers).Records[0].Revision = full.Part(PartUsers).Records[0].Revision
		}},
		"later and the same":       {false, func(full, state *Snapshot) { state.Parts = full.Parts }},
		"newer, with a slow clock": {false, func(full, state *Snapshot) { state.At = full.At.Add(-time.Second) }},
	} {
		full, state := twoSnapshots(t)
		c.edit(full, state)
		if _, err := Combine(full, state); c.refused != (err != nil) || (err != nil && !strings.Contains(err.Error(), "is older")) {
			t.Errorf("%s: %v, want refused: %v", name, err, c.refused)
		}
	}
}

func TestCombineRefusesAnotherCluster(t *testing.T) {
	full, state := twoSnapshots(t)
	state.Part(PartRoomKeys).Created = state.At
	if _, err := Combine(full, state); err != nil {
		t.Errorf("after the repair of one stream: %v", err)
	}
	for i := range state.Parts {
		state.Parts[i].Created = state.At
	}
	if _, err := Combine(full, state); bus.CodeOf(err) != bus.Invalid || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("with other streams: %v", err)
	}
}

func TestMergeReportsWiderAccess(t *testing.T) {
	past, future := time.Unix(1_700_000_000, 0).UTC(), time.Unix(1_800_000_000, 0).UTC()
	backup, standby := newRecordFixture(t), newRecordFixture(t)
	admin := func(u *record.User) { u.Role = bus.Admin }
	keys := map[bus.Handle]bus.UserKey{}
	for handle, edit := range map[bus.Handle][2]func(*record.User){
		"suspended": {func(u *record.User) { u.Status = bus.Suspended }, nil},
		"demoted":   {nil, admin},
		"promoted":  {admin, nil},
		"expired":   {func(u *record.User) { u.ExpiresAt = &past }, nil},
		"expiring":  {func(u *record.User) { u.ExpiresAt = &future }, nil},
		"extended":  {nil, func(u *record.User) { u.ExpiresAt = &future }},
		"revoked":   {markRevoked, nil}, // the merge revokes this one itself
		"removed":   {},
		"pinned":    {},
		"guest":     {},

		"doctor-0123abcd-in": {func(u *record.User) { u.ExpiresAt = &past }, func(u *record.User) { u.ExpiresAt = &future }},
	} {
		keys[handle] = accesstest.Key(t)
		backup.putUser(keys[handle], handle, edit[0])
		standby.putUser(keys[handle], handle, edit[1])
	}
	backup.putRoom("ops", keys["demoted"], func(r *bus.Room) {
		r.Hidden = "3 7"
		r.RestrictQueues = true
	})
	standby.putRoom("ops", keys["demoted"], func(r *bus.Room) { r.Hidden = "3" })
	for handle, roles := range map[bus.Handle][2]bus.RoomRole{
		"demoted":  {bus.Reader, bus.Owner},
		"promoted": {bus.Owner, bus.Reader}, "removed": {bus.Writer, bus.Writer},
	} {
		backup.putMember("ops", keys[handle], roles[0])
		standby.putMember("ops", keys[handle], roles[1])
	}
	left := record.Membership{V: 1, Room: "ops", User: keys["removed"], Role: bus.Writer, Status: bus.Removed, AddedAt: past}
	backup.put(PartMembers, "ops."+keys["removed"].Hex(), accesstest.Encode(t, left))

	for handle, m := range map[bus.Handle]record.Membership{
		"pinned": {Role: bus.Writer, AddedBy: bus.SSOActor},
		"guest":  {Role: bus.Reader, ExpiresAt: &future},
	} {
		m.V, m.Room, m.User, m.Status, m.AddedAt = 1, "ops", keys[handle], bus.Present, past
		backup.put(PartMembers, "ops."+m.User.Hex(), accesstest.Encode(t, m))
		standby.putMember("ops", m.User, bus.Writer)
	}

	var got []string
	for _, w := range mustPlan(t, backup, standby, RestoreOptions{Merge: true}).report().Wider {
		got = append(got, strings.TrimPrefix(w.Next, "unibusctl "))
	}
	slices.Sort(got)
	want := []string{
		"room add ops demoted --role reader", "room delete-message ops 7", "room remove ops guest", "room remove ops pinned",
		"room remove ops removed", "room set ops --restrict-queues", "user set demoted --role member",
		"user set expiring --expires 2027-01-15T08:00:00Z", "user suspend expired", "user suspend suspended",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestSnapshotCursorCoversEachStream(t *testing.T) {
	_, state := twoSnapshots(t)
	for i, p := range state.Parts {
		state.Parts[i].Stream = stream.Name(bucketByPart[p.Name])
	}
	if c := state.Cursor(); c.Records.Sequence != 3 || c.RoomKeys.Sequence != 5 {
		t.Errorf("%+v, want the records up to 3 and the room keys up to 5", c)
	}
}
