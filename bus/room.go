package bus

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// RoomID identifies a room permanently. The ID of an archived room is never used again.
type RoomID string

// ParseRoomID validates a room ID. A valid ID is always exactly one token of a NATS subject.
func ParseRoomID(s string) (RoomID, error) {
	if !isRoomID(s) {
		return "", E(Invalid, "room id %s is refused: a room id is 1 to 32 of a-z 0-9 - and starts with a letter or digit%s",
			quoteInput(s), suggestionSuffix(suggestName(s, maxNameLength, isRoomID))).WithReason(ReasonInvalidRoomID)
	}
	return RoomID(s), nil
}

// isRoomID reports whether s matches ^[a-z0-9][a-z0-9-]{0,31}$. It avoids regexp for speed: a service calls it for every
// membership when it loads the records.
func isRoomID(s string) bool {
	for i := range len(s) {
		c := s[i]
		allowed := isLower(c) || isDigit(c) || (c == '-' && i > 0)
		if !allowed {
			return false
		}
	}
	return 1 <= len(s) && len(s) <= maxNameLength
}

// RoomRole is the role of a member in one room. Each role includes the permissions of the weaker ones.
type RoomRole string

// The room roles, weakest first.
const (
	Reader RoomRole = "reader"
	Writer RoomRole = "writer"
	Owner  RoomRole = "owner"
)

// ParseRoomRole accepts the known room roles only.
func ParseRoomRole(s string) (RoomRole, error) {
	switch r := RoomRole(s); r {
	case Reader, Writer, Owner:
		return r, nil
	}
	return "", E(Invalid, "room role %s is refused: a room role is reader, writer or owner", quoteInput(s))
}

// MayPublish reports whether a member with this role may send messages to the room.
func (r RoomRole) MayPublish() bool { return r == Writer || r == Owner }

// Rank returns 1 for a reader, 2 for a writer, 3 for an owner, and 0 for no role or an unknown one. A change to a lower
// rank takes permissions away.
func (r RoomRole) Rank() int {
	return 1 + slices.Index([]RoomRole{Reader, Writer, Owner}, r)
}

// RoomStatus is the state of a room. Archived is final.
type RoomStatus string

// The states of a room.
const (
	RoomActive   RoomStatus = "active"
	RoomArchived RoomStatus = "archived"
)

// RoomVersion and MembershipVersion are the only record versions that this build
// writes and understands: see UserVersion.
const (
	RoomVersion       = 1
	MembershipVersion = 1
)

// MaxRoomsPerUser is the maximum number of rooms that a user can be in. It bounds the subjects in a connection's
// permissions: each room costs the servers about 8 us and 2 KiB per connection.
const MaxRoomsPerUser = 500

// MaxReaderPayload is the largest message, in bytes, that the servers accept from a
// connection whose user may publish in no room.
const MaxReaderPayload = 1 << 10

// Room is the record of one room. The bucket UNIBUS_users stores it under room.<room>.
// Encrypted never changes, and Durable only from false to true.
type Room struct {
	V           int        `json:"v"`
	ID          RoomID     `json:"room"`
	Status      RoomStatus `json:"status"`
	Durable     bool       `json:"durable"`
	Encrypted   bool       `json:"encrypted"`
	Description string     `json:"description,omitempty"`
	Creator     UserKey    `json:"creator"`
	CreatedAt   time.Time  `json:"created_at"`
	ArchivedAt  *time.Time `json:"archived_at,omitempty"`
	Retention   Retention  `json:"retention,omitzero"` // for a durable room; a zero field means its default
	Purged      bool       `json:"purged,omitempty"`   // the room is archived, and its messages and files must be deleted
	// Returns, together with Purged, marks a room that is being restored, so its data must not be deleted.
	Returns  bool              `json:"returns,omitempty"`
	Hidden   Sequences         `json:"hidden,omitempty"`   // messages that were deleted individually
	Payer    UserKey           `json:"payer,omitzero"`     // the user who last raised the room's size limit
	Unerased *UnerasedMessages `json:"unerased,omitempty"` // deleted messages that may remain on some node's disk
	// Begun indicates that the room's stream was created before this record, so a missing stream means data loss.
	Begun bool `json:"begun,omitempty"`
	// GrantTo names another room whose members' access requests are approved automatically.
	// It isn't transitive: if room A names B, and B names C, the members of C gain nothing in A.
	GrantTo RoomID `json:"grant_to,omitempty"`

	// GrantToBy and GrantToAt record who set GrantTo (an nkey or "direct") and when. GrantTo stays valid only while that
	// user remains an owner of the room or an admin, without interruption.
	GrantToBy string     `json:"grant_to_by,omitempty"`
	GrantToAt *time.Time `json:"grant_to_at,omitempty"`

	// DurableSince is when a plain room was made durable, or nil if it never changed. Clients may keep using such a room
	// as a plain one.
	DurableSince *time.Time `json:"durable_since,omitempty"`

	// ReservedQueue indicates that the services that store the room's messages use the reserved queue group: see
	// RecorderQueue. It is set together with DurableSince, but records from before storage level 8 lack it.
	ReservedQueue bool `json:"reserved_queue,omitempty"`

	// RestrictQueues lets readers join only their own queue groups, so that they cannot take messages away from workers:
	// see OwnQueues.
	RestrictQueues bool `json:"restrict_queues,omitempty"`

	// Holds is the number of bytes that an archived room's stream reserves after it has been shrunk to fit its contents.
	// It is 0 until then.
	Holds int64 `json:"holds,omitempty"`
}

// UnerasedMessages lists, for each node, the deleted messages that may still be on its disks because the node was offline at
// the time. A node that rejoins may catch up without overwriting them.
type UnerasedMessages = Unerased

// Unerased is the same type as [UnerasedMessages].
type Unerased map[string]Sequences

// Validate checks the record's version, room ID, status and set of deleted messages (Hidden).
func (r Room) Validate() error {
	if r.V != RoomVersion {
		return E(Invalid, "room record version %d is not %d", r.V, RoomVersion)
	}
	if _, err := ParseRoomID(string(r.ID)); err != nil {
		return err
	}
	if r.Status != RoomActive && r.Status != RoomArchived {
		return E(Invalid, "unknown room status %s", quoteInput(string(r.Status)))
	}
	return r.Hidden.Validate()
}

// MustPurge reports whether the messages and files of the room must be deleted.
func (r Room) MustPurge() bool { return r.Purged && !r.Returns }

// ReservedBytes returns the number of bytes that the room's stream may use on each node.
func (r Room) ReservedBytes() int64 {
	if !r.Durable || r.Purged {
		return 0
	}
	return cmp.Or(r.Holds, r.Retention.WithDefaults().MaxBytes)
}

// Exists reports whether the room counts toward its creator's quota. An archived room without messages does not.
func (r Room) Exists() bool { return r.Status == RoomActive || r.ReservedBytes() > 0 }

// PurgeAt returns when the messages and files of an archived room are deleted automatically, or nil if they are not.
func (r Room) PurgeAt() *time.Time {
	if r.ArchivedAt == nil || r.Purged || r.Retention.ArchivedSeconds == 0 {
		return nil
	}
	return new(r.ArchivedAt.Add(time.Duration(r.Retention.ArchivedSeconds) * time.Second))
}

// MembershipStatus is the state of a user's membership in a room. The record is kept when a member leaves, so that no
// service has to interpret a missing record.
type MembershipStatus string

// The states of a membership. Only Present gives access to the room.
const (
	Present  MembershipStatus = "present"
	Removed  MembershipStatus = "removed"
	Invited  MembershipStatus = "invited"  // by a user who is not an admin; the invited user has not accepted yet
	Declined MembershipStatus = "declined" // the invitation was declined or withdrawn, or has expired
)

// Membership is the record of a user's membership in a room. It alone decides whether
// the user is a member. The bucket UNIBUS_users stores it under member.<room>.<user
// hex>.
type Membership struct {
	V         int              `json:"v"`
	Room      RoomID           `json:"room"`
	User      UserKey          `json:"user"`
	Role      RoomRole         `json:"role"`
	Status    MembershipStatus `json:"status"`
	AddedAt   time.Time        `json:"added_at"`           // time of the addition or invitation
	AddedBy   string           `json:"added_by,omitempty"` // nkey of the user who added or invited them, or "direct"
	RemovedAt *time.Time       `json:"removed_at"`         // when an absent user last left the room; null if they were never in it
	// RemovedBy is who removed the user manually, possibly the user themselves. A manual removal overrides single sign-on
	// groups.
	RemovedBy string `json:"removed_by,omitempty"`

	// ExpiresAt is the expiry of a temporary role. From then on the member has the role Afterwards. If that is empty,
	// the member has left the room: see At.
	ExpiresAt  *time.Time `json:"expires_at,omitempty"`
	Afterwards RoomRole   `json:"afterwards,omitempty"`

	// OwnerSince is when the member was last promoted to owner. Invitations that they sent before then stay invalid. It is
	// nil if there has been no promotion at storage level 8 or later.
	OwnerSince *time.Time `json:"owner_since,omitempty"`

	// Answers is the time of the newest access request that this membership approved. If the approval was automatic,
	// Through is the grant_to room whose members are approved; the temporary role ends when the user leaves that room.
	Answers *time.Time `json:"answers,omitempty"`
	Through RoomID     `json:"through,omitempty"`
	// Assigned indicates that the temporary role was given without an access request, even though Answers is set. It is
	// needed because Answers is never cleared.
	Assigned bool `json:"assigned,omitempty"`

	// Topics limits the member to some topics, in a temporary role as in the permanent one. It is nil if the member has
	// the whole room. TopicsChangedAt is when an earlier membership of the user last got other topics.
	Topics          *TopicPermissions `json:"topics,omitempty"`
	TopicsChangedAt *time.Time        `json:"topics_changed_at,omitempty"`

	Adds []MemberAdd `json:"adds,omitempty"` // recent additions by users who are not admins
	// Admission is an owner's signed permission to give the user the key of an encrypted room: see package seal.
	Admission []byte `json:"admission,omitempty"`
}

// MemberAdd records that a user has added another one to a room, or raised their role
// there.
type MemberAdd struct {
	By UserKey   `json:"by"`
	At time.Time `json:"at"`
}

// Validate checks the record's version, room ID, user key, roles, topics and status.
func (m Membership) Validate() error {
	if m.V != MembershipVersion {
		return E(Invalid, "membership record version %d is not %d", m.V, MembershipVersion)
	}

	_, roomErr := ParseRoomID(string(m.Room))
	_, roleErr := ParseRoomRole(string(m.Role))

	// Afterwards is the role that replaces a temporary one when it expires.
	if roleErr == nil && m.Afterwards != "" {
		_, roleErr = ParseRoomRole(string(m.Afterwards))
	}
	if err := cmp.Or(roomErr, CheckUserKey(m.User), roleErr, m.Topics.Validate(m.Role)); err != nil {
		return err
	}

	if !slices.Contains([]MembershipStatus{Present, Removed, Invited, Declined}, m.Status) {
		return E(Invalid, "unknown membership status %s", quoteInput(string(m.Status)))
	}
	return nil
}

// At returns the membership in effect at now. If its temporary role has expired, the member returns to their permanent
// role, or leaves the room if they have none. The role thus ends on time, even if the stored record has not been
// updated.
func (m Membership) At(now time.Time) Membership {
	if m.ExpiresAt == nil || now.Before(*m.ExpiresAt) {
		return m
	}

	expiry := m.ExpiresAt
	nextRole := m.Afterwards
	m.ExpiresAt = nil
	m.Afterwards = ""
	m.Through = "" // the other room through which the user had got the temporary role

	switch {
	case m.Status == Invited:
		m.Status = Declined // the invitation expired before it was accepted
	case m.Status != Present: // the user has already left
	case nextRole == "":
		m.Status = Removed
		m.RemovedAt = expiry
	default:
		m.Role = nextRole
	}
	return m
}

// IsByRequest reports whether the member's temporary role comes from an access request, as opposed to an on-call shift.
// A record from before storage level 8 lacks Assigned, so its on-call shift counts as a request if an earlier request by
// the user for this room was approved.
func (m Membership) IsByRequest() bool {
	approved := m.Answers != nil && !m.Assigned
	return m.ExpiresAt != nil && (m.Through != "" || approved)
}

// PermanentRole returns the permanent role of a present member, or "" if the membership is only temporary.
func (m Membership) PermanentRole() RoomRole {
	if m.ExpiresAt != nil {
		return m.Afterwards
	}
	return m.Role
}

// Consent lists the invitations that a user accepts automatically: those from one of these users, and those to one of
// these rooms. The user must accept all others explicitly.
type Consent struct {
	Users []UserKey `json:"users"`
	Rooms []RoomID  `json:"rooms"`
}

// maxConsentEntries is the largest number of users and rooms in a Consent.
const maxConsentEntries = 100

// Validate returns an error if the consent lists too many users and rooms, or an invalid one.
func (c Consent) Validate() error {
	if len(c.Users)+len(c.Rooms) > maxConsentEntries {
		return E(Invalid, "you can automatically accept invitations from at most %d users and rooms", maxConsentEntries)
	}

	for _, k := range c.Users {
		if err := CheckUserKey(k); err != nil {
			return err
		}
	}
	for _, id := range c.Rooms {
		if _, err := ParseRoomID(string(id)); err != nil {
			return err
		}
	}
	return nil
}

// WithNonNilLists returns a copy of c in which Users and Rooms are not nil. c itself may be nil.
func (c *Consent) WithNonNilLists() Consent {
	out := Consent{Users: []UserKey{}, Rooms: []RoomID{}}
	if c != nil {
		out.Users = append(out.Users, c.Users...)
		out.Rooms = append(out.Rooms, c.Rooms...)
	}
	return out
}

// Empty reports whether the consent lists no users and no rooms, so that no invitation is accepted automatically.
func (c Consent) Empty() bool { return len(c.Users)+len(c.Rooms) == 0 }

// Covers reports whether an invitation to room from the user by is accepted automatically. A nil Consent covers nothing.
func (c *Consent) Covers(by UserKey, room RoomID) bool {
	return c != nil && (slices.Contains(c.Users, by) || slices.Contains(c.Rooms, room))
}

// secretPattern matches seeds and tokens, which people sometimes paste into the wrong place.
var secretPattern = regexp.MustCompile(`S[A-Z2-7]{20,}|ub[a-z]_[0-9a-z_]{20,}`)

// quoteInput formats untrusted input as one short, quoted line for an error message. It escapes control characters,
// which could forge log lines or move a terminal's cursor. It removes secrets, because error messages end up in logs
// and tickets.
func quoteInput(s string) string {
	const limit = 64
	s = secretPattern.ReplaceAllString(RedactSecrets(s), secretPlaceholder)
	if len(s) > limit {
		return fmt.Sprintf("%q...", strings.ToValidUTF8(s[:limit], "?"))
	}
	return fmt.Sprintf("%q", s)
}
