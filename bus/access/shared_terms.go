package access

import (
	"reflect"
	"time"

	"unibus.internal/bus"
)

// Most memberships differ only in their room, their user and the time of the addition. A Table stores the rest once, which
// halves its memory.

// memberTerms is a membership without Room, User and AddedAt. It is immutable, because entries share it.
type memberTerms struct{ rest bus.Membership }

// termsCache remembers the latest terms of each kind. It belongs to the single writer of a Table and its clones.
type termsCache map[termsKind]*memberTerms

// termsKind selects the candidate in a termsCache. Terms are shared only if they are equal in every field.
type termsKind struct {
	role    bus.RoomRole
	status  bus.MembershipStatus
	addedBy string
}

const maxTermsKinds = 1024

// pack returns the terms of m, which are those of an earlier membership if possible, and m.AddedAt in Unix nanoseconds. A time
// that this number cannot express stays in the terms, and the number is then 0.
func (c termsCache) pack(m bus.Membership) (_ *memberTerms, addedAt int64) {
	t := &memberTerms{m}
	t.rest.Room = ""
	t.rest.User = bus.UserKey{}
	if n := m.AddedAt.UnixNano(); n != 0 && m.AddedAt.Location() == time.UTC && time.Unix(0, n).Equal(m.AddedAt) {
		t.rest.AddedAt = time.Time{}
		addedAt = n
	}
	kind := termsKind{m.Role, m.Status, m.AddedBy}
	if known := c[kind]; known != nil && reflect.DeepEqual(known, t) {
		return known, addedAt
	}
	if len(c) >= maxTermsKinds {
		clear(c)
	}
	c[kind] = t
	return t, addedAt
}

// membership returns the stored membership of e, without its expiry applied. e.member must not be nil.
func (e *entry) membership() bus.Membership {
	m := e.member.rest
	// decodeMember has checked that the key names the room and the user of the record.
	dot := len(e.key) - 2*len(m.User) - 1
	m.Room = bus.RoomID(e.key[len(memberPrefix):dot])
	if e.addedAt != 0 {
		m.AddedAt = time.Unix(0, e.addedAt).UTC()
	}
	for i := range m.User {
		m.User[i] = hexValue(e.key[dot+1+2*i])<<4 | hexValue(e.key[dot+2+2*i])
	}
	return m
}

// memberPrefix begins the key of every membership.
const memberPrefix = "member."

// hexValue returns the value of a lower-case hex digit.
func hexValue(c byte) byte { return c&0xf + 9*(c>>6) }
