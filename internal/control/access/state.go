package access

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// State is a consistent, read-only snapshot of the user, room and membership records. Expiries are evaluated at the time Now.
type State struct {
	table *Table
	Now   time.Time
	Level stream.Level // the cluster's storage format level
}

// At returns a State that evaluates t's records at time now, for a cluster with the given storage format level.
func (t *Table) At(now time.Time, level stream.Level) State { return State{t, now, level} }

// User returns one user's record and revision.
func (s State) User(k bus.UserKey) (record.User, uint64, bool) {
	e := s.table.find(k.Hex())
	if e.user == nil {
		return record.User{}, 0, false
	}
	return *e.user, e.revision, true
}

// UserRevision is a user with the revision of their record.
type UserRevision struct {
	record.User
	Revision uint64 `json:"revision"`
}

func (e *entry) asUser() UserRevision { return UserRevision{*e.user, e.revision} }

// Users returns all users, sorted by username.
func (s State) Users() []UserRevision {
	out := make([]UserRevision, 0, s.table.usersByHandle.Len())
	s.table.usersByHandle.Scan(func(_ string, e *entry) bool {
		out = append(out, e.asUser())
		return true
	})
	return out
}

// UserByHandle returns the user whose username is h. After a key rotation, the records of several keys have the same
// username. UserByHandle then returns its current owner, as ranked by handleRank.
func (s State) UserByHandle(h bus.Handle) (owner record.User, revision uint64, ok bool) {
	for e := range withPrefix(s.table.usersByHandle, string(h)+" ") {
		if !ok || s.handleRank(*e.user) > s.handleRank(owner) {
			owner = *e.user
			revision = e.revision
			ok = true
		}
	}
	return owner, revision, ok
}

// handleRank decides which record a username refers to. Each of a user's keys has a record, so key rotations leave
// several with the same username. The one with the highest rank wins:
//
//   - 0: a key that has been replaced.
//   - 1: a new key whose rotation never took effect, because it is unfinished or was revoked before the old key handed
//     over.
//   - 2: a revoked user, who keeps the username until an admin gives it to another key.
//   - 3: any other key, which is the user's current one.
func (s State) handleRank(u record.User) int {
	// A key has a valid claim to the username if it is the user's first, or if the key that it replaces (Rotates) names
	// it as the successor (RotatedTo).
	hasValidClaim := u.Rotates == nil
	if !hasValidClaim {
		previous, _, _ := s.User(*u.Rotates)
		hasValidClaim = previous.RotatedTo != nil && *previous.RotatedTo == u.Key
	}

	switch {
	case u.RotatedTo != nil:
		return 0
	case !hasValidClaim && (u.Becomes != "" || u.Status == bus.Revoked): // Becomes is set while the rotation is unfinished
		return 1
	case u.Status == bus.Revoked:
		return 2
	}
	return 3
}

// LastUserSequence returns the stream sequence of the newest user record. A compare-and-set can expect this sequence to ensure
// that no user record has changed.
func (s State) LastUserSequence() uint64 { return s.table.newestUserSeq }

// NewestRevision returns the revision of the most recently written record of any kind.
func NewestRevision(s State) uint64 { return s.table.newest.revision }

// HasUsers reports whether any user record can be decoded.
func (s State) HasUsers() bool { return s.table.usersByHandle.Len() > 0 }

// UserRecordCount returns the number of user records, including those that can't be decoded.
func (s State) UserRecordCount() int {
	n := s.table.usersByHandle.Len() // the readable ones

	// Rooms and memberships are stored in the users bucket too, under key prefixes such as "room.". Split recognizes
	// those prefixes, and returns stream.Users for a key without one.
	for _, record := range s.UnreadableRecords() {
		if bucket, _ := stream.Split(stream.Users, record.Key); bucket == stream.Users {
			n++
		}
	}
	return n
}

// Room returns one room's record and revision.
func (s State) Room(id bus.RoomID) (bus.Room, uint64, bool) {
	e := s.table.find(RoomKey(id))
	if e.room == nil {
		return bus.Room{}, 0, false
	}
	return *e.room, e.revision, true
}

// RevisionOf returns the revision of the record under key in the users bucket, even if it is unreadable, or 0 if there is
// none.
func RevisionOf(s State, key string) uint64 { return s.table.find(key).revision }

// OldestRecordTime estimates when room id first appeared in this cluster. Callers use it to tell a new room from one
// that has lost its stream. It differs from the room's creation time if the room was restored from a backup.
//
// The result is the earliest time at which JetStream stored the current version of the room's record, or of any of its
// memberships. The memberships are included because an edit of the room gives its own record a new timestamp.
func OldestRecordTime(s State, id bus.RoomID) time.Time {
	oldest := s.table.find(RoomKey(id)).storedAt
	for e := range withPrefix(s.table.records, memberKeyPrefix(id)) {
		if e.storedAt.Before(oldest) {
			oldest = e.storedAt
		}
	}
	return oldest
}

// RoomRevision is a room with the revision of its record.
type RoomRevision struct {
	bus.Room
	Revision uint64 `json:"revision"`
}

// Rooms returns all rooms, sorted by id.
func (s State) Rooms() (out []RoomRevision) {
	for e := range withPrefix(s.table.records, RoomKey("")) {
		if e.room != nil {
			out = append(out, RoomRevision{*e.room, e.revision})
		}
	}
	return out
}

// RoomIDsAfter yields the IDs of the rooms in order, starting with the first that is greater than after.
func RoomIDsAfter(s State, after bus.RoomID) iter.Seq[bus.RoomID] {
	prefix := RoomKey("")
	return func(yield func(bus.RoomID) bool) {
		s.table.records.Ascend(RoomKey(after), func(key string, e *entry) bool {
			return strings.HasPrefix(key, prefix) && (e.room == nil || e.room.ID == after || yield(e.room.ID))
		})
	}
}

// MembershipRevision is a membership with the revision of its record.
type MembershipRevision struct {
	record.Membership
	Revision uint64 `json:"revision"`
}

func (s State) asMember(e *entry) MembershipRevision {
	return MembershipRevision{effectiveMembership(s, e.membership()), e.revision}
}

// Membership returns user k's membership in room id with its expiry applied, the revision of its record, and whether it
// exists.
func (s State) Membership(id bus.RoomID, k bus.UserKey) (record.Membership, uint64, bool) {
	e := s.table.find(MemberKey(id, k))
	if e.member == nil {
		return record.Membership{}, 0, false
	}
	return effectiveMembership(s, e.membership()), e.revision, true
}

// Members returns all present and former members of a room, sorted by key.
func (s State) Members(id bus.RoomID) (out []MembershipRevision) {
	return s.memberships(s.table.records, memberKeyPrefix(id))
}

// MembershipsOf returns all memberships of a user, former ones included, sorted by room.
func (s State) MembershipsOf(k bus.UserKey) []MembershipRevision {
	return s.memberships(s.table.memberships, k.Hex()+" ")
}

// Memberships returns the memberships of all users.
func (s State) Memberships() []MembershipRevision { return s.memberships(s.table.memberships, "") }

// memberships returns the readable memberships in source whose index key begins with prefix, with their expiry applied.
func (s State) memberships(source index[*entry], prefix string) (out []MembershipRevision) {
	for e := range withPrefix(source, prefix) {
		if e.member != nil {
			out = append(out, s.asMember(e))
		}
	}
	return out
}

// memberKeyPrefix returns the common prefix of the keys of a room's memberships.
func memberKeyPrefix(id bus.RoomID) string {
	return strings.TrimSuffix(MemberKey(id, bus.UserKey{}), bus.UserKey{}.Hex())
}

// NewestMembership returns the sequence of a user's newest membership record, readable or
// not.
func (s State) NewestMembership(k bus.UserKey) (newest uint64) {
	for e := range withPrefix(s.table.memberships, k.Hex()+" ") {
		newest = max(newest, e.revision)
	}
	return newest
}

// UnreadableRecords returns the unreadable records, sorted by key. Each denies access to its own key
// and needs an operator.
func (s State) UnreadableRecords() []UnreadableRecord {
	out := make([]UnreadableRecord, 0, s.table.unreadable.Len())
	s.table.unreadable.Scan(func(key string, e *entry) bool {
		out = append(out, UnreadableRecord{stream.Users, key, e.revision, e.err})
		return true
	})
	return out
}

// Unreadable returns an error if the record under key exists but cannot be decoded. Such a record must not be overwritten,
// because its meaning is unknown.
func (s State) Unreadable(key string) error {
	if e := s.table.find(key); e.err != nil {
		return bus.E(bus.Conflict, "record %s of %s cannot be read: %w", key, stream.Users, e.err)
	}
	return nil
}

// Raw yields every record as it is stored, sorted by key. It yields nothing unless the Table was created with Keep.Raw.
func (s State) Raw() iter.Seq[stream.Record] {
	return func(yield func(stream.Record) bool) {
		s.table.records.Scan(func(_ string, e *entry) bool { return e.raw == nil || yield(*e.raw) })
	}
}

// ExpiredMembership is a temporary membership that has expired, but whose record has not been updated yet.
type ExpiredMembership struct {
	Room bus.RoomID
	User bus.UserKey
	At   time.Time
}

// ExpiredMemberships returns the expired memberships whose records are not updated yet, oldest first.
func (s State) ExpiredMemberships() (out []ExpiredMembership) {
	s.table.temporaryByExpiry.Scan(func(_ string, e *entry) bool {
		m := e.membership()
		if s.Now.Before(*m.ExpiresAt) {
			return false // the index is sorted by expiry, so the rest are later
		}
		out = append(out, ExpiredMembership{m.Room, m.User, *m.ExpiresAt})
		return true
	})
	return out
}

// IsExpiryPending reports whether the membership e has expired and its record has still not been updated.
func (s State) IsExpiryPending(e ExpiredMembership) bool {
	m := s.table.find(MemberKey(e.Room, e.User)).member
	return m != nil && m.fields.ExpiresAt != nil && m.fields.ExpiresAt.Equal(e.At) && !s.Now.Before(e.At)
}

// InterruptedRotations returns the old keys of the key rotations that stopped after the old key was revoked: the new
// key isn't active yet, or the old key still has memberships. They are sorted by username.
func (s State) InterruptedRotations() (out []UserRevision) {
	for e := range withPrefix(s.table.rotations, "") {
		newKey := e.user // Rotates names the key that newKey replaces
		oldEntry := s.table.find(e.user.Rotates.Hex())

		// Skip a rotation that the old key's record doesn't confirm, or whose new key has been revoked.
		if oldEntry.user == nil || oldEntry.user.RotatedTo == nil || *oldEntry.user.RotatedTo != newKey.Key || newKey.Status == bus.Revoked {
			continue
		}

		// Becomes is set until the new key is activated.
		oldKey := oldEntry.asUser()
		if newKey.Becomes != "" || slices.ContainsFunc(s.MembershipsOf(oldKey.Key), func(m MembershipRevision) bool {
			return m.Status == bus.Present
		}) {
			out = append(out, oldKey)
		}
	}

	slices.SortStableFunc(out, func(a, b UserRevision) int { return cmp.Compare(a.Handle, b.Handle) })
	return out
}

// Find returns the user record and revision for name, which is a username, a hex key or an nkey.
func (s State) Find(name string) (record.User, uint64, error) {
	if h, err := bus.ParseHandle(name); err == nil {
		u, rev, ok := s.UserByHandle(h)
		if !ok {
			return record.User{}, 0, NoUserError(string(h))
		}
		return u, rev, nil
	}

	k, err := bus.ParseUserKey(name)
	if err != nil {
		return record.User{}, 0, bus.InvalidUserNameError(name)
	}
	u, rev, ok := s.User(k)
	if !ok {
		return record.User{}, 0, s.UserNotFoundError(k)
	}
	return u, rev, nil
}

// UserNotFoundError returns the error for a failed lookup of user k: bus.NotFound if there is no record, or bus.Internal if
// the record is unreadable.
func (s State) UserNotFoundError(k bus.UserKey) error {
	if err := s.table.find(k.Hex()).err; err != nil {
		return bus.E(bus.Internal, "record of user %s cannot be read: %w", k, err)
	}
	return NoUserError(k.String())
}

// NoUserError returns the error for a username or key that no user has.
func NoUserError(name string) error {
	return bus.E(bus.NotFound, "no user %s", name).WithHint("unibusctl user list")
}

// KeyOf returns the key for a username, a hex key or an nkey. A given key need not belong to a user, because
// connections and audit entries can outlast the record.
func (s State) KeyOf(name string) (bus.UserKey, error) {
	if k, err := bus.ParseUserKey(name); err == nil {
		return k, nil
	}
	u, _, err := s.Find(name)
	return u.Key, err
}

// NameOf returns a user's display name: the username, or else the key.
func (s State) NameOf(k bus.UserKey) string {
	u, _, _ := s.User(k)
	return cmp.Or(string(u.Handle), k.NKey())
}
