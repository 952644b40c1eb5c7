package access

import (
	"reflect"
	"time"

	"unibus.internal/bus"
)

// Most memberships differ only in their room, their user and the time at which they were added. A Table stores the
// remaining fields only once, which halves its memory use.

// sharedFields is a membership without Room, User and AddedAt. It is immutable, because Table entries share it.
type sharedFields struct{ fields bus.Membership }

// sharedFieldsCache remembers the latest sharedFields for each key. It belongs to the single writer of a Table and its
// clones.
type sharedFieldsCache map[sharedFieldsKey]*sharedFields

// sharedFieldsKey selects the candidate for reuse in a sharedFieldsCache. The candidate is reused only if all its
// fields are equal.
type sharedFieldsKey struct {
	role    bus.RoomRole
	status  bus.MembershipStatus
	addedBy string
}

const maxSharedFieldsKeys = 1024

// pack splits m for compact storage in a Table. It returns the fields other than Room, User and AddedAt, shared with an
// earlier membership if possible, and m.AddedAt in Unix nanoseconds. If that number can't represent m.AddedAt exactly,
// the time stays in the shared fields and addedAt is 0.
func (c sharedFieldsCache) pack(m bus.Membership) (_ *sharedFields, addedAt int64) {
	shared := &sharedFields{m}
	shared.fields.Room = ""
	shared.fields.User = bus.UserKey{}
	if nanos := m.AddedAt.UnixNano(); nanos != 0 && m.AddedAt.Location() == time.UTC && time.Unix(0, nanos).Equal(m.AddedAt) {
		shared.fields.AddedAt = time.Time{}
		addedAt = nanos
	}

	cacheKey := sharedFieldsKey{m.Role, m.Status, m.AddedBy}
	if cached := c[cacheKey]; cached != nil && reflect.DeepEqual(cached, shared) {
		return cached, addedAt
	}

	if len(c) >= maxSharedFieldsKeys {
		clear(c)
	}
	c[cacheKey] = shared
	return shared, addedAt
}

// membership rebuilds the stored membership from the compact form in e, without applying its expiry. e.member must not
// be nil.
func (e *entry) membership() bus.Membership {
	m := e.member.fields
	// The key is "member.<room>.<user key in hex>". decodeMember has checked that it matches the record.
	dot := len(e.key) - 2*len(m.User) - 1
	m.Room = bus.RoomID(e.key[len(memberPrefix):dot])
	if e.addedAt != 0 {
		m.AddedAt = time.Unix(0, e.addedAt).UTC()
	}

	// Decode the user's key, two hex digits per byte.
	for i := range m.User {
		m.User[i] = hexValue(e.key[dot+1+2*i])<<4 | hexValue(e.key[dot+2+2*i])
	}
	return m
}

// memberPrefix begins the key of every membership.
const memberPrefix = "member."

// hexValue returns the value of a lower-case hex digit.
func hexValue(c byte) byte { return c&0xf + 9*(c>>6) }
