package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
)

// This file has the continuity rule: a read token, invitation or other lasting grant is valid only while its creator
// has held the required right without interruption. A thief of the key may have created the grant, so no later change
// of the key or account makes it valid again.

// Right is the permission that the creator of a lasting grant must keep. The zero Right is access to the bus.
type Right struct {
	Room  bus.RoomID // if set, requires membership of this room
	Owner bool       // the member must be an owner
	Admin bool       // being an admin also suffices
}

// HeldSince reports whether the user with key k has held a right continuously from since until now, across key
// rotations. If not, reason completes a sentence that begins with the user's name.
func HeldSince(s State, k bus.UserKey, r Right, since time.Time) (held bool, reason string) {
	after := func(t *time.Time) bool { return t != nil && t.After(since) }
	var (
		u                                  bus.User
		m                                  bus.Membership
		interrupted, left, promoted, admin bool
	)
	// Before level 8 a rotation dropped these times, so every key has to be read.
	keys := s.keyChain(k)
	for i := range keys {
		u = keys[i]
		m, _, _ = s.Membership(r.Room, u.Key)
		interrupted = interrupted || after(u.InterruptedAt)
		left = left || after(&m.AddedAt) && (i == 0 || !s.isCopiedFrom(keys[i-1], m))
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

// keyChain returns the record of a key, and those of the keys that replaced it while it was valid. The chain ends at a
// key that was revoked before its rotation, because a thief may have had it.
func (s State) keyChain(k bus.UserKey) []bus.User {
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
	keys := s.keyChain(k)
	return keys[len(keys)-1]
}

// isCopiedFrom reports whether a rotation copied a membership from the former key. A rotation copies memberships before
// it revokes that key, and removes the originals afterwards. Nobody else can add the new key to a room until then.
func (s State) isCopiedFrom(former bus.User, m bus.Membership) bool {
	if former.RevokedAt == nil {
		return true
	}
	was, _, ok := s.Membership(m.Room, former.Key)
	endedBefore := was.Status == bus.Removed && was.RemovedAt != nil && was.RemovedAt.Before(*former.RevokedAt)
	return ok && !endedBefore && !m.AddedAt.After(*former.RevokedAt)
}

// membershipHistory returns a membership and those of former keys from which rotations have copied it, the
// newest first.
func (s State) membershipHistory(m bus.Membership) []bus.Membership {
	out := []bus.Membership{m}
	for seen := map[bus.UserKey]bool{}; !seen[m.User]; out = append(out, m) {
		seen[m.User] = true // damaged records may form a cycle
		u, _, _ := s.User(m.User)
		if u.Rotates == nil {
			break
		}
		former, _, _ := s.User(*u.Rotates)
		was, _, ok := s.Membership(m.Room, *u.Rotates)
		if !ok || !s.isCopiedFrom(former, m) {
			break
		}
		m = was
	}
	return out
}

// GrantTimestamp returns the creation time to store with a lasting grant; id may be empty. That is the current time, unless a
// node with a faster clock has dated the creator's right later, in which case HeldSince would never be true.
func GrantTimestamp(s State, by bus.UserKey, id bus.RoomID) time.Time {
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

// RemovedBy returns who removed a user from a room by hand, or "". Such a removal overrides SSO groups, and a temporary
// membership or an invitation does not undo it.
func RemovedBy(s State, id bus.RoomID, k bus.UserKey) string {
	for seen := map[bus.UserKey]bool{}; !seen[k]; {
		seen[k] = true // damaged records may form a cycle
		if m, _, ok := s.Membership(id, k); ok {
			return m.RemovedBy
		}
		if u, _, _ := s.User(k); u.Rotates != nil {
			k = *u.Rotates
		}
	}
	return ""
}

// GrantTo returns the room whose members' access requests for r are approved automatically, and the latest expiry of
// such access (nil for no limit). trusted is empty if there is no such room; reason is then set if the setting was
// invalidated.
func GrantTo(s State, r bus.Room) (trusted bus.RoomID, until *time.Time, reason string) {
	k, err := bus.ParseUserKey(r.GrantToBy)
	if r.GrantTo == "" || err != nil || r.GrantToAt == nil { // set by an operator, or before level 8
		return r.GrantTo, nil, ""
	}
	by := s.currentKey(k)
	if held, reason := HeldSince(s, k, Right{Room: r.ID, Owner: true, Admin: true}, *r.GrantToAt); !held {
		return "", nil, fmt.Sprintf("%s, who set it, %s", cmp.Or(string(by.Handle), "somebody"), reason)
	}
	return r.GrantTo, FixedExpiry(by), ""
}
