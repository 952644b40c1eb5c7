package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// MaxRevokeDelay is the time after which the revocation of a rotated key is certain to be in effect. No service may use a
// cached state for that long.
const MaxRevokeDelay = time.Minute

// Person is a user together with every key they have had. It identifies the same user across key rotations.
type Person struct {
	record.User // their newest record
	First       bus.UserKey
	keys        map[bus.UserKey]bool // false for a key from before the username was reclaimed: see record.User.IsReclaimed
}

// Person gathers all the keys that a user has had, given any one of them. Each key has a user record of its own, and a
// key rotation links the records in both directions: Rotates names the previous key, and RotatedTo the next.
//
// For example, after rotations from A to B to C, any of the three keys yields a Person with First set to A, the keys A,
// B and C, and C's record as the embedded User.
func (s State) Person(k bus.UserKey) Person {
	p := Person{First: k, keys: map[bus.UserKey]bool{}}

	// Step p.First back until its record has no previous key. p.keys is borrowed as a visited set, in case damaged
	// records form a cycle.
	for record, _, _ := s.User(k); record.Rotates != nil && !p.keys[p.First]; record, _, _ = s.User(p.First) {
		p.keys[p.First] = true
		p.First = *record.Rotates
	}

	// Empty the set, and fill it properly by walking forward. Each pass loads a key's record into p.User, so
	// p.IsReclaimed and p.RotatedTo refer to that record. The walk ends at the newest key, or at a key that it has
	// already seen.
	clear(p.keys)
	for key := &p.First; key != nil && !p.HasKey(*key); key = p.RotatedTo {
		p.User, _, _ = s.User(*key)

		// A key's value in p.keys says whether the current key inherits its permissions. It doesn't if a new host has
		// since taken over (reclaimed) the username with a reusable invite.
		if p.IsReclaimed() {
			for earlierKey := range p.keys {
				p.keys[earlierKey] = false
			}
		}
		p.keys[*key] = true
	}
	return p
}

// HasKey reports whether k is p's current key or one of p's former keys.
func (p Person) HasKey(k bus.UserKey) bool {
	_, ok := p.keys[k]
	return ok
}

// CoveredBy reports whether c, another user's consent setting, allows p to add that user to room. A consent that names
// one of p's former keys also applies, unless another host has taken over the username since. p.keys is false for such
// keys.
func (p Person) CoveredBy(c *bus.Consent, room bus.RoomID) bool {
	for k, sinceReclaim := range p.keys {
		if sinceReclaim && c.Covers(k, room) {
			return true
		}
	}
	return false
}

// Replaced reports whether former is an earlier key of the person whose current key is current. It returns false if
// another host has reclaimed the username in between.
func (s State) Replaced(former, current bus.UserKey) bool {
	p := s.Person(current)
	return former != current && p.Key == current && p.keys[former]
}

// successors yields the user records of the keys that successively replaced u's key, oldest first. It stops at an unreadable
// record, which grants no access.
func (s State) successors(u record.User) func(yield func(record.User) bool) {
	return func(yield func(record.User) bool) {
		for seen := map[bus.UserKey]bool{}; u.RotatedTo != nil && !seen[u.Key]; {
			seen[u.Key] = true // damaged records may form a cycle
			next, _, ok := s.User(*u.RotatedTo)
			u = next
			if !ok || !yield(next) {
				return
			}
		}
	}
}

// IsSelfRotated reports whether u's key was created by a rotation that the user performed with their previous key, rather than
// by an admin.
func IsSelfRotated(u record.User) bool { return u.Rotates != nil && u.CreatedBy == u.Rotates.NKey() }

// LastRotationByOther returns the most recent rotation of user k's key that somebody else performed, or nil if there is
// none. An admin could impersonate a member in this way, so other members must be able to see it.
func (s State) LastRotationByOther(k bus.UserKey) *bus.KeyRotation {
	u, _, _ := s.User(k)

	// Walk back through the user's earlier keys. Rotates is the key that a key replaced.
	for seen := map[bus.UserKey]bool{}; u.Rotates != nil && !seen[u.Key]; u, _, _ = s.User(*u.Rotates) {
		seen[u.Key] = true // damaged records may form a cycle
		if IsSelfRotated(u) {
			continue
		}

		rotation := &bus.KeyRotation{By: u.CreatedBy, At: u.CreatedAt}
		if by, err := bus.ParseUserKey(u.CreatedBy); err == nil {
			rotator, _, _ := s.User(by)
			rotation.Handle = rotator.Handle
		}
		return rotation
	}
	return nil
}

// Lineage describes which of a user's successive keys a revocation applies to.
type Lineage struct {
	byHandle bool        // the user was specified by username
	Named    bus.UserKey // the key that was specified
	Last     bus.UserKey // the key to revoke: the newest one that replaces the named key
	Kept     bus.UserKey // a newer key that remains valid, or zero
}

// Lineage determines which key to revoke for user, which is a username or a key. A username covers every later key of
// that person. A key covers only itself, and the successors that its holder created by rotating it themselves.
func (s State) Lineage(user string) (Lineage, error) {
	u, _, err := s.Find(user)
	if err != nil {
		return Lineage{}, err
	}

	_, handleErr := bus.ParseHandle(user)
	lineage := Lineage{byHandle: handleErr == nil, Named: u.Key, Last: u.Key}

	covered := true
	for next := range s.successors(u) {
		covered = covered && (lineage.byHandle || IsSelfRotated(next))
		if covered {
			lineage.Last = next.Key
		}
		u = next
	}

	// u is now the newest key. If the revocation doesn't cover it, it stays valid.
	if u.Key != lineage.Last && u.Status != bus.Revoked {
		lineage.Kept = u.Key
	}
	return lineage, nil
}

// RelatedKeys returns the other keys that must be revoked when a user's key, lineage.Last, is revoked. A key rotation
// can leave two kinds that might still work: keys that are about to replace it, and keys that it has only just
// replaced.
func (s State) RelatedKeys(lineage Lineage) (keys []bus.UserKey) {
	// Find the keys that are about to replace it. The rotations index holds the records of new keys, under index keys
	// that begin with "<old key> ". Becomes is set in such a record until the rotation finishes.
	for e := range withPrefix(s.table.rotations, lineage.Last.Hex()+" ") {
		// Revoking a username covers all of them. Revoking one key covers only the rotations that were begun with that
		// key.
		if newKey := e.user; newKey.Becomes != "" && (lineage.byHandle || IsSelfRotated(*newKey)) {
			keys = append(keys, newKey.Key)
		}
	}

	// Walk back through the keys that it replaced (Rotates), for as long as their own revocation is so recent that it
	// may not be in effect everywhere.
	for current, _, ok := s.User(lineage.Last); ok && current.Rotates != nil; {
		previous, _, hasPrevious := s.User(*current.Rotates)
		if !hasPrevious ||
			previous.RotatedTo == nil || *previous.RotatedTo != current.Key || // it doesn't name this key as its successor
			previous.RevokedAt == nil || // the rotation hasn't revoked it
			s.Now.Sub(*previous.RevokedAt) > MaxRevokeDelay { // it was revoked long enough ago
			break
		}
		keys = append(keys, previous.Key)
		current = previous
	}
	return keys
}

// Replacement returns the unrevoked successor of k that revoking k would also revoke, or the zero key if there is none.
func (s State) Replacement(k bus.UserKey) bus.UserKey {
	lineage, err := s.Lineage(k.Hex())
	if u, _, ok := s.User(lineage.Last); err == nil && ok && u.Key != k && u.Status != bus.Revoked {
		return u.Key
	}
	return bus.UserKey{}
}

// KeysOf resolves user to a list of keys. For a username, it returns all keys that the person has had, newest first.
// For a key (hex or nkey), it returns only that key, which need not be registered.
func (s State) KeysOf(user string) ([]bus.UserKey, error) {
	if k, err := bus.ParseUserKey(user); err == nil {
		return []bus.UserKey{k}, nil
	}

	u, _, err := s.Find(user)
	if err != nil {
		return nil, err
	}

	// Walk back through the earlier keys. Rotates is the key that a key replaced, and RotatedTo the key that replaced
	// it.
	keys := []bus.UserKey{u.Key}
	for u.Rotates != nil && !slices.Contains(keys, *u.Rotates) { // damaged records may form a cycle
		previous, _, ok := s.User(*u.Rotates)

		// Follow a rotation only if both records agree that it happened.
		if !ok || previous.RotatedTo == nil || *previous.RotatedTo != u.Key {
			break
		}
		keys = append(keys, previous.Key)
		u = previous
	}
	return keys, nil
}
