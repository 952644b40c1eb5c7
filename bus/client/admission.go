package client

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// Admission signs an admission: permission to give a user the key of a room once they are a member.
// The Conn of any owner then creates the next epoch. Pass the result to Client.AdmitMember. It is
// valid for 30 days, and only once. The error is Forbidden if the caller is not an owner.
func (k *Keys) Admission(ctx context.Context, id bus.RoomID, user bus.UserKey, role bus.RoomRole) ([]byte, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return nil, err
	}
	defer r.unlock()
	if !r.newest().IsOwner(k.cfg.Identity.Key()) {
		return nil, bus.E(bus.Forbidden, "only an owner in the roster of room %s admits somebody", id)
	}
	return r.signAdmission(user, role)
}

// signAdmission signs the permission to give a user the key of the room.
func (r *roomKeys) signAdmission(user bus.UserKey, role bus.RoomRole) ([]byte, error) {
	n := r.newest()
	return seal.Admission{
		Room: r.id, User: user, Role: role, Epoch: n.Epoch, Roster: n.Hash(),
		At: r.keys.cfg.Now(),
	}.Sign(r.keys.cfg.Identity)
}

// Accept accepts an invitation to an encrypted room. The user gets the room's key when
// the Conn of an owner has made the next epoch.
func (k *Keys) Accept(ctx context.Context, id bus.RoomID) (bus.Change, error) {
	if _, err := k.PublishEncryptionKey(ctx); err != nil { // first, because owners need the encryption key to admit the user
		return bus.Change{}, err
	}
	return k.cfg.API.AcceptRoom(ctx, id)
}

// AddMember adds a user to an encrypted room or changes their role, and gives them the
// room's key. The user is named by handle or key, as for Resolve.
//
// If the user has to accept an invitation first, Change.Invited is true. The Conn of
// an owner makes the next epoch after that.
func (k *Keys) AddMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, RekeyResult, error) {
	return k.AdmitMember(ctx, id, user, bus.MemberGrant{Role: role})
}

// AdmitMember is AddMember for a membership that can end at a set time. It sets
// g.Admission itself.
func (k *Keys) AdmitMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.Change, RekeyResult, error) {
	key, err := k.Resolve(ctx, user)
	if err != nil {
		return bus.Change{}, RekeyResult{}, err
	}
	a, err := k.Admit(ctx, id, key.NKey(), g)
	if err == nil && !a.Change.Invited {
		err = a.Keyless
	}
	return a.Change, a.Rekeyed, err
}

// AdmitResult is the result of Keys.Admit.
type AdmitResult struct {
	Change  bus.Change
	Rekeyed RekeyResult
	// Keyless is the reason why the caller could not give the user the room's key. It is nil if the
	// user has the key, or will get it from an online owner after accepting the invitation.
	Keyless error
}

// Admit is AdmitMember for a caller who may not be an owner, such as an admin. If the room's key
// cannot be shared, the user still becomes a member, and AdmitResult.Keyless has the reason. After an
// error nothing was changed.
func (k *Keys) Admit(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (a AdmitResult, err error) {
	key, unknown := k.Resolve(ctx, user)
	if a.Keyless = unknown; unknown == nil {
		user = key.NKey()
		g.Admission, a.Keyless = k.Admission(ctx, id, key, g.Role)
		if a.Keyless != nil && bus.CodeOf(a.Keyless) != bus.Forbidden {
			// before the first key there is no roster, so there can be no admission
			return AdmitResult{}, a.Keyless
		}
	}
	a.Change, err = k.cfg.API.AdmitMember(ctx, id, user, g)
	if a.Rekeyed.Room = id; err != nil || a.Change.Invited || unknown != nil {
		return a, err
	}
	if a.Change.Already && g.ExpiresAt != nil { // a user with a higher permanent role keeps it, also in the roster
		members, err := k.cfg.API.Members(ctx, id, false)
		if err != nil {
			a.Keyless = err
			return a, nil
		}
		if i := slices.IndexFunc(members, func(m bus.MemberInfo) bool { return m.SignPub == key }); i >= 0 {
			g.Role = members[i].Role
		}
	}
	a.Rekeyed, a.Keyless = k.Rekey(ctx, id, RekeyOptions{Admit: []Admission{{key, g.Role}}})
	return a, nil
}

// Grant gives a member the keys of epochs from before they joined, so that they can
// read older messages. It begins with epoch first, and includes only epochs whose key
// this user has. It returns their number. The error is Forbidden if this user is not
// an owner.
func (k *Keys) Grant(ctx context.Context, id bus.RoomID, user bus.UserKey, first uint64) (int, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return 0, err
	}
	defer r.unlock()
	n := r.newest()
	if !n.IsOwner(k.cfg.Identity.Key()) {
		return 0, bus.E(bus.Forbidden, "only an owner in the roster of room %s gives keys", id)
	}
	if _, in := n.Member(user); !in {
		return 0, bus.E(bus.Forbidden, "%s is not in the roster of room %s", user, id).
			WithHint("unibusctl room rekey %s --admit %s", id, user)
	}
	listed, err := k.cfg.API.MemberKeys(ctx, id)
	if err != nil {
		return 0, err
	}
	i := slices.IndexFunc(listed, func(m bus.MemberKey) bool { return m.SignPub == user && m.EncryptionKey != nil })
	if i < 0 {
		return 0, bus.E(bus.Conflict, "the servers give no encryption key of %s", user)
	}
	if err := k.pinKeys(listed[i : i+1]); err != nil {
		return 0, r.raiseAlertFor(err)
	}
	if err := r.extendChainTo(ctx, max(first, 1)); err != nil {
		return 0, err
	}
	keys := map[uint64]seal.Key{}
	for _, e := range r.chain {
		if _, in := e.Member(user); e.Epoch >= first && !in {
			if key, have := r.secrets[e.Epoch]; have {
				keys[e.Epoch] = key
			}
		}
	}
	if err := r.grantKeys(ctx, user, *listed[i].EncryptionKey, keys); err != nil {
		return 0, err
	}
	return len(keys), nil
}

// grantKeys seals epoch keys for a user and uploads the envelopes, so that all of the user's clients
// can fetch them.
func (r *roomKeys) grantKeys(ctx context.Context, user bus.UserKey, public bus.EncryptionKey, keys map[uint64]seal.Key) error {
	var granted []bus.GrantedKey
	for _, epoch := range slices.Sorted(maps.Keys(keys)) {
		envelope, err := seal.SealEnvelope(r.keys.cfg.Identity, r.chain.at(epoch), keys[epoch], user, public)
		if err != nil {
			return err
		}
		granted = append(granted, bus.GrantedKey{Epoch: epoch, Envelope: envelope})
	}
	for part := range slices.Chunk(granted, maxEnvelopesPerRequest) {
		if _, err := r.keys.cfg.API.GrantKeys(ctx, r.id, user, part); err != nil {
			return err
		}
	}
	return nil
}
