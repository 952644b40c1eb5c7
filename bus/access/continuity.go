package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/transition"
)

// This file implements the continuity rule: a read token, invitation or other lasting grant is valid only while its
// creator has held the required permission without interruption. Someone who stole the creator's key may have made the
// grant, so no later change to the key or account makes it valid again.

// Right is a permission that a user must keep for the read tokens, invitations and other grants they created to stay valid.
// The zero Right requires only access to the bus.
type Right struct {
	Room  bus.RoomID // if set, requires membership of this room, with all its topics
	Owner bool       // the member must be an owner
	Admin bool       // being an admin also suffices
}

// HeldSince reports whether the user with key k has held right without interruption from since until now, across key
// rotations. The read tokens and invitations that a user has created are valid only while that is so. If not, reason
// completes a sentence that begins with the user's name.
func HeldSince(s State, k bus.UserKey, right Right, since time.Time) (held bool, reason string) {
	isAfterSince := func(t *time.Time) bool { return t != nil && t.After(since) }
	var (
		user                                                                bus.User
		membership                                                          bus.Membership
		interrupted, leftRoom, promotedToOwner, hadTopicLimits, stayedAdmin bool
	)
	// Check the records of all the user's keys, because a rotation dropped these timestamps before storage format level
	// 8. After the loop, user and membership belong to the newest key.
	keys := s.keyChain(k)
	for i := range keys {
		user = keys[i]
		membership, _, _ = s.Membership(right.Room, user.Key)
		interrupted = interrupted || isAfterSince(user.InterruptedAt)

		// A membership that began later implies a gap, unless a key rotation merely copied it.
		if isAfterSince(&membership.AddedAt) && (i == 0 || !s.isCopiedFrom(keys[i-1], membership)) {
			leftRoom = true
		}
		promotedToOwner = promotedToOwner || isAfterSince(membership.OwnerSince)
		hadTopicLimits = hadTopicLimits || membership.Topics != nil || isAfterSince(membership.TopicsChangedAt)
		stayedAdmin = user.Role == bus.Admin && !isAfterSince(user.AdminSince)
	}

	switch {
	case user.Status == bus.Revoked:
		return false, "is revoked"
	case !user.ActiveAt(s.Now):
		return false, "has no access now"
	case interrupted:
		return false, "had no access for a time"
	case right == Right{}, right.Admin && stayedAdmin: // the zero Right needs only access, and with Admin set, being an admin suffices
		return true, ""
	case right.Room == "":
		return false, "has not been an admin ever since"
	case right.Owner && (membership.Status != bus.Present || membership.Role != bus.Owner):
		return false, "is no owner of the room any more"
	case membership.Status != bus.Present, leftRoom:
		return false, "had left the room"
	case right.Owner && promotedToOwner:
		return false, "was no owner of the room for a time"
	case hadTopicLimits:
		return false, "is or was limited to some topics of the room"
	}
	return true, ""
}

// keyChain returns the user record of k, followed by the records of the keys that successively replaced it. The chain
// stops at a key that was revoked before it was replaced, because that key may have been stolen.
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

// isCopiedFrom reports whether a key rotation copied the membership m from previousKey, the user's previous key.
//
// A rotation copies the memberships, then revokes the previous key, and then removes the originals. Until that
// revocation, nobody else can add the new key to a room.
func (s State) isCopiedFrom(previousKey bus.User, m bus.Membership) bool {
	if previousKey.RevokedAt == nil {
		return true // the rotation is still in progress
	}

	original, _, ok := s.Membership(m.Room, previousKey.Key)
	removedBeforeRotation := original.Status == bus.Removed && original.RemovedAt != nil && original.RemovedAt.Before(*previousKey.RevokedAt)
	return ok && !removedBeforeRotation && !m.AddedAt.After(*previousKey.RevokedAt)
}

// membershipHistory returns m, followed by the memberships of the user's former keys from which key rotations copied it,
// newest first.
func (s State) membershipHistory(m bus.Membership) []bus.Membership {
	history := []bus.Membership{m}
	for seen := map[bus.UserKey]bool{}; !seen[m.User]; history = append(history, m) {
		seen[m.User] = true // damaged records may form a cycle
		u, _, _ := s.User(m.User)
		if u.Rotates == nil {
			break // this is the user's first key
		}

		former, _, _ := s.User(*u.Rotates)
		original, _, ok := s.Membership(m.Room, *u.Rotates)
		if !ok || !s.isCopiedFrom(former, m) {
			break
		}
		m = original
	}
	return history
}

// GrantTimestamp returns the creation time to store with a grant, such as a read token, that creator makes in room id.
// id may be empty. The result is normally the current time.
//
// A grant is valid only if its creator's permissions haven't changed since that time (see HeldSince). A node with a
// faster clock may have dated such a change in the future. That timestamp is then returned, or the grant would never be
// valid.
func GrantTimestamp(s State, creator bus.UserKey, id bus.RoomID) time.Time {
	u, _, _ := s.User(creator)
	m, _, _ := s.Membership(id, creator)
	timestamp := s.Now.UTC().Truncate(time.Millisecond)
	for _, t := range []*time.Time{u.InterruptedAt, u.AdminSince, &m.AddedAt, m.OwnerSince, m.TopicsChangedAt} {
		if t != nil && t.After(timestamp) {
			timestamp = *t
		}
	}
	return timestamp
}

// RemovedBy returns who manually removed user k, or one of their former keys, from room id. It returns "" if nobody did. A
// manual removal overrides SSO groups, and a temporary membership or an invitation does not undo it.
func RemovedBy(s State, id bus.RoomID, k bus.UserKey) string {
	last, _ := transition.Last(s, id, k)
	return last.RemovedBy
}

// GrantTo returns the trusted room of r, whose members have their access requests for r approved automatically. trusted
// is empty if there is no such room. Such access must end by until, the expiry of the user who made the setting, or nil
// if they have none. The setting is void unless that user has been an owner of r or an admin ever since, and reason
// then says why.
func GrantTo(s State, r bus.Room) (trusted bus.RoomID, until *time.Time, reason string) {
	k, err := bus.ParseUserKey(r.GrantToBy)
	if r.GrantTo == "" || err != nil || r.GrantToAt == nil { // set by an operator, or before storage format level 8
		return r.GrantTo, nil, ""
	}

	setter := s.currentKey(k)
	if held, reason := HeldSince(s, k, Right{Room: r.ID, Owner: true, Admin: true}, *r.GrantToAt); !held {
		return "", nil, fmt.Sprintf("%s, who set it, %s", cmp.Or(string(setter.Handle), "somebody"), reason)
	}
	return r.GrantTo, FixedExpiry(setter), ""
}
