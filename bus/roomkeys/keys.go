package roomkeys

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/bus/internal/quorum"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

const (
	// epochUploadTimeout is the time allowed for storing a new room key for all members. An epoch that is still incomplete
	// after that is considered abandoned, and the room needs another one.
	epochUploadTimeout = 10 * time.Second
	// envelopeWriters is the maximum number of concurrent writes when storing the members' encrypted copies of a room key.
	envelopeWriters = 64
	// maxEpochAge is the age at which a room key must be replaced. It limits how many later messages a stolen key reveals.
	maxEpochAge = 30 * 24 * time.Hour
	// maxClockSkew is the largest expected difference between the clocks of two services. A member who regained access
	// less than this long before a room key was created is treated as having regained it afterwards, so the room needs a
	// new key.
	maxClockSkew = 5 * time.Second
)

// Limits on one page returned by Read. MaxEpochs is the maximum number of epochs, and maxPageBytes bounds the total size
// of their signed member lists.
const (
	MaxEpochs    = 32
	maxPageBytes = 1 << 20
)

// Read returns a page of an encrypted room's key data for user. For up to limit epochs (key generations) following
// after, it contains the signed member list and the room key encrypted for recipient. It also gives the reasons why the
// room needs a new key.
//
// recipient is the user's current key or an earlier one. A client that still has the old key after a rotation can thus
// decrypt the room keys and store them again for the new key.
func Read(ctx context.Context, reader recordReader, room bus.RoomID, user, recipient bus.UserKey, after uint64, limit int) (bus.RoomKeys, error) {
	state := reader.State()
	if recipient != user && !state.Replaced(recipient, user) {
		return bus.RoomKeys{}, bus.E(bus.Forbidden, "%s is not one of your previous keys", recipient)
	}

	roomRecord, _, ok := state.Room(room)
	if !ok {
		return bus.RoomKeys{}, change.RoomNotFoundError(room)
	}
	page := bus.RoomKeys{Room: room, Creator: roomRecord.Creator, Why: []bus.RekeyReason{}, Waiting: []bus.WaitingMember{}, Epochs: []bus.RoomEpoch{}}
	if !roomRecord.Encrypted {
		return page, notEncryptedError(room)
	}

	epochs := newEpochStore(reader, room)
	newest, err := epochs.newestEpoch(ctx)
	if err == nil && newest == nil && roomRecord.Purged { // clients would mistake a room without epochs for stale state
		err = bus.E(bus.Conflict, "room %s was archived, and its messages and files were purged", room)
	}
	if err != nil {
		return page, err
	}

	page.Why, page.Waiting = compareRoster(state, room, newest)
	page.RekeyRequired = len(page.Why) > 0

	// An interrupted epoch may never get its keys. Until an owner creates the next one, it is hidden from the other
	// members, who keep writing with the previous key. Admins do see it while somebody is waiting to become an owner,
	// because an appointment refers to the newest epoch.
	membership, _, _ := state.Membership(room, user)
	userRecord, _, _ := state.User(user)
	mayAppointOwner := userRecord.Role == bus.Admin && slices.ContainsFunc(page.Waiting, func(w bus.WaitingMember) bool {
		return w.Role == bus.Owner
	})

	// Skip incomplete epochs, unless the client's cursor (after) is just before one. Such a client has already seen
	// that epoch, perhaps as an owner, and without it would mistake the response for stale state.
	if membership.Role != bus.Owner && !mayAppointOwner {
		for newest != nil && !newest.Complete && (after == 0 || newest.Epoch != after+1) {
			if newest, err = epochs.getEpoch(ctx, newest.Epoch-1); err != nil {
				return page, err
			}
		}
	}

	if newest == nil {
		return page, nil
	}
	page.Epoch = newest.Epoch

	// Ordinary is an epoch up to which no roster has an owner appointed by an admin, so a new client may start
	// verifying there.
	page.Begin = newest.Ordinary

	pageBytes := 0
	for epoch := after + 1; epoch <= newest.Epoch; epoch++ {
		if len(page.Epochs) == limit || pageBytes > maxPageBytes {
			page.Next = epoch - 1
			break
		}
		record, err := epochs.requireEpoch(ctx, epoch)
		if err != nil {
			return page, err
		}

		// Withhold the key of an incomplete epoch, because others might never be able to read what this user sends with
		// it.
		var envelope []byte
		if epoch < newest.Epoch || newest.Complete {
			if envelope, err = epochs.getEnvelope(ctx, record, recipient); err != nil {
				return page, err
			}
		}

		roster := record.roster.Bytes()
		page.Epochs = append(page.Epochs, bus.RoomEpoch{Epoch: epoch, Roster: roster, Envelope: envelope, CreatedAt: record.CreatedAt})
		pageBytes += len(roster)
	}
	return page, nil
}

func notEncryptedError(room bus.RoomID) *bus.Error {
	return bus.E(bus.Conflict, "room %s is not encrypted, and encryption can only be enabled when a room is created",
		room).
		WithHint("unibusctl room move --help")
}

// compareRoster compares the signed member list (roster) of a room's newest epoch with its current members and users.
// newest is nil if the room has no key yet. It returns the reasons why the room needs a new key, and the members who
// are waiting for one. The result is computed on each call instead of being stored when a member leaves, so a crash
// between two writes cannot lose a reason.
func compareRoster(state access.State, room bus.RoomID, newest *epochRecord) (reasons []bus.RekeyReason, waiting []bus.WaitingMember) {
	reasons = []bus.RekeyReason{}
	waiting = []bus.WaitingMember{}

	roster := &seal.Roster{}
	if newest == nil {
		reasons = append(reasons, bus.RekeyReason{Why: bus.RekeyFirst})
	} else {
		roster = newest.roster
		if !newest.Complete && state.Now.Sub(newest.CreatedAt) > epochUploadTimeout {
			reasons = append(reasons, bus.RekeyReason{Why: bus.RekeyIncomplete})
		}
		if state.Now.Sub(newest.CreatedAt) > maxEpochAge {
			reasons = append(reasons, bus.RekeyReason{Why: bus.RekeyOld})
		}
		for _, m := range roster.Members {
			if reason := rekeyReasonFor(state, room, newest, m); reason != "" {
				reasons = append(reasons, bus.RekeyReason{Why: reason, User: &m.User})
			}
		}
	}

	// An active member is waiting if the roster omits them, or gives them a lower role than they have.
	for _, m := range state.Members(room) {
		u, _, ok := state.User(m.User)
		if m.Status != bus.Present || !ok || !u.ActiveAt(state.Now) {
			continue
		}
		if rosterEntry, isListed := roster.Member(m.User); !isListed || rosterEntry.Role.Rank() < m.Role.Rank() {
			waiting = append(waiting, bus.WaitingMember{
				User: m.User, Handle: u.Handle, Role: m.Role,
				// Has is the role in the roster. Key says whether the member has published an encryption key.
				Has: rosterEntry.Role, Key: u.EncryptionKey != nil, Admission: m.Admission,
			})
		}
	}
	return reasons, waiting
}

// rekeyReasonFor returns why the room needs a new key because of one member, or "" if it doesn't. It compares entry,
// that member's entry in the signed member list of epoch, with their current membership and user record.
func rekeyReasonFor(state access.State, room bus.RoomID, epoch *epochRecord, entry seal.Member) bus.RekeyCause {
	membership, revision, hasMembership := state.Membership(room, entry.User)
	user, _, hasUser := state.User(entry.User)
	epochStart := epoch.CreatedAt.Add(-maxClockSkew)

	switch {
	case !hasMembership || membership.Status != bus.Present || !hasUser || !user.ActiveAt(state.Now):
		return bus.RekeyDeparted
	// A member who has regained access since the epoch began must not read the messages sent in their absence.
	// epoch.Members is the revision of the room's memberships at that time.
	case revision > epoch.Members && membership.AddedAt.After(epochStart),
		user.InterruptedAt != nil && user.InterruptedAt.After(epochStart): // for example by a suspension
		return bus.RekeyReturned
	case membership.Role.Rank() < entry.Role.Rank():
		return bus.RekeyDemoted
	// The roster names the member's encryption key by its number (N) and its hash.
	case user.EncryptionKey == nil || user.EncryptionKey.N != entry.N ||
		seal.HashOf(user.EncryptionKey.Public) != entry.Key:
		return bus.RekeyNewKey
	}
	return ""
}

// NewEpoch stores the next key generation (epoch) of an encrypted room: its signed member list, and the room key encrypted
// for each member (envelopes). It first creates the epoch record, which fails if that number is taken and so settles any
// race. It then writes the envelopes, and finally marks the epoch complete.
//
// If NewEpoch is interrupted, nobody gets the epoch's key, and Read reports the epoch as incomplete. Calling it again with
// the same roster finishes the work. It returns a bus.Conflict error if somebody else created the epoch first, or if a
// member's record has changed since the roster was made.
func NewEpoch(ctx context.Context, store *change.Store, roster *seal.Roster, envelopes [][]byte) (change.Result, error) {
	room := roster.Room
	attempt, err := store.Begin(ctx, "epoch "+string(room))
	if err != nil {
		return change.Result{}, err
	}
	defer attempt.End()

	state := attempt.State()
	epochs := newEpochStore(attempt, room)
	newest, err := epochs.newestEpoch(ctx)
	if err != nil {
		return change.Result{}, err
	}

	// A retry reuses the stored record. Otherwise the roster must be a valid successor of the newest one.
	record := newest
	isRetry := newest != nil && bytes.Equal(newest.roster.Bytes(), roster.Bytes())
	if !isRetry {
		if err = checkSuccessor(state, roster, newest); err == nil {
			record, err = epochs.newEpochRecord(ctx, roster, newest)
		}
		if err != nil {
			return change.Result{}, err
		}
	}

	result := change.Result{What: fmt.Sprintf("room %s has epoch %d, of %d members", room, roster.Epoch,
		len(roster.Members)), Revision: record.rev, Already: isRetry && record.Complete}

	// Check the roster against the room's current members, and remember the revision of their memberships.
	if record.Members, err = checkEpoch(state, attempt.Caller().Key, roster, envelopes, result.Already); err != nil {
		return change.Result{}, err
	}

	if result.Already {
		result.What = "already_so: " + result.What
		return result, nil
	}

	// Charge the quota for the whole epoch in advance: the envelopes, and the epoch record, which is written twice.
	entries := record.envelopeEntries(envelopes)
	totalBytes := 2 * base64.StdEncoding.EncodedLen(len(record.Roster)+len(record.Delta))
	for _, e := range entries {
		totalBytes += len(e.value)
	}
	if err := attempt.ChargeQuota(stream.RoomKeys, 2+len(entries), totalBytes); err != nil {
		return change.Result{}, err
	}

	// Create the epoch record. Expecting revision 0 makes this fail if somebody else was first.
	if !isRetry {
		if record.rev, err = attempt.Write(ctx, stream.RoomKeys, epochKey(room, roster.Epoch), record, 0); err != nil {
			if bus.CodeOf(err) == bus.Conflict {
				return change.Result{}, epochConflictError(roster)
			}
			return change.Result{}, err
		}
	}

	if err := writeEnvelopes(ctx, attempt, roster, entries); err != nil {
		return change.Result{}, err
	}

	record.Complete = true
	result.Revision, err = attempt.Write(ctx, stream.RoomKeys, epochKey(room, roster.Epoch), record, record.rev)
	result.Elapsed = attempt.State().Now.Sub(state.Now)
	return result, err
}

func epochConflictError(r *seal.Roster) *bus.Error {
	return bus.E(bus.Conflict, "someone else has already created key epoch %d of room %s", r.Epoch,
		r.Room).
		WithHint("unibusctl room rekey %s makes the next one if it is needed", r.Room)
}

// checkSuccessor returns an error unless the signed member list r is a valid successor of the room's newest epoch (key
// generation), which is nil if there is none. It rejects lists that no member's client would accept.
func checkSuccessor(state access.State, r *seal.Roster, newest *epochRecord) error {
	room, _, ok := state.Room(r.Room)
	switch {
	case !ok:
		return change.RoomNotFoundError(r.Room)
	case room.Status != bus.RoomActive:
		return bus.E(bus.Conflict, "room %s is archived", r.Room)
	case !room.Encrypted:
		return notEncryptedError(r.Room)
	}

	var previousRoster *seal.Roster
	wantEpoch := uint64(1)
	wantHash := seal.Hash{}
	if newest != nil {
		previousRoster = newest.roster
		wantEpoch = newest.Epoch + 1
		wantHash = newest.roster.Hash()
	}
	if r.Epoch != wantEpoch || r.Previous != wantHash {
		return epochConflictError(r)
	}

	// If an admin appointed the signer as an owner, that admin must have kept their role without interruption.
	if appointment := r.Appointed; appointment != nil {
		if reason := change.InvalidInviterReason(state, appointment.Admin.NKey()); reason != "" {
			return bus.E(bus.Forbidden, "this appointment of a room owner is void: %s",
				reason).
				WithHint("another admin runs: unibusctl room appoint %s USER", r.Room)
		}
		if reason := change.AdminLostReason(state, appointment.Admin.NKey(), earliestAppointmentTime(state, r, newest)); reason != "" {
			return bus.E(bus.Forbidden, "this appointment of a room owner may be void: %s", reason).
				WithHint("if it is wanted, an admin runs unibusctl room remove %s %s, and adds them as owner again",
					r.Room, state.NameOf(r.Signer))
		}
	}

	// The callback says whether a key belongs to an admin, who may appoint an owner.
	return r.VerifySuccessor(previousRoster, r.Room, room.Creator, func(k bus.UserKey) bool {
		u, _, ok := state.User(k)
		return ok && u.Role == bus.Admin && u.ActiveAt(state.Now)
	})
}

// earliestAppointmentTime returns the time since which the admin who appointed the roster's signer as an owner must
// have been an admin. The appointment itself has no date. But it must be newer than the admin's key and the epoch that
// it refers to, and it was confirmed when the appointee became an owner. The result is the latest of these times.
func earliestAppointmentTime(state access.State, r *seal.Roster, newest *epochRecord) time.Time {
	admin, _, _ := state.User(r.Appointed.Admin)
	membership, _, _ := state.Membership(r.Room, r.Signer)

	times := []time.Time{admin.CreatedAt, membership.AddedAt}
	if membership.OwnerSince != nil {
		times = append(times, *membership.OwnerSince)
	}
	if newest != nil {
		times = append(times, newest.CreatedAt)
	}
	return slices.MaxFunc(times, time.Time.Compare)
}

// checkEpoch checks a new signed member list r, and the room key encrypted for each of its members (envelopes), against
// the room's current members and users. It returns the highest revision among the room's memberships. If alreadyStored
// is true, the epoch is already complete, and the per-member checks are skipped.
func checkEpoch(state access.State, uploader bus.UserKey, r *seal.Roster, envelopes [][]byte, alreadyStored bool) (maxRevision uint64, err error) {
	if len(envelopes) != len(r.Members) {
		return 0, bus.E(bus.Invalid, "the request has %d encrypted copies of the room key for %d members, but needs one per member",
			len(envelopes), len(r.Members))
	}
	if !maySubmit(state, uploader, r) {
		return 0, bus.E(bus.Forbidden, "the room's member list is signed by %s rather than by the user who uploaded it", r.Signer)
	}

	for _, m := range state.Members(r.Room) {
		maxRevision = max(maxRevision, m.Revision)
	}
	if alreadyStored {
		return maxRevision, nil
	}

	for i, entry := range r.Members {
		membership, _, hasMembership := state.Membership(r.Room, entry.User)
		user, _, hasUser := state.User(entry.User)

		// After a key rotation, the uploader's old key may sign one last roster, although it is no longer a member: see
		// maySubmit.
		isOldSigningKey := entry.User == r.Signer && entry.User != uploader
		isActiveMember := hasMembership && membership.Status == bus.Present && hasUser && user.ActiveAt(state.Now)
		switch {
		case !isOldSigningKey && !isActiveMember:
			return 0, bus.E(bus.Conflict, "%s is not an active member of room %s", entry.User,
				r.Room).
				WithHint("unibusctl room check %s", r.Room)
		case !isOldSigningKey && membership.Role.Rank() < entry.Role.Rank():
			return 0, bus.E(bus.Conflict, "%s is %s of room %s, and not %s", user.Handle, membership.Role, r.Room, entry.Role)
		// The roster names the member's encryption key by its number (N) and its hash.
		case user.EncryptionKey == nil || user.EncryptionKey.N != entry.N ||
			seal.HashOf(user.EncryptionKey.Public) != entry.Key:
			return 0, bus.E(bus.Conflict, "the encryption key of %s has changed", user.Handle)
		}

		if err := seal.CheckEnvelope(envelopes[i], r, r.Signer, entry.User, *user.EncryptionKey); err != nil {
			return 0, bus.E(bus.Invalid, "encrypted copy %d of the room key was rejected: %w", i, err)
		}
	}
	return maxRevision, nil
}

// maySubmit reports whether user may submit the signed member list r. Normally user must be its signer. The signer may also
// be an earlier key of user, provided that r makes the new key an owner. This last use of the old key, proven by the
// signature, covers rooms where no other owner is left to admit the new key.
func maySubmit(state access.State, user bus.UserKey, r *seal.Roster) bool {
	return r.Signer == user || (state.Replaced(r.Signer, user) && r.IsOwner(user))
}

// writeEnvelopes stores the members' encrypted copies of a room key, and stops at the first failure. It writes
// concurrently, because a thousand sequential writes would take seconds.
func writeEnvelopes(ctx context.Context, attempt *change.Attempt, r *seal.Roster, entries []kvEntry) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var writers sync.WaitGroup
	queue := make(chan kvEntry)
	for range min(envelopeWriters, len(entries)) {
		writers.Go(func() {
			for e := range queue {
				if err := putEnvelopes(ctx, attempt, r.Room, e); err != nil {
					cancel(err)
				}
			}
		})
	}

	for _, e := range entries {
		select {
		case queue <- e:
		case <-ctx.Done():
		}
	}
	close(queue)
	writers.Wait()

	if err := context.Cause(ctx); err != nil {
		// Errors without a code, such as that of a canceled context, count as Internal. Report them as Unavailable
		// instead.
		if bus.CodeOf(err) == bus.Internal {
			return bus.E(bus.Unavailable, "the new key (epoch %d) of room %s wasn't stored for all members: %w", r.Epoch, r.Room, err)
		}
		return err
	}
	return nil
}

// putEnvelopes writes one record of encrypted room keys, overwriting any existing value. That is safe because a retry of
// an interrupted epoch has the same recipients and the same key; only the ciphertext differs.
func putEnvelopes(ctx context.Context, attempt *change.Attempt, room bus.RoomID, e kvEntry) error {
	err := attempt.Put(ctx, stream.RoomKeys, e.key, e.value)
	if codedErr := new(bus.Error); err != nil && !errors.As(err, &codedErr) {
		return bus.E(bus.Unavailable, "%s: a member's copy of the key for room %s was not stored: %w", quorum.Fault(err), room, err)
	}
	return err
}

// Grant stores room keys from before user joined an encrypted room, so that they can read older messages. Each of
// envelopes is the key of one epoch (key generation), encrypted for user. The caller must have created them, and must
// be an owner or that user, because the user's client accepts no other sender.
func Grant(ctx context.Context, store *change.Store, room bus.RoomID, user bus.UserKey, envelopes []bus.GrantedKey) (change.Result, error) {
	attempt, err := store.Begin(ctx, "grant "+string(room)+user.Hex()) // locks out concurrent grants to this user in this room
	if err != nil {
		return change.Result{}, err
	}
	defer attempt.End()

	state := attempt.State()
	caller := attempt.Caller().Key
	switch r, _, ok := state.Room(room); {
	case !ok:
		return change.Result{}, change.RoomNotFoundError(room)
	case !r.Encrypted:
		return change.Result{}, notEncryptedError(room)
	case r.Status != bus.RoomActive && user != caller: // the last members of an archived room can still read it, even with a new key
		return change.Result{}, bus.E(bus.Conflict, "room %s is archived", room)
	}

	membership, _, hasMembership := state.Membership(room, user)
	member, _, hasUser := state.User(user)
	if !hasMembership || membership.Status != bus.Present || !hasUser || !member.ActiveAt(state.Now) || member.EncryptionKey == nil {
		return change.Result{}, bus.E(bus.Conflict, "%s is not an active member of room %s with an encryption key", user,
			room).
			WithHint("unibusctl room members %s", room)
	}

	epochs := newEpochStore(attempt, room)
	newest, err := epochs.newestEpoch(ctx)
	if err != nil {
		return change.Result{}, err
	}
	if newest == nil || (!newest.roster.IsOwner(caller) && user != caller) {
		return change.Result{}, bus.E(bus.Forbidden,
			"only an owner in the newest roster (signed member list) of room %s can share its keys",
			room)
	}

	// Verify and store the envelopes, oldest first.
	slices.SortFunc(envelopes, func(a, b bus.GrantedKey) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for _, granted := range envelopes {
		if err := attempt.ChargeQuota(stream.RoomKeys, 1, base64.StdEncoding.EncodedLen(len(granted.Envelope))); err != nil {
			return change.Result{}, err
		}

		epoch, err := epochs.getEpoch(ctx, granted.Epoch)
		if err != nil {
			return change.Result{}, err
		}
		if epoch == nil {
			return change.Result{}, bus.E(bus.NotFound, "room %s has no epoch %d (key generation)", room, granted.Epoch)
		}

		if _, isListed := epoch.roster.Member(user); isListed && epoch.Complete {
			return change.Result{}, bus.E(bus.Conflict, "%s has the key of epoch %d", member.Handle, granted.Epoch)
		}

		// Check that the caller made the envelope, for user's current encryption key.
		if err := seal.CheckEnvelope(granted.Envelope, epoch.roster, caller, user, *member.EncryptionKey); err != nil {
			if !newest.roster.IsOwner(caller) {
				return change.Result{}, bus.E(bus.Forbidden,
					"a member can store only keys that they already have; other keys must come from an owner of room %s", room)
			}
			return change.Result{}, bus.E(bus.Invalid, "the encrypted room key for epoch %d was rejected: %w", granted.Epoch, err)
		}

		if err := putEnvelopes(ctx, attempt, room, epoch.singleEnvelopeEntry(user, granted.Envelope)); err != nil {
			return change.Result{}, err
		}
	}

	return change.Result{What: fmt.Sprintf("%s has the keys of %d more epochs of room %s", member.Handle, len(envelopes),
		room), Revision: newest.rev, Elapsed: attempt.State().Now.Sub(state.Now)}, nil
}
