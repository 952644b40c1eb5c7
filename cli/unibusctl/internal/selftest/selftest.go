// Package selftest recognizes the audit log entries caused by the health checks of "unibusctl doctor". Every rollout
// runs these checks several times, so callers need to tell their entries apart from real user activity.
package selftest

import (
	"regexp"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
)

// handlePattern matches the usernames of doctor's test users: the name of its room, followed by the user's purpose.
// Only the operator's key can create such a username.
var handlePattern = regexp.MustCompile(`^(doctor-[0-9a-f]{8})-(in|out|gone)$`)

var roomPattern = regexp.MustCompile(`^doctor-[0-9a-f]{8}$`)

// IsRoomName reports whether id looks like the name of doctor's test room. Anyone can create a room with such a name.
func IsRoomName(id bus.RoomID) bool { return roomPattern.MatchString(string(id)) }

// The Detail texts of doctor's audit entries. They are in stored entries, so they must never change.
const (
	AddDetail    = "probe of the doctor"
	ExpiryDetail = "expiry, by the doctor"
)

// IsUser reports whether handle is the username of a test user with which doctor tries forbidden actions. The revoked
// test user doesn't count, because it must not be able to log in at all.
func IsUser(handle string) bool {
	match := handlePattern.FindStringSubmatch(handle)
	return match != nil && match[2] != "gone"
}

// IsRoutine reports whether e, an audit entry about the user with this username, records one of the normal steps of
// `unibusctl doctor`. Anything else that is done to or by a test user isn't routine, so that those users can't be used
// to hide activity.
func IsRoutine(e bus.AuditEntry, handle string) bool {
	match := handlePattern.FindStringSubmatch(handle)
	if match == nil {
		return false
	}

	if e.Kind == bus.AuditConnect {
		return true
	}

	// Doctor makes its changes directly with the operator's key, not through the API.
	if e.Actor != record.DirectActor {
		return false
	}

	// A test user's name consists of the test room's name and the user's purpose in the test.
	room, purpose := match[1], match[2]
	switch e.Action {
	case audit.UserAdd:
		return e.Detail == AddDetail
	case audit.UserSet:
		return e.Detail == ExpiryDetail
	case audit.UserRevoke: // doctor revokes only the user whose name ends in "-gone"
		return purpose == "gone"
	case audit.RoomCreate:
		return string(e.Room) == room
	}
	return false
}
