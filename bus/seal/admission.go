package seal

import (
	"crypto/ed25519"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// AdmissionTTL is the longest time for which an Admission is valid.
const AdmissionTTL = 30 * 24 * time.Hour

// Admission is an owner's signed permission to give a user the keys of a room once the user is a member. It lets any
// owner's client create the next room key for that user without asking a person again. The servers store admissions and
// cannot forge them.
type Admission struct {
	Room   bus.RoomID
	User   bus.UserKey
	Role   bus.RoomRole // the highest role that the admission allows
	Epoch  uint64       // the newest epoch when the admission was signed
	Roster Hash         // hash of that epoch's roster
	At     time.Time
	Owner  bus.UserKey // the signer: an owner, or a member whom the user replaces (see AllowsSuccessor)
}

// Sign signs the admission (a permission to give a user a room's keys) with s, and returns it in its stored form. The
// fields, separated by |, are:
//
//	"unibus/v1/admission" 00 | room (length byte and ID) | user | role (1 reader, 2 writer, 3 owner) |
//	epoch (8 bytes) | roster hash | time (Unix milliseconds, 8 bytes) | signer's key |
//	signature over all preceding bytes (64 bytes)
func (a Admission) Sign(s sig.Signer) ([]byte, error) {
	// Each line appends several fields, starting with the innermost call.
	body := append(appendRoom([]byte(domainAdmission), a.Room), a.User[:]...)            // prefix, room, user
	body = append(appendU64(append(body, byte(a.Role.Rank())), a.Epoch), a.Roster[:]...) // role, epoch, roster hash
	signerKey := s.Key()
	body = append(appendU64(body, uint64(a.At.UnixMilli())), signerKey[:]...) // time, signer's key

	signature, err := s.Sign(body)
	if err != nil {
		return nil, bus.E(bus.Internal, "sign an admission: %w", err)
	}
	return append(body, signature...), nil
}

// ParseAdmission decodes an admission, an owner's signed permission to give a user a room's keys, and verifies its
// signature. Use [Admission.IsValid] to check whether it still applies.
func ParseAdmission(raw []byte) (Admission, error) {
	errMalformed := bus.E(bus.Invalid, "these %d bytes are not an admission", len(raw))
	body, signature := cutSignature(raw)
	in := &wireReader{rest: body}
	in.literal(domainAdmission)

	a := Admission{Room: bus.RoomID(in.bytes(int(in.u8())))}
	a.User = in.user()
	a.Role = in.role()
	a.Epoch = in.u64()
	a.Roster = in.hash()
	a.At = in.time()
	a.Owner = in.user()
	if !in.atEnd() {
		return Admission{}, errMalformed
	}

	if err := bus.CheckUserKey(a.Owner); err != nil {
		return Admission{}, err
	}
	if !ed25519.Verify(a.Owner[:], body, signature) {
		return Admission{}, bus.E(bus.Unauthenticated, "the admission to room %s is not signed by %s", a.Room, a.Owner)
	}
	return a, nil
}

// IsValid reports whether the admission still allows an owner to give user the keys of room. chain is the room's verified
// rosters (signed member lists), without gaps, up to the newest. It must include the roster that the admission names.
//
// An admission can be used only once: it ends with the first later roster that contains the user. Otherwise a server could
// bring back a user whom an owner has since removed.
func (a Admission) IsValid(room bus.RoomID, user bus.UserKey, chain []*Roster, now time.Time) bool {
	return a.isValidFor(room, user, chain, now) && chain[len(chain)-1].IsOwner(a.Owner)
}

// AllowsSuccessor reports whether the admission (a signed permission to give a user a room's keys) lets user replace
// the member who signed it, a.Owner. Before a key rotation, a member of any role signs such an admission for their next
// key. chain is the room's verified rosters, as for IsValid.
//
// departed reports whether the servers say that a member has left. The signer must have left, so that one membership
// never admits a second user.
func (a Admission) AllowsSuccessor(room bus.RoomID, user bus.UserKey, chain []*Roster, now time.Time, departed func(bus.UserKey) bool) bool {
	if !a.isValidFor(room, user, chain, now) {
		return false
	}
	signer, isMember := chain[len(chain)-1].Member(a.Owner)

	// The new key may not get a higher role than the old one has.
	return isMember && signer.Role.Rank() >= a.Role.Rank() && departed(a.Owner)
}

// isValidFor reports whether the admission is for this room and user, refers to a roster in chain, and is neither
// expired nor used. chain holds the room's verified rosters (signed member lists) in order, without gaps. It doesn't
// check who signed the admission.
func (a Admission) isValidFor(room bus.RoomID, user bus.UserKey, chain []*Roster, now time.Time) bool {
	if a.Room != room || a.User != user || len(chain) == 0 || a.Epoch < chain[0].Epoch || a.Epoch > chain[len(chain)-1].Epoch {
		return false
	}

	// Keep only the roster that the admission refers to, and the later ones.
	chain = chain[a.Epoch-chain[0].Epoch:]
	if chain[0].Hash() != a.Roster {
		return false
	}
	if now.Sub(a.At).Abs() > AdmissionTTL {
		return false
	}

	// An admission works only once, so no later roster may list the user.
	for _, roster := range chain[1:] {
		if _, isMember := roster.Member(user); isMember {
			return false
		}
	}
	return true
}
