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
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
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

// Read returns the key data that user needs for an encrypted room, one page at a time. The room's key has numbered
// generations, called epochs. For up to limit epochs following afterEpoch, the page has the signed member list
// (roster), and the key encrypted for recipient (the envelope). It also says whether and why the room needs a new key.
//
// recipient is the user's current key or an earlier one. A client that still has the old key after a rotation can thus
// decrypt the room keys and store them again for the new key.
func Read(ctx context.Context, reader recordReader, room bus.RoomID, user, recipient bus.UserKey, afterEpoch uint64, limit int) (bus.RoomKeys, error) {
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
	if err != nil {
		return page, err
	}
	if newest == nil && roomRecord.Purged { // clients would mistake a room without epochs for stale state
		return page, bus.E(bus.Conflict, "room %s was archived, and its messages and files were purged", room)
	}

	// Compare the newest roster with the room's members, to see who is waiting for the key and whether a new one is
	// needed.
	page.Why, page.Waiting = compareRoster(state, room, newest)
	page.RekeyRequired = len(page.Why) > 0

	if !seesIncompleteEpochs(state, room, user, page.Waiting) {
		// Step back to the last complete epoch. But stop at one that the client evidently knows: a client that asks for
		// what follows epoch 6 has seen epoch 7, perhaps as an owner. It would reject an answer without 7 as outdated.
		for newest != nil && !newest.Complete && (afterEpoch == 0 || newest.Epoch != afterEpoch+1) {
			if newest, err = epochs.getEpoch(ctx, newest.Epoch-1); err != nil {
				return page, err
			}
		}
	}

	if newest == nil {
		return page, nil
	}
	page.Epoch = newest.Epoch

	// Tell a new client at which epoch it may start verifying the chain of rosters. Ordinary is an epoch up to which no
	// admin has appointed an owner, so the earlier rosters may be skipped.
	page.Begin = newest.Ordinary

	err = epochs.fillPage(ctx, &page, recipient, afterEpoch, newest, limit)
	return page, err
}

// seesIncompleteEpochs reports whether user is shown an epoch whose creation was interrupted before all envelopes were
// stored. Ordinary members aren't, and keep using the previous key. Owners are, because they create the next one. So is
// an admin while one of waiting is to become an owner, because appointing that owner refers to the newest epoch.
func seesIncompleteEpochs(state access.State, room bus.RoomID, user bus.UserKey, waiting []bus.WaitingMember) bool {
	membership, _, _ := state.Membership(room, user)
	userRecord, _, _ := state.User(user)
	hasWaitingOwner := slices.ContainsFunc(waiting, func(w bus.WaitingMember) bool { return w.Role == bus.Owner })
	return membership.Role == bus.Owner || (userRecord.Role == bus.Admin && hasWaitingOwner)
}

// fillPage adds to page the epochs that follow afterEpoch, up to newest, each with its key encrypted for recipient. If
// the page gets full first, by size or with limit epochs, page.Next is the cursor for the following page.
func (s *epochStore) fillPage(
	ctx context.Context, page *bus.RoomKeys, recipient bus.UserKey, afterEpoch uint64, newest *epochRecord, limit int,
) error {
	pageBytes := 0
	for epoch := afterEpoch + 1; epoch <= newest.Epoch; epoch++ {
		if len(page.Epochs) == limit || pageBytes > maxPageBytes {
			page.Next = epoch - 1
			break
		}
		record, err := s.requireEpoch(ctx, epoch)
		if err != nil {
			return err
		}

		// Withhold the key of an incomplete epoch, because others might never be able to read what this user sends with
		// it.
		var envelope []byte
		if epoch < newest.Epoch || newest.Complete {
			envelope, err = s.getEnvelope(ctx, record, recipient)
			if err != nil {
				return err
			}
		}

		roster := record.roster.Bytes()
		page.Epochs = append(page.Epochs, bus.RoomEpoch{Epoch: epoch, Roster: roster, Envelope: envelope, CreatedAt: record.CreatedAt})
		pageBytes += len(roster)
	}
	return nil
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

// rekeyReasonFor returns why an encrypted room needs a new key because of one member, or "" if it doesn't. epoch is the
// current generation of the key, and entry describes the member as they were when it was created. The function looks
// for what has changed since.
func rekeyReasonFor(state access.State, room bus.RoomID, epoch *epochRecord, entry seal.Member) bus.RekeyCause {
	membership, revision, hasMembership := state.Membership(room, entry.User)
	user, _, hasUser := state.User(entry.User)
	epochStart := epoch.CreatedAt.Add(-maxClockSkew) // a little early, in case the nodes' clocks differ

	switch {
	case !hasMembership || membership.Status != bus.Present || !hasUser || !user.ActiveAt(state.Now): // no longer an active member
		return bus.RekeyDeparted
	// The member lost access and has regained it. They still have the key, but must not read the messages sent in their
	// absence. (epoch.Members is a number: the newest revision of the room's memberships when the epoch was created.)
	case revision > epoch.Members && membership.AddedAt.After(epochStart), // removed and added again
		user.InterruptedAt != nil && user.InterruptedAt.After(epochStart): // suspended or otherwise locked out, and then restored
		return bus.RekeyReturned
	case membership.Role.Rank() < entry.Role.Rank():
		return bus.RekeyDemoted
	// The member has replaced their encryption key. entry identifies the old one by its number (N) and its hash.
	case user.EncryptionKey == nil || user.EncryptionKey.N != entry.N ||
		seal.HashOf(user.EncryptionKey.Public) != entry.Key:
		return bus.RekeyNewKey
	}
	return ""
}

// NewEpoch stores the next generation (epoch) of an encrypted room's key. roster is its signed member list, and
// envelopes has the key encrypted for each member. There are three writes:
//   - The epoch record, with the roster. This fails if the epoch's number is taken, which settles any race.
//   - The envelopes.
//   - The epoch record again, now marked complete.
//
// If NewEpoch is interrupted, nobody gets the epoch's key, and Read reports the epoch as incomplete. Calling it again
// with the same roster finishes the work. It returns a bus.Conflict error if somebody else created the epoch first, or
// if a member's record has changed since the roster was made.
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

	// Get the epoch record. If the newest stored one has this very roster, this call is a retry, and continues with
	// that record. Otherwise check that the roster may follow the newest one, and build a new record.
	record := newest
	isRetry := newest != nil && bytes.Equal(newest.roster.Bytes(), roster.Bytes())
	if !isRetry {
		if err := checkSuccessor(state, roster, newest); err != nil {
			return change.Result{}, err
		}
		record, err = epochs.newEpochRecord(ctx, roster, newest)
		if err != nil {
			return change.Result{}, err
		}
	}

	result := change.Result{
		What:     fmt.Sprintf("room %s has epoch %d, of %d members", room, roster.Epoch, len(roster.Members)),
		Revision: record.rev,
		Already:  isRetry && record.Complete, // an earlier call has done everything
	}

	// Check the roster and envelopes against the room's current members. Also note the newest revision of their
	// memberships in the record, so that later changes can be detected.
	if record.Members, err = checkEpoch(state, attempt.Caller().Key, roster, envelopes, result.Already); err != nil {
		return change.Result{}, err
	}

	if result.Already {
		result.What = "already_so: " + result.What
		return result, nil
	}

	entries := record.envelopeEntries(envelopes)
	if err := chargeEpochQuota(attempt, record, entries); err != nil {
		return change.Result{}, err
	}

	if !isRetry {
		// Expecting revision 0 makes this fail if somebody else was first.
		record.rev, err = attempt.Write(ctx, stream.RoomKeys, epochKey(room, roster.Epoch), record, 0)
		if bus.CodeOf(err) == bus.Conflict {
			return change.Result{}, epochConflictError(roster)
		}
		if err != nil {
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

// chargeEpochQuota charges the quota for all writes of an epoch in advance: the envelopes in entries, and twice record.
func chargeEpochQuota(attempt *change.Attempt, record *epochRecord, entries []kvEntry) error {
	// The record holds the roster in base64, either in full (Roster) or as a difference from an earlier one (Delta).
	totalBytes := 2 * base64.StdEncoding.EncodedLen(len(record.Roster)+len(record.Delta))
	for _, e := range entries {
		totalBytes += len(e.value)
	}
	return attempt.ChargeQuota(stream.RoomKeys, 2+len(entries), totalBytes)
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
		if reason := change.AdminLostReason(state, appointment.Admin.NKey(), adminRequiredSince(state, r, newest)); reason != "" {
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

// adminRequiredSince helps to validate an appointment: an admin's signed statement that makes a user an owner of an
// encrypted room, even one that still has owners. The appointee is the signer of roster, the room's new member list.
// The appointment counts only if the admin has kept that role without interruption. This function returns since when.
//
// The appointment has no date, so the result is the latest of the events that it can be tied to.
func adminRequiredSince(state access.State, roster *seal.Roster, previousEpoch *epochRecord) time.Time {
	admin, _, _ := state.User(roster.Appointed.Admin)
	membership, _, _ := state.Membership(roster.Room, roster.Signer)

	// The admin's key existed before it signed. And adding the appointee to the room, or promoting them to owner,
	// confirmed the appointment.
	times := []time.Time{admin.CreatedAt, membership.AddedAt}
	if membership.OwnerSince != nil {
		times = append(times, *membership.OwnerSince)
	}

	// The appointment refers to the room's previous key generation, so it is newer than that.
	if previousEpoch != nil {
		times = append(times, previousEpoch.CreatedAt)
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
	member, err := findKeyRecipient(state, room, user, caller)
	if err != nil {
		return change.Result{}, err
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

	return change.Result{
		What:     fmt.Sprintf("%s has the keys of %d more epochs of room %s", member.Handle, len(envelopes), room),
		Revision: newest.rev,
		Elapsed:  attempt.State().Now.Sub(state.Now),
	}, nil
}

// findKeyRecipient returns the record of user, for whom caller wants to store keys of room. It returns an error unless
// the room is encrypted, and user is an active member with an encryption key.
func findKeyRecipient(state access.State, room bus.RoomID, user, caller bus.UserKey) (record.User, error) {
	switch r, _, ok := state.Room(room); {
	case !ok:
		return record.User{}, change.RoomNotFoundError(room)
	case !r.Encrypted:
		return record.User{}, notEncryptedError(room)
	case r.Status != bus.RoomActive && user != caller: // the last members of an archived room can still read it, even with a new key
		return record.User{}, bus.E(bus.Conflict, "room %s is archived", room)
	}

	membership, _, hasMembership := state.Membership(room, user)
	member, _, hasUser := state.User(user)
	isActiveMember := hasMembership && membership.Status == bus.Present && hasUser && member.ActiveAt(state.Now)
	if !isActiveMember || member.EncryptionKey == nil {
		return record.User{}, bus.E(bus.Conflict, "%s is not an active member of room %s with an encryption key", user, room).
			WithHint("unibusctl room members %s", room)
	}
	return member, nil
}
