package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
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

	Account bus.AppAccount // if set, requires ownership of this application account
}

// HeldSince reports whether the user with key k has held right without interruption from since until now. The read
// tokens and invitations that a user has created are valid only while that is so. If not, reason completes a sentence
// that begins with the user's name.
//
// Every right requires access to the bus, and the zero Right requires nothing more. The fields work like this:
//
//   - {Room}: the user is a member of the room, with all its topics.
//   - {Room, Owner}: they are also an owner of it.
//   - {Admin}: they are an admin.
//   - {Room, Owner, Admin}: they are either an owner of the room or an admin.
//   - {Account, Admin}: they are either an owner of the application account or an admin.
func HeldSince(s State, k bus.UserKey, right Right, since time.Time) (held bool, reason string) {
	isAfterSince := func(t *time.Time) bool { return t != nil && t.After(since) }
	var (
		user                                                                record.User
		membership                                                          record.Membership
		interrupted, leftRoom, promotedToOwner, hadTopicLimits, stayedAdmin bool
	)
	// Look for gaps in the records of k and of each key that replaced it, because before storage format level 8, a key
	// rotation didn't carry the timestamps over. After the loop, user and membership belong to the newest key.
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
		stayedAdmin = user.Role == bus.Admin && !isAfterSince(user.AdminSince) // only the newest key's value counts
	}

	switch {
	case user.Status == bus.Revoked:
		return false, "is revoked"
	case !user.ActiveAt(s.Now):
		return false, "has no access now"
	case interrupted:
		return false, "had no access for a time"
	case right == Right{}, // access to the bus was all that was required
		right.Admin && stayedAdmin: // an admin needn't meet the room requirements
		return true, ""
	case right.Account != "":
		if ownerSince, isOwner := user.OwnerSince(right.Account, s.Now); !isOwner || ownerSince.After(since) {
			return false, "has not been an owner of the account ever since"
		}
		return true, ""
	case right.Room == "": // the right is {Admin}, so there is no room to qualify through
		return false, "has not been an admin ever since"
	case right.Owner && (membership.Status != bus.Present || membership.Role != bus.Owner):
		return false, "is no owner of the room any more"
	case membership.Status != bus.Present, leftRoom:
		return false, "had left the room"
	case right.Owner && promotedToOwner:
		return false, "was no owner of the room for a time"
	case hadTopicLimits: // a right to a room means the whole room
		return false, "is or was limited to some topics of the room"
	}
	return true, ""
}

// keyChain returns the user record of k, followed by the records of the keys that successively replaced it. The chain
// stops at a key that was revoked before it was replaced, because that key may have been stolen.
func (s State) keyChain(k bus.UserKey) []record.User {
	u, _, _ := s.User(k)
	keys := []record.User{u}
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
func (s State) currentKey(k bus.UserKey) record.User {
	keys := s.keyChain(k)
	return keys[len(keys)-1]
}

// SuccessorOf returns the user record that is responsible for what key k has done. Normally that is the record of the person's
// newest key. If one of their keys was revoked before it was replaced, as after a theft, the search stops at that key.
func SuccessorOf(s State, k bus.UserKey) record.User { return s.currentKey(k) }

// isCopiedFrom reports whether a key rotation copied the membership m from previousKey, the user's previous key.
//
// A rotation copies the memberships, then revokes the previous key, and then removes the originals. Until that
// revocation, nobody else can add the new key to a room.
func (s State) isCopiedFrom(previousKey record.User, m record.Membership) bool {
	if previousKey.RevokedAt == nil {
		return true // the rotation is still in progress
	}

	original, _, ok := s.Membership(m.Room, previousKey.Key)
	removedBeforeRotation := original.Status == bus.Removed && original.RemovedAt != nil && original.RemovedAt.Before(*previousKey.RevokedAt)
	return ok && !removedBeforeRotation && !m.AddedAt.After(*previousKey.RevokedAt)
}

// membershipHistory traces the membership m back through the user's key rotations. A rotation copies each of the old
// key's memberships to the new key. The result is m, then the membership from which m was copied, and so on.
func (s State) membershipHistory(m record.Membership) []record.Membership {
	memberships := []record.Membership{m}

	// Each pass steps m back by one key. If it gets to the end without a break, the loop's post statement appends the
	// new m. seen stops the walk if damaged records form a cycle.
	for seen := map[bus.UserKey]bool{}; !seen[m.User]; memberships = append(memberships, m) {
		seen[m.User] = true
		u, _, _ := s.User(m.User)
		if u.Rotates == nil {
			break // this is the user's first key
		}

		// Rotates is the key that this one replaced.
		former, _, _ := s.User(*u.Rotates)
		original, _, ok := s.Membership(m.Room, *u.Rotates)
		if !ok || !s.isCopiedFrom(former, m) {
			break // the user joined the room with this key, so the history starts here
		}
		m = original
	}
	return memberships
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

// GrantTo checks whether room r's GrantTo setting is still in force. The setting names a trusted room, whose members
// have their requests for access to r approved automatically.
//
//   - If it is in force, the result is that room, and the expiry of the user who made the setting (the setter), or nil
//     if they have none. Automatically approved access must end by then.
//   - If it is void, trustedRoom is empty and reason says why.
//   - If r has no such setting, all results are empty.
func GrantTo(s State, r bus.Room) (trustedRoom bus.RoomID, setterExpiry *time.Time, reason string) {
	setterKey, err := bus.ParseUserKey(r.GrantToBy)

	// There is nothing to check without a setting, or without a user who is known to have made it.
	if r.GrantTo == "" ||
		err != nil || // an operator made it, so GrantToBy isn't a key
		r.GrantToAt == nil { // it was made before storage format level 8
		return r.GrantTo, nil, ""
	}

	// The setter must have been either an owner of r or an admin ever since.
	setter := s.currentKey(setterKey)
	if held, reason := HeldSince(s, setterKey, Right{Room: r.ID, Owner: true, Admin: true}, *r.GrantToAt); !held {
		return "", nil, fmt.Sprintf("%s, who set it, %s", cmp.Or(string(setter.Handle), "somebody"), reason)
	}

	// FixedExpiry is the expiry that an admin has set, as opposed to the one that each single sign-on extends.
	return r.GrantTo, FixedExpiry(setter), ""
}
