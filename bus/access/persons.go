package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// MaxRevokeDelay is the time after which the revocation of a rotated key is certain to be in effect. No service may use a
// cached state for that long.
const MaxRevokeDelay = time.Minute

// Person is a user together with every key they have had. It identifies the same user across key rotations.
type Person struct {
	bus.User // their newest record
	First    bus.UserKey
	keys     map[bus.UserKey]bool // false for a key that precedes a reclaim
}

// Person returns the Person whose current or former key is k.
func (s State) Person(k bus.UserKey) Person {
	p := Person{First: k, keys: map[bus.UserKey]bool{}}
	for u, _, _ := s.User(k); u.Rotates != nil && !p.keys[p.First]; u, _, _ = s.User(p.First) {
		p.keys[p.First] = true
		p.First = *u.Rotates
	}
	clear(p.keys)
	for next := &p.First; next != nil && !p.HasKey(*next); next = p.RotatedTo {
		p.User, _, _ = s.User(*next)
		if p.IsReclaimed() {
			for former := range p.keys {
				p.keys[former] = false
			}
		}
		p.keys[*next] = true
	}
	return p
}

// HasKey reports whether k is p's current key or one of p's former keys.
func (p Person) HasKey(k bus.UserKey) bool {
	_, ok := p.keys[k]
	return ok
}

// CoveredBy reports whether c, another user's consent setting, allows p to add that user to room. A consent that names one of
// p's former keys also applies, unless the handle has been reclaimed since.
func (p Person) CoveredBy(c *bus.Consent, room bus.RoomID) bool {
	for k, isOwn := range p.keys {
		if isOwn && c.Covers(k, room) {
			return true
		}
	}
	return false
}

// Replaced reports whether former is an earlier key of the person whose current key is by, with no reclaim in between.
func (s State) Replaced(former, by bus.UserKey) bool {
	p := s.Person(by)
	return former != by && p.Key == by && p.keys[former]
}

// successors yields the user records of the keys that successively replaced u's key, oldest first. It stops at an unreadable
// record, which grants no access.
func (s State) successors(u bus.User) func(yield func(bus.User) bool) {
	return func(yield func(bus.User) bool) {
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
func IsSelfRotated(u bus.User) bool { return u.Rotates != nil && u.CreatedBy == u.Rotates.NKey() }

// LastRotationByOther returns the most recent rotation of a user's key that somebody else made, or nil. An admin could impersonate
// a member in this way, so other members must be able to see it.
func (s State) LastRotationByOther(k bus.UserKey) *bus.KeyRotation {
	u, _, _ := s.User(k)
	for seen := map[bus.UserKey]bool{}; u.Rotates != nil && !seen[u.Key]; u, _, _ = s.User(*u.Rotates) {
		seen[u.Key] = true
		if IsSelfRotated(u) {
			continue
		}
		out := &bus.KeyRotation{By: u.CreatedBy, At: u.CreatedAt}
		if by, err := bus.ParseUserKey(u.CreatedBy); err == nil {
			giver, _, _ := s.User(by)
			out.Handle = giver.Handle
		}
		return out
	}
	return nil
}

// Lineage describes which of a user's successive keys a revocation applies to.
type Lineage struct {
	byHandle bool        // the user was named by handle
	Named    bus.UserKey // the named key
	Last     bus.UserKey // the key to revoke: the newest one that replaces the named key
	Kept     bus.UserKey // a newer key that remains valid, or zero
}

// Lineage determines which key to revoke for user, which is a handle or a key. A handle covers every later key of that person.
// A key covers only itself and the successors that its holder created by rotating it themselves.
func (s State) Lineage(user string) (Lineage, error) {
	u, _, err := s.Find(user)
	if err != nil {
		return Lineage{}, err
	}
	_, noHandle := bus.ParseHandle(user)
	lineage := Lineage{byHandle: noHandle == nil, Named: u.Key, Last: u.Key}
	included := true
	for next := range s.successors(u) {
		included = included && (lineage.byHandle || IsSelfRotated(next))
		if included {
			lineage.Last = next.Key
		}
		u = next
	}
	if u.Key != lineage.Last && u.Status != bus.Revoked {
		lineage.Kept = u.Key
	}
	return lineage, nil
}

// RelatedKeys returns the keys that must be revoked along with lineage.Last: the new keys of its unfinished rotations, and its
// predecessors that were replaced within the last MaxRevokeDelay.
func (s State) RelatedKeys(lineage Lineage) (keys []bus.UserKey) {
	for e := range withPrefix(s.table.rotations, lineage.Last.Hex()+" ") {
		if u := e.user; u.Becomes != "" && (lineage.byHandle || IsSelfRotated(*u)) {
			keys = append(keys, u.Key)
		}
	}
	for u, _, ok := s.User(lineage.Last); ok && u.Rotates != nil; {
		before, _, known := s.User(*u.Rotates)
		if !known || before.RotatedTo == nil || *before.RotatedTo != u.Key || before.RevokedAt == nil ||
			s.Now.Sub(*before.RevokedAt) > MaxRevokeDelay {
			break
		}
		keys = append(keys, before.Key)
		u = before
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

// KeysOf resolves user to a list of keys. For a handle, it returns all keys that the person has had, newest first. For a key
// (hex or nkey), it returns only that key, which need not be registered.
func (s State) KeysOf(user string) ([]bus.UserKey, error) {
	if k, err := bus.ParseUserKey(user); err == nil {
		return []bus.UserKey{k}, nil
	}
	u, _, err := s.Find(user)
	if err != nil {
		return nil, err
	}
	keys := []bus.UserKey{u.Key}
	for u.Rotates != nil && !slices.Contains(keys, *u.Rotates) { // damaged records may form a cycle
		before, _, ok := s.User(*u.Rotates)
		if !ok || before.RotatedTo == nil || *before.RotatedTo != u.Key {
			break
		}
		keys = append(keys, before.Key)
		u = before
	}
	return keys, nil
}
