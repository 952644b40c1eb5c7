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
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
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
	// ReviveTokens selects the login tokens that should work again, including any that an earlier restore of the
	// snapshot has withheld.
	ReviveTokens TokenChoice
	// DryRun reports what the restore would do, without writing anything.
	DryRun bool
}

// RestoreReport is the result of a restore, or of a dry run.
type RestoreReport struct {
	Parts []PartReport `json:"parts" doc:"One entry for each kind of record, such as users or rooms."`
	// Revoked lists the users who were active in the cluster, and whom the restore revoked because of the snapshot or
	// RestoreOptions.Revoked.
	Revoked  []bus.UserKey   `json:"revoked" doc:"The hex keys of active users that the restore revoked, because the backup has them as revoked or you listed them with --revoked."`
	Archived []bus.RoomID    `json:"archived" doc:"Active rooms that the restore archived, because the backup has them as archived."`
	Skipped  []SkippedRecord `json:"skipped"`
	Verified int             `json:"verified" doc:"The number of records that were read back correctly. It is 0 in a dry run."`
	Hooks    []RestoredHook  `json:"hooks" doc:"The restored webhooks."`
	Wider    []WiderAccess   `json:"wider,omitempty" doc:"With --merge, the cases where the cluster grants more access than the backup."`
	Tokens   []RestoredToken `json:"tokens,omitempty" doc:"The backup's login tokens. They stay disabled unless you restore with --revive-tokens."`

	Workloads []bus.WorkloadInfo `json:"workload_logins,omitempty" doc:"Workload logins that worked when the backup was made, and are restored as revoked."`

	Owners []SavedOwner `json:"owners,omitempty" doc:"The backup's account owners. Users are restored with full access instead, and groups stay owners."`
}

// RestoredHook describes a webhook that a restore added to the cluster. If KnownTo is empty, the hook's secret works
// again, because a backup cannot show whether the hook was revoked later. If a revoked user knows the secret, the hook is
// restored as revoked, because revoking a user also offers to revoke such hooks.
type RestoredHook struct {
	Room    bus.RoomID   `json:"room"`
	Name    bus.HookName `json:"name"`
	Key     bus.UserKey  `json:"sign_pub"`
	KnownTo bus.Handle   `json:"known_to,omitempty" doc:"Someone listed in --revoked who knew the webhook's secret. The webhook is then revoked too."`
}

// PartReport counts what a restore did with the records of one snapshot part, such as users or rooms.
type PartReport struct {
	Part       string `json:"part"`
	Snapshot   int    `json:"snapshot" doc:"How many records the backup contains."`
	Same       int    `json:"same" doc:"How many were already in the cluster."`
	Written    int    `json:"written" doc:"How many were restored."`
	Skipped    int    `json:"skipped"`
	Unreadable int    `json:"unreadable" doc:"How many couldn't be decoded and were restored unchanged. unibus denies the access that they describe."`
}

// SkippedRecord is a record of the snapshot that was not restored.
type SkippedRecord struct {
	Part string `json:"part"`
	Key  string `json:"key"`
	Why  string `json:"why"`
}

// writeOrder is the order in which a restore writes the parts of a snapshot. Users come last, because a user's record
// is what grants access. An interrupted restore therefore gives nobody more access than the existing records describe.
var writeOrder = []string{PartHandles, PartRoomKeys, PartRooms, PartMembers, PartUsers}

// The maximum numbers of concurrent writes. Each write must finish within stream.WriteTimeout even on a slow link, and
// room keys can be large.
const (
	restoreWriters = 128
	roomKeyWriters = 32
)

// Restore writes those of a snapshot's records that the cluster has never had. It changes an existing record only to
// revoke a user, to archive a room or for o.ReviveTokens. The store's View must keep raw records, and the streams must
// have three replicas.
//
// Without o.Merge, every record in the cluster must also be in the snapshot with the same content; otherwise Restore
// returns a bus.Conflict error. Restoring the same snapshot again finishes an interrupted restore. A user who is
// revoked in the cluster, in the snapshot or by o.Revoked ends up revoked. A username stays with the key that has it in
// the cluster. After the last write, Restore waits until v is current, and then verifies every record.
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

	snap.users = nil // frees its memory for the View, which is about to get the same users

	// Write the missing records.
	if len(plan.writes[PartUsers]) > 0 {
		defer announceRestore(v.Config().Conn)() // meanwhile, clients with unknown keys are disconnected instead of rejected
	}
	for _, part := range writeOrder {
		if err := writePart(ctx, store, part, plan); err != nil {
			return plan.report(), err
		}
	}

	// Wait until the view has those writes, and then update the records that already existed.
	if err := v.Barrier(ctx); err != nil {
		return plan.report(), err
	}
	for _, u := range plan.toRevoke {
		if _, err := store.RevokeUser(ctx, u); err != nil {
			return plan.report(), fmt.Errorf("revoke %s, who is revoked in the snapshot: %w", u, err)
		}
	}
	for _, id := range plan.toArchive {
		if _, err := store.ArchiveRoom(ctx, id, false /* purge */); err != nil {
			return plan.report(), fmt.Errorf("archive room %s, which is archived in the snapshot: %w", id, err)
		}
	}
	if err := reviveTokens(ctx, store, plan.toRevive); err != nil {
		return plan.report(), err
	}
	// Verify first, because Reconcile changes records: it finishes the key rotations that were incomplete in the
	// snapshot.
	if err := verifyRestore(ctx, v, plan); err != nil {
		return plan.report(), err
	}
	return plan.report(), store.Reconcile(ctx)
}

// recordSet holds the records of one cluster by part and key.
type recordSet map[string]map[string]stream.Record

// readClusterRecords reads the cluster's current records, with which a restore could conflict.
func readClusterRecords(ctx context.Context, v *lease.View) (recordSet, error) {
	viewSnapshot, err := v.Snapshot(ctx)
	if err != nil {
		return nil, err
	}
	snap, err := snapshotRecords(ctx, v.Config().Conn, viewSnapshot)
	if err != nil {
		return nil, err
	}

	records := recordSet{}
	for _, part := range snap.Parts {
		records[part.Name] = map[string]stream.Record{}
		for _, r := range part.Records {
			records[part.Name][r.Key] = r
		}
	}
	return records, nil
}

// restorePlan describes what a restore will do. It is complete before the first write.
type restorePlan struct {
	now          time.Time
	parts        map[string]*PartReport
	writes       recordSet // records to write
	unchanged    recordSet // records that the cluster already has, with equivalent content
	toRevoke     []bus.UserKey
	toArchive    []bus.RoomID
	skipped      []SkippedRecord
	skippedUsers map[string]bool // users who aren't in the cluster and won't be restored, by hex key
	hooks        []RestoredHook
	tokens       []RestoredToken
	workloads    []bus.WorkloadInfo
	owners       []SavedOwner
	toRevive     []revival
	widerAccess  []WiderAccess

	mu       sync.Mutex // guards skipped, parts and writes during concurrent writes
	verified int
}

// report converts the plan and its progress so far to a RestoreReport.
func (p *restorePlan) report() RestoreReport {
	r := RestoreReport{
		Parts: []PartReport{}, Revoked: p.toRevoke, Archived: p.toArchive, Skipped: p.skipped,
		Verified: p.verified, Wider: p.widerAccess, Tokens: p.tokens, Workloads: p.workloads, Owners: p.owners,
	}
	for _, name := range []string{PartUsers, PartRooms, PartMembers, PartHandles, PartRoomKeys} {
		if part := p.parts[name]; part != nil {
			r.Parts = append(r.Parts, *part)
		}
	}

	// Use empty slices rather than nil, so that the JSON has [] instead of null.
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

	slices.SortFunc(r.Skipped, func(a, b SkippedRecord) int {
		return cmp.Or(cmp.Compare(a.Part, b.Part),
			cmp.Compare(a.Key, b.Key))
	})
	return r
}

// skip records that a snapshot record isn't restored, and why.
func (p *restorePlan) skip(part, key, why string) {
	p.skipped = append(p.skipped, SkippedRecord{part, key, why})
	p.parts[part].Skipped++
}

// planRestore decides which records of snap to write or skip, given the cluster's current records in live. It does no I/O.
// now is also used as the revocation time of the users in o.Revoked.
func planRestore(snap *Snapshot, live recordSet, o RestoreOptions, now time.Time) (*restorePlan, error) {
	plan := &restorePlan{
		now: now, parts: map[string]*PartReport{}, writes: recordSet{}, unchanged: recordSet{},
		skippedUsers: map[string]bool{},
	}

	for _, name := range writeOrder {
		plan.parts[name] = &PartReport{Part: name, Snapshot: len(snap.Part(name).Records)}
		plan.writes[name] = map[string]stream.Record{}
		plan.unchanged[name] = map[string]stream.Record{}
		for _, r := range snap.Part(name).Records {
			if checkReadable(name, r) != nil {
				plan.parts[name].Unreadable++
			}
		}
	}

	// Collect the keys to revoke: those that the operator listed, and those of webhooks whose secret such a user may
	// know.
	revokedKeys := map[string]bool{}
	for _, k := range o.Revoked {
		revokedKeys[k.Hex()] = true
	}
	plan.hooks = snap.hooksToRestore(o.Revoked, live, now)
	for _, h := range plan.hooks {
		if h.KnownTo != "" {
			revokedKeys[h.Key.Hex()] = true
		}
	}

	if !o.Merge {
		if err := checkNoOtherRecords(snap, live, revokedKeys, now); err != nil {
			return plan, err
		}
	}

	// The order matters: later parts skip the records of users and rooms that aren't restored.
	plan.planUsers(snap, live, revokedKeys, now)
	if err := plan.planTokens(snap, live, o); err != nil {
		return plan, err
	}
	plan.workloads = plan.listEndedWorkloads(snap)
	plan.planOwners(snap, live)
	conflictingRooms := plan.planRooms(snap, live)
	plan.planMembers(snap, live, conflictingRooms)
	plan.planHandles(snap, live)
	plan.planRoomKeys(snap, live, conflictingRooms)
	plan.widerAccess = findWiderAccess(snap, live, plan)
	return plan, nil
}

// hooksToRestore lists the backup's webhooks that a restore has to report. live holds the cluster's current records,
// and revoked the users that the operator wants revoked. There are two kinds of entry:
//   - KnownTo is empty: the cluster doesn't have the hook, and the restore makes its secret work again.
//   - KnownTo names a revoked user who may know the secret: the caller restores the hook as revoked. Such a hook is
//     listed even if the cluster has it as revoked already, as it does when the restore is repeated.
func (s *Snapshot) hooksToRestore(revoked []bus.UserKey, live recordSet, now time.Time) (hooksToReport []RestoredHook) {
	savedUsers := s.Users()
	savedUsers.Now = now
	revokedUsers := findRevokedPeople(savedUsers, revoked)
	hooks, _ := savedUsers.Hooks(bus.HookQuery{}) // only an unknown user causes an error

	for _, hook := range hooks {
		// A webhook is stored as a user record. Look for that record in the cluster.
		liveRecord, isInCluster := live[PartUsers][hook.SignPub.Hex()]
		liveUser, err := valueOrZero(access.DecodeUser(liveRecord))
		isRevokedInCluster := err == nil && liveUser.Status == bus.Revoked

		// The restore leaves alone a hook that is alive in the cluster. A hook without a secret can't be used anyway.
		if (isInCluster && !isRevokedInCluster) || len(hook.Secrets) == 0 {
			continue
		}

		entry := RestoredHook{Room: hook.Room, Name: hook.Name, Key: hook.SignPub}
		entry.KnownTo, _ = revokedUsers.whoKnowsHook(hook)
		if entry.KnownTo != "" || !isInCluster { // the second kind, or else the first
			hooksToReport = append(hooksToReport, entry)
		}
	}
	return hooksToReport
}

// checkNoOtherRecords returns a bus.Conflict error if the cluster has a record that is missing from the snapshot, or
// differs from the snapshot's version. Users in revokedKeys may differ, because an earlier run of this restore may have
// revoked them.
func checkNoOtherRecords(snap *Snapshot, live recordSet, revokedKeys map[string]bool, now time.Time) error {
	for _, part := range []string{PartUsers, PartRooms, PartMembers, PartRoomKeys, PartHandles} {
		savedByKey := map[string]stream.Record{}
		for _, r := range snap.Part(part).Records {
			savedByKey[r.Key] = r
		}

		conflicts, firstKey := 0, ""
		for key, liveRecord := range live[part] {
			saved, inSnapshot := savedByKey[key]
			isRevoked := part == PartUsers && revokedKeys[key]
			if inSnapshot && (isEquivalent(part, liveRecord, saved, now) || isRevoked) {
				continue
			}
			if reservation, err := change.DecodeReservation(liveRecord); part == PartHandles && err == nil && reservation.User == "" {
				continue // an unreserved username
			}
			conflicts++
			if firstKey == "" || key < firstKey { // report the same key each time, despite the map's random order
				firstKey = key
			}
		}

		if conflicts > 0 {
			return bus.E(bus.Conflict,
				"the cluster is not empty: %s has %d records that differ from the backup or are not in it, starting with %s",
				part, conflicts, firstKey).
				WithHint("add --merge to write only what is missing; add --dry-run too, to see the differences first")
		}
	}
	return nil
}

// planUsers plans the restore of user records from the backup snap into a cluster that has the records live. For each
// record it decides to write it, to skip it, or to revoke the existing user. It enforces two rules:
//   - A user who is revoked in the cluster, in the backup or in revokedKeys ends up revoked.
//   - A username stays with its current owner in the cluster.
//
// Users are identified by their keys. When a user replaces their key, both keys have a record with the same username.
// The old record points to the new key with RotatedTo, and the new one points back with Rotates.
func (p *restorePlan) planUsers(snap *Snapshot, live recordSet, revokedKeys map[string]bool, now time.Time) {
	// In a copy of the backup's records, revoke the users that the operator wants revoked.
	savedRecords := slices.Clone(snap.Part(PartUsers).Records)
	for i, r := range savedRecords {
		if !revokedKeys[r.Key] {
			continue
		}
		if u, err := access.DecodeUser(r); err == nil && u.Status != bus.Revoked {
			savedRecords[i] = revokedRecord(r, u, now)
		}
	}

	// Compare each record with the cluster's. Identical ones need nothing.
	ownerByUsername := usernameOwners(live)
	p.classifyRecords(PartUsers, savedRecords, live,
		func(saved stream.Record) { p.planMissingUser(saved, ownerByUsername) },
		func(saved, current stream.Record) { p.planDifferingUser(saved, current, revokedKeys) })
}

// usernameOwners returns the key that owns each username in the cluster. A key that was replaced owns none.
func usernameOwners(live recordSet) map[bus.Handle]string {
	owners := map[bus.Handle]string{}
	for key, r := range live[PartUsers] {
		if u, err := valueOrZero(access.DecodeUser(r)); err == nil && u.RotatedTo == nil {
			owners[u.Handle] = key
		}
	}

	// A name without an owner may still be reserved for its previous one. That counts as ownership if the cluster has a
	// record for that key.
	for name, r := range live[PartHandles] {
		reservation, err := change.DecodeReservation(r)
		if err != nil || reservation.User == "" || owners[bus.Handle(name)] != "" {
			continue
		}
		if _, known := live[PartUsers][reservation.User]; known {
			owners[bus.Handle(name)] = reservation.User
		}
	}
	return owners
}

// planMissingUser plans to write a saved record that the cluster doesn't have, unless its username belongs to someone
// else there.
func (p *restorePlan) planMissingUser(savedRecord stream.Record, ownerByUsername map[bus.Handle]string) {
	savedUser, err := valueOrZero(access.DecodeUser(savedRecord))
	claimsName := err == nil && savedUser.RotatedTo == nil // a replaced key claims no name
	owner, isTaken := ownerByUsername[savedUser.Handle]
	isOwnPreviousKey := savedUser.Rotates != nil && savedUser.Rotates.Hex() == owner

	if claimsName && isTaken && !isOwnPreviousKey {
		p.skippedUsers[savedRecord.Key] = true
		p.skip(PartUsers, savedRecord.Key,
			fmt.Sprintf("the handle %s is that of %s here; this key stays unknown, which is denied", savedUser.Handle, owner))
		return
	}
	p.writes[PartUsers][savedRecord.Key] = savedRecord
}

// planDifferingUser plans for a saved record of which the cluster has a different version. The cluster's version wins,
// except that a revocation in the backup is carried over. revokedKeys has the users that the operator wants revoked.
func (p *restorePlan) planDifferingUser(savedRecord, liveRecord stream.Record, revokedKeys map[string]bool) {
	savedUser, savedErr := valueOrZero(access.DecodeUser(savedRecord))
	liveUser, liveErr := valueOrZero(access.DecodeUser(liveRecord))
	switch {
	// The first three cases aren't users, but other records that share their bucket: the single sign-on settings,
	// reusable invites and token issuers.
	case savedRecord.Key == access.SSOKey:
		p.skip(PartUsers, savedRecord.Key, "the provider of accounts is set here, and stays as it is")
	case access.IsInviteKey(savedRecord.Key):
		p.skip(PartUsers, savedRecord.Key, "the invite is here, and stays as it is")
	case access.IsIssuerRecord(savedRecord.Key):
		p.skip(PartUsers, savedRecord.Key, "the issuer is here, and stays as it is")
	case revokedKeys[savedRecord.Key] && liveErr == nil && liveUser.Status == bus.Revoked:
		p.parts[PartUsers].Same++ // an earlier run of this restore has revoked the user
	case liveErr != nil:
		p.skip(PartUsers, savedRecord.Key, "the record here cannot be read, and denies its key")
	case liveUser.Status == bus.Revoked:
		p.skip(PartUsers, savedRecord.Key, fmt.Sprintf("%s is revoked here, which is final", liveUser.Handle))
	case savedErr == nil && savedUser.Status == bus.Revoked:
		p.toRevoke = append(p.toRevoke, liveUser.Key)
	default:
		p.skip(PartUsers, savedRecord.Key, fmt.Sprintf("%s is here, and stays as it is", liveUser.Handle))
	}
}

// classifyRecords sorts the snapshot's records of one part by how they relate to the cluster's records in live. It
// calls onMissing for a record that the cluster doesn't have, and onDiffers for one whose content differs. Equivalent
// records are recorded as unchanged.
func (p *restorePlan) classifyRecords(
	part string, records []stream.Record, live recordSet, onMissing func(r stream.Record), onDiffers func(r, liveRecord stream.Record),
) {
	for _, r := range records {
		switch liveRecord, exists := live[part][r.Key]; {
		case !exists:
			onMissing(r)
		case isEquivalent(part, liveRecord, r, p.now):
			p.unchanged[part][r.Key] = r
			p.parts[part].Same++
		default:
			onDiffers(r, liveRecord)
		}
	}
}

// keepExisting returns a callback for classifyRecords that skips a differing record, so that the cluster keeps its own.
func (p *restorePlan) keepExisting(part, why string) func(r, liveRecord stream.Record) {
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
func revokedRecord(r stream.Record, u *record.User, now time.Time) stream.Record {
	u.Status = bus.Revoked
	u.RevokedAt = &now
	u.Becomes = "" // cancels the activation of a new key in an unfinished rotation
	if value, err := json.Marshal(u); err == nil {
		r.Value = value
	}
	return r
}

// planRooms decides which of the snapshot's room records to write or skip, and which existing rooms to archive. It
// returns the room IDs that may denote a different room in the cluster, each with the reason. The snapshot's members
// and keys must not be restored into those rooms.
func (p *restorePlan) planRooms(snap *Snapshot, live recordSet) (conflictingRooms map[string]string) {
	conflictingRooms = map[string]string{}
	p.classifyRecords(PartRooms, snap.Part(PartRooms).Records, live, func(r stream.Record) {
		// The cluster doesn't have this room. A nil value is a deletion, which needn't be restored.
		if r.Value != nil {
			p.writes[PartRooms][r.Key] = r
		}
	}, func(r, liveRecord stream.Record) {
		// The cluster has a different record under this ID.
		savedRoom, savedErr := valueOrZero(access.DecodeRoom(r))
		liveRoom, liveErr := valueOrZero(access.DecodeRoom(liveRecord))
		switch {
		case liveErr != nil || savedErr != nil:
			conflictingRooms[r.Key] = "the record of this room here, or in the backup, cannot be read"
			p.skip(PartRooms, r.Key, conflictingRooms[r.Key])
		case isDifferentRoom(liveRoom, savedRoom):
			conflictingRooms[r.Key] = "this room is another one here, made at " + liveRoom.CreatedAt.UTC().Format(time.RFC3339)
			p.skip(PartRooms, r.Key, conflictingRooms[r.Key])
		case liveRoom.Status == bus.RoomActive && savedRoom.Status == bus.RoomArchived:
			p.toArchive = append(p.toArchive, liveRoom.ID)
		default:
			p.skip(PartRooms, r.Key, "the room is here, and stays as it is")
		}
	})
	return conflictingRooms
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

// isDifferentRoom reports whether two records with the same ID describe different rooms, because they differ in
// something that can't change during a room's life.
func isDifferentRoom(a, b bus.Room) bool {
	isDurabilityCompatible := a.Durable == b.Durable || a.DurableSince != nil || b.DurableSince != nil // a room can become durable later
	return a.Creator != b.Creator || !a.CreatedAt.Equal(b.CreatedAt) || !isDurabilityCompatible || a.Encrypted != b.Encrypted ||
		a.Retention.State != b.Retention.State
}

// planMembers decides which of the snapshot's memberships to write. It skips those of conflicting rooms (see planRooms)
// and of skipped users and home users, and those that would put a user in too many rooms. Existing memberships stay as they are.
func (p *restorePlan) planMembers(snap *Snapshot, live recordSet, conflictingRooms map[string]string) {
	roomCountByUser := map[string]int{}
	for _, r := range live[PartMembers] {
		if m, err := valueOrZero(access.DecodeMember(r)); err == nil && m.Status == bus.Present {
			roomCountByUser[m.User.Hex()]++
		}
	}

	p.classifyRecords(PartMembers, snap.Part(PartMembers).Records, live, func(r stream.Record) {
		room, user, _ := strings.Cut(r.Key, ".")
		m, err := valueOrZero(access.DecodeMember(r))
		switch {
		case conflictingRooms[room] != "":
			p.skip(PartMembers, r.Key, conflictingRooms[room])
		case p.skippedUsers[user]:
			p.skip(PartMembers, r.Key, "this user is left out")
		case r.Value == nil: // a deletion needn't be restored
		case live.hasHome(user):
			p.skip(PartMembers, r.Key, "this user is confined to one application account here")
		case err == nil && m.Status == bus.Present && roomCountByUser[user] >= record.MaxRoomsPerUser:
			p.skip(PartMembers, r.Key, fmt.Sprintf("this user is in %d rooms, the most there may be", record.MaxRoomsPerUser))
		default:
			if err == nil && m.Status == bus.Present {
				roomCountByUser[user]++
			}
			p.writes[PartMembers][r.Key] = r
		}
	}, p.keepExisting(PartMembers, "the membership is here, and stays as it is"))
}

// planHandles decides which of the snapshot's username reservations to write. The first callback handles those that the
// cluster lacks, and skips the reservations of users who aren't restored. Existing reservations stay as they are.
func (p *restorePlan) planHandles(snap *Snapshot, live recordSet) {
	p.classifyRecords(PartHandles, snap.Part(PartHandles).Records, live, func(r stream.Record) {
		reservation, err := change.DecodeReservation(r)
		switch {
		case r.Value == nil || (err == nil && reservation.User == ""): // an unreserved username needs no record
		case err == nil && p.skippedUsers[reservation.User]:
			p.skip(PartHandles, r.Key, "this user is left out")
		default:
			p.writes[PartHandles][r.Key] = r
		}
	}, p.keepExisting(PartHandles, "the handle is reserved here, and stays with who has it"))
}

// planRoomKeys decides which of the snapshot's room keys to write. It skips those of conflicting rooms (see planRooms).
// Existing keys stay as they are.
func (p *restorePlan) planRoomKeys(snap *Snapshot, live recordSet, conflictingRooms map[string]string) {
	p.classifyRecords(PartRoomKeys, snap.Part(PartRoomKeys).Records, live, func(r stream.Record) {
		room, _, _ := strings.Cut(r.Key, ".")
		switch {
		case conflictingRooms[room] != "":
			p.skip(PartRoomKeys, r.Key, conflictingRooms[room])
		case r.Value == nil: // a deletion needn't be restored
		default:
			p.writes[PartRoomKeys][r.Key] = r
		}
	}, p.keepExisting(PartRoomKeys, "there is another record here, which stays"))
}

// writePart writes the planned records of one snapshot part.
func writePart(ctx context.Context, store *change.Store, part string, p *restorePlan) error {
	// Write users who aren't revoked in a second round, so that the old and new keys of a key rotation are never both
	// active.
	rounds := make([][]stream.Record, 2)
	for _, r := range p.writes[part] {
		round := 0
		if u, err := valueOrZero(access.DecodeUser(r)); part == PartUsers && err == nil && u.Status != bus.Revoked {
			round = 1
		}
		rounds[round] = append(rounds[round], r)
	}

	for _, records := range rounds {
		sortRecords(records)
		if err := writeAll(ctx, store, part, records, p); err != nil {
			return err
		}
	}
	return nil
}

// writeAll writes records of one snapshot part concurrently. It stops at the first error, and returns it.
func writeAll(ctx context.Context, store *change.Store, part string, records []stream.Record, p *restorePlan) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	work := make(chan stream.Record)
	var writers sync.WaitGroup
	maxWriters := restoreWriters
	if part == PartRoomKeys {
		maxWriters = roomKeyWriters
	}
	for range min(maxWriters, len(records)) {
		writers.Go(func() {
			for r := range work {
				if err := writeRecord(ctx, store, part, r, p); err != nil {
					cancel(err)
				}
			}
		})
	}

	for _, r := range records {
		if ctx.Err() != nil {
			break
		}
		work <- r
	}
	close(work)
	writers.Wait()
	return context.Cause(ctx)
}

// writeRecord adds one record to the cluster, and counts it in p. If someone else has written that key in the meantime,
// the record is skipped, which isn't an error.
func writeRecord(ctx context.Context, store *change.Store, part string, r stream.Record, p *restorePlan) error {
	if ctx.Err() != nil {
		return nil // writeAll returns the cause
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

	// Every record that was written or found unchanged must match the snapshot.
	state := v.State()
	var mismatches []string
	for _, part := range writeOrder {
		for _, wanted := range []map[string]stream.Record{p.writes[part], p.unchanged[part]} {
			for key, want := range wanted {
				got, ok := live[part][key]
				if !ok || !isEquivalent(part, got, want, state.Now) {
					mismatches = append(mismatches, part+" "+key)
					continue
				}
				p.verified++
			}
		}
	}

	// Every user who was to be revoked must be revoked.
	for _, k := range p.toRevoke {
		if u, _, _ := state.User(k); u.Status != bus.Revoked {
			mismatches = append(mismatches, PartUsers+" "+k.Hex())
		}
	}

	if len(mismatches) > 0 {
		slices.Sort(mismatches)
		return bus.E(bus.Internal,
			"%d records differ from the backup, the first is %s: somebody changed them meanwhile, or they were lost",
			len(mismatches), mismatches[0]).
			WithHint("to see the differences, run the command again with --merge --dry-run")
	}
	return nil
}
