package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/transition"
)

// This file has the continuity rule: a read token, invitation or other lasting grant is valid only while its creator
// has held the required right without interruption. A thief of the key may have created the grant, so no later change
// of the key or account makes it valid again.

// Right is a permission that a user must keep for the read tokens, invitations and other grants they created to stay valid.
// The zero Right requires only access to the bus.
type Right struct {
	Room  bus.RoomID // if set, requires membership of this room, with all its topics
	Owner bool       // the member must be an owner
	Admin bool       // being an admin also suffices
}

// HeldSince reports whether the user with key k has held a right continuously from since until now, across key
// rotations. If not, reason completes a sentence that begins with the user's name.
func HeldSince(s State, k bus.UserKey, r Right, since time.Time) (held bool, reason string) {
	after := func(t *time.Time) bool { return t != nil && t.After(since) }
	var (
		u                                           bus.User
		m                                           bus.Membership
		interrupted, left, promoted, limited, admin bool
	)
	// Before level 8 a rotation dropped these times, so every key has to be read.
	keys := s.keyChain(k)
	for i := range keys {
		u = keys[i]
		m, _, _ = s.Membership(r.Room, u.Key)
		interrupted = interrupted || after(u.InterruptedAt)
		if after(&m.AddedAt) && (i == 0 || !s.isCopiedFrom(keys[i-1], m)) {
			left = true
		}
		promoted = promoted || after(m.OwnerSince)
		limited = limited || m.Topics != nil || after(m.TopicsChangedAt)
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
	case limited:
		return false, "is or was limited to some topics of the room"
	}
	return true, ""
}

// keyChain returns the user record of k, followed by the records of the keys that successively replaced it. The chain ends at
// a key that was revoked before it was replaced, because a thief may have had it.
func (s State) keyChain(k bus.UserKey) []bus.User {
	u, _, _ := s.User(k)
	keys := []bus.User{u}
	for next := range s.successors(u) {
		if u.RevokedAt != nil && u.RevokedAt.Before(next.CreatedAt) {
			break
		}
		u = next
		keys = append(keys, next)
	}
	return keys
}

// currentKey returns the user record of the newest key in k's chain of rotations, which may be k itself. See keyChain.
func (s State) currentKey(k bus.UserKey) bus.User {
	keys := s.keyChain(k)
	return keys[len(keys)-1]
}

// SuccessorOf returns the user record that is responsible for what key k has done. Normally that is the record of the person's
// newest key. If one of their keys was revoked before it was replaced, as after a theft, the search stops at that key.
func SuccessorOf(s State, k bus.UserKey) bus.User { return s.currentKey(k) }

// isCopiedFrom reports whether a key rotation copied the membership m from former, the user's previous key. A rotation copies
// memberships before it revokes that key, and removes the originals afterwards. Nobody else can add the new key to a room
// until then.
func (s State) isCopiedFrom(former bus.User, m bus.Membership) bool {
	if former.RevokedAt == nil {
		return true
	}
	was, _, ok := s.Membership(m.Room, former.Key)
	endedBefore := was.Status == bus.Removed && was.RemovedAt != nil && was.RemovedAt.Before(*former.RevokedAt)
	return ok && !endedBefore && !m.AddedAt.After(*former.RevokedAt)
}

// membershipHistory returns m, followed by the memberships of the user's former keys from which key rotations copied it,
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

// GrantTimestamp returns the creation time to store with a grant, such as a read token, that user by creates in room id. id
// may be empty. The result is normally the current time. If a node with a faster clock has given the user's rights a later
// timestamp, it is that timestamp; otherwise HeldSince would never accept the grant.
func GrantTimestamp(s State, by bus.UserKey, id bus.RoomID) time.Time {
	u, _, _ := s.User(by)
	m, _, _ := s.Membership(id, by)
	at := s.Now.UTC().Truncate(time.Millisecond)
	for _, t := range []*time.Time{u.InterruptedAt, u.AdminSince, &m.AddedAt, m.OwnerSince, m.TopicsChangedAt} {
		if t != nil && t.After(at) {
			at = *t
		}
	}
	return at
}

// RemovedBy returns who manually removed user k, or one of their former keys, from room id. It returns "" if nobody did. A
// manual removal overrides SSO groups, and a temporary membership or an invitation does not undo it.
func RemovedBy(s State, id bus.RoomID, k bus.UserKey) string {
	last, _ := transition.Last(s, id, k)
	return last.RemovedBy
}

// GrantTo returns the trusted room of r: members of that room get their access requests for r approved automatically. until is
// the latest expiry of such access, or nil for no limit. trusted is empty if r has no such room. If the setting is void
// because the user who made it has lost their rights, reason says so.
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
