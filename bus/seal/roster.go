package seal

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"regexp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// MaxMembers is the maximum number of members of an encrypted room. A Roster of that size takes 146 KB.
const MaxMembers = 2000

// Member is one entry of a Roster. It names a user who gets the room key, the user's role, and the public key with which
// the room key is encrypted for them.
type Member struct {
	User bus.UserKey
	Role bus.RoomRole
	N    uint64 // number of the encryption key
	Key  Hash   // hash of the public encryption key
}

// Roster is the signed list of the members who get the key of one epoch. It is
// immutable.
type Roster struct {
	Room       bus.RoomID
	Epoch      uint64 // from 1
	Previous   Hash   // hash of the previous epoch's roster; zero for the first
	CreatedAt  time.Time
	Commitment Hash
	Signer     bus.UserKey  // an owner in this roster
	Appointed  *Appointment // nil, unless no owner of the previous roster could sign
	Members    []Member     // sorted by user

	hash Hash
	raw  []byte
}

// Appointment is an admin's signed permission for a user to become an owner of an encrypted room and sign its next roster
// (member list). It is needed when the room has lost all its owners. It does not give the admin the room key. It is valid
// for one roster only: the successor of the one in Roster.Previous.
type Appointment struct {
	Admin     bus.UserKey
	Signature []byte
}

// Appoint returns an admin's signed permission for owner to sign the room's roster (member list) for epoch, even though
// the previous roster does not list them as an owner. previous is that roster's hash.
func Appoint(admin sig.Signer, room bus.RoomID, epoch uint64, previous Hash, owner bus.UserKey) (*Appointment, error) {
	s, err := admin.Sign(appointmentBytes(room, epoch, previous, owner))
	if err != nil {
		return nil, bus.E(bus.Internal, "sign an appointment: %w", err)
	}
	a := &Appointment{Admin: admin.Key(), Signature: s}
	return a, a.verify(room, epoch, previous, owner)
}

// appointmentBytes returns the bytes that the admin signs:
//
//	"unibus/v1/appointment" 00 | room, length and bytes | epoch, 8 bytes |
//	hash of the roster before | owner
func appointmentBytes(room bus.RoomID, epoch uint64, previous Hash, owner bus.UserKey) []byte {
	b := appendU64(appendRoom([]byte(domainAppointment), room), epoch)
	return append(append(b, previous[:]...), owner[:]...)
}

// verify checks the admin's signature on the appointment of owner, for the roster of the given room and epoch. previous
// is the hash of the preceding roster.
func (a *Appointment) verify(room bus.RoomID, epoch uint64, previous Hash, owner bus.UserKey) error {
	if len(a.Signature) != ed25519.SignatureSize ||
		!ed25519.Verify(a.Admin[:], appointmentBytes(room, epoch, previous, owner), a.Signature) {
		return bus.E(bus.Unauthenticated, "the appointment of %s as owner of room %s is not signed by %s", owner, room, a.Admin)
	}
	return nil
}

const kindOrdinary, kindAppointed = 0, 1

// signedBytes encodes the roster (signed member list) without its signature. These are the bytes that are signed and
// hashed. The fields, separated by |, are:
//
//	"unibus/v1/roster" 00 | room (length byte and ID) | epoch (8 bytes) | previous roster's hash |
//	creation time (Unix milliseconds, 8 bytes) | key commitment | signer |
//	00, or 01 followed by the appointing admin and their signature (64 bytes) |
//	number of members (4 bytes) | members
//
// Each member is:
//
//	user | role (1 reader, 2 writer, 3 owner) | encryption key's number (8 bytes) | encryption key's hash
func (r *Roster) signedBytes() []byte {
	b := appendU64(appendRoom([]byte(domainRoster), r.Room), r.Epoch)
	b = append(b, r.Previous[:]...)
	b = appendU64(b, uint64(r.CreatedAt.UnixMilli()))
	b = append(b, r.Commitment[:]...)
	b = append(b, r.Signer[:]...)

	if r.Appointed == nil {
		b = append(b, kindOrdinary)
	} else {
		b = append(append(append(b, kindAppointed), r.Appointed.Admin[:]...), r.Appointed.Signature...)
	}

	b = binary.BigEndian.AppendUint32(b, uint32(len(r.Members)))
	for _, m := range r.Members {
		b = append(append(b, m.User[:]...), byte(m.Role.Rank()))
		b = append(appendU64(b, m.N), m.Key[:]...)
	}
	return b
}

// Sign sorts the members, signs the roster with s, and returns the result as ParseRoster would. The signer must be listed
// as an owner in this roster. Sign does not check that the previous roster authorizes the signer; VerifySuccessor does.
func (r Roster) Sign(s sig.Signer) (*Roster, error) {
	r.Signer = s.Key()
	r.CreatedAt = r.CreatedAt.UTC().Truncate(time.Millisecond)
	r.Members = slices.SortedFunc(slices.Values(r.Members), func(a, b Member) int { return bytes.Compare(a.User[:], b.User[:]) })
	if err := r.check(); err != nil {
		return nil, err
	}

	body := r.signedBytes()
	signature, err := s.Sign(body)
	if err != nil {
		return nil, bus.E(bus.Internal, "sign a roster: %w", err)
	}
	return ParseRoster(append(body, signature...))
}

// check returns an error if a field of the roster (an encrypted room's signed member list) is invalid. It doesn't
// verify any signature.
func (r *Roster) check() error {
	if _, err := bus.ParseRoomID(string(r.Room)); err != nil {
		return err
	}
	switch {
	case r.Epoch == 0:
		return bus.E(bus.Invalid, "the epoch of a roster must be at least 1")
	case (r.Epoch == 1) != (r.Previous == Hash{}):
		return bus.E(bus.Invalid, "the first roster must not name a previous one, and every later roster must")
	case len(r.Members) > MaxMembers:
		return bus.E(bus.Invalid, "a roster has %d members, more than %d", len(r.Members), MaxMembers)
	case r.CreatedAt.UnixMilli() < 0 || r.CreatedAt.UTC().Year() > 9999:
		return bus.E(bus.Invalid, "the time of a roster must be between 1970 and 9999")
	}

	for i, m := range r.Members {
		if err := bus.CheckUserKey(m.User); err != nil {
			return err
		}
		if m.Role.Rank() == 0 || m.N == 0 { // N is the number of the member's encryption key, which starts at 1
			return bus.E(bus.Invalid, "the entry for %s in the room's member list is missing a role or a key", m.User)
		}
		if i > 0 && bytes.Compare(r.Members[i-1].User[:], m.User[:]) >= 0 {
			return bus.E(bus.Invalid, "the members of the roster are not sorted, or somebody is in it twice")
		}
	}

	if m, ok := r.Member(r.Signer); !ok || m.Role != bus.Owner {
		return bus.E(bus.Invalid, "the signer of a roster must be one of its owners")
	}
	return nil
}

var newerRosterPattern = regexp.MustCompile(`^unibus/v([2-9]|[1-9][0-9])/roster\x00`)

// ParseRoster decodes a roster, the signed member list of an encrypted room, and verifies its signatures. It doesn't
// check that the signer was allowed to sign: use [Roster.VerifySuccessor] for that.
func ParseRoster(raw []byte) (*Roster, error) {
	errMalformed := bus.E(bus.Invalid, "these %d bytes are not a roster", len(raw))
	if newerRosterPattern.Match(raw) {
		// A roster has no version byte, so pass a made-up newer version to get the standard error that asks for an
		// upgrade.
		return nil, checkVersion("the member list of a room", []byte{2}, 1)
	}

	body, signature := cutSignature(raw)
	in := &wireReader{rest: body}
	in.literal(domainRoster)
	r := &Roster{raw: slices.Clone(raw), hash: sha256.Sum256(body)}
	r.Room = bus.RoomID(in.bytes(int(in.u8())))
	r.Epoch = in.u64()
	r.Previous = in.hash()
	r.CreatedAt = in.time()
	r.Commitment = in.hash()
	r.Signer = in.user()
	switch in.u8() {
	case kindOrdinary:
	case kindAppointed:
		r.Appointed = &Appointment{Admin: in.user(), Signature: bytes.Clone(in.bytes(ed25519.SignatureSize))}
	default:
		return nil, errMalformed
	}

	memberCount := in.u32()
	if in.failed || memberCount > MaxMembers {
		return nil, errMalformed
	}
	r.Members = make([]Member, memberCount)
	for i := range r.Members {
		r.Members[i] = Member{User: in.user(), Role: in.role(), N: in.u64(), Key: in.hash()}
	}
	if !in.atEnd() {
		return nil, errMalformed
	}

	if err := r.check(); err != nil {
		return nil, err
	}
	if err := bus.CheckUserKey(r.Signer); err != nil {
		return nil, err
	}
	if !ed25519.Verify(r.Signer[:], body, signature) {
		return nil, bus.E(bus.Unauthenticated, "the roster of room %s, epoch %d, is not signed by %s", r.Room, r.Epoch, r.Signer)
	}

	// If an admin appointed the signer as an owner, verify the admin's signature too.
	if appointment := r.Appointed; appointment != nil {
		if err := bus.CheckUserKey(appointment.Admin); err != nil {
			return nil, err
		}
		if err := appointment.verify(r.Room, r.Epoch, r.Previous, r.Signer); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Bytes returns the roster as it is stored and sent: the signed bytes, then the
// signature.
func (r *Roster) Bytes() []byte { return bytes.Clone(r.raw) }

// Hash returns the hash of the signed bytes.
func (r *Roster) Hash() Hash { return r.hash }

// Member returns the roster entry of a user.
func (r *Roster) Member(u bus.UserKey) (Member, bool) {
	i, ok := slices.BinarySearchFunc(r.Members, u, func(m Member, u bus.UserKey) int { return bytes.Compare(m.User[:], u[:]) })
	if !ok {
		return Member{}, false
	}
	return r.Members[i], true
}

// IsOwner reports whether the roster lists u as an owner.
func (r *Roster) IsOwner(u bus.UserKey) bool {
	m, ok := r.Member(u)
	return ok && m.Role == bus.Owner
}

// checkWriter returns a bus.Forbidden error unless the roster lists u as a writer or owner.
func (r *Roster) checkWriter(u bus.UserKey) error {
	if m, _ := r.Member(u); !m.Role.MayPublish() {
		return bus.E(bus.Forbidden, "the signed member list of room %s (epoch %d) does not let %s write", r.Room, r.Epoch, u)
	}
	return nil
}

// VerifySuccessor checks that the roster (signed member list) r is a valid successor of previous. If previous is nil, r
// must be a valid first roster. A first roster must be signed by the room's creator, and a later one by an owner in
// previous or by a user whom an admin appointed. It is not enough that r itself lists its signer as an owner, because
// its author could write anything.
//
// isTrustedAdmin reports whether the reader trusts an admin's appointments. It is called only for an appointment, and
// nil trusts nobody. A bus.Forbidden error means that somebody tried to forge a roster.
func (r *Roster) VerifySuccessor(previous *Roster, room bus.RoomID, creator bus.UserKey, isTrustedAdmin func(bus.UserKey) bool) error {
	wantEpoch := uint64(1)
	wantHash := Hash{}
	maySign := func(u bus.UserKey) bool { return u == creator }
	if previous != nil {
		wantEpoch = previous.Epoch + 1
		wantHash = previous.hash
		maySign = previous.IsOwner
	}

	switch {
	case r.Room != room || (previous != nil && previous.Room != room):
		return bus.E(bus.Forbidden, "the roster belongs to room %s, not to %s", r.Room, room)
	case r.Epoch != wantEpoch:
		return bus.E(bus.Forbidden, "the roster of room %s has epoch %d, but %d comes next", room, r.Epoch, wantEpoch)
	case r.Previous != wantHash:
		return bus.E(bus.Forbidden,
			"the roster of room %s, epoch %d, does not follow the previous roster: somebody changed the room's history", room, r.Epoch)
	case r.Appointed != nil && (isTrustedAdmin == nil || !isTrustedAdmin(r.Appointed.Admin)):
		return bus.E(bus.Forbidden,
			"the member list of room %s (epoch %d) relies on an appointment by %s, whom this client does not trust as an admin",
			room, r.Epoch, r.Appointed.Admin).
			WithHint("unibusctl user verify %s --admin; compare the fingerprint with that admin before you trust them", r.Appointed.Admin)
	case r.Appointed == nil && !maySign(r.Signer):
		return bus.E(bus.Forbidden, "the roster of room %s, epoch %d, is signed by %s, who was not an owner of the room",
			room, r.Epoch, r.Signer)
	}
	return nil
}

// BypassedOwners returns the owners in the previous roster (signed member list) who are still members in r, if r was
// signed under an admin's [Appointment]. Those owners could have signed r themselves, whereas appointments are meant
// for rooms that have lost all owners.
func (r *Roster) BypassedOwners(previous *Roster) []bus.UserKey {
	owners := []bus.UserKey{}
	if r.Appointed == nil || previous == nil {
		return owners
	}

	for _, m := range previous.Members {
		if _, isMember := r.Member(m.User); isMember && m.Role == bus.Owner && m.User != r.Signer {
			owners = append(owners, m.User)
		}
	}
	return owners
}

// Difference describes, for display, how one user's role differs between two signed member lists.
type Difference struct {
	User bus.UserKey  `json:"sign_pub"`
	Was  bus.RoomRole `json:"was" doc:"The old role, or empty if they weren't a member."`
	Now  bus.RoomRole `json:"now" doc:"The new role, or empty if they are no longer a member."`
}

// Differences lists the members who were added, removed or given another role between the rosters previous and r,
// sorted by key. previous may be nil.
func (r *Roster) Differences(previous *Roster) (diffs []Difference) {
	if previous == nil {
		previous = &Roster{}
	}

	for _, m := range r.Members {
		if old, _ := previous.Member(m.User); old.Role != m.Role {
			diffs = append(diffs, Difference{m.User, old.Role, m.Role})
		}
	}
	for _, m := range previous.Members {
		if _, ok := r.Member(m.User); !ok {
			diffs = append(diffs, Difference{m.User, m.Role, ""})
		}
	}

	slices.SortFunc(diffs, func(a, b Difference) int { return cmp.Compare(a.User.Hex(), b.User.Hex()) })
	return diffs
}
