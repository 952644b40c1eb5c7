// Package selftest recognizes the audit log entries caused by the health checks of "unibusctl doctor". Every rollout
// runs these checks several times, so callers need to tell their entries apart from real user activity.
package selftest

import (
	"regexp"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
)

// Only the ops seed can create such a handle.
var handlePattern = regexp.MustCompile(`^(doctor-[0-9a-f]{8})-(in|out|gone)$`)

var roomPattern = regexp.MustCompile(`^doctor-[0-9a-f]{8}$`)

// IsRoomName reports whether doctor names its room so. Anybody can create a room with such a name.
func IsRoomName(id bus.RoomID) bool { return roomPattern.MatchString(string(id)) }

// The details of doctor's entries. Stored entries have them, so they never change.
const (
	AddDetail    = "probe of the doctor"
	ExpiryDetail = "expiry, by the doctor"
)

// IsUser reports whether handle is that of a user with which doctor tries what must be refused.
// The revoked one does not count, because it must not even get in.
func IsUser(handle string) bool {
	match := handlePattern.FindStringSubmatch(handle)
	return match != nil && match[2] != "gone"
}

// IsRoutine reports whether e, an entry about the user with this handle, records one of doctor's own steps. Whatever else
// is done to a test user, or by one, is no routine: otherwise they would be a place to hide in.
func IsRoutine(e bus.AuditEntry, handle string) bool {
	match := handlePattern.FindStringSubmatch(handle)
	if match == nil {
		return false
	}
	if e.Kind == bus.AuditConnect {
		return true
	}
	if e.Actor != admin.Direct {
		return false
	}
	room, purpose := match[1], match[2]
	switch e.Action {
	case admin.UserAdd:
		return e.Detail == AddDetail
	case admin.UserSet:
		return e.Detail == ExpiryDetail
	case admin.UserRevoke:
		return purpose == "gone"
	case admin.RoomCreate:
		return string(e.Room) == room
	}
	return false
}
