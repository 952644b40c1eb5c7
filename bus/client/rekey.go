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
	Epoch   uint64            `json:"epoch"`
	Members int               `json:"members"`
	Changes []seal.Difference `json:"changes"` // membership changes since the previous roster
	Already bool              `json:"already"` // the room needed no new key; nothing was changed
	Number  string            `json:"number"`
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
	force := o.Force
	waited := false
	for try := 1; ; try++ {
		if err := r.refresh(ctx); err != nil {
			return RekeyResult{}, err
		}
		before := r.newest()
		o := o
		promised, err := r.preAdmitted(ctx)
		if err != nil {
			return RekeyResult{}, err
		}
		o.Force = force
		o.preAdmitted = promised
		if !r.needsNewEpoch(before, o) {
			_, isMember := before.Member(k.cfg.Identity.Key())
			if _, has := r.secrets[before.Epoch]; isMember && !has {
				if waited { // the epoch was interrupted: soon the room will need the next one
					return RekeyResult{}, r.errMissingKey(before)
				}
				waited = true
				sleep(ctx, time.Second) // another owner is probably making the epoch
				continue
			}
			return RekeyResult{
				Room: id, Epoch: before.Epoch, Members: len(before.Members), Changes: []seal.Difference{},
				Already: true, Number: seal.RoomFingerprint(before),
			}, nil
		}
		next, err := r.nextEpoch(ctx, before, o)
		if err != nil {
			return RekeyResult{}, err
		}
		_, err = k.cfg.API.NewEpoch(ctx, id, next.Bytes(), next.envelopes)
		if bus.CodeOf(err) == bus.Conflict && try < maxRekeyAttempts {
			k.cfg.Log.Info("another epoch was made meanwhile", "room", id, "epoch", next.Epoch, "err", err)
			force = false  // the other owner's epoch is new enough
			waited = false // its keys may still be on the way
			continue
		}
		if err != nil {
			return RekeyResult{}, err
		}
		if o.Appointment != nil { // the user has just accepted it
			if err := r.recordOwnAppointment(next.Epoch); err != nil {
				return RekeyResult{}, err
			}
		}
		if err := r.adoptEpoch(ctx, next); err != nil {
			return RekeyResult{}, err
		}
		changes := append([]seal.Difference{}, next.Differences(before)...)
		return RekeyResult{
			Room: id, Epoch: next.Epoch, Members: len(next.Members), Changes: changes,
			Number: seal.RoomFingerprint(next.Roster),
		}, nil
	}
}

// needsNewEpoch reports whether Rekey has to create the epoch after current.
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
	if stored := r.chain.at(next.Epoch); stored == nil || stored.Hash() != next.Hash() {
		return r.raiseAlertFor(bus.E(bus.Forbidden,
			"the servers accepted your new key (epoch %d) for room %s, but now return a different one",
			next.Epoch, r.id))
	}
	r.secrets[next.Epoch] = next.key
	r.updateSnapshot()
	return nil
}

func hasAllMembers(r *seal.Roster, who []Admission) bool {
	return !slices.ContainsFunc(who, func(a Admission) bool {
		m, _ := r.Member(a.User)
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
// before is the signed member list of the current epoch.
func (r *roomKeys) nextEpoch(ctx context.Context, before *seal.Roster, o RekeyOptions) (*signedEpoch, error) {
	k := r.keys
	listed, err := k.cfg.API.MemberKeys(ctx, r.id)
	if err != nil {
		return nil, err
	}
	wanted, err := r.nextMembers(before, listed, o)
	if err != nil {
		return nil, err
	}
	var members []bus.MemberKey
	for _, m := range listed {
		if role, in := wanted[m.SignPub]; in {
			if m.EncryptionKey == nil {
				return nil, bus.E(bus.Conflict, "%s has published no encryption key", cmp.Or(string(m.Handle), m.SignPub.NKey())).
					WithHint("they run once: unibusctl room verify %s", r.id)
			}
			m.Role = role
			members = append(members, m)
		}
	}
	return r.signEpoch(before, members, k.cfg.Identity, o.Appointment)
}

// signEpoch generates a new room key, signs the member list that follows before, and encrypts the key for each of
// members.
func (r *roomKeys) signEpoch(
	before *seal.Roster, members []bus.MemberKey, signer seal.Identity, appointment *seal.Appointment,
) (*signedEpoch, error) {
	k := r.keys
	if err := k.pinKeys(members); err != nil {
		return nil, r.raiseAlertFor(err)
	}
	roster := seal.Roster{
		Room: r.id, Epoch: before.Epoch + 1, Previous: before.Hash(), CreatedAt: k.cfg.Now(),
		Appointed: appointment,
	}
	key, err := seal.NewKey(k.cfg.Rand)
	if err != nil {
		return nil, err
	}
	roster.Commitment = key.Commitment(r.id, roster.Epoch)
	public := map[bus.UserKey]bus.EncryptionKey{}
	for _, m := range members {
		roster.Members = append(roster.Members,
			seal.Member{User: m.SignPub, Role: m.Role, N: m.EncryptionKey.N, Key: seal.HashOf(m.EncryptionKey.Public)})
		public[m.SignPub] = *m.EncryptionKey
	}
	signed, err := roster.Sign(signer)
	if err != nil {
		return nil, err
	}
	envelopes, err := sealEnvelopes(signer, signed, key, public)
	return &signedEpoch{signed, key, envelopes}, err
}

// sealEnvelopes encrypts a room key for each member of r, in parallel on all CPUs. In a large room this is most of the
// cost of a key change, and it blocks the owner's other work on the room.
func sealEnvelopes(id seal.Identity, r *seal.Roster, key seal.Key, public map[bus.UserKey]bus.EncryptionKey) ([][]byte, error) {
	envelopes := make([][]byte, len(r.Members))
	errs := make([]error, len(r.Members))
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(r.Members)) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(errs); i = int(next.Add(1)) - 1 {
				m := r.Members[i]
				envelopes[i], errs[i] = seal.SealEnvelope(id, r, key, m.User, public[m.User])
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

// nextMembers returns the users who get the room's next key, with their roles. listed is the member list according to
// the servers. It can remove members but never add one: a listed user whom no owner has admitted gets no key.
func (r *roomKeys) nextMembers(before *seal.Roster, listed []bus.MemberKey, o RekeyOptions) (map[bus.UserKey]bus.RoomRole, error) {
	me := r.keys.cfg.Identity.Key()
	listedRoles := map[bus.UserKey]bus.RoomRole{}
	for _, m := range listed {
		listedRoles[m.SignPub] = m.Role
	}
	roles := map[bus.UserKey]bus.RoomRole{}
	switch {
	case o.Appointment != nil:
		roles[me] = bus.Owner
	case before.Epoch == 0 && r.lastResponse.Creator == me:
		roles[me] = bus.Owner
	case before.Epoch == 0:
		return nil, bus.E(bus.Forbidden, "only the creator of room %s can generate its first key", r.id)
	case !before.IsOwner(me):
		return nil, bus.E(bus.Forbidden, "only an owner in the roster (signed member list) of room %s can replace its key", r.id).
			WithHint("if the room has lost all of its owners, a trusted admin runs: unibusctl room appoint %s USER", r.id)
	}
	if listedRoles[me] != bus.Owner {
		return nil, bus.E(bus.Forbidden, "the servers say that you are not an owner of room %s", r.id)
	}
	for _, m := range before.Members {
		if role := lowerRole(m.Role, listedRoles[m.User]); roles[m.User].Rank() < role.Rank() {
			roles[m.User] = role
		}
	}
	for _, a := range o.preAdmitted {
		if listedRoles[a.User].Rank() >= a.Role.Rank() && roles[a.User].Rank() < a.Role.Rank() {
			roles[a.User] = a.Role
		}
	}
	for _, a := range o.Admit {
		if role := listedRoles[a.User]; role.Rank() < a.Role.Rank() || a.Role.Rank() == 0 {
			return nil, bus.E(bus.Conflict, "%s is not an active %s of room %s", a.User, a.Role, r.id).
				WithHint("unibusctl room add %s %s --role %s", r.id, a.User, a.Role)
		}
		roles[a.User] = a.Role
	}
	return roles, nil
}

// RekeyIfNeeded creates a new key for an encrypted room if the room needs one and this user is an owner. An owner's
// Conn calls it automatically. New members get the key only if an owner has signed an admission for them; see
// Keys.Admission.
func (k *Keys) RekeyIfNeeded(ctx context.Context, id bus.RoomID) error {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return err
	}
	s, err := r.status(ctx)
	r.unlock()
	isUpToDate := s.HasKey && !s.RekeyRequired && s.Promised == 0
	if err != nil || !s.Owner || isUpToDate {
		return err
	}
	done, err := k.Rekey(ctx, id, RekeyOptions{})
	if err == nil && !done.Already {
		k.cfg.Log.Info("made another key", "room", id, "epoch", done.Epoch, "members", done.Members)
	}
	return err
}
