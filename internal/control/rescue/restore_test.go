package rescue

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// recordFixture holds the hand-written records of a backup or of the cluster that it is restored into.
type recordFixture struct {
	t       *testing.T
	records recordSet
}

func newRecordFixture(t *testing.T) *recordFixture {
	s := &recordFixture{t, recordSet{}}
	for _, part := range writeOrder {
		s.records[part] = map[string]stream.Record{}
	}
	return s
}

func (f *recordFixture) put(part, key string, value []byte) {
	f.records[part][key] = stream.Record{
		Key: key, Revision: uint64(len(f.records[part]) + 1),
		At: time.Unix(1_700_000_000, 0), Value: value,
	}
}

func (f *recordFixture) putUser(k bus.UserKey, h bus.Handle, edit func(u *record.User)) {
	u := accesstest.User(k, h)
	if edit != nil {
		edit(&u)
	}
	f.put(PartUsers, k.Hex(), accesstest.Encode(f.t, u))
	if u.Status != bus.Revoked {
		f.put(PartHandles, string(h), accesstest.Encode(f.t, change.Reservation{V: 1, User: k.Hex(), Handle: h}))
	}
}

func (f *recordFixture) putRoom(id bus.RoomID, creator bus.UserKey, edit func(r *bus.Room)) {
	r := bus.Room{V: 1, ID: id, Status: bus.RoomActive, Creator: creator, CreatedAt: time.Unix(1_700_000_000, 0).UTC()}
	if edit != nil {
		edit(&r)
	}
	f.put(PartRooms, string(id), accesstest.Encode(f.t, r))
}

func (f *recordFixture) putMember(id bus.RoomID, k bus.UserKey, role bus.RoomRole) {
	m := record.Membership{V: 1, Room: id, User: k, Role: role, Status: bus.Present, AddedAt: time.Unix(1_700_000_000, 0).UTC()}
	f.put(PartMembers, string(id)+"."+k.Hex(), accesstest.Encode(f.t, m))
}

func (f *recordFixture) snapshot() *Snapshot {
	snap := &Snapshot{At: time.Unix(1_700_000_100, 0)}
	for _, part := range writeOrder {
		p := Part{Name: part}
		for _, r := range f.records[part] {
			p.Records = append(p.Records, r)
		}
		sortRecords(p.Records)
		snap.Parts = append(snap.Parts, p)
	}
	if _, err := snap.Check(); err != nil {
		f.t.Fatal(err)
	}
	return snap
}

func mustPlan(t *testing.T, backup, cluster *recordFixture, o RestoreOptions) *restorePlan {
	t.Helper()
	p, err := planRestore(backup.snapshot(), cluster.records, o, time.Unix(1_700_000_200, 0).UTC())
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func markRevoked(u *record.User) {
	at := time.Unix(1_700_000_050, 0).UTC()
	u.Status, u.RevokedAt = bus.Revoked, &at
}

// skipReason returns the reason for which the plan skips a record, or "".
func (p *restorePlan) skipReason(part, key string) string {
	i := slices.IndexFunc(p.skipped, func(s SkippedRecord) bool { return s.Part == part && s.Key == key })
	if i < 0 {
		return ""
	}
	return p.skipped[i].Why
}

// A restore does not revive a hook whose secret a revoked user knows, under any of their keys, and reports every hook
// that works again. An existing hook is unchanged. A second run of the same restore finds nothing to do.
func TestRestoreHooks(t *testing.T) {
	ann, before, bob := accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)
	backup, cluster := newRecordFixture(t), newRecordFixture(t)
	backup.putUser(before, "ann", func(u *record.User) { markRevoked(u); u.RotatedTo = &ann })
	backup.putUser(ann, "ann", func(u *record.User) { u.Rotates = &before })
	backup.putUser(bob, "bob", nil)
	backup.putRoom("alerts", ann, func(r *bus.Room) { r.Durable = true })
	keys := map[string]bus.UserKey{}
	hook := func(s *recordFixture, name bus.HookName, seenBy string, edit func(*record.User)) {
		if keys[string(name)] == (bus.UserKey{}) {
			keys[string(name)] = accesstest.Key(t)
		}
		k := keys[string(name)]
		s.putUser(k, record.HookHandle(k), func(u *record.User) {
			u.Hook = &record.Hook{
				Room: "alerts", Name: name, Topic: "x",
				Secrets: []record.HookSecret{{SHA256: record.HashHookSecret(string(name)), SeenBy: seenBy}},
			}
			if edit != nil {
				edit(u)
			}
		})
	}
	hook(backup, "anns", ann.NKey(), nil)
	hook(backup, "old", before.NKey(), nil)
	hook(backup, "bobs", bob.NKey(), nil)
	hook(backup, "ended", ann.NKey(), markRevoked)
	hook(backup, "kept", ann.NKey(), nil)
	hook(cluster, "kept", ann.NKey(), nil)
	p := mustPlan(t, backup, cluster, RestoreOptions{Merge: true, Revoked: []bus.UserKey{ann}})
	for name, want := range map[string]string{"anns": "ann", "old": "ann", "bobs": "", "ended": "-", "kept": "-"} {
		knownTo := "-"
		for _, h := range p.report().Hooks {
			if string(h.Name) == name {
				knownTo = string(h.KnownTo)
			}
		}
		status := bus.Active
		if w, ok := p.writes[PartUsers][keys[name].Hex()]; ok {
			u, err := access.DecodeUser(w)
			if err != nil {
				t.Fatal(err)
			}
			status = u.Status
		}
		if knownTo != want || (status == bus.Revoked) != (want == "ann" || name == "ended") {
			t.Errorf("hook %s is %s, and the report says %q, want %q", name, status, knownTo, want)
		}
	}
	if slices.Contains(p.toRevoke, keys["kept"]) {
		t.Error("the hook that is here would be revoked")
	}
	again := newRecordFixture(t)
	for part, rs := range p.writes {
		maps.Copy(again.records[part], rs)
	}
	delete(again.records[PartUsers], keys["kept"].Hex())
	if p := mustPlan(t, backup, again, RestoreOptions{Merge: true, Revoked: []bus.UserKey{ann}}); p.skipReason(PartUsers,
		keys["anns"].Hex()) != "" || len(p.toRevoke) != 0 {
		t.Errorf("the second run: %+v", p.skipped)
	}
}

// A user who is revoked on either side is revoked after the restore. Nothing else of
// the target changes.
func TestRestoreTombstonesWin(t *testing.T) {
	a, b, c, d := accesstest.Key(t), accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)
	backup, cluster := newRecordFixture(t), newRecordFixture(t)
	backup.putUser(a, "alice", nil)
	cluster.putUser(a, "alice", markRevoked)
	backup.putUser(b, "bob", markRevoked)
	cluster.putUser(b, "bob", nil)
	backup.putUser(c, "carol", func(u *record.User) { u.Role = bus.Admin })
	cluster.putUser(c, "carol", nil)
	backup.putUser(d, "dave", markRevoked)
	p := mustPlan(t, backup, cluster, RestoreOptions{Merge: true})
	if w, ok := p.writes[PartUsers][a.Hex()]; ok {
		t.Errorf("the revoked alice would be written over: %s", w.Value)
	}
	if !strings.Contains(p.skipReason(PartUsers, a.Hex()), "revoked here") {
		t.Errorf("alice: %q", p.skipReason(PartUsers, a.Hex()))
	}
	if !slices.Equal(p.toRevoke, []bus.UserKey{b}) {
		t.Errorf("revokes %v, want bob", p.toRevoke)
	}
	if _, ok := p.writes[PartUsers][c.Hex()]; ok || p.skipReason(PartUsers, c.Hex()) == "" {
		t.Error("carol would be changed, or left out without a word")
	}
	if w := p.writes[PartUsers][d.Hex()]; !sameValue(w, backup.records[PartUsers][d.Hex()]) {
		t.Errorf("the tombstone of dave is not carried over: %s", w.Value)
	}
}

// A handle stays with the user who has it here, even if that user is revoked. If the
// target has a different room with the same id, its members and keys stay as they are.
func TestRestoreKeepsHandlesAndForeignRooms(t *testing.T) {
	a, b, m := accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)
	backup, cluster := newRecordFixture(t), newRecordFixture(t)
	cluster.putUser(a, "alice", markRevoked)
	backup.putUser(b, "alice", nil)
	backup.putUser(m, "mallory", nil)
	backup.putRoom("ops", m, nil)
	backup.putMember("ops", m, bus.Owner)
	backup.putMember("ops", b, bus.Writer)
	backup.put(PartRoomKeys, "ops.1."+m.Hex(), []byte(`{}`))
	cluster.putRoom("ops", a, func(r *bus.Room) { r.CreatedAt = r.CreatedAt.Add(time.Hour) })
	p := mustPlan(t, backup, cluster, RestoreOptions{Merge: true})
	if p.skipReason(PartUsers, b.Hex()) == "" || p.skipReason(PartHandles, "alice") == "" {
		t.Errorf("the handle of a revoked user would go to another key: %v", p.skipped)
	}
	if len(p.writes[PartMembers]) > 0 || len(p.writes[PartRoomKeys]) > 0 || len(p.writes[PartRooms]) > 0 {
		t.Errorf("another room takes in members or keys: %v", p.writes)
	}
	if _, ok := p.writes[PartUsers][m.Hex()]; !ok {
		t.Error("mallory, whom nothing stands against, is left out")
	}
}

// Without Merge the cluster must have no record that the backup lacks. The same backup
// may be restored again.
func TestRestoreRequiresEmptyCluster(t *testing.T) {
	a, b := accesstest.Key(t), accesstest.Key(t)
	backup, empty := newRecordFixture(t), newRecordFixture(t)
	backup.putUser(a, "alice", nil)
	backup.putRoom("ops", a, nil)
	backup.putMember("ops", a, bus.Owner)
	empty.put(PartHandles, "freed", accesstest.Encode(t, change.Reservation{V: 1, Handle: "freed"}))
	p := mustPlan(t, backup, empty, RestoreOptions{})
	if n := len(p.writes[PartUsers]) + len(p.writes[PartRooms]) + len(p.writes[PartMembers]) + len(p.writes[PartHandles]); n != 4 || len(p.skipped) > 0 {
		t.Errorf("%d writes, want 4; skipped %v", n, p.skipped)
	}
	half := newRecordFixture(t)
	half.records[PartHandles]["alice"] = backup.records[PartHandles]["alice"]
	half.records[PartUsers][a.Hex()] = backup.records[PartUsers][a.Hex()]
	p = mustPlan(t, backup, half, RestoreOptions{})
	if len(p.writes[PartUsers]) != 0 || len(p.writes[PartRooms]) != 1 || p.parts[PartUsers].Same != 1 {
		t.Errorf("an interrupted restore is not taken up: %v", p.writes)
	}
	for name, edit := range map[string]func(*recordFixture){
		"another user":    func(s *recordFixture) { s.putUser(b, "bob", nil) },
		"the same, other": func(s *recordFixture) { s.putUser(a, "alice", func(u *record.User) { u.Role = bus.Admin }) },
		"another room":    func(s *recordFixture) { s.putRoom("x", a, nil) },
		"a foreign handle": func(s *recordFixture) {
			s.put(PartHandles, "x", accesstest.Encode(t, change.Reservation{V: 1, User: b.Hex(), Handle: "x"}))
		},
		"an unreadable": func(s *recordFixture) { s.put(PartUsers, b.Hex(), []byte("?")) },
		"a key":         func(s *recordFixture) { s.put(PartRoomKeys, "ops.1."+a.Hex(), []byte("{}")) },
	} {
		cluster := newRecordFixture(t)
		edit(cluster)
		if _, err := planRestore(backup.snapshot(), cluster.records, RestoreOptions{}, time.Now()); bus.CodeOf(err) != bus.Conflict {
			t.Errorf("%s: %v, want a conflict", name, err)
		}
	}
}

// A temporary membership that has expired since the backup counts as the same record, although a service has rewritten
// it. One that has not expired does not.
func TestRestoreTemporaryMembership(t *testing.T) {
	a := accesstest.Key(t)
	now := time.Unix(1_700_000_200, 0).UTC()
	for after, want := range map[time.Duration]bus.Code{-time.Minute: "", time.Minute: bus.Conflict} {
		end := now.Add(after)
		m := record.Membership{V: 1, Room: "ops", User: a, Role: bus.Writer, Status: bus.Present, ExpiresAt: &end, Afterwards: bus.Reader}
		backup, cluster := newRecordFixture(t), newRecordFixture(t)
		backup.put(PartMembers, "ops."+a.Hex(), accesstest.Encode(t, m))
		cluster.put(PartMembers, "ops."+a.Hex(), accesstest.Encode(t, m.At(end)))
		p, err := planRestore(backup.snapshot(), cluster.records, RestoreOptions{}, now)
		if bus.CodeOf(err) != want || (err == nil && p.parts[PartMembers].Same != 1) {
			t.Errorf("a shift until %s: %v, %+v", after, err, p.parts[PartMembers])
		}
	}
}

// An archived room counts as unchanged after a service has shrunk its stream or purged it on schedule, but not after a
// manual purge.
func TestRestoreOfAnArchivedRoom(t *testing.T) {
	now := time.Unix(1_700_000_200, 0).UTC()
	archived := now.Add(-time.Hour)
	for _, c := range []struct {
		holds, after int64
		purged       bool
		want         bus.Code
	}{{64 << 10, 0, false, ""}, {64 << 10, 60, true, ""}, {0, 7200, true, bus.Conflict}, {0, 0, true, bus.Conflict}} {
		r := bus.Room{
			V: 1, ID: "log", Status: bus.RoomArchived, ArchivedAt: &archived, Creator: accesstest.Key(t),
			Durable: true, Retention: bus.Retention{ArchivedSeconds: c.after},
		}
		backup, cluster := newRecordFixture(t), newRecordFixture(t)
		backup.put(PartRooms, "log", accesstest.Encode(t, r))
		r.Holds, r.Purged = c.holds, c.purged
		cluster.put(PartRooms, "log", accesstest.Encode(t, r))
		p, err := planRestore(backup.snapshot(), cluster.records, RestoreOptions{}, now)
		if bus.CodeOf(err) != c.want || (err == nil && p.parts[PartRooms].Same != 1) {
			t.Errorf("%+v: %v, %+v", c, err, p.parts[PartRooms])
		}
	}
}

// A room that has become durable since the backup is the same room, and stays durable.
func TestRestoreOfAPlainRoom(t *testing.T) {
	now := time.Unix(1_700_000_200, 0).UTC()
	r := bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Creator: accesstest.Key(t)}
	for _, c := range []struct {
		since *time.Time
		same  bool
	}{{&now, true}, {nil, false}} {
		backup, cluster := newRecordFixture(t), newRecordFixture(t)
		backup.put(PartRooms, "ops", accesstest.Encode(t, r))
		grown := r
		grown.Durable, grown.DurableSince = true, c.since
		cluster.put(PartRooms, "ops", accesstest.Encode(t, grown))
		p, err := planRestore(backup.snapshot(), cluster.records, RestoreOptions{Merge: true}, now)
		if err != nil || len(p.writes[PartRooms]) != 0 || isDifferentRoom(r, grown) == c.same {
			t.Errorf("durable since %v: %v, %+v", c.since, err, p.writes[PartRooms])
		}
	}
}

// A user who was revoked after the backup comes back as revoked. An unreadable record
// comes back unchanged.
func TestRestoreRevokedSince(t *testing.T) {
	a, b := accesstest.Key(t), accesstest.Key(t)
	backup := newRecordFixture(t)
	backup.putUser(a, "alice", nil)
	backup.put(PartUsers, b.Hex(), []byte(`{"v":99}`))
	p := mustPlan(t, backup, newRecordFixture(t), RestoreOptions{Revoked: []bus.UserKey{a}})
	u, err := access.DecodeUser(p.writes[PartUsers][a.Hex()])
	if err != nil || u.Status != bus.Revoked || u.RevokedAt == nil || u.Handle != "alice" {
		t.Errorf("alice comes back as %+v (%v)", u, err)
	}
	if w := p.writes[PartUsers][b.Hex()]; string(w.Value) != `{"v":99}` || p.parts[PartUsers].Unreadable != 1 {
		t.Errorf("the unreadable record comes back as %q; %+v", w.Value, p.parts[PartUsers])
	}
	again := newRecordFixture(t)
	again.records[PartUsers][a.Hex()] = p.writes[PartUsers][a.Hex()]
	if p := mustPlan(t, backup, again, RestoreOptions{Revoked: []bus.UserKey{a}}); len(p.skipped) > 0 || p.parts[PartUsers].Same != 1 {
		t.Errorf("the second run: %v", p.skipped)
	}
}

// If a user was revoked after the backup, no key that replaced theirs before it is
// restored as active, unless an admin made that key.
func TestRestoreRevokesSuccessors(t *testing.T) {
	a, thief, b, given := accesstest.Key(t), accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)
	backup := newRecordFixture(t)
	for _, x := range []struct {
		handle   bus.Handle
		old, new bus.UserKey
		by       string
	}{{"alice", a, thief, a.NKey()}, {"bob", b, given, "direct"}} {
		backup.putUser(x.old, x.handle, func(u *record.User) { markRevoked(u); u.RotatedTo = &x.new })
		backup.putUser(x.new, x.handle, func(u *record.User) { u.Rotates, u.CreatedBy = &x.old, x.by })
	}
	snap := backup.snapshot()
	for name, want := range map[string]map[bus.UserKey]bus.Status{
		a.NKey(): {thief: bus.Revoked, given: bus.Active},
		"alice":  {thief: bus.Revoked, given: bus.Active},
		b.Hex():  {thief: bus.Active, given: bus.Active},
		"bob":    {thief: bus.Active, given: bus.Revoked},
	} {
		keys, err := snap.KeysToRevoke(name)
		if err != nil {
			t.Fatal(err)
		}
		p := mustPlan(t, backup, newRecordFixture(t), RestoreOptions{Revoked: keys})
		for k, status := range want {
			if u, err := access.DecodeUser(p.writes[PartUsers][k.Hex()]); err != nil || u.Status != status {
				t.Errorf("--revoked %s: %s is %s (%v), want %s", name, k, u.Status, err, status)
			}
		}
	}
	if _, err := snap.KeysToRevoke("nobody"); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("nobody: %v", err)
	}
}

// Check refuses a snapshot with a duplicate part, with unsorted records, or with a key
// that could be taken for a barrier or a wildcard.
func TestSnapshotCheck(t *testing.T) {
	a := accesstest.Key(t)
	good := func() *Snapshot {
		s := newRecordFixture(t)
		s.putUser(a, "alice", nil)
		s.put(PartRooms, "x", []byte("?"))
		return s.snapshot()
	}
	if broken, err := good().Check(); err != nil || len(broken) != 1 || broken[0].Key != "room.x" {
		t.Errorf("%v, %v", broken, err)
	}
	for name, edit := range map[string]func(s *Snapshot){
		"a barrier":      func(s *Snapshot) { s.Part(PartUsers).Records[0].Key = "_barrier.membership-n1.00" },
		"a pattern":      func(s *Snapshot) { s.Part(PartUsers).Records[0].Key = ">" },
		"an empty token": func(s *Snapshot) { s.Part(PartUsers).Records[0].Key = "a..b" },
		"a line break":   func(s *Snapshot) { s.Part(PartUsers).Records[0].Key = "a\r\nPUB x" },
		"twice":          func(s *Snapshot) { p := s.Part(PartUsers); p.Records = append(p.Records, p.Records[0]) },
		"a part twice":   func(s *Snapshot) { s.Parts = append(s.Parts, s.Parts[0]) },
		"a part missing": func(s *Snapshot) { s.Parts = s.Parts[1:] },
	} {
		s := good()
		edit(s)
		if _, err := s.Check(); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s: %v", name, err)
		}
	}
}
