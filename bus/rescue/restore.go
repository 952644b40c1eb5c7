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
	// Merge allows restoring into a cluster whose records differ from the snapshot. The restore then only adds missing
	// records. As the one exception, a user who is revoked or a room that is archived in the snapshot is also revoked or
	// archived in the cluster.
	Merge bool
	// Revoked lists keys that were revoked after the snapshot was taken; see
	// KeysToRevoke. The restore writes them as revoked.
	Revoked []bus.UserKey
	// ReviveTokens names the login tokens that shall work again, also if an earlier restore of the snapshot has withheld them.
	ReviveTokens TokenChoice
	// DryRun reports what the restore would do, without writing anything.
	DryRun bool
}

// RestoreReport is the result of a restore, or of a dry run.
type RestoreReport struct {
	Parts []PartReport `json:"parts"`
	// Revoked lists the users who were active in the cluster, and whom the restore revoked because of the snapshot or
	// RestoreOptions.Revoked.
	Revoked  []bus.UserKey   `json:"revoked"`
	Archived []bus.RoomID    `json:"archived"` // rooms that were active here and are archived now, because the snapshot says so
	Skipped  []SkippedRecord `json:"skipped"`
	Verified int             `json:"verified"` // records that were compared successfully after the last write; 0 in a dry run
	Hooks    []RestoredHook  `json:"hooks"`
	Wider    []WiderAccess   `json:"wider,omitempty"` // access that the cluster grants beyond the snapshot; only with Merge
	Tokens   []RestoredToken `json:"tokens,omitempty"`

	Workloads []bus.WorkloadInfo `json:"workload_logins,omitempty"` // workload logins that work in the snapshot, and are restored as ended
}

// RestoredHook describes a webhook that a restore added to the cluster. If KnownTo is empty, the hook's secret works
// again, because a backup cannot show whether the hook was revoked later. If a revoked user knows the secret, the hook is
// restored as revoked, because revoking a user also offers to revoke such hooks.
type RestoredHook struct {
	Room    bus.RoomID   `json:"room"`
	Name    bus.HookName `json:"name"`
	Key     bus.UserKey  `json:"sign_pub"`
	KnownTo bus.Handle   `json:"known_to,omitempty"` // the user in RestoreOptions.Revoked because of whom the hook is restored as revoked
}

// PartReport counts what a restore did with the records of one snapshot part, such as users or rooms.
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

// The largest numbers of simultaneous writes. Each must cross the link within stream.WriteTimeout, and room keys can be large.
const (
	restoreWriters = 128
	roomKeyWriters = 32
)

// Restore writes the records of a snapshot that the cluster has never had. It changes an existing record only to revoke a
// user, to archive a room or for o.ReviveTokens. The store's View must keep raw records, and the streams must have three replicas.
//
// Without o.Merge, every record in the cluster must also be in the snapshot with the same content; otherwise Restore
// returns a bus.Conflict error. Restoring the same snapshot again finishes an interrupted restore. A user who is revoked
// in the cluster, in the snapshot or by o.Revoked ends up revoked. A handle stays with the key that has it in the cluster.
// After the last write, Restore waits until v is current, and then verifies every record.
//
// The snapshot decides who may do what, so it must come from a trusted source.
func Restore(ctx context.Context, v *lease.View, store *change.Store, snap *Snapshot, o RestoreOptions) (RestoreReport, error) {
	if _, err := snap.Check(); err != nil {
		return RestoreReport{}, err
	}
	live, err := readClusterRecords(ctx, v)
	if err != nil {
		return RestoreReport{}, err
	}
	if err := snap.ReadableAt(v.Level()); err != nil {
		return RestoreReport{}, err
	}
	plan, err := planRestore(snap, live, o, store.State().Now.UTC().Truncate(time.Millisecond))
	if err != nil || o.DryRun {
		return plan.report(), err
	}
	if len(plan.writes[PartUsers]) > 0 {
		defer announceRestore(v.Config().Conn)()
	}
	for _, part := range writeOrder {
		if err := writePart(ctx, store, part, plan); err != nil {
			return plan.report(), err
		}
	}
	if err := v.Barrier(ctx); err != nil {
		return plan.report(), err
	}
	for _, u := range plan.toRevoke {
		if _, err := store.RevokeUser(ctx, u); err != nil {
			return plan.report(), fmt.Errorf("revoke %s, who is revoked in the snapshot: %w", u, err)
		}
	}
	for _, id := range plan.toArchive {
		if _, err := store.ArchiveRoom(ctx, id, false); err != nil {
			return plan.report(), fmt.Errorf("archive room %s, which is archived in the snapshot: %w", id, err)
		}
	}
	if err := reviveTokens(ctx, store, plan.toRevive); err != nil {
		return plan.report(), err
	}
	// This check comes before Reconcile, which finishes rotations that were
	// incomplete in the snapshot.
	if err := verifyRestore(ctx, v, plan); err != nil {
		return plan.report(), err
	}
	return plan.report(), store.Reconcile(ctx)
}

// recordSet holds the records of one cluster by part and key.
type recordSet map[string]map[string]stream.Record

// readClusterRecords reads all records with which a restore could conflict.
func readClusterRecords(ctx context.Context, v *lease.View) (recordSet, error) {
	cut, err := v.Snapshot(ctx)
	if err != nil {
		return nil, err
	}
	snap, err := snapshotRecords(ctx, v.Config().Conn, cut)
	if err != nil {
		return nil, err
	}
	out := recordSet{}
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
	now          time.Time
	parts        map[string]*PartReport
	writes       recordSet // records to write
	unchanged    recordSet // records that exist already
	toRevoke     []bus.UserKey
	toArchive    []bus.RoomID
	skipped      []SkippedRecord
	skippedUsers map[string]bool // users who are not here and are not restored, by hex key
	hooks        []RestoredHook
	tokens       []RestoredToken
	workloads    []bus.WorkloadInfo
	toRevive     []revival
	widerAccess  []WiderAccess

	mu       sync.Mutex // guards skipped and parts while parts are written
	verified int
}

func (p *restorePlan) report() RestoreReport {
	r := RestoreReport{
		Parts: []PartReport{}, Revoked: p.toRevoke, Archived: p.toArchive, Skipped: p.skipped,
		Verified: p.verified, Wider: p.widerAccess, Tokens: p.tokens, Workloads: p.workloads,
	}
	for _, name := range []string{PartUsers, PartRooms, PartMembers, PartHandles, PartRoomKeys} {
		if part := p.parts[name]; part != nil {
			r.Parts = append(r.Parts, *part)
		}
	}
	if r.Revoked == nil {
		r.Revoked = []bus.UserKey{}
	}
	r.Hooks = p.hooks
	if r.Hooks == nil {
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

// planRestore decides which records of snap to write or skip, given the cluster's current records in live. It does no I/O.
// now is also used as the revocation time of the users in o.Revoked.
func planRestore(snap *Snapshot, live recordSet, o RestoreOptions, now time.Time) (*restorePlan, error) {
	p := &restorePlan{
		now: now, parts: map[string]*PartReport{}, writes: recordSet{}, unchanged: recordSet{},
		skippedUsers: map[string]bool{},
	}
	for _, name := range writeOrder {
		p.parts[name] = &PartReport{Part: name, Snapshot: len(snap.Part(name).Records)}
		p.writes[name] = map[string]stream.Record{}
		p.unchanged[name] = map[string]stream.Record{}
		for _, r := range snap.Part(name).Records {
			if checkReadable(name, r) != nil {
				p.parts[name].Unreadable++
			}
		}
	}
	revokedKeys := map[string]bool{}
	for _, k := range o.Revoked {
		revokedKeys[k.Hex()] = true
	}
	p.hooks = snap.restoredHooks(o.Revoked, live, now)
	for _, h := range p.hooks {
		if h.KnownTo != "" {
			revokedKeys[h.Key.Hex()] = true
		}
	}
	if !o.Merge {
		if err := checkNoOtherRecords(snap, live, revokedKeys, now); err != nil {
			return p, err
		}
	}
	p.planUsers(snap, live, revokedKeys, now)
	if err := p.planTokens(snap, live, o); err != nil {
		return p, err
	}
	p.workloads = p.listEndedWorkloads(snap)
	foreign := p.planRooms(snap, live)
	p.planMembers(snap, live, foreign)
	p.planHandles(snap, live)
	p.planRoomKeys(snap, live, foreign)
	p.widerAccess = findWiderAccess(snap, live, p)
	return p, nil
}

// restoredHooks returns the snapshot's webhooks that a restore makes usable again. It also returns, with KnownTo set,
// those that must be revoked because a user in revoked may know their secret.
func (s *Snapshot) restoredHooks(revoked []bus.UserKey, live recordSet, now time.Time) (out []RestoredHook) {
	was := s.Users()
	was.Now = now
	gone := findRevokedPeople(was, revoked)
	hooks, _ := was.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		there, exists := live[PartUsers][h.SignPub.Hex()]
		u, err := valueOrZero(access.DecodeUser(there))
		isRevoked := err == nil && u.Status == bus.Revoked
		if (exists && !isRevoked) || len(h.Secrets) == 0 {
			continue // the cluster keeps its own record
		}
		back := RestoredHook{Room: h.Room, Name: h.Name, Key: h.SignPub}
		back.KnownTo, _ = gone.whoKnowsHook(h)
		if back.KnownTo != "" || !exists {
			out = append(out, back)
		}
	}
	return out
}

// checkNoOtherRecords returns a bus.Conflict error if the cluster has a record that is missing from the snapshot or
// differs from the snapshot's version.
func checkNoOtherRecords(snap *Snapshot, live recordSet, revokedKeys map[string]bool, now time.Time) error {
	for _, part := range []string{PartUsers, PartRooms, PartMembers, PartRoomKeys, PartHandles} {
		was := map[string]stream.Record{}
		for _, r := range snap.Part(part).Records {
			was[r.Key] = r
		}
		others, first := 0, ""
		for key, r := range live[part] {
			old, ok := was[key]
			isRevoked := part == PartUsers && revokedKeys[key]
			if ok && (isEquivalent(part, old, r, now) || isRevoked) {
				continue
			}
			if reservation, err := change.DecodeReservation(r); part == PartHandles && err == nil && reservation.User == "" {
				continue // a free handle
			}
			others++
			if first == "" || key < first {
				first = key
			}
		}
		if others > 0 {
			return bus.E(bus.Conflict,
				"the cluster is not empty: %s has %d records that differ from the backup or are not in it, starting with %s",
				part, others, first).
				WithHint("add --merge to write only what is missing; add --dry-run too, to see the differences first")
		}
	}
	return nil
}

// planUsers adds the snapshot's user records to the restore plan, while enforcing two invariants. A user who is revoked in
// the cluster or in the snapshot ends up revoked. A handle keeps its current owner.
func (p *restorePlan) planUsers(snap *Snapshot, live recordSet, revokedKeys map[string]bool, now time.Time) {
	handles := map[bus.Handle]string{}
	for key, r := range live[PartUsers] {
		if u, err := valueOrZero(access.DecodeUser(r)); err == nil && u.RotatedTo == nil {
			handles[u.Handle] = key
		}
	}
	for name, r := range live[PartHandles] { // only the previous owner of a handle can get it back
		if reservation, err := change.DecodeReservation(r); err == nil && reservation.User != "" && handles[bus.Handle(name)] == "" {
			if _, known := live[PartUsers][reservation.User]; known {
				handles[bus.Handle(name)] = reservation.User
			}
		}
	}
	users := slices.Clone(snap.Part(PartUsers).Records)
	for i, r := range users {
		if u, err := valueOrZero(access.DecodeUser(r)); err == nil && revokedKeys[r.Key] && u.Status != bus.Revoked {
			users[i] = revokedRecord(r, &u, now)
		}
	}
	p.compare(PartUsers, users, live, func(r stream.Record) {
		old, unreadable := valueOrZero(access.DecodeUser(r))
		newerKey := func(holder string) bool { return old.Rotates != nil && old.Rotates.Hex() == holder }
		if holder, taken := handles[old.Handle]; taken && unreadable == nil && old.RotatedTo == nil && !newerKey(holder) {
			p.skippedUsers[r.Key] = true
			p.skip(PartUsers, r.Key, fmt.Sprintf("the handle %s is that of %s here; this key stays unknown, which is denied", old.Handle, holder))
			return
		}
		p.writes[PartUsers][r.Key] = r
	}, func(r, there stream.Record) {
		old, unreadable := valueOrZero(access.DecodeUser(r))
		cur, err := valueOrZero(access.DecodeUser(there))
		switch {
		case r.Key == access.SSOKey:
			p.skip(PartUsers, r.Key, "the provider of accounts is set here, and stays as it is")
		case access.IsInviteKey(r.Key):
			p.skip(PartUsers, r.Key, "the invite is here, and stays as it is")
		case access.IsIssuerRecord(r.Key):
			p.skip(PartUsers, r.Key, "the issuer is here, and stays as it is")
		case revokedKeys[r.Key] && err == nil && cur.Status == bus.Revoked:
			p.parts[PartUsers].Same++ // an earlier run of this restore has revoked the user
		case err != nil:
			p.skip(PartUsers, r.Key, "the record here cannot be read, and denies its key")
		case cur.Status == bus.Revoked:
			p.skip(PartUsers, r.Key, fmt.Sprintf("%s is revoked here, which is final", cur.Handle))
		case unreadable == nil && old.Status == bus.Revoked:
			p.toRevoke = append(p.toRevoke, cur.Key)
		default:
			p.skip(PartUsers, r.Key, fmt.Sprintf("%s is here, and stays as it is", cur.Handle))
		}
	})
}

// compare checks the snapshot records rs against the cluster's records in live. It calls missing for a record that the
// cluster lacks, and differs for one whose content differs. Equal records are noted as unchanged.
func (p *restorePlan) compare(
	part string, rs []stream.Record, live recordSet, missing func(r stream.Record), differs func(r, there stream.Record),
) {
	for _, r := range rs {
		switch there, exists := live[part][r.Key]; {
		case !exists:
			missing(r)
		case isEquivalent(part, there, r, p.now):
			p.unchanged[part][r.Key] = r
			p.parts[part].Same++
		default:
			differs(r, there)
		}
	}
}

// keepExisting returns a callback for compare that skips a differing record, so that the cluster keeps its own.
func (p *restorePlan) keepExisting(part, why string) func(r, there stream.Record) {
	return func(r, _ stream.Record) { p.skip(part, r.Key, why) }
}

// valueOrZero returns *p, or the zero value if p is nil. It passes err through unchanged.
func valueOrZero[T any](p *T, err error) (v T, _ error) {
	if p != nil {
		v = *p
	}
	return v, err
}

// revokedRecord marks u as revoked at now, and returns the user record r with that new value.
func revokedRecord(r stream.Record, u *bus.User, now time.Time) stream.Record {
	u.Status = bus.Revoked
	u.RevokedAt = &now
	u.Becomes = ""
	if value, err := json.Marshal(u); err == nil {
		r.Value = value
	}
	return r
}

// planRooms adds the snapshot's room records to the restore plan. It returns the room IDs that may denote a different room
// in the cluster, each with the reason. The snapshot's members and keys must not be restored into those rooms.
func (p *restorePlan) planRooms(snap *Snapshot, live recordSet) (foreign map[string]string) {
	foreign = map[string]string{}
	p.compare(PartRooms, snap.Part(PartRooms).Records, live, func(r stream.Record) {
		if r.Value != nil {
			p.writes[PartRooms][r.Key] = r
		}
	}, func(r, there stream.Record) {
		old, unreadable := valueOrZero(access.DecodeRoom(r))
		cur, err := valueOrZero(access.DecodeRoom(there))
		switch {
		case err != nil || unreadable != nil:
			foreign[r.Key] = "the record of this room here, or in the backup, cannot be read"
			p.skip(PartRooms, r.Key, foreign[r.Key])
		case isDifferentRoom(cur, old):
			foreign[r.Key] = "this room is another one here, made at " + cur.CreatedAt.UTC().Format(time.RFC3339)
			p.skip(PartRooms, r.Key, foreign[r.Key])
		case cur.Status == bus.RoomActive && old.Status == bus.RoomArchived:
			p.toArchive = append(p.toArchive, cur.ID)
		default:
			p.skip(PartRooms, r.Key, "the room is here, and stays as it is")
		}
	})
	return foreign
}

// Restorable checks whether a room's messages and files may be restored from the snapshot into the cluster described by
// state. It returns the room record to use. known reports whether the cluster already has the room. why is the reason not
// to restore, or "" if restoring is allowed.
func (s *Snapshot) Restorable(state access.State, id bus.RoomID) (room bus.Room, known bool, why string) {
	p := s.Part(PartRooms)
	i := slices.IndexFunc(p.Records, func(r stream.Record) bool { return r.Key == string(id) })
	if i < 0 {
		return room, false, "the backup has no such room"
	}
	room, err := valueOrZero(access.DecodeRoom(p.Records[i]))
	if err != nil {
		return room, false, "the record of this room in the backup cannot be read"
	}
	liveRoom, _, known := state.Room(id)
	switch {
	case !known:
		return room, false, ""
	case isDifferentRoom(liveRoom, room):
		return room, true, "this room is another one here, made at " + liveRoom.CreatedAt.UTC().Format(time.RFC3339)
	case liveRoom.Purged:
		return liveRoom, true, "what this room held was purged here"
	case room.Durable && !liveRoom.Durable:
		return liveRoom, true, "this room is not durable here: " + bus.Command("unibusctl room set %s --durable", id)
	}
	return liveRoom, true, ""
}

// UnpurgedRooms returns the rooms of a snapshot that are not purged, sorted by id. It omits
// unreadable records.
func (s *Snapshot) UnpurgedRooms() []bus.Room {
	var out []bus.Room
	for _, r := range s.Part(PartRooms).Records {
		if room, err := valueOrZero(access.DecodeRoom(r)); err == nil && !room.Purged {
			out = append(out, room)
		}
	}
	return out
}

func isDifferentRoom(a, b bus.Room) bool {
	kept := a.Durable == b.Durable || a.DurableSince != nil || b.DurableSince != nil // it became durable between the two
	return a.Creator != b.Creator || !a.CreatedAt.Equal(b.CreatedAt) || !kept || a.Encrypted != b.Encrypted ||
		a.Retention.State != b.Retention.State
}

func (p *restorePlan) planMembers(snap *Snapshot, live recordSet, foreign map[string]string) {
	present := map[string]int{}
	for _, r := range live[PartMembers] {
		if m, err := valueOrZero(access.DecodeMember(r)); err == nil && m.Status == bus.Present {
			present[m.User.Hex()]++
		}
	}
	p.compare(PartMembers, snap.Part(PartMembers).Records, live, func(r stream.Record) {
		room, user, _ := strings.Cut(r.Key, ".")
		m, err := valueOrZero(access.DecodeMember(r))
		switch {
		case foreign[room] != "":
			p.skip(PartMembers, r.Key, foreign[room])
		case p.skippedUsers[user]:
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
	}, p.keepExisting(PartMembers, "the membership is here, and stays as it is"))
}

func (p *restorePlan) planHandles(snap *Snapshot, live recordSet) {
	p.compare(PartHandles, snap.Part(PartHandles).Records, live, func(r stream.Record) {
		reservation, err := change.DecodeReservation(r)
		switch {
		case r.Value == nil || (err == nil && reservation.User == ""): // a free handle
		case err == nil && p.skippedUsers[reservation.User]:
			p.skip(PartHandles, r.Key, "this user is left out")
		default:
			p.writes[PartHandles][r.Key] = r
		}
	}, p.keepExisting(PartHandles, "the handle is reserved here, and stays with who has it"))
}

func (p *restorePlan) planRoomKeys(snap *Snapshot, live recordSet, foreign map[string]string) {
	p.compare(PartRoomKeys, snap.Part(PartRoomKeys).Records, live, func(r stream.Record) {
		room, _, _ := strings.Cut(r.Key, ".")
		switch {
		case foreign[room] != "":
			p.skip(PartRoomKeys, r.Key, foreign[room])
		case r.Value == nil:
		default:
			p.writes[PartRoomKeys][r.Key] = r
		}
	}, p.keepExisting(PartRoomKeys, "there is another record here, which stays"))
}

// writePart concurrently writes the planned records of one snapshot part. It writes revoked users first, so that the old
// and new keys of a key rotation are never both active.
func writePart(ctx context.Context, store *change.Store, part string, p *restorePlan) error {
	rounds := make([][]stream.Record, 2)
	for _, r := range p.writes[part] {
		round := 0
		if u, err := valueOrZero(access.DecodeUser(r)); part == PartUsers && err == nil && u.Status != bus.Revoked {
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
	limit := restoreWriters
	if part == PartRoomKeys {
		limit = roomKeyWriters
	}
	for range min(limit, len(rs)) {
		writers.Go(func() {
			for r := range work {
				if err := writeRecord(ctx, store, part, r, p); err != nil {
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

func writeRecord(ctx context.Context, store *change.Store, part string, r stream.Record, p *restorePlan) error {
	if ctx.Err() != nil {
		return nil
	}
	err := store.Add(ctx, bucketByPart[part], r)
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

// verifyRestore reads the cluster's records after a restore, and returns an error if they do not match the plan.
func verifyRestore(ctx context.Context, v *lease.View, p *restorePlan) error {
	live, err := readClusterRecords(ctx, v)
	if err != nil {
		return err
	}
	state := v.State()
	var wrong []string
	for _, part := range writeOrder {
		for _, wanted := range []map[string]stream.Record{p.writes[part], p.unchanged[part]} {
			for key, want := range wanted {
				got, ok := live[part][key]
				if !ok || !isEquivalent(part, got, want, state.Now) {
					wrong = append(wrong, part+" "+key)
					continue
				}
				p.verified++
			}
		}
	}
	for _, k := range p.toRevoke {
		if u, _, _ := state.User(k); u.Status != bus.Revoked {
			wrong = append(wrong, PartUsers+" "+k.Hex())
		}
	}
	if len(wrong) > 0 {
		slices.Sort(wrong)
		return bus.E(bus.Internal,
			"%d records differ from the backup, the first is %s: somebody changed them meanwhile, or they were lost",
			len(wrong), wrong[0]).
			WithHint("to see the differences, run the command again with --merge --dry-run")
	}
	return nil
}
