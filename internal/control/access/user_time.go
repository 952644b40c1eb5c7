package access

import (
	"time"

	"unibus.internal/bus"
)

// UserStoredAt returns the stream timestamp of the newest record of a user. After a restore from a backup, that is the time
// of the restore. ok is false if the user has no readable record.
func UserStoredAt(s State, k bus.UserKey) (at time.Time, ok bool) {
	e := s.table.find(k.Hex())
	return e.storedAt, e.user != nil
}
