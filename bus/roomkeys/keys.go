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

// Read returns a page of an encrypted room's key data for user. For each epoch following after, it contains the signed
// member list and the room key encrypted for to. It also gives the reasons why the room needs a new key.
//
// to is the user's current key or an earlier one. A client that still has the old key after a rotation can thus decrypt
// the room keys and store them again for the new key.
func Read(ctx context.Context, from recordReader, room bus.RoomID, user, to bus.UserKey, after uint64, limit int) (bus.RoomKeys, error) {
	state := from.State()
	if to != user && !state.Replaced(to, user) {
		return bus.RoomKeys{}, bus.E(bus.Forbidden, "%s is not one of your previous keys", to)
	}
	r, _, ok := state.Room(room)
	if !ok {
		return bus.RoomKeys{}, change.RoomNotFoundError(room)
	}
	out := bus.RoomKeys{Room: room, Creator: r.Creator, Why: []bus.RekeyReason{}, Waiting: []bus.WaitingMember{}, Epochs: []bus.RoomEpoch{}}
	if !r.Encrypted {
		return out, notEncryptedError(room)
	}
	stored := newEpochStore(from, room)
	newest, err := stored.newestEpoch(ctx)
	if err == nil && newest == nil && r.Purged { // clients would mistake a room without epochs for stale state
		err = bus.E(bus.Conflict, "room %s was archived, and its messages and files were purged", room)
	}
	if err != nil {
		return out, err
	}
	out.Why, out.Waiting = compareRoster(state, room, newest)
	out.RekeyRequired = len(out.Why) > 0
	// An interrupted epoch may never get its keys. Until an owner makes the next one, the
	// other members do not see it, and write with the key of the one before it. Admins do
	// see it while somebody waits to be an owner, because an appointment names the newest
	// epoch.
	m, _, _ := state.Membership(room, user)
	u, _, _ := state.User(user)
	appoints := u.Role == bus.Admin && slices.ContainsFunc(out.Waiting, func(w bus.WaitingMember) bool { return w.Role == bus.Owner })
	//
	// A client that requests everything after the preceding epoch has already seen the incomplete one, perhaps as an
	// owner. Without that epoch it would mistake the response for stale state.
	if m.Role != bus.Owner && !appoints {
		for newest != nil && !newest.Complete && (after == 0 || newest.Epoch != after+1) {
			if newest, err = stored.getEpoch(ctx, newest.Epoch-1); err != nil {
				return out, err
			}
		}
	}
	if newest == nil {
		return out, nil
	}
	out.Epoch = newest.Epoch
	out.Begin = newest.Ordinary
	size := 0
	for epoch := after + 1; epoch <= newest.Epoch; epoch++ {
		if len(out.Epochs) == limit || size > maxPageBytes {
			out.Next = epoch - 1
			break
		}
		e, err := stored.requireEpoch(ctx, epoch)
		if err != nil {
			return out, err
		}
		var envelope []byte
		if epoch < newest.Epoch || newest.Complete { // otherwise others might never be able to read what this user sends
			if envelope, err = stored.getEnvelope(ctx, e, to); err != nil {
				return out, err
			}
		}
		roster := e.roster.Bytes()
		out.Epochs = append(out.Epochs, bus.RoomEpoch{Epoch: epoch, Roster: roster, Envelope: envelope, CreatedAt: e.CreatedAt})
		size += len(roster)
	}
	return out, nil
}

func notEncryptedError(room bus.RoomID) *bus.Error {
	return bus.E(bus.Conflict, "room %s is not encrypted, and encryption can only be enabled when a room is created",
		room).WithHint("unibusctl room move --help")
}

// compareRoster compares a room's newest signed member list with its current members and users. It returns the reasons why
// the room needs a new key, and the members who are waiting for one. The result is computed on each call instead of being
// stored when a member leaves, so a crash between two writes cannot lose a reason.
func compareRoster(state access.State, room bus.RoomID, newest *epochRecord) (why []bus.RekeyReason, waiting []bus.WaitingMember) {
	why = []bus.RekeyReason{}
	waiting = []bus.WaitingMember{}
	roster := &seal.Roster{}
	if newest == nil {
		why = append(why, bus.RekeyReason{Why: bus.RekeyFirst})
	} else {
		roster = newest.roster
		if !newest.Complete && state.Now.Sub(newest.CreatedAt) > epochUploadTimeout {
			why = append(why, bus.RekeyReason{Why: bus.RekeyIncomplete})
		}
		if state.Now.Sub(newest.CreatedAt) > maxEpochAge {
			why = append(why, bus.RekeyReason{Why: bus.RekeyOld})
		}
		for _, m := range roster.Members {
			if reason := rekeyReasonFor(state, room, newest, m); reason != "" {
				why = append(why, bus.RekeyReason{Why: reason, User: &m.User})
			}
		}
	}
	for _, m := range state.Members(room) {
		u, _, ok := state.User(m.User)
		if m.Status != bus.Present || !ok || !u.ActiveAt(state.Now) {
			continue
		}
		if rosterEntry, in := roster.Member(m.User); !in || rosterEntry.Role.Rank() < m.Role.Rank() {
			waiting = append(waiting, bus.WaitingMember{
				User: m.User, Handle: u.Handle, Role: m.Role,
				Has: rosterEntry.Role, Key: u.EncryptionKey != nil, Admission: m.Admission,
			})
		}
	}
	return why, waiting
}

// rekeyReasonFor reports why the room needs a new key because of index, an entry in the member list of epoch e. It returns
// "" if there is no such reason.
func rekeyReasonFor(state access.State, room bus.RoomID, e *epochRecord, index seal.Member) bus.RekeyCause {
	m, rev, ok := state.Membership(room, index.User)
	u, _, known := state.User(index.User)
	since := e.CreatedAt.Add(-maxClockSkew)
	switch {
	case !ok || m.Status != bus.Present || !known || !u.ActiveAt(state.Now):
		return bus.RekeyDeparted
	// A member who was away must not read the messages of that time.
	case rev > e.Members && m.AddedAt.After(since), u.InterruptedAt != nil && u.InterruptedAt.After(since):
		return bus.RekeyReturned
	case m.Role.Rank() < index.Role.Rank():
		return bus.RekeyDemoted
	case u.EncryptionKey == nil || u.EncryptionKey.N != index.N || seal.HashOf(u.EncryptionKey.Public) != index.Key:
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
	a, err := store.Begin(ctx, "epoch "+string(room))
	if err != nil {
		return change.Result{}, err
	}
	defer a.End()
	state := a.State()
	stored := newEpochStore(a, room)
	newest, err := stored.newestEpoch(ctx)
	if err != nil {
		return change.Result{}, err
	}
	rec := newest
	again := newest != nil && bytes.Equal(newest.roster.Bytes(), roster.Bytes())
	if !again {
		if err = checkSuccessor(state, roster, newest); err == nil {
			rec, err = stored.newEpochRecord(ctx, roster, newest)
		}
		if err != nil {
			return change.Result{}, err
		}
	}
	res := change.Result{What: fmt.Sprintf("room %s has epoch %d, of %d members", room, roster.Epoch,
		len(roster.Members)), Revision: rec.rev, Already: again && rec.Complete}
	if rec.Members, err = checkEpoch(state, a.Caller().Key, roster, envelopes, res.Already); err != nil {
		return change.Result{}, err
	}
	if res.Already {
		res.What = "already_so: " + res.What
		return res, nil
	}
	entries := rec.envelopeEntries(envelopes)
	size := 2 * base64.StdEncoding.EncodedLen(len(rec.Roster)+len(rec.Delta))
	for _, e := range entries {
		size += len(e.value)
	}
	if err := a.ChargeQuota(stream.RoomKeys, 2+len(entries), size); err != nil {
		return change.Result{}, err
	}
	if !again {
		if rec.rev, err = a.Write(ctx, stream.RoomKeys, epochKey(room, roster.Epoch), rec, 0); err != nil {
			if bus.CodeOf(err) == bus.Conflict {
				return change.Result{}, epochConflictError(roster)
			}
			return change.Result{}, err
		}
	}
	if err := writeEnvelopes(ctx, a, roster, entries); err != nil {
		return change.Result{}, err
	}
	rec.Complete = true
	res.Revision, err = a.Write(ctx, stream.RoomKeys, epochKey(room, roster.Epoch), rec, rec.rev)
	res.Elapsed = a.State().Now.Sub(state.Now)
	return res, err
}

func epochConflictError(r *seal.Roster) *bus.Error {
	return bus.E(bus.Conflict, "someone else has already created key epoch %d of room %s", r.Epoch,
		r.Room).WithHint("unibusctl room rekey %s makes the next one if it is needed", r.Room)
}

// checkSuccessor returns an error unless the signed member list r is a valid successor of the room's newest epoch. It
// rejects lists that no member's client would accept.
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
	var before *seal.Roster
	next := uint64(1)
	previous := seal.Hash{}
	if newest != nil {
		before = newest.roster
		next = newest.Epoch + 1
		previous = newest.roster.Hash()
	}
	if r.Epoch != next || r.Previous != previous {
		return epochConflictError(r)
	}
	if a := r.Appointed; a != nil {
		if gone := change.InvalidInviterReason(state, a.Admin.NKey()); gone != "" {
			return bus.E(bus.Forbidden, "this appointment of a room owner is void: %s",
				gone).WithHint("another admin runs: unibusctl room appoint %s USER", r.Room)
		}
		if gone := change.AdminLostReason(state, a.Admin.NKey(), appointedAfter(state, r, newest)); gone != "" {
			return bus.E(bus.Forbidden, "this appointment of a room owner may be void: %s", gone).
				WithHint("if it is wanted, an admin runs unibusctl room remove %s %s, and adds them as owner again",
					r.Room, state.NameOf(r.Signer))
		}
	}
	return r.VerifySuccessor(before, r.Room, room.Creator, func(k bus.UserKey) bool {
		u, _, ok := state.User(k)
		return ok && u.Role == bus.Admin && u.ActiveAt(state.Now)
	})
}

// appointedAfter returns the time since which the admin who appointed r's signer as owner must have been an admin. The
// appointment itself has no date. It must be newer than the admin's key and the epoch that it names, and it was confirmed
// when the appointee became an owner. The result is the latest of these times.
func appointedAfter(state access.State, r *seal.Roster, newest *epochRecord) time.Time {
	admin, _, _ := state.User(r.Appointed.Admin)
	m, _, _ := state.Membership(r.Room, r.Signer)
	times := []time.Time{admin.CreatedAt, m.AddedAt}
	if m.OwnerSince != nil {
		times = append(times, *m.OwnerSince)
	}
	if newest != nil {
		times = append(times, newest.CreatedAt)
	}
	return slices.MaxFunc(times, time.Time.Compare)
}

// checkEpoch checks a new signed member list and its encrypted keys against the current members and users. It returns the
// highest revision among the room's memberships. If stored is true, the epoch is already complete, and the per-member
// checks are skipped.
func checkEpoch(state access.State, by bus.UserKey, r *seal.Roster, envelopes [][]byte, stored bool) (newest uint64, err error) {
	if len(envelopes) != len(r.Members) {
		return 0, bus.E(bus.Invalid, "the request has %d encrypted copies of the room key for %d members, but needs one per member",
			len(envelopes), len(r.Members))
	}
	if !maySend(state, by, r) {
		return 0, bus.E(bus.Forbidden, "the room's member list is signed by %s rather than by the user who uploaded it", r.Signer)
	}
	for _, m := range state.Members(r.Room) {
		newest = max(newest, m.Revision)
	}
	if stored {
		return newest, nil
	}
	for i, index := range r.Members {
		m, _, ok := state.Membership(r.Room, index.User)
		u, _, known := state.User(index.User)
		signs := index.User == r.Signer && index.User != by // see maySend: the next roster is without it
		isActiveMember := ok && m.Status == bus.Present && known && u.ActiveAt(state.Now)
		switch {
		case !signs && !isActiveMember:
			return 0, bus.E(bus.Conflict, "%s is not an active member of room %s", index.User,
				r.Room).WithHint("unibusctl room check %s", r.Room)
		case !signs && m.Role.Rank() < index.Role.Rank():
			return 0, bus.E(bus.Conflict, "%s is %s of room %s, and not %s", u.Handle, m.Role, r.Room, index.Role)
		case u.EncryptionKey == nil || u.EncryptionKey.N != index.N || seal.HashOf(u.EncryptionKey.Public) != index.Key:
			return 0, bus.E(bus.Conflict, "the encryption key of %s has changed", u.Handle)
		}
		if err := seal.CheckEnvelope(envelopes[i], r, r.Signer, index.User, *u.EncryptionKey); err != nil {
			return 0, bus.E(bus.Invalid, "encrypted copy %d of the room key was rejected: %w", i, err)
		}
	}
	return newest, nil
}

// maySend reports whether user may submit the signed member list r. Normally user must be its signer. The signer may also
// be an earlier key of user, provided that r makes the new key an owner. This last use of the old key, proven by the
// signature, covers rooms where no other owner is left to admit the new key.
func maySend(state access.State, user bus.UserKey, r *seal.Roster) bool {
	return r.Signer == user || (state.Replaced(r.Signer, user) && r.IsOwner(user))
}

// writeEnvelopes stores the members' encrypted copies of a room key. It writes concurrently, because a thousand sequential
// writes would take seconds.
func writeEnvelopes(ctx context.Context, a *change.Attempt, r *seal.Roster, entries []kvEntry) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var writers sync.WaitGroup
	next := make(chan kvEntry)
	for range min(envelopeWriters, len(entries)) {
		writers.Go(func() {
			for e := range next {
				if err := putEnvelopes(ctx, a, r.Room, e); err != nil {
					cancel(err)
				}
			}
		})
	}
	for _, e := range entries {
		select {
		case next <- e:
		case <-ctx.Done():
		}
	}
	close(next)
	writers.Wait()
	if err := context.Cause(ctx); err != nil {
		if bus.CodeOf(err) == bus.Internal {
			return bus.E(bus.Unavailable, "the new key (epoch %d) of room %s wasn't stored for all members: %w", r.Epoch, r.Room, err)
		}
		return err
	}
	return nil
}

// putEnvelopes writes one record of encrypted room keys, overwriting any existing value. That is safe because a retry of
// an interrupted epoch has the same recipients and the same key; only the ciphertext differs.
func putEnvelopes(ctx context.Context, a *change.Attempt, room bus.RoomID, e kvEntry) error {
	err := a.Put(ctx, stream.RoomKeys, e.key, e.value)
	if known := new(bus.Error); err != nil && !errors.As(err, &known) {
		return bus.E(bus.Unavailable, "%s: a member's copy of the key for room %s was not stored: %w", quorum.Fault(err), room, err)
	}
	return err
}

// Grant stores room keys from before a member joined, so that the member can read older messages. The keys must have been
// encrypted for this member by an owner or by the member; otherwise they cannot be opened.
func Grant(ctx context.Context, store *change.Store, room bus.RoomID, user bus.UserKey, envelopes []bus.GrantedKey) (change.Result, error) {
	a, err := store.Begin(ctx, "grant "+string(room)+user.Hex())
	if err != nil {
		return change.Result{}, err
	}
	defer a.End()
	state := a.State()
	by := a.Caller().Key
	switch r, _, ok := state.Room(room); {
	case !ok:
		return change.Result{}, change.RoomNotFoundError(room)
	case !r.Encrypted:
		return change.Result{}, notEncryptedError(room)
	case r.Status != bus.RoomActive && user != by: // its last members can still read it, also with another key
		return change.Result{}, bus.E(bus.Conflict, "room %s is archived", room)
	}
	m, _, ok := state.Membership(room, user)
	u, _, known := state.User(user)
	if !ok || m.Status != bus.Present || !known || !u.ActiveAt(state.Now) || u.EncryptionKey == nil {
		return change.Result{}, bus.E(bus.Conflict, "%s is not an active member of room %s with an encryption key", user,
			room).WithHint("unibusctl room members %s", room)
	}
	stored := newEpochStore(a, room)
	newest, err := stored.newestEpoch(ctx)
	if err != nil {
		return change.Result{}, err
	}
	if newest == nil || (!newest.roster.IsOwner(by) && user != by) {
		return change.Result{}, bus.E(bus.Forbidden,
			"only an owner in the newest roster (signed member list) of room %s can share its keys",
			room)
	}
	slices.SortFunc(envelopes, func(a, b bus.GrantedKey) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for _, g := range envelopes {
		if err := a.ChargeQuota(stream.RoomKeys, 1, base64.StdEncoding.EncodedLen(len(g.Envelope))); err != nil {
			return change.Result{}, err
		}
		e, err := stored.getEpoch(ctx, g.Epoch)
		if err != nil {
			return change.Result{}, err
		}
		if e == nil {
			return change.Result{}, bus.E(bus.NotFound, "room %s has no epoch %d (key generation)", room, g.Epoch)
		}
		if _, in := e.roster.Member(user); in && e.Complete {
			return change.Result{}, bus.E(bus.Conflict, "%s has the key of epoch %d", u.Handle, g.Epoch)
		}
		if err := seal.CheckEnvelope(g.Envelope, e.roster, by, user, *u.EncryptionKey); err != nil {
			if !newest.roster.IsOwner(by) {
				return change.Result{}, bus.E(bus.Forbidden,
					"a member can store only keys that they already have; other keys must come from an owner of room %s", room)
			}
			return change.Result{}, bus.E(bus.Invalid, "the encrypted room key for epoch %d was rejected: %w", g.Epoch, err)
		}
		if err := putEnvelopes(ctx, a, room, e.singleEnvelopeEntry(user, g.Envelope)); err != nil {
			return change.Result{}, err
		}
	}
	return change.Result{What: fmt.Sprintf("%s has the keys of %d more epochs of room %s", u.Handle, len(envelopes),
		room), Revision: newest.rev, Elapsed: a.State().Now.Sub(state.Now)}, nil
}
