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
			QuoteInput(s), suggestionSuffix(suggestName(s, maxNameLength, isRoomID))).WithReason(ReasonInvalidRoomID)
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
	return "", E(Invalid, "room role %s is refused: a room role is reader, writer or owner", QuoteInput(s))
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

// RoomVersion is the only version of a room's record that this build writes and understands.
const RoomVersion = 1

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
		return E(Invalid, "unknown room status %s", QuoteInput(string(r.Status)))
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

// QuoteInput formats untrusted input as one short, quoted line for an error message. It escapes control characters,
// which could forge log lines or move a terminal's cursor. It removes secrets, because error messages end up in logs
// and tickets.
func QuoteInput(s string) string {
	const limit = 64
	s = secretPattern.ReplaceAllString(RedactSecrets(s), secretPlaceholder)
	if len(s) > limit {
		return fmt.Sprintf("%q...", strings.ToValidUTF8(s[:limit], "?"))
	}
	return fmt.Sprintf("%q", s)
}
