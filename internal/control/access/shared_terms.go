package access

import (
	"reflect"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// Most memberships differ only in their room, their user and the time at which they were added. A Table stores the
// remaining fields only once, which halves its memory use.

// sharedFields is a membership without Room, User and AddedAt. It is immutable, because Table entries share it.
type sharedFields struct{ fields record.Membership }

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

// pack splits m so that a Table can store many memberships in little memory. Most have the same role, status and so on,
// so those fields are returned in a struct that is shared with an earlier membership if possible. Room and User are
// left out, because the record's key contains them.
//
// addedAt is m.AddedAt in Unix nanoseconds. If that number can't represent the time exactly, the time stays in the
// struct and addedAt is 0.
func (c sharedFieldsCache) pack(m record.Membership) (_ *sharedFields, addedAt int64) {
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

	if len(c) >= maxSharedFieldsKeys { // keeps the cache bounded
		clear(c)
	}
	c[cacheKey] = shared
	return shared, addedAt
}

// membership rebuilds the stored membership from the compact form in e, without applying its expiry. To save memory,
// e.member leaves out the room and user, which are in e.key, and usually the time, which is in e.addedAt. e.member must
// not be nil.
func (e *entry) membership() record.Membership {
	m := e.member.fields
	// The key is "member.<room>.<user key in hex>". decodeMember has checked that it matches the record.
	dot := len(e.key) - 2*len(m.User) - 1 // the index of the dot before the user's key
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
