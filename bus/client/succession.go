package client

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// Users who rotate their identity keep their encrypted rooms, as long as they still have the old
// identity. Before the replacement, the old identity signs admissions for the new one
// (Keys.Successor). After it, the new identity takes over the keys (Keys.Inherit).

// Successor signs approvals for a new identity key to take your place in your encrypted rooms. Pass the result to
// Client.ReplaceKey. A connected owner then automatically shares each room's next key with the new identity.
func (k *Keys) Successor(ctx context.Context, to bus.UserKey) (map[bus.RoomID][]byte, error) {
	me, err := k.cfg.API.Me(ctx)
	if err != nil {
		return nil, err
	}
	out := map[bus.RoomID][]byte{}
	for _, g := range me.Rooms {
		if !g.Encrypted {
			continue
		}
		signed, err := k.admitSuccessor(ctx, g.Room, to)
		if err != nil {
			return nil, err
		}
		if signed != nil {
			out[g.Room] = signed
		}
	}
	return out, nil
}

func (k *Keys) admitSuccessor(ctx context.Context, id bus.RoomID, to bus.UserKey) ([]byte, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return nil, err
	}
	defer r.unlock()
	me, in := r.newestRoster().Member(k.cfg.Identity.Key())
	if !in {
		return nil, nil
	}
	return r.signAdmission(to, me.Role)
}

// isSuccessor reports whether a is a valid admission in which a departed member names user as their replacement key.
func (r *roomKeys) isSuccessor(a seal.Admission, user bus.UserKey) bool {
	return a.AllowsSuccessor(r.roomID, user, r.rosters, r.userKeys.cfg.Now(), func(k bus.UserKey) bool {
		return slices.ContainsFunc(r.lastResponse.Why, func(w bus.RekeyReason) bool {
			return w.Why == bus.RekeyDeparted && w.User != nil && *w.User == k
		})
	})
}

// InheritResult is the result of taking over one encrypted room from an earlier identity.
type InheritResult struct {
	Room   bus.RoomID `json:"room"`
	Epochs int        `json:"epochs"` // number of epochs whose messages the user can read again
	HasKey bool       `json:"has_key"`
	// Err is the reason why some of the room's keys could not be taken over, or nil. If it is a bus.Unavailable error,
	// a later call of Keys.Inherit can succeed. Otherwise an owner must admit the user.
	Err error  `json:"-"`
	Why string `json:"why,omitempty"` // the text of Err
}

// Inherit transfers the keys of encrypted rooms from former, the user's previous identity, to the current one.
// Afterwards every application with the new identity can read those rooms' messages, and former is no longer needed.
// The result omits rooms in which former had no key, or whose keys the current identity already has.
func (k *Keys) Inherit(ctx context.Context, former seal.Identity) ([]InheritResult, error) {
	public, err := k.PublishEncryptionKey(ctx)
	if err != nil {
		return nil, err
	}
	rooms, err := k.cfg.API.AllRooms(ctx, bus.RoomQuery{})
	if err != nil {
		return nil, err
	}
	out := []InheritResult{}
	for _, info := range rooms {
		if !info.Encrypted || info.Purged {
			continue
		}
		got, err := k.keysForRoom(info.Room).inherit(ctx, former, public, info.Status == bus.RoomActive)
		got.Err = err
		if err == nil && got.HasKey && info.Status == bus.RoomActive {
			got.Err = k.RekeyIfNeeded(ctx, info.Room) // the next roster is without the old key
		}
		if got.Err != nil {
			got.Why = got.Err.Error()
		}
		if got.Epochs > 0 || got.Err != nil {
			out = append(out, got)
		}
	}
	return out, nil
}

// inherit transfers the keys of one room from the user's former identity to the current one, by encrypting them for
// public. public must be the user's encryption key as verified by PublishEncryptionKey, because a key fetched later
// could be one that the servers have substituted.
func (r *roomKeys) inherit(
	ctx context.Context, former seal.Identity, public bus.EncryptionKey, active bool,
) (InheritResult, error) {
	out := InheritResult{Room: r.roomID}
	if err := r.lock(ctx); err != nil {
		return out, err
	}
	defer r.unlock()
	err := r.refresh(ctx)
	if err == nil {
		err = r.extendChainTo(ctx, 1)
	}
	if err == nil { // another process of this user may have stored keys since
		err = r.refreshAfter(ctx, 0)
	}
	if err != nil {
		return out, err
	}
	found, err := r.formerKeys(ctx, former)
	if err != nil {
		return out, err
	}
	me := r.userKeys.cfg.Identity.Key()
	roster := r.newestRoster()
	if roster.Epoch == 0 {
		return out, nil
	}
	if _, isMember := roster.Member(me); !isMember && active && roster.IsOwner(former.Key()) {
		if err := r.signSuccessionEpoch(ctx, roster, former, public); err != nil {
			return out, err
		}
		roster = r.newestRoster()
	}
	if err := r.grantKeys(ctx, me, public, found); err != nil {
		return out, err
	}
	maps.Copy(r.keysByEpoch, found)
	r.updateSnapshot()
	out.Epochs = len(found)
	_, out.HasKey = r.keysByEpoch[roster.Epoch]
	if !out.HasKey && active {
		if _, was := roster.Member(former.Key()); was || len(found) > 0 {
			return out, r.errMissingKey(roster)
		}
	}
	return out, nil
}

// formerKeys fetches and decrypts the room keys that were encrypted for the user's former identity. It returns those
// that the current identity lacks, by epoch (key generation).
func (r *roomKeys) formerKeys(ctx context.Context, former seal.Identity) (map[uint64]seal.Key, error) {
	envelopes := map[uint64][]byte{}
	for page, err := range r.epochPages(ctx, former.Key(), 0) {
		if bus.CodeOf(err) == bus.Invalid {
			err = bus.E(bus.Unavailable,
				"the cluster's services are too old to transfer room keys: try again after the cluster is upgraded")
		}
		if err != nil {
			return nil, err
		}
		for _, e := range page.Epochs {
			envelopes[e.Epoch] = e.Envelope
		}
	}
	return r.openEnvelopes(envelopes, former.Key(), func(n uint64) (*seal.PrivateKey, error) {
		return seal.NewPrivateKey(former, n)
	}), nil
}

// signSuccessionEpoch creates and uploads a new room key in which former, the user's previous identity and an owner,
// admits the current identity. It is for rooms with no other owner. former signs the new member list and so must be in
// it; the next list omits former.
func (r *roomKeys) signSuccessionEpoch(
	ctx context.Context, before *seal.Roster, former seal.Identity, mine bus.EncryptionKey,
) error {
	k := r.userKeys
	listed, err := k.cfg.API.MemberKeys(ctx, r.roomID)
	if err != nil {
		return err
	}
	me := k.cfg.Identity.Key()
	var members []bus.MemberKey
	for _, m := range listed {
		entry, in := before.Member(m.SignPub)
		switch {
		case m.SignPub == me && m.Role != bus.Owner:
			return bus.E(bus.Forbidden, "the servers say that you are not an owner of room %s", r.roomID)
		case m.SignPub == me:
			m.EncryptionKey = &mine
		case !in || m.EncryptionKey == nil:
			continue
		default:
			m.Role = lowerRole(m.Role, entry.Role)
		}
		members = append(members, m)
	}
	entry, _ := before.Member(former.Key())
	p, err := seal.NewPrivateKey(former, entry.N)
	if err != nil {
		return err
	}
	public, err := p.Bind(former, k.cfg.Now())
	if err != nil {
		return err
	}
	members = append(members, bus.MemberKey{SignPub: former.Key(), Role: bus.Owner, EncryptionKey: &public})
	next, err := r.signEpoch(before, members, former, nil)
	if err != nil {
		return err
	}
	if _, err := k.cfg.API.NewEpoch(ctx, r.roomID, next.Bytes(), next.envelopes); err != nil {
		return err
	}
	return r.adoptEpoch(ctx, next)
}
