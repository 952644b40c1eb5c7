package accessfile

import (
	"strings"
	"time"

	"unibus.internal/bus"
)

// Membership is the role of a user in a room. The file has it as ROLE, ROLE until
// TIME, or ROLE until TIME then ROLE.
//
// Two more forms describe access that depends on another decision, and grant nothing: "invited as MEMBERSHIP" until the
// user accepts, and "ROLE through ROOM" for a user who was added by grant_to.
//
// Topic permissions follow after commas: see parseTopics.
type Membership struct {
	Role       bus.RoomRole
	Until      *time.Time
	Afterwards bus.RoomRole // the permanent role that remains after until
	Invited    bool         // the user hasn't accepted the invitation to the room yet
	Through    bus.RoomID   // the room whose members are admitted automatically (grant_to)

	// If the file has neither, a member keeps their limits, because lifting them grants access.
	Topics    *bus.TopicPermissions
	AllTopics bool
}

// MembershipOf returns the roles of a member, regardless of how they were granted.
func MembershipOf(m bus.MemberInfo) Membership {
	return Membership{Role: m.Role, Until: m.ExpiresAt, Afterwards: m.Afterwards, Topics: m.Topics}
}

// String returns the membership as it is written in an access file, such as "writer until 2030-01-01T00:00:00Z then
// reader".
func (m Membership) String() string {
	s := string(m.Role)
	if m.Invited {
		s = "invited as " + s
	}

	// "through ROOM" marks a user who was admitted automatically as a member of that other room.
	if m.Through != "" {
		s += " through " + string(m.Through)
	}
	if m.Until != nil {
		s += " until " + m.Until.UTC().Format(time.RFC3339Nano)
	}
	if m.Afterwards != "" {
		s += " then " + string(m.Afterwards)
	}
	if m.SpecifiesTopics() {
		s += ", " + FormatTopics(m.Topics)
	}
	return s
}

// PermanentRole returns the role that the membership grants without a time limit, or "" if there is none.
func (m Membership) PermanentRole() bus.RoomRole {
	switch {
	case m.Invited || m.Through != "": // not accepted yet, or dependent on membership in another room
		return ""
	case m.Until != nil: // temporary, so only the role that follows it counts
		return m.Afterwards
	}
	return m.Role
}

// ParseMembership parses a member's entry: the roles, and any topics after the first comma.
func ParseMembership(s Member) (m Membership, err error) {
	roles, topics, hasTopics := strings.Cut(string(s), ",")
	m, err = parseRoles(roles)
	if err != nil || !hasTopics {
		return m, err
	}
	err = m.parseTopics(topics)
	return m, err
}

// parseRoles parses the part of a membership before its first comma. That is "ROLE [until TIME [then ROLE]]", which may
// start with "invited as", or else "ROLE through ROOM".
func parseRoles(s string) (m Membership, err error) {
	words := strings.Fields(s)
	m.Invited = len(words) > 2 && words[0] == "invited" && words[1] == "as"
	if m.Invited {
		words = words[2:]
	} else if len(words) == 3 && words[1] == "through" {
		if m.Through, err = bus.ParseRoomID(words[2]); err != nil {
			return m, err
		}
		words = words[:1]
	}

	isPermanent := len(words) == 1
	isTemporary := len(words) == 3 && words[1] == "until"
	hasLaterRole := len(words) == 5 && words[1] == "until" && words[3] == "then"
	if !isPermanent && !isTemporary && !hasLaterRole {
		return m, bus.E(bus.Invalid, "invalid membership %.80q: expected ROLE, ROLE until TIME, or ROLE until TIME then ROLE", s)
	}

	if m.Role, err = bus.ParseRoomRole(words[0]); err != nil || isPermanent {
		return m, err
	}
	if m.Until, err = parseTime(words[2]); err != nil || isTemporary {
		return m, err
	}
	m.Afterwards, err = bus.ParseRoomRole(words[4])
	return m, err
}
