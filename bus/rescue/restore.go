package rescue

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// RestoreOptions configures a restore.
type RestoreOptions struct {
	// Merge allows a cluster that has other records than the snapshot. The restore
	// then writes only missing records and changes no existing one, except that a
	// user or room that has ended on either side ends here too.
	Merge bool
	// Revoked lists keys that were revoked after the snapshot was taken; see
	// KeysToRevoke. The restore writes them as revoked.
	Revoked []bus.UserKey
	// DryRun makes the plan and writes nothing.
	DryRun bool
}

// RestoreReport is the result of a restore, or of a dry run.
type RestoreReport struct {
	Parts    []PartReport    `json:"parts"`
	Revoked  []bus.UserKey   `json:"revoked"`  // users who were active here and are revoked now, because the snapshot or RestoreOptions.Revoked says so
	Archived []bus.RoomID    `json:"archived"` // rooms that were active here and are archived now, because the snapshot says so
	Skipped  []SkippedRecord `json:"skipped"`
	Verified int             `json:"verified"` // records that were compared successfully after the last write; 0 in a dry run
	Hooks    []RestoredHook  `json:"hooks"`
	Wider    []WiderAccess   `json:"wider,omitempty"` // only with Merge
}

// RestoredHook is a hook that was not here. Its secret works again if KnownTo is empty.
// Nobody can see in a backup whether a hook was revoked since. But those whose secret a
// revoked user knows stay revoked: their revoke is offered together with the user's.
type RestoredHook struct {
	Room    bus.RoomID   `json:"room"`
	Name    bus.HookName `json:"name"`
	Key     bus.UserKey  `json:"sign_pub"`
	KnownTo bus.Handle   `json:"known_to,omitempty"` // the user in RestoreOptions.Revoked because of whom the hook is restored as revoked
}

// PartReport counts the records of one part.
type PartReport struct {
	Part       string `json:"part"`
	Snapshot   int    `json:"snapshot"`
	Same       int    `json:"same"` // records that exist already, with the same content
	Written    int    `json:"written"`
	Skipped    int    `json:"skipped"`
	Unreadable int    `json:"unreadable"` // unreadable records, which deny access to their key before and after
}

// SkippedRecord is a record of the snapshot that was not restored.
type SkippedRecord struct {
	Part string `json:"part"`
	Key  string `json:"key"`
	Why  string `json:"why"`
}

// writeOrder is the order in which a restore writes. A user's record comes last,
// because it grants access. So an interrupted restore gives nobody more access than
// the existing records describe.
var writeOrder = []string{PartHandles, PartRoomKeys, PartRooms, PartMembers, PartUsers}

// restoreWriters is the largest number of simultaneous writes.
const restoreWriters = 32

// Restore adds the records of a snapshot that the cluster has never had. It changes an
// existing record only to revoke a user or to archive a room. The Store's View must
// keep Raw records, and the streams must have three replicas.
//
// Without Merge every record of the cluster must be in the snapshot with the same
// content; otherwise the error is bus.Conflict. The same snapshot may be restored
// again, which finishes an interrupted restore. A user who is revoked here, in the
// snapshot or by the options is revoked afterwards. A handle stays with the key that
// has it here. After the last write Restore reads every record back behind a barrier
// and compares it.
//
// The snapshot decides who may do what, so it must come from a trusted source.
func Restore(ctx context.Context, v *lease.View, store *change.Store, snap *Snapshot, o RestoreOptions) (RestoreReport, error) {
	if _, err := snap.Check(); err != nil {
		return RestoreReport{}, err
	}
	here, err := recordsOf(ctx, v)
	if err != nil {
		return RestoreReport{}, err
	}
	if err := snap.ReadableAt(v.Level()); err != nil {
		return RestoreReport{}, err
	}
	plan, err := planRestore(snap, here, o, store.State().Now.UTC().Truncate(time.Millisecond))
	if err != nil || o.DryRun {
		return plan.report(), err
	}
	for _, part := range writeOrder {
		if err := writePart(ctx, store, part, plan); err != nil {
			return plan.report(), err
		}
	}
	if err := v.Barrier(ctx); err != nil {
		return plan.report(), err
	}
	for _, u := range plan.revoke {
		if _, err := store.RevokeUser(ctx, u); err != nil {
			return plan.report(), fmt.Errorf("revoke %s, who is revoked in the snapshot: %w", u, err)
		}
	}
	for _, id := range plan.archive {
		if _, err := store.ArchiveRoom(ctx, id, false); err != nil {
			return plan.report(), fmt.Errorf("archive room %s, which is archived in the snapshot: %w", id, err)
		}
	}
	// This check comes before Reconcile, which finishes rotations that were
	// incomplete in the snapshot.
	if err := verify(ctx, v, plan); err != nil {
		return plan.report(), err
	}
	return plan.report(), store.Reconcile(ctx)
}

// records holds the records of one cluster by part and key.
type records map[string]map[string]stream.Record

// recordsOf reads all records with which a restore could conflict.
func recordsOf(ctx context.Context, v *lease.View) (records, error) {
	snap, err := stored(ctx, v)
	if err != nil {
		return nil, err
	}
	out := records{}
	for _, p := range snap.Parts {
		out[p.Name] = map[string]stream.Record{}
		for _, r := range p.Records {
			out[p.Name][r.Key] = r
		}
	}
	return out, nil
}

// restorePlan is the plan of a restore. It is complete before the first write.
type restorePlan struct {
	now     time.Time
	parts   map[string]*PartReport
	writes  records // records to write
	same    records // records that exist already
	revoke  []bus.UserKey
	archive []bus.RoomID
	skipped []SkippedRecord
	leftOut map[string]bool // users who are not here and are not restored, by hex key
	hooks   []RestoredHook
	wider   []WiderAccess

	mu       sync.Mutex // guards skipped and parts while parts are written
	verified int
}

func (p *restorePlan) report() RestoreReport {
	r := RestoreReport{Parts: []PartReport{}, Revoked: p.revoke, Archived: p.archive, Skipped: p.skipped, Verified: p.verified, Wider: p.wider}
	for _, name := range []string{PartUsers, PartRooms, PartMembers, PartHandles, PartRoomKeys} {
		if c := p.parts[name]; c != nil {
			r.Parts = append(r.Parts, *c)
		}
	}
	if r.Revoked == nil {
		r.Revoked = []bus.UserKey{}
	}
	if r.Hooks = p.hooks; r.Hooks == nil {
		r.Hooks = []RestoredHook{}
	}
	if r.Archived == nil {
		r.Archived = []bus.RoomID{}
	}
	if r.Skipped == nil {
		r.Skipped = []SkippedRecord{}
	}
	slices.SortFunc(r.Skipped, func(a, b SkippedRecord) int { return cmp.Or(cmp.Compare(a.Part, b.Part), cmp.Compare(a.Key, b.Key)) })
	return r
}

func (p *restorePlan) skip(part, key, why string) {
	p.skipped = append(p.skipped, SkippedRecord{part, key, why})
	p.parts[part].Skipped++
}

// planRestore does no I/O. now is also the time of revocation for the users in
// RestoreOptions.Revoked.
func planRestore(snap *Snapshot, here records, o RestoreOptions, now time.Time) (*restorePlan, error) {
	p := &restorePlan{now: now, parts: map[string]*PartReport{}, writes: records{}, same: records{}, leftOut: map[string]bool{}}
	for _, name := range writeOrder {
		p.parts[name] = &PartReport{Part: name, Snapshot: len(snap.Part(name).Records)}
		p.writes[name], p.same[name] = map[string]stream.Record{}, map[string]stream.Record{}
		for _, r := range snap.Part(name).Records {
			if readable(name, r) != nil {
				p.parts[name].Unreadable++
			}
		}
	}
	ended := map[string]bool{}
	for _, k := range o.Revoked {
		ended[k.Hex()] = true
	}
	p.hooks = snap.hooksAfter(o.Revoked, here, now)
	for _, h := range p.hooks {
		if h.KnownTo != "" {
			ended[h.Key.Hex()] = true
		}
	}
	if !o.Merge {
		if err := onlyThis(snap, here, ended, now); err != nil {
			return p, err
		}
	}
	p.planUsers(snap, here, ended, now)
	foreign := p.planRooms(snap, here)
	p.planMembers(snap, here, foreign)
	p.planHandles(snap, here)
	p.planRoomKeys(snap, here, foreign)
	p.wider = widerAccess(snap, here, p)
	return p, nil
}

// hooksAfter returns the hooks of the snapshot that work again after a restore, or would
// without the revoke of these users.
func (s *Snapshot) hooksAfter(revoked []bus.UserKey, here records, now time.Time) (out []RestoredHook) {
	was := s.Users()
	was.Now = now
	gone := make([]access.Person, len(revoked))
	for i, k := range revoked {
		gone[i] = was.Person(k)
	}
	hooks, _ := was.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		there, exists := here[PartUsers][h.SignPub.Hex()]
		if u, err := value(access.DecodeUser(there)); exists && (err != nil || u.Status != bus.Revoked) || len(h.Secrets) == 0 {
			continue // it stays as it is here
		}
		back := RestoredHook{Room: h.Room, Name: h.Name, Key: h.SignPub}
		for _, secret := range h.Secrets {
			k, err := bus.ParseUserKey(secret.SeenBy)
			if i := slices.IndexFunc(gone, func(p access.Person) bool { return p.Had(k) }); err == nil && i >= 0 {
				back.KnownTo = cmp.Or(back.KnownTo, gone[i].Handle)
			}
		}
		if back.KnownTo != "" || !exists {
			out = append(out, back)
		}
	}
	return out
}

// onlyThis returns an error if the cluster has a record that is not in the snapshot, or
// has other content there.
func onlyThis(snap *Snapshot, here records, ended map[string]bool, now time.Time) error {
	for _, part := range []string{PartUsers, PartRooms, PartMembers, PartRoomKeys, PartHandles} {
		was := map[string]stream.Record{}
		for _, r := range snap.Part(part).Records {
			was[r.Key] = r
		}
		others, first := 0, ""
		for key, r := range here[part] {
			old, ok := was[key]
			if ok && (alike(part, old, r, now) || part == PartUsers && ended[key]) {
				continue
			}
			if h, err := change.DecodeReservation(r); part == PartHandles && err == nil && h.User == "" {
				continue // a free handle
			}
			if others++; first == "" || key < first {
				first = key
			}
		}
		if others > 0 {
			return bus.E(bus.Conflict, "the cluster is not empty: %s has %d records that differ from the backup or are not in it, %s the first", part, others, first).
				WithHint("add --merge to write only what is missing; add --dry-run too, to see the differences first")
		}
	}
	return nil
}

// planUsers keeps two rules that a restore must never break. A user who is revoked
// here or in the snapshot is revoked afterwards, and a handle keeps its owner.
func (p *restorePlan) planUsers(snap *Snapshot, here records, ended map[string]bool, now time.Time) {
	handles := map[bus.Handle]string{}
	for key, r := range here[PartUsers] {
		if u, err := value(access.DecodeUser(r)); err == nil && u.RotatedTo == nil {
			handles[u.Handle] = key
		}
	}
	for name, r := range here[PartHandles] { // whoever had a handle here can have it back, and nobody else
		if h, err := change.DecodeReservation(r); err == nil && h.User != "" && handles[bus.Handle(name)] == "" {
			if _, known := here[PartUsers][h.User]; known {
				handles[bus.Handle(name)] = h.User
			}
		}
	}
	users := slices.Clone(snap.Part(PartUsers).Records)
	for i, r := range users {
		if u, err := value(access.DecodeUser(r)); err == nil && ended[r.Key] && u.Status != bus.Revoked {
			users[i] = revokedRecord(r, &u, now)
		}
	}
	p.compare(PartUsers, users, here, func(r stream.Record) {
		old, unreadable := value(access.DecodeUser(r))
		newerKey := func(holder string) bool { return old.Rotates != nil && old.Rotates.Hex() == holder }
		if holder, taken := handles[old.Handle]; taken && unreadable == nil && old.RotatedTo == nil && !newerKey(holder) {
			p.leftOut[r.Key] = true
			p.skip(PartUsers, r.Key, fmt.Sprintf("the handle %s is that of %s here; this key stays unknown, which is denied", old.Handle, holder))
			return
		}
		p.writes[PartUsers][r.Key] = r
	}, func(r, there stream.Record) {
		old, unreadable := value(access.DecodeUser(r))
		cur, err := value(access.DecodeUser(there))
		switch {
		case r.Key == access.SSOKey:
			p.skip(PartUsers, r.Key, "the provider of accounts is set here, and stays as it is")
		case ended[r.Key] && err == nil && cur.Status == bus.Revoked:
			p.parts[PartUsers].Same++ // an earlier run of this restore has revoked the user
		case err != nil:
			p.skip(PartUsers, r.Key, "the record here cannot be read, and denies its key")
		case cur.Status == bus.Revoked:
			p.skip(PartUsers, r.Key, fmt.Sprintf("%s is revoked here, which is final", cur.Handle))
		case unreadable == nil && old.Status == bus.Revoked:
			p.revoke = append(p.revoke, cur.Key)
		default:
			p.skip(PartUsers, r.Key, fmt.Sprintf("%s is here, and stays as it is", cur.Handle))
		}
	})
}

// compare compares the records of a part with the cluster. It calls missing for a
// record that the cluster lacks, and differs for one that has other content here.
func (p *restorePlan) compare(part string, rs []stream.Record, here records, missing func(r stream.Record), differs func(r, there stream.Record)) {
	for _, r := range rs {
		switch there, exists := here[part][r.Key]; {
		case !exists:
			missing(r)
		case alike(part, there, r, p.now):
			p.same[part][r.Key] = r
			p.parts[part].Same++
		default:
			differs(r, there)
		}
	}
}

// stays returns a differs function for compare that skips the record, so that the
// cluster keeps its own.
func (p *restorePlan) stays(part, why string) func(r, there stream.Record) {
	return func(r, _ stream.Record) { p.skip(part, r.Key, why) }
}

// value returns what p points to, or the zero value.
func value[T any](p *T, err error) (v T, _ error) {
	if p != nil {
		v = *p
	}
	return v, err
}

// revokedRecord returns a user's record as a revoke would have changed it.
func revokedRecord(r stream.Record, u *bus.User, now time.Time) stream.Record {
	u.Status, u.RevokedAt, u.Becomes = bus.Revoked, &now, ""
	if value, err := json.Marshal(u); err == nil {
		r.Value = value
	}
	return r
}

// planRooms plans the rooms. It returns the ids that belong to a different room here:
// the members and keys in the snapshot must not be restored into that room.
func (p *restorePlan) planRooms(snap *Snapshot, here records) (foreign map[string]string) {
	foreign = map[string]string{}
	p.compare(PartRooms, snap.Part(PartRooms).Records, here, func(r stream.Record) {
		if r.Value != nil {
			p.writes[PartRooms][r.Key] = r
		}
	}, func(r, there stream.Record) {
		old, unreadable := value(access.DecodeRoom(r))
		cur, err := value(access.DecodeRoom(there))
		switch {
		case err != nil || unreadable != nil:
			foreign[r.Key] = "the record of this room here, or in the backup, cannot be read"
			p.skip(PartRooms, r.Key, foreign[r.Key])
		case anotherRoom(cur, old):
			foreign[r.Key] = "this room is another one here, made at " + cur.CreatedAt.UTC().Format(time.RFC3339)
			p.skip(PartRooms, r.Key, foreign[r.Key])
		case cur.Status == bus.RoomActive && old.Status == bus.RoomArchived:
			p.archive = append(p.archive, cur.ID)
		default:
			p.skip(PartRooms, r.Key, "the room is here, and stays as it is")
		}
	})
	return foreign
}

// Restorable reports whether the messages and files of a room in the snapshot may be
// restored, and returns the record to use. why is the reason if they may not, or "".
// known reports whether the room exists here already.
func (s *Snapshot) Restorable(now access.State, id bus.RoomID) (room bus.Room, known bool, why string) {
	p := s.Part(PartRooms)
	i := slices.IndexFunc(p.Records, func(r stream.Record) bool { return r.Key == string(id) })
	if i < 0 {
		return room, false, "the backup has no such room"
	}
	room, err := value(access.DecodeRoom(p.Records[i]))
	if err != nil {
		return room, false, "the record of this room in the backup cannot be read"
	}
	here, _, known := now.Room(id)
	switch {
	case !known:
		return room, false, ""
	case anotherRoom(here, room):
		return room, true, "this room is another one here, made at " + here.CreatedAt.UTC().Format(time.RFC3339)
	case here.Purged:
		return here, true, "what this room held was purged here"
	case room.Durable && !here.Durable:
		return here, true, "this room is not durable here: " + bus.Command("unibusctl room set %s --durable", id)
	}
	return here, true, ""
}

// Kept returns the rooms of a snapshot that are not purged, sorted by id. It omits
// unreadable records.
func (s *Snapshot) Kept() []bus.Room {
	var out []bus.Room
	for _, r := range s.Part(PartRooms).Records {
		if room, err := value(access.DecodeRoom(r)); err == nil && !room.Purged {
			out = append(out, room)
		}
	}
	return out
}

func anotherRoom(a, b bus.Room) bool {
	kept := a.Durable == b.Durable || a.DurableSince != nil || b.DurableSince != nil // it became durable between the two
	return a.Creator != b.Creator || !a.CreatedAt.Equal(b.CreatedAt) || !kept || a.Encrypted != b.Encrypted
}

func (p *restorePlan) planMembers(snap *Snapshot, here records, foreign map[string]string) {
	present := map[string]int{}
	for _, r := range here[PartMembers] {
		if m, err := value(access.DecodeMember(r)); err == nil && m.Status == bus.Present {
			present[m.User.Hex()]++
		}
	}
	p.compare(PartMembers, snap.Part(PartMembers).Records, here, func(r stream.Record) {
		room, user, _ := strings.Cut(r.Key, ".")
		m, err := value(access.DecodeMember(r))
		switch {
		case foreign[room] != "":
			p.skip(PartMembers, r.Key, foreign[room])
		case p.leftOut[user]:
			p.skip(PartMembers, r.Key, "this user is left out")
		case r.Value == nil:
		case err == nil && m.Status == bus.Present && present[user] >= bus.MaxRoomsPerUser:
			p.skip(PartMembers, r.Key, fmt.Sprintf("this user is in %d rooms, the most there may be", bus.MaxRoomsPerUser))
		default:
			if err == nil && m.Status == bus.Present {
				present[user]++
			}
			p.writes[PartMembers][r.Key] = r
		}
	}, p.stays(PartMembers, "the membership is here, and stays as it is"))
}

func (p *restorePlan) planHandles(snap *Snapshot, here records) {
	p.compare(PartHandles, snap.Part(PartHandles).Records, here, func(r stream.Record) {
		h, err := change.DecodeReservation(r)
		switch {
		case r.Value == nil || err == nil && h.User == "": // a free handle
		case err == nil && p.leftOut[h.User]:
			p.skip(PartHandles, r.Key, "this user is left out")
		default:
			p.writes[PartHandles][r.Key] = r
		}
	}, p.stays(PartHandles, "the handle is reserved here, and stays with who has it"))
}

func (p *restorePlan) planRoomKeys(snap *Snapshot, here records, foreign map[string]string) {
	p.compare(PartRoomKeys, snap.Part(PartRoomKeys).Records, here, func(r stream.Record) {
		room, _, _ := strings.Cut(r.Key, ".")
		switch {
		case foreign[room] != "":
			p.skip(PartRoomKeys, r.Key, foreign[room])
		case r.Value == nil:
		default:
			p.writes[PartRoomKeys][r.Key] = r
		}
	}, p.stays(PartRoomKeys, "there is another record here, which stays"))
}

// writePart writes the records of one part, several at once. Revoked users come
// first, so that never both keys of a rotation in the snapshot are active.
func writePart(ctx context.Context, store *change.Store, part string, p *restorePlan) error {
	rounds := make([][]stream.Record, 2)
	for _, r := range p.writes[part] {
		round := 0
		if u, err := value(access.DecodeUser(r)); part == PartUsers && err == nil && u.Status != bus.Revoked {
			round = 1
		}
		rounds[round] = append(rounds[round], r)
	}
	for _, rs := range rounds {
		sortRecords(rs)
		if err := writeAll(ctx, store, part, rs, p); err != nil {
			return err
		}
	}
	return nil
}

func writeAll(ctx context.Context, store *change.Store, part string, rs []stream.Record, p *restorePlan) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	work := make(chan stream.Record)
	var writers sync.WaitGroup
	for range min(restoreWriters, len(rs)) {
		writers.Go(func() {
			for r := range work {
				if err := writeStored(ctx, store, part, r, p); err != nil {
					cancel(err)
				}
			}
		})
	}
	for _, r := range rs {
		if ctx.Err() != nil {
			break
		}
		work <- r
	}
	close(work)
	writers.Wait()
	return context.Cause(ctx)
}

func writeStored(ctx context.Context, store *change.Store, part string, r stream.Record, p *restorePlan) error {
	if ctx.Err() != nil {
		return nil
	}
	err := store.Add(ctx, bucketOf[part], r)
	p.mu.Lock()
	defer p.mu.Unlock()
	if bus.CodeOf(err) == bus.Conflict {
		p.skip(part, r.Key, "somebody else wrote it at the same moment")
		delete(p.writes[part], r.Key)
		return nil
	}
	if err == nil {
		p.parts[part].Written++
	}
	return err
}

// verify reads everything back and compares it with the plan.
func verify(ctx context.Context, v *lease.View, p *restorePlan) error {
	here, err := recordsOf(ctx, v)
	if err != nil {
		return err
	}
	now := v.State()
	var wrong []string
	for _, part := range writeOrder {
		for _, wanted := range []map[string]stream.Record{p.writes[part], p.same[part]} {
			for key, want := range wanted {
				got, ok := here[part][key]
				if !ok || !alike(part, got, want, now.Now) {
					wrong = append(wrong, part+" "+key)
					continue
				}
				p.verified++
			}
		}
	}
	for _, k := range p.revoke {
		if u, _, _ := now.User(k); u.Status != bus.Revoked {
			wrong = append(wrong, PartUsers+" "+k.Hex())
		}
	}
	if len(wrong) > 0 {
		slices.Sort(wrong)
		return bus.E(bus.Internal, "%d records are not what the backup says, the first is %s: somebody changed them meanwhile, or they were lost", len(wrong), wrong[0]).
			WithHint("the same command with --merge --dry-run shows the difference")
	}
	return nil
}
