package record

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// MembershipVersion is the only version of a membership that this build writes and understands: see UserVersion.
const MembershipVersion = 1

// MaxRoomsPerUser is the maximum number of rooms that a user can be in. It bounds the subjects in a connection's
// permissions: each room costs the servers about 8 us and 2 KiB per connection.
const MaxRoomsPerUser = 500

// Membership is the record of a user's membership in a room. It alone decides whether
// the user is a member. The bucket UNIBUS_users stores it under member.<room>.<user
// hex>.
type Membership struct {
	V         int                  `json:"v"`
	Room      bus.RoomID           `json:"room"`
	User      bus.UserKey          `json:"user"`
	Role      bus.RoomRole         `json:"role"`
	Status    bus.MembershipStatus `json:"status"`
	AddedAt   time.Time            `json:"added_at"`           // time of the addition or invitation
	AddedBy   string               `json:"added_by,omitempty"` // nkey of the user who added or invited them, or "direct"
	RemovedAt *time.Time           `json:"removed_at"`         // when an absent user last left the room; null if they were never in it
	// RemovedBy is who removed the user manually, possibly the user themselves. A manual removal overrides single sign-on
	// groups.
	RemovedBy string `json:"removed_by,omitempty"`

	// ExpiresAt is the expiry of a temporary role. From then on the member has the role Afterwards. If that is empty,
	// the member has left the room: see At.
	ExpiresAt  *time.Time   `json:"expires_at,omitempty"`
	Afterwards bus.RoomRole `json:"afterwards,omitempty"`

	// OwnerSince is when the member was last promoted to owner. Invitations that they sent before then stay invalid. It is
	// nil if there has been no promotion at storage level 8 or later.
	OwnerSince *time.Time `json:"owner_since,omitempty"`

	// Answers is the time of the newest access request that this membership approved. If the approval was automatic,
	// Through is the grant_to room whose members are approved; the temporary role ends when the user leaves that room.
	Answers *time.Time `json:"answers,omitempty"`
	Through bus.RoomID `json:"through,omitempty"`
	// Assigned indicates that the temporary role was given without an access request, even though Answers is set. It is
	// needed because Answers is never cleared.
	Assigned bool `json:"assigned,omitempty"`

	// Topics limits the member to some topics, in a temporary role as in the permanent one. It is nil if the member has
	// the whole room. TopicsChangedAt is when an earlier membership of the user last got other topics.
	Topics          *bus.TopicPermissions `json:"topics,omitempty"`
	TopicsChangedAt *time.Time            `json:"topics_changed_at,omitempty"`

	Adds []MemberAdd `json:"adds,omitempty"` // recent additions by users who are not admins
	// Admission is an owner's signed permission to give the user the key of an encrypted room: see package seal.
	Admission []byte `json:"admission,omitempty"`
}

// MemberAdd records that a user has added another one to a room, or raised their role
// there.
type MemberAdd struct {
	By bus.UserKey `json:"by"`
	At time.Time   `json:"at"`
}

// Validate checks the record's version, room ID, user key, roles, topics and status.
func (m Membership) Validate() error {
	if m.V != MembershipVersion {
		return bus.E(bus.Invalid, "membership record version %d is not %d", m.V, MembershipVersion)
	}

	if _, err := bus.ParseRoomID(string(m.Room)); err != nil {
		return err
	}
	if err := bus.CheckUserKey(m.User); err != nil {
		return err
	}
	if _, err := bus.ParseRoomRole(string(m.Role)); err != nil {
		return err
	}
	if m.Afterwards != "" { // the role that replaces a temporary one when it expires
		if _, err := bus.ParseRoomRole(string(m.Afterwards)); err != nil {
			return err
		}
	}
	if err := m.Topics.Validate(m.Role); err != nil {
		return err
	}

	if !slices.Contains([]bus.MembershipStatus{bus.Present, bus.Removed, bus.Invited, bus.Declined}, m.Status) {
		return bus.E(bus.Invalid, "unknown membership status %s", bus.QuoteInput(string(m.Status)))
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
	case m.Status == bus.Invited:
		m.Status = bus.Declined // the invitation expired before it was accepted
	case m.Status != bus.Present: // the user has already left
	case nextRole == "":
		m.Status = bus.Removed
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
func (m Membership) PermanentRole() bus.RoomRole {
	if m.ExpiresAt != nil {
		return m.Afterwards
	}
	return m.Role
}
