package bus

import (
	"fmt"
	"strings"
)

// Handle is a user's unique short name. It is used for display and lookup, and in TopicPermissions. It never appears in
// the key of a record that grants access.
type Handle string

// ParseHandle accepts only handles without a special meaning in a subject, a key, a
// log line or a shell.
func ParseHandle(s string) (Handle, error) {
	if !isHandle(s) {
		return "", E(Invalid, "handle %s is refused: a handle is 1 to 32 of a-z 0-9 _ - and starts with a letter%s",
			QuoteInput(s), suggestionSuffix(suggestName(s, maxNameLength, isHandle)))
	}
	return Handle(s), nil
}

// maxNameLength is the longest handle, room ID, or name of a hook or an application account.
const maxNameLength = 32

// isHandle reports whether s matches ^[a-z][a-z0-9_-]{0,31}$. It avoids regexp for speed: a service calls it for every
// user when it loads the records.
func isHandle(s string) bool {
	for i := range len(s) {
		c := s[i]
		mayFollow := isDigit(c) || c == '_' || c == '-'
		allowed := isLower(c) || (mayFollow && i > 0)
		if !allowed {
			return false
		}
	}
	return 1 <= len(s) && len(s) <= maxNameLength
}

// InvalidUserNameError returns the error for a text that is neither a handle nor a key.
func InvalidUserNameError(s string) error {
	suffix := suggestionSuffix(suggestName(s, maxNameLength, isHandle))
	if len(s) > maxNameLength { // a long text is more likely a key with a mistake
		suffix = ""
	}
	return E(Invalid, "%s is neither a handle nor a user key%s", QuoteInput(s), suffix)
}

// reservedHandles lists the user names that are reserved because they name programs in the audit log, the logs and the
// documentation. An entry that ends in a dash reserves every handle with that prefix. Such prefixes are used by service
// instances, and by users that a program creates for itself.
var reservedHandles = []string{
	"direct", "reconciler", "recorder", "authcallout", "membership", "unibusctl", "unibus",
	"authcallout-", "membership-", "unibusctl-", "unibus-", "doctor-", "hook-",
}

// CheckReservedHandle returns an error for a username with which a user could impersonate a part of unibus. A reserved
// name that ends in "-" is a prefix. byOps is true if the caller uses the operator's (ops) seed. The operator's tools
// may create users for themselves, so the prefixes are then allowed.
func CheckReservedHandle(h Handle, byOps bool) error {
	for _, name := range reservedHandles {
		isPrefix := strings.HasSuffix(name, "-")
		if string(h) == name || (isPrefix && !byOps && strings.HasPrefix(string(h), name)) {
			return E(Invalid, "handle %s is reserved: %s is the name of a program that is part of unibus", h, strings.TrimSuffix(name, "-"))
		}
	}
	return nil
}

// Role is the role of a user on the bus as a whole.
type Role string

// The roles. If a record has an unknown role, its user has no access.
const (
	Member Role = "member"
	Admin  Role = "admin"

	// Auditor is a member who also sees what an admin sees, and gains no right to change anything.
	Auditor Role = "auditor"
)

// MayInspect reports whether the role sees all users, rooms and grants, the cluster's state and the audit log. No role gives the
// messages or files of a room.
func (r Role) MayInspect() bool { return r == Admin || r == Auditor }

// Includes reports whether r gives every permission that other gives.
func (r Role) Includes(other Role) bool { return r == other || r == Admin || other == Member }

// ParseRole accepts the known roles only.
func ParseRole(s string) (Role, error) {
	switch r := Role(s); r {
	case Member, Auditor, Admin:
		return r, nil
	}
	return "", E(Invalid, "role %s is refused: a role is member or admin, or auditor", QuoteInput(s))
}

// Status is the state of a user. Revoked is final.
type Status string

// The states of a user.
const (
	Active    Status = "active"
	Suspended Status = "suspended"
	Revoked   Status = "revoked"
)

// Budget is a user's quota: what they use of each limited resource, and what they may use.
type Budget struct {
	Rooms    QuotaUsage `json:"rooms" doc:"The usage and limit for the number of rooms that the user has created. An archived room counts until its messages are purged."`
	Hooks    QuotaUsage `json:"hooks" doc:"The usage and limit for the number of webhooks that the user has created. Revoked ones don't count."`
	Changes  QuotaUsage `json:"changes" doc:"The usage and limit for the user's write requests per day. Each node counts only the requests that it handles, and the count falls gradually over 24 hours."`
	Reserved QuotaUsage `json:"reserved_bytes" doc:"The usage and limit for the disk space that is set aside on each node for the message history of the user's rooms."`
	Stored   QuotaUsage `json:"stored_bytes" doc:"The usage and limit for the total size of the files in the user's rooms."`
}

// QuotaUsage is the usage and limit of one resource in a Budget. A Limit of 0 means that there is no limit.
type QuotaUsage struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"`
}

// Allows reports whether adding more to the usage stays within the limit. A decrease is always allowed, because a user
// above the limit must be able to free space.
func (u QuotaUsage) Allows(more int64) bool {
	return more <= 0 || u.Limit == 0 || u.Used+more <= u.Limit
}

// MemberLimits are the default quota of a member.
type MemberLimits struct {
	Rooms, Changes   int64 // Rooms is also the limit for hooks
	Reserved, Stored int64 // bytes
}

// MaxQuotaMultiplier is the largest multiple of the usual limits that an admin can give a user.
const MaxQuotaMultiplier = 1000

// Times returns the limits multiplied by n. An n of 0 is treated as 1.
func (m MemberLimits) Times(n int) MemberLimits {
	f := int64(max(n, 1))
	return MemberLimits{f * m.Rooms, f * m.Changes, f * m.Reserved, f * m.Stored}
}

// ParseMemberLimits parses a member's default quota, such as "500:5000:512MiB:2GiB". The fields are the number of
// rooms, the changes per day, the space reserved for messages and the space for files. Sizes are in whole MiB or GiB.
func ParseMemberLimits(s string) (MemberLimits, error) {
	var limits MemberLimits
	var sizes [2]int64
	var units [2]string
	unitBytes := map[string]int64{"MiB": 1 << 20, "GiB": 1 << 30}

	_, err := fmt.Sscanf(s, "%d:%d:%d%3s:%d%3s", &limits.Rooms, &limits.Changes, &sizes[0], &units[0], &sizes[1], &units[1])

	// Sscanf ignores trailing text, so check that the values reproduce the input.
	isCanonical := fmt.Sprintf("%d:%d:%d%s:%d%s", limits.Rooms, limits.Changes, sizes[0], units[0], sizes[1], units[1]) == s
	limits.Reserved = sizes[0] * unitBytes[units[0]]
	limits.Stored = sizes[1] * unitBytes[units[1]] // 0 if the unit is unknown

	// Every limit must be positive, and no number in the input may exceed 2^20.
	if err != nil || !isCanonical || min(limits.Rooms, limits.Changes, limits.Reserved, limits.Stored) < 1 ||
		max(limits.Rooms, limits.Changes, sizes[0], sizes[1]) > 1<<20 {
		return MemberLimits{}, E(Invalid, "invalid limits %s: expected ROOMS:CHANGES:RESERVED:STORED, such as 500:5000:512MiB:2GiB",
			QuoteInput(s))
	}
	return limits, nil
}
