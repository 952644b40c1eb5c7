package client

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/seal"
)

// Admission specifies a user who should receive an encrypted room's key, and their role. See RekeyOptions.Admit.
type Admission struct {
	User bus.UserKey
	Role bus.RoomRole
}

// RekeyOptions holds the options of Keys.Rekey. The zero value suits a routine key change.
type RekeyOptions struct {
	Admit       []Admission
	Appointment *seal.Appointment // makes this user an owner: see Appoint
	Force       bool              // make a new key even if the room does not need one

	preAdmitted []Admission // members whom an owner has admitted in advance
}

// RekeyResult is the result of Keys.Rekey.
type RekeyResult struct {
	Room    bus.RoomID        `json:"room"`
	Epoch   uint64            `json:"epoch" doc:"The version number of the room's key."`
	Members int               `json:"members"`
	Changes []seal.Difference `json:"changes" doc:"The members whose role changed."`
	Already bool              `json:"already"` // the room needed no new key; nothing was changed
	Number  string            `json:"number" doc:"A fingerprint that members can compare."`
}

// Rekey creates a new key for an encrypted room if the room needs one. Each key starts a new epoch, with its own signed
// member list. Rekey returns a bus.Forbidden error unless the caller is an owner.
//
// The members of the previous epoch get the new key, except those who have left according to the servers. Nobody else
// gets it, and nobody gets a higher role, unless RekeyOptions.Admit lists them or an owner has signed an admission; see
// Keys.Admission.
//
// If another owner creates an epoch at the same time, Rekey uses that one if it is sufficient, and otherwise tries
// again. It returns a bus.Unavailable error if the upload of the newest epoch was interrupted within the last ten
// seconds.
func (k *Keys) Rekey(ctx context.Context, id bus.RoomID, o RekeyOptions) (RekeyResult, error) {
	r := k.keysForRoom(id)
	if err := r.lock(ctx); err != nil {
		return RekeyResult{}, err
	}
	defer r.unlock()

	// These two carry over from one round of the loop to the next.
	mustForce := o.Force     // create a key even if the room doesn't need one
	hasWaitedForKey := false // wait only once for each epoch's key

	// Each round starts from the room's latest state, because another owner may create an epoch at the same time.
	for attempt := 1; ; attempt++ {
		if err := r.refresh(ctx); err != nil {
			return RekeyResult{}, err
		}
		current := r.newestRoster()

		// Complete the options for this round, with the waiting members whose admission an owner has signed.
		roundOptions := o
		preAdmitted, err := r.preAdmitted(ctx)
		if err != nil {
			return RekeyResult{}, err
		}
		roundOptions.Force = mustForce
		roundOptions.preAdmitted = preAdmitted

		// If the current epoch is sufficient, we're done as soon as we have its key.
		if !r.needsNewEpoch(current, roundOptions) {
			_, isMember := current.Member(k.cfg.Identity.Key())
			if _, hasKey := r.keysByEpoch[current.Epoch]; isMember && !hasKey {
				if hasWaitedForKey { // the key's upload was interrupted, so the room will soon need a new epoch
					return RekeyResult{}, r.errMissingKey(current)
				}
				hasWaitedForKey = true
				pace.Sleep(ctx, time.Second) // another owner is probably uploading the keys
				continue
			}
			return RekeyResult{
				Room: id, Epoch: current.Epoch, Members: len(current.Members), Changes: []seal.Difference{},
				Already: true, Number: seal.RoomFingerprint(current), // Number is the fingerprint that members can compare
			}, nil
		}

		// Create the next epoch and upload it.
		next, err := r.nextEpoch(ctx, current, roundOptions)
		if err != nil {
			return RekeyResult{}, err
		}
		_, err = k.cfg.API.NewEpoch(ctx, id, next.Bytes(), next.envelopes)

		// Another owner was faster. Start again, and see whether their epoch will do.
		if bus.CodeOf(err) == bus.Conflict && attempt < maxRekeyAttempts {
			k.cfg.Log.Info("another epoch was made meanwhile", "room", id, "epoch", next.Epoch, "err", err)
			mustForce = false       // the other owner's epoch is new enough
			hasWaitedForKey = false // its keys may still be on the way
			continue
		}
		if err != nil {
			return RekeyResult{}, err
		}

		return r.finishRekey(ctx, current, next, roundOptions)
	}
}

// finishRekey begins to use next, the epoch that this user has just uploaded to follow previous, and describes it.
func (r *roomKeys) finishRekey(ctx context.Context, previous *seal.Roster, next *signedEpoch, o RekeyOptions) (RekeyResult, error) {
	if o.Appointment != nil { // this user has just accepted the appointment, and needs no alert about it
		if err := r.recordOwnAppointment(next.Epoch); err != nil {
			return RekeyResult{}, err
		}
	}
	if err := r.adoptEpoch(ctx, next); err != nil {
		return RekeyResult{}, err
	}

	changes := append([]seal.Difference{}, next.Differences(previous)...)
	return RekeyResult{
		Room: r.roomID, Epoch: next.Epoch, Members: len(next.Members), Changes: changes,
		Number: seal.RoomFingerprint(next.Roster),
	}, nil
}

// needsNewEpoch reports whether Rekey has to create a new epoch (key generation). current is the signed member list of
// the newest one.
func (r *roomKeys) needsNewEpoch(current *seal.Roster, o RekeyOptions) bool {
	isRequired := current.Epoch == 0 || r.lastResponse.RekeyRequired
	isRequested := o.Force || o.Appointment != nil
	lacksMembers := !hasAllMembers(current, o.Admit) || !hasAllMembers(current, o.preAdmitted)
	return isRequired || isRequested || lacksMembers
}

// adoptEpoch verifies that the servers have stored next, a room key generation that this client created, and caches its
// key.
func (r *roomKeys) adoptEpoch(ctx context.Context, next *signedEpoch) error {
	if err := r.refresh(ctx); err != nil {
		return err
	}
	if stored := r.rosters.At(next.Epoch); stored == nil || stored.Hash() != next.Hash() {
		return r.raiseAlertFor(bus.E(bus.Forbidden,
			"the servers accepted your new key (epoch %d) for room %s, but now return a different one",
			next.Epoch, r.roomID))
	}
	r.keysByEpoch[next.Epoch] = next.key
	r.publishKeysToDecryptors()
	return nil
}

// hasAllMembers reports whether roster includes every user in admissions, with at least the admitted role.
func hasAllMembers(roster *seal.Roster, admissions []Admission) bool {
	return !slices.ContainsFunc(admissions, func(a Admission) bool {
		m, _ := roster.Member(a.User)
		return m.Role.Rank() < a.Role.Rank()
	})
}

// signedEpoch is a newly created generation of a room's key: the signed member list, the key, and a copy of the key
// encrypted for each member.
type signedEpoch struct {
	*seal.Roster
	key       seal.Key
	envelopes [][]byte
}

// nextEpoch decides who is in the room's next epoch (key generation), and creates that epoch without uploading it.
// current is the signed member list of the current epoch.
func (r *roomKeys) nextEpoch(ctx context.Context, current *seal.Roster, o RekeyOptions) (*signedEpoch, error) {
	userKeys := r.userKeys
	serverMembers, err := userKeys.cfg.API.MemberKeys(ctx, r.roomID)
	if err != nil {
		return nil, err
	}
	roles, err := r.nextMembers(current, serverMembers, o)
	if err != nil {
		return nil, err
	}

	// Pair each of those users with their public encryption key.
	var members []bus.MemberKey
	for _, m := range serverMembers {
		if role, isIncluded := roles[m.SignPub]; isIncluded {
			if m.EncryptionKey == nil {
				return nil, bus.E(bus.Conflict, "%s has published no encryption key", cmp.Or(string(m.Handle), m.SignPub.NKey())).
					WithHint("they run once: unibusctl room verify %s", r.roomID)
			}
			m.Role = role
			members = append(members, m)
		}
	}
	return r.signEpoch(current, members, userKeys.cfg.Identity, o.Appointment)
}

// signEpoch creates the epoch (key generation) that follows previous. It generates a new room key, signs the new member
// list (roster), and encrypts the room key for each of members. appointment is set if signer has just been made an
// owner by an admin.
func (r *roomKeys) signEpoch(
	previous *seal.Roster, members []bus.MemberKey, signer seal.Identity, appointment *seal.Appointment,
) (*signedEpoch, error) {
	userKeys := r.userKeys

	// The members' public encryption keys come from the servers, which aren't trusted. Check them against the ones that
	// this client has seen before, and remember any new ones.
	if err := userKeys.checkAndPinKeys(members); err != nil {
		return nil, r.raiseAlertFor(err)
	}

	roster := seal.Roster{
		Room: r.roomID, Epoch: previous.Epoch + 1, Previous: previous.Hash(), CreatedAt: userKeys.cfg.Now(),
		Appointed: appointment,
	}
	roomKey, err := seal.NewKey(userKeys.cfg.Rand)
	if err != nil {
		return nil, err
	}
	roster.Commitment = roomKey.Commitment(r.roomID, roster.Epoch) // lets members verify that they all got the same key

	// List the members. The roster identifies each one's encryption key by two values: N, its serial number among that
	// user's keys, and Key, its hash.
	publicKeys := map[bus.UserKey]bus.EncryptionKey{}
	for _, m := range members {
		roster.Members = append(roster.Members,
			seal.Member{User: m.SignPub, Role: m.Role, N: m.EncryptionKey.N, Key: seal.HashOf(m.EncryptionKey.Public)})
		publicKeys[m.SignPub] = *m.EncryptionKey
	}

	signed, err := roster.Sign(signer)
	if err != nil {
		return nil, err
	}
	envelopes, err := encryptKeyForMembers(signer, signed, roomKey, publicKeys)
	return &signedEpoch{signed, roomKey, envelopes}, err
}

// encryptKeyForMembers encrypts a room key for each member of roster, and returns the results in the roster's order. It
// uses all CPUs, because in a large room this is most of the cost of a key change, and it blocks the owner's other work
// on the room.
func encryptKeyForMembers(signer seal.Identity, roster *seal.Roster, key seal.Key, publicKeys map[bus.UserKey]bus.EncryptionKey) ([][]byte, error) {
	envelopes := make([][]byte, len(roster.Members))
	errs := make([]error, len(roster.Members))

	// Each worker repeatedly takes the next member.
	var nextIndex atomic.Int64
	var workers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(roster.Members)) {
		workers.Go(func() {
			for i := int(nextIndex.Add(1)) - 1; i < len(errs); i = int(nextIndex.Add(1)) - 1 {
				m := roster.Members[i]
				envelopes[i], errs[i] = seal.SealEnvelope(signer, roster, key, m.User, publicKeys[m.User])
			}
		})
	}
	workers.Wait()

	for _, err := range errs {
		if err != nil {
			return nil, err
		}
	}
	return envelopes, nil
}

// nextMembers returns the users who get an encrypted room's next key, with their roles. current is the newest member
// list that an owner has signed. serverMembers is the member list according to the servers, which aren't trusted: it
// can remove members or lower their roles, but never add one.
//
// Roles are compared by Rank. A user who isn't in one of the maps has the empty role, whose rank is the lowest.
func (r *roomKeys) nextMembers(current *seal.Roster, serverMembers []bus.MemberKey, o RekeyOptions) (map[bus.UserKey]bus.RoomRole, error) {
	me := r.userKeys.cfg.Identity.Key()
	serverRoles := map[bus.UserKey]bus.RoomRole{}
	for _, m := range serverMembers {
		serverRoles[m.SignPub] = m.Role
	}

	// Check that this user may create the key.
	nextRoles := map[bus.UserKey]bus.RoomRole{}
	switch {
	case o.Appointment != nil: // an admin has appointed this user as an owner
		nextRoles[me] = bus.Owner
	case current.Epoch == 0 && r.lastResponse.Creator == me: // the room has no key yet
		nextRoles[me] = bus.Owner
	case current.Epoch == 0:
		return nil, bus.E(bus.Forbidden, "only the creator of room %s can generate its first key", r.roomID)
	case !current.IsOwner(me):
		return nil, bus.E(bus.Forbidden, "only an owner in the roster (signed member list) of room %s can replace its key", r.roomID).
			WithHint("if the room has lost all of its owners, a trusted admin runs: unibusctl room appoint %s USER", r.roomID)
	}
	if serverRoles[me] != bus.Owner {
		return nil, bus.E(bus.Forbidden, "the servers say that you are not an owner of room %s", r.roomID)
	}

	// Each current member gets the lower of their signed role and their role on the servers. For a member whom the
	// servers have removed, that is the empty role, so they are left out.
	for _, m := range current.Members {
		// Store it only if it is higher than what the user has in the map. That skips the empty role, and doesn't
		// demote this user if they were made an owner above.
		if keptRole := lowerRole(m.Role, serverRoles[m.User]); nextRoles[m.User].Rank() < keptRole.Rank() {
			nextRoles[m.User] = keptRole
		}
	}

	// Add the users whose admission an owner has signed earlier, and those whom the caller admits now.
	for _, a := range o.preAdmitted { // unlike o.Admit, these are skipped if the servers disagree
		if serverRoles[a.User].Rank() >= a.Role.Rank() && nextRoles[a.User].Rank() < a.Role.Rank() {
			nextRoles[a.User] = a.Role
		}
	}
	for _, a := range o.Admit {
		if role := serverRoles[a.User]; role.Rank() < a.Role.Rank() || a.Role.Rank() == 0 {
			return nil, bus.E(bus.Conflict, "%s is not an active %s of room %s", a.User, a.Role, r.roomID).
				WithHint("unibusctl room add %s %s --role %s", r.roomID, a.User, a.Role)
		}
		nextRoles[a.User] = a.Role
	}

	return nextRoles, nil
}

// RekeyIfNeeded creates a new key for an encrypted room if the room needs one and this user is an owner. An owner's
// Conn calls it automatically. New members get the key only if an owner has signed an admission for them; see
// Keys.Admission.
func (k *Keys) RekeyIfNeeded(ctx context.Context, id bus.RoomID) error {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return err
	}

	status, err := r.status(ctx)
	r.unlock()
	isUpToDate := status.HasKey && !status.RekeyRequired && status.Promised == 0 // Promised counts admitted users who are waiting for a key
	if err != nil || !status.Owner || isUpToDate {
		return err
	}

	result, err := k.Rekey(ctx, id, RekeyOptions{})
	if err == nil && !result.Already {
		k.cfg.Log.Info("made another key", "room", id, "epoch", result.Epoch, "members", result.Members)
	}
	return err
}
