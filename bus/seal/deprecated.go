package seal

import (
	"time"

	"unibus.internal/bus"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// AdmissionLife is the former name of [AdmissionTTL].
//
// Deprecated: Use [AdmissionTTL].
const AdmissionLife = AdmissionTTL

// Good is the former name of [Admission.IsValid].
//
// Deprecated: Use [Admission.IsValid].
func (a Admission) Good(room bus.RoomID, user bus.UserKey, chain []*Roster, now time.Time) bool {
	return a.IsValid(room, user, chain, now)
}

// Succeeds is the former name of [Admission.AllowsSuccessor].
//
// Deprecated: Use [Admission.AllowsSuccessor].
func (a Admission) Succeeds(room bus.RoomID, user bus.UserKey, chain []*Roster, now time.Time, departed func(bus.UserKey) bool) bool {
	return a.AllowsSuccessor(room, user, chain, now, departed)
}

// UserNumber is the former name of [UserFingerprint].
//
// Deprecated: Use [UserFingerprint].
func UserNumber(a, b bus.UserKey) string {
	return UserFingerprint(a, b)
}

// RoomNumber is the former name of [RoomFingerprint].
//
// Deprecated: Use [RoomFingerprint].
func RoomNumber(r *Roster) string {
	return RoomFingerprint(r)
}

// MaxTogether is the former name of [MaxBatchSize].
//
// Deprecated: Use [MaxBatchSize].
const MaxTogether = MaxBatchSize

// Signatures is the former name of [SignatureCache].
//
// Deprecated: Use [SignatureCache].
type Signatures = SignatureCache

// Plain is the former name of [Plaintext].
//
// Deprecated: Use [Plaintext].
type Plain = Plaintext

// Passed is the former name of [Roster.BypassedOwners].
//
// Deprecated: Use [Roster.BypassedOwners].
func (r *Roster) Passed(before *Roster) []bus.UserKey {
	return r.BypassedOwners(before)
}

// Follows is the former name of [Roster.VerifySuccessor].
//
// Deprecated: Use [Roster.VerifySuccessor].
func (r *Roster) Follows(before *Roster, room bus.RoomID, creator bus.UserKey, admin func(bus.UserKey) bool) error {
	return r.VerifySuccessor(before, room, creator, admin)
}

// See is the former name of [Tracker.Observe].
//
// Deprecated: Use [Tracker.Observe].
func (t *Tracker) See(sender bus.UserKey, m Message) (Order, error) {
	return t.Observe(sender, m)
}

// EnvelopeN is the former name of [EnvelopeKeyNumber].
//
// Deprecated: Use [EnvelopeKeyNumber].
func EnvelopeN(raw []byte) (uint64, error) {
	return EnvelopeKeyNumber(raw)
}
