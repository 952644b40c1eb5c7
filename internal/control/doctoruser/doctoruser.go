// Package doctoruser recognizes the users that "unibusctl doctor" creates to test a cluster, so that other code can tell
// them from real users.
package doctoruser

import (
	"regexp"

	"unibus.internal/internal/control/record"
)

// handlePattern matches the usernames of test users. Only the ops seed can create such a username.
var handlePattern = regexp.MustCompile(`^doctor-[0-9a-f]{8}-(in|out)$`)

// Is reports whether u is a test user whose expiry each run of unibusctl doctor extends.
func Is(u record.User) bool {
	return u.ExpiresAt != nil && handlePattern.MatchString(string(u.Handle))
}
