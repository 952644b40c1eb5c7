package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
)

// This file has the rule of continuity: what a person leaves behind counts only while they have
// held the right behind it without a break. Nobody knows whether they or a thief of their key made
// it, so nothing that happens to their key or account later brings it back.

// Right is what a person needs for something that they leave behind. The zero Right is access to
// the bus.
type Right struct {
	Room  bus.RoomID // a member of this room has it
	Owner bool       // but only an owner
	Admin bool       // an admin has it
}

// HeldSince decides whether the person behind a key has held a right from a time until now,
// with that key and those that replaced it. If not, why completes a sentence about them.
func HeldSince(s State, k bus.UserKey, r Right, since time.Time) (held bool, why string) {
	after := func(t *time.Time) bool { return t != nil && t.After(since) }
	var (
		u                                  bus.User
		m                                  bus.Membership
		interrupted, left, promoted, admin bool
	)
	// Before level 8 a rotation dropped these times, so every key has to be read.
	keys := s.continuedBy(k)
	for i := range keys {
		u = keys[i]
		m, _, _ = s.Membership(r.Room, u.Key)
		interrupted = interrupted || after(u.InterruptedAt)
		left = left || after(&m.AddedAt) && (i == 0 || !s.copiedFrom(keys[i-1], m))
		promoted = promoted || after(m.OwnerSince)
		admin = u.Role == bus.Admin && !after(u.AdminSince)
	}
	switch {
	case u.Status == bus.Revoked:
		return false, "is revoked"
	case !u.ActiveAt(s.Now):
		return false, "has no access now"
	case interrupted:
		return false, "had no access for a time"
	case r == Right{}, r.Admin && admin:
		return true, ""
	case r.Room == "":
		return false, "has not been an admin ever since"
	case r.Owner && (m.Status != bus.Present || m.Role != bus.Owner):
		return false, "is no owner of the room any more"
	case m.Status != bus.Present, left:
		return false, "had left the room"
	case r.Owner && promoted:
		return false, "was no owner of the room for a time"
	}
	return true, ""
}

// continuedBy returns the record of a key, and of those that replaced it while it was valid. A key
// that was revoked first has no continuation, because a thief may have had it.
func (s State) continuedBy(k bus.UserKey) []bus.User {
	u, _, _ := s.User(k)
	keys := []bus.User{u}
	for next := range s.successors(u) {
		if u.RevokedAt != nil && u.RevokedAt.Before(next.CreatedAt) {
			break
		}
		u, keys = next, append(keys, next)
	}
	return keys
}

// currentKey returns the newest key that continues a key.
func (s State) currentKey(k bus.UserKey) bus.User {
	keys := s.continuedBy(k)
	return keys[len(keys)-1]
}

// copiedFrom reports whether a rotation has made a membership from that of the former key. It copies
// them before it revokes that key, and removes the originals afterwards. Nobody else can add the new
// key until then.
func (s State) copiedFrom(former bus.User, m bus.Membership) bool {
	if former.RevokedAt == nil {
		return true
	}
	was, _, ok := s.Membership(m.Room, former.Key)
	endedBefore := was.Status == bus.Removed && was.RemovedAt != nil && was.RemovedAt.Before(*former.RevokedAt)
	return ok && !endedBefore && !m.AddedAt.After(*former.RevokedAt)
}

// originals returns a membership and those of former keys from which rotations have copied it, the
// newest first.
func (s State) originals(m bus.Membership) []bus.Membership {
	out := []bus.Membership{m}
	for seen := map[bus.UserKey]bool{}; !seen[m.User]; out = append(out, m) {
		seen[m.User] = true // damaged records may refer to each other in a circle
		u, _, _ := s.User(m.User)
		if u.Rotates == nil {
			break
		}
		former, _, _ := s.User(*u.Rotates)
		was, _, ok := s.Membership(m.Room, *u.Rotates)
		if !ok || !s.copiedFrom(former, m) {
			break
		}
		m = was
	}
	return out
}

// MadeAt returns the time to record with something that a user leaves behind now, in a room or
// none. That is the present, unless the faster clock of another node has dated their right later:
// then HeldSince would never be true.
func MadeAt(s State, by bus.UserKey, id bus.RoomID) time.Time {
	u, _, _ := s.User(by)
	m, _, _ := s.Membership(id, by)
	at := s.Now.UTC().Truncate(time.Millisecond)
	for _, t := range []*time.Time{u.InterruptedAt, u.AdminSince, &m.AddedAt, m.OwnerSince} {
		if t != nil && t.After(at) {
			at = *t
		}
	}
	return at
}

// RemovedBy returns whose decision keeps a person out of a room whatever their groups are, or "".
// A temporary membership or an invitation does not undo it.
func RemovedBy(s State, id bus.RoomID, k bus.UserKey) string {
	for seen := map[bus.UserKey]bool{}; !seen[k]; {
		seen[k] = true // damaged records may refer to each other in a circle
		if m, _, ok := s.Membership(id, k); ok {
			return m.RemovedBy
		}
		if u, _, _ := s.User(k); u.Rotates != nil {
			k = *u.Rotates
		}
	}
	return ""
}

// GrantTo returns the room whose members get into a room by asking, and the latest end of their
// access; nil: any. It is empty if there is none, and then why says whether one has ended.
func GrantTo(s State, r bus.Room) (trusted bus.RoomID, until *time.Time, why string) {
	k, err := bus.ParseUserKey(r.GrantToBy)
	if r.GrantTo == "" || err != nil || r.GrantToAt == nil { // set by an operator, or before level 8
		return r.GrantTo, nil, ""
	}
	by := s.currentKey(k)
	if held, why := HeldSince(s, k, Right{Room: r.ID, Owner: true, Admin: true}, *r.GrantToAt); !held {
		return "", nil, fmt.Sprintf("%s, who set it, %s", cmp.Or(string(by.Handle), "somebody"), why)
	}
	return r.GrantTo, FixedEnd(by), ""
}
