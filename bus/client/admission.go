package client

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// Admission signs an owner's approval for user to receive an encrypted room's key. Pass the result to
// Client.AdmitMember. Once the user is a member, any connected owner's Conn creates a new room key and shares it with
// them.
//
// The approval can be used once, within 30 days. Admission returns a bus.Forbidden error if you aren't an owner.
func (k *Keys) Admission(ctx context.Context, id bus.RoomID, user bus.UserKey, role bus.RoomRole) ([]byte, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return nil, err
	}
	defer r.unlock()

	if !r.newestRoster().IsOwner(k.cfg.Identity.Key()) {
		return nil, bus.E(bus.Forbidden, "only an owner in the roster (signed member list) of room %s can give a user the room key", id)
	}
	return r.signAdmission(user, role)
}

// signAdmission signs this user's approval for another user to receive the room's key. The approval refers to the
// room's newest roster (signed member list).
func (r *roomKeys) signAdmission(user bus.UserKey, role bus.RoomRole) ([]byte, error) {
	roster := r.newestRoster()
	return seal.Admission{
		Room: r.roomID, User: user, Role: role, Epoch: roster.Epoch, Roster: roster.Hash(),
		At: r.userKeys.cfg.Now(),
	}.Sign(r.userKeys.cfg.Identity)
}

// Accept accepts an invitation to an encrypted room. The user can read the room once the Conn of an owner has created
// the next room key.
func (k *Keys) Accept(ctx context.Context, id bus.RoomID) (bus.Change, error) {
	// Publish the encryption key first, because owners need it to admit the user.
	if _, err := k.PublishEncryptionKey(ctx); err != nil {
		return bus.Change{}, err
	}
	return k.cfg.API.AcceptRoom(ctx, id)
}

// AddMember adds a user to an encrypted room or changes their role, and gives them the room's key. user is a username
// or a key, as for Resolve.
//
// If the user must accept an invitation first, Change.Invited is true. After they accept, the Conn of an owner creates
// a new room key that includes them.
func (k *Keys) AddMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, RekeyResult, error) {
	return k.AdmitMember(ctx, id, user, bus.MemberGrant{Role: role})
}

// AdmitMember is like AddMember, but takes a bus.MemberGrant, so the membership can expire at a set time. It fills in
// g.Admission itself.
func (k *Keys) AdmitMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.Change, RekeyResult, error) {
	key, err := k.Resolve(ctx, user)
	if err != nil {
		return bus.Change{}, RekeyResult{}, err
	}

	result, err := k.Admit(ctx, id, key.NKey(), g)
	if err == nil && !result.Change.Invited {
		err = result.Keyless // why the new member could not be given the room's key, or nil
	}
	return result.Change, result.Rekeyed, err
}

// AdmitResult is the result of Keys.Admit.
type AdmitResult struct {
	Change  bus.Change
	Rekeyed RekeyResult
	// Keyless is the reason why the caller could not give the user the room's key. It is nil if the
	// user has the key, or will get it from an online owner after accepting the invitation.
	Keyless error
}

// Admit adds a user to an encrypted room, and tries to give them the room's key. Unlike AdmitMember, it also works for
// a caller who can't share the key, such as an admin who isn't an owner.
//
// So there are two kinds of failure. If the user couldn't be added, Admit returns an error, and nothing was changed. If
// they were added but have no key, the reason is in result.Keyless, which is an error too.
func (k *Keys) Admit(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (result AdmitResult, err error) {
	// If the user's name can't be resolved, add them without an admission or a key.
	userKey, resolveErr := k.Resolve(ctx, user)
	if resolveErr != nil {
		result = AdmitResult{Keyless: resolveErr, Rekeyed: RekeyResult{Room: id}}
		result.Change, err = k.cfg.API.AdmitMember(ctx, id, user, g)
		return result, err
	}

	// Sign an admission, which is an owner's approval for the user to receive the key. Carry on without one if that is
	// Forbidden, which means that the room's signed member list doesn't have the caller as an owner, or doesn't exist yet.
	g.Admission, result.Keyless = k.Admission(ctx, id, userKey, g.Role)
	if result.Keyless != nil && bus.CodeOf(result.Keyless) != bus.Forbidden {
		return AdmitResult{}, result.Keyless
	}

	result.Rekeyed.Room = id
	result.Change, err = k.cfg.API.AdmitMember(ctx, id, userKey.NKey(), g)
	if err != nil || result.Change.Invited { // an invited user gets the key after accepting
		return result, err
	}

	// If a temporary grant changed nothing, the member may have a higher permanent role. Don't sign a lower one.
	if result.Change.Already && g.ExpiresAt != nil {
		members, err := k.cfg.API.FindMembers(ctx, id, MemberQuery{})
		if err != nil {
			result.Keyless = err
			return result, nil
		}
		if i := slices.IndexFunc(members, func(m bus.MemberInfo) bool { return m.SignPub == userKey }); i >= 0 {
			g.Role = members[i].Role
		}
	}

	// Create a new room key and signed member list that include the user.
	result.Rekeyed, result.Keyless = k.Rekey(ctx, id, RekeyOptions{Admit: []Admission{{userKey, g.Role}}})
	return result, nil
}

// Grant gives a member the room keys from before they joined, so that they can read older messages. It covers the
// epochs (key generations) from firstEpoch on, as far as the caller has their keys. It returns the number of keys
// granted, or a bus.Forbidden error if the caller is not an owner.
func (k *Keys) Grant(ctx context.Context, id bus.RoomID, user bus.UserKey, firstEpoch uint64) (int, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return 0, err
	}
	defer r.unlock()

	roster := r.newestRoster()
	if !roster.IsOwner(k.cfg.Identity.Key()) {
		return 0, bus.E(bus.Forbidden, "only an owner in the roster (signed member list) of room %s can share its earlier keys", id)
	}
	if _, isMember := roster.Member(user); !isMember {
		return 0, bus.E(bus.Forbidden, "%s is not in the roster (signed member list) of room %s", user, id).
			WithHint("unibusctl room rekey %s --admit %s", id, user)
	}

	// Get the user's public encryption key, and check it against the trust store.
	memberKeys, err := k.cfg.API.MemberKeys(ctx, id)
	if err != nil {
		return 0, err
	}
	i := slices.IndexFunc(memberKeys, func(m bus.MemberKey) bool { return m.SignPub == user && m.EncryptionKey != nil })
	if i < 0 {
		return 0, bus.E(bus.Conflict, "the servers have no encryption key for %s", user)
	}
	if err := k.checkAndPinKeys(memberKeys[i : i+1]); err != nil {
		return 0, r.raiseAlertFor(err)
	}

	// Collect the keys of the epochs in which the user was not a member.
	if err := r.extendChainTo(ctx, max(firstEpoch, 1)); err != nil {
		return 0, err
	}
	missingKeys := map[uint64]seal.Key{}
	for _, oldRoster := range r.rosters {
		if _, isMember := oldRoster.Member(user); oldRoster.Epoch >= firstEpoch && !isMember {
			if key, have := r.keysByEpoch[oldRoster.Epoch]; have {
				missingKeys[oldRoster.Epoch] = key
			}
		}
	}

	if err := r.grantKeys(ctx, user, *memberKeys[i].EncryptionKey, missingKeys); err != nil {
		return 0, err
	}
	return len(missingKeys), nil
}

// grantKeys encrypts room keys for a user and uploads them, so that all of the user's clients can fetch them. keys is
// indexed by epoch (key generation).
func (r *roomKeys) grantKeys(ctx context.Context, user bus.UserKey, recipientKey bus.EncryptionKey, keys map[uint64]seal.Key) error {
	var granted []bus.GrantedKey
	for _, epoch := range slices.Sorted(maps.Keys(keys)) {
		envelope, err := seal.SealEnvelope(r.userKeys.cfg.Identity, r.rosters.At(epoch), keys[epoch], user, recipientKey)
		if err != nil {
			return err
		}
		granted = append(granted, bus.GrantedKey{Epoch: epoch, Envelope: envelope})
	}

	for chunk := range slices.Chunk(granted, maxEnvelopesPerRequest) {
		if _, err := r.userKeys.cfg.API.GrantKeys(ctx, r.roomID, user, chunk); err != nil {
			return err
		}
	}
	return nil
}
