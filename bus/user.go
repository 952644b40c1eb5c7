package bus

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Handle is a user's unique short name. It is used for display and lookup, and in TopicPermissions. It never appears in
// the key of a record that grants access.
type Handle string

// ParseHandle accepts only handles without a special meaning in a subject, a key, a
// log line or a shell.
func ParseHandle(s string) (Handle, error) {
	if !isHandle(s) {
		return "", E(Invalid, "handle %s is refused: a handle is 1 to 32 of a-z 0-9 _ - and starts with a letter%s",
			quoteInput(s), suggestionSuffix(suggestName(s, maxNameLength, isHandle)))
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
	return E(Invalid, "%s is neither a handle nor a user key%s", quoteInput(s), suffix)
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

// AuditorFeature is the entry of FeaturesHeader with which a client says that it knows the role Auditor. Other clients see an
// auditor as a Member, with IsAuditor set.
const AuditorFeature = "auditor"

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
	return "", E(Invalid, "role %s is refused: a role is member or admin, or auditor", quoteInput(s))
}

// Status is the state of a user. Revoked is final.
type Status string

// The states of a user.
const (
	Active    Status = "active"
	Suspended Status = "suspended"
	Revoked   Status = "revoked"
)

// User is the record of one user. The bucket UNIBUS_users stores it under the
// user's key.
type User struct {
	V         int        `json:"v"`
	Key       UserKey    `json:"sign_pub"`
	Handle    Handle     `json:"handle"`
	Role      Role       `json:"role"`
	Status    Status     `json:"status"`
	ExpiresAt *time.Time `json:"expires_at"`
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by,omitempty"` // nkey of the admin, or "direct"
	RevokedAt *time.Time `json:"revoked_at"`

	// InterruptedAt marks the user's last gap in access: the time of a suspension, or of a renewal after the access had
	// expired. In encrypted rooms, the user cannot read the messages from the time without access. Their read tokens and
	// invitations from before that time stay invalid.
	InterruptedAt *time.Time `json:"interrupted_at,omitempty"`

	// KeptSecrets identifies the secrets that this former user knows, and that an admin chose at SecretsKeptAt to leave in
	// use. Both fields need storage level 13. KeptSecrets is a pointer so that User stays comparable.
	SecretsKeptAt *time.Time `json:"secrets_kept_at,omitempty"`
	KeptSecrets   *[]string  `json:"kept_secrets,omitempty"`

	// AdminSince is when the user was last promoted to admin. Invites and other grants that they made before then stay
	// invalid. It is nil if there has been no promotion at storage level 8 or later.
	AdminSince *time.Time `json:"admin_since,omitempty"`

	EncryptionKey *EncryptionKey `json:"encryption_key,omitempty"`

	// Budget is the user's quota, as a multiple of the default member limits. 0 means 1.
	Budget int `json:"budget,omitempty"`

	Consent *Consent `json:"consent,omitempty"` // nil if the user must accept every invitation

	// Asks are the user's access requests within AccessRequestTTL, the newest last. Read
	// them with Requests. The field is a pointer so that User stays comparable.
	Asks *[]AccessRequest `json:"asks,omitempty"`

	// Machine marks a host or program. It changes no permissions: lists show machines apart from people, and they are
	// never paged.
	Machine bool `json:"machine,omitempty"`

	// KeyDisabled means that the key of a machine can neither connect to NATS nor sign API requests, so the machine logs in only
	// with tokens and workload logins. Only an admin who replaces the key can undo this.
	KeyDisabled bool `json:"key_disabled,omitempty"`

	Enrollment *Enrollment `json:"enrollment,omitempty"` // nil unless a reusable invite enrolled the user

	Hook *Hook `json:"hook,omitempty"` // nil if the user is not a hook

	Account *Account `json:"account,omitempty"` // single sign-on account

	// Grants and Tokens are the user's access to application accounts, and their login tokens.
	// Read them with AccountGrants and LoginTokens. The fields are pointers so that User stays comparable.
	Grants *[]AccountGrant `json:"grants,omitempty"`
	Tokens *[]LoginToken   `json:"tokens,omitempty"`

	// Workloads are a machine's workload logins. Read them with WorkloadLogins.
	Workloads *[]WorkloadLogin `json:"workload_logins,omitempty"`

	// DefaultAccount is the application account that the user connects to, instead of the rooms, when logging in with only
	// their nkey. It stays set when the grant ends, so that such a login is then rejected. A user who has one cannot join a room.
	DefaultAccount AppAccount `json:"default_app_account,omitempty"`

	// RotatedTo, Rotates and Becomes track a key rotation, which moves a user's handle, role and rooms to a new key. In
	// the old key's record, RotatedTo is the new key. In the new key's record, Rotates is the old key. Until the rotation
	// is complete, that record also has Becomes, the status that the new key will get.
	RotatedTo *UserKey `json:"rotated_to,omitempty"`
	Rotates   *UserKey `json:"rotates,omitempty"`
	Becomes   Status   `json:"becomes,omitempty"`
}

// Requests returns the user's requests for access within AccessRequestTTL, the newest last.
func (u User) Requests() []AccessRequest {
	if u.Asks == nil {
		return nil
	}
	return *u.Asks
}

// UserVersion is the only User record version that this build reads and writes. New fields and meanings are introduced by
// raising the cluster's storage level instead: see package stream.
const UserVersion = 1

// Validate checks every field of the user record that access decisions depend on. An invalid record denies access only to
// its own user.
func (u User) Validate() error {
	if u.V != UserVersion {
		return E(Invalid, "user record version %d is not %d", u.V, UserVersion)
	}
	_, handleErr := ParseHandle(string(u.Handle))
	_, roleErr := ParseRole(string(u.Role))
	if err := cmp.Or(CheckUserKey(u.Key), handleErr, roleErr, u.validateLogins()); err != nil {
		return err
	}

	if u.Hook != nil {
		if err := u.Hook.Validate(); err != nil {
			return err
		}
	}
	if u.Account != nil { // the user's single sign-on identity
		if err := u.Account.Validate(); err != nil {
			return err
		}
	}

	// Becomes is set on a user's new key while a key rotation is in progress, and Rotates is then the old key.
	if u.Becomes != "" && (u.Status != Suspended || u.Rotates == nil) {
		return E(Invalid, "a key in rotation must be suspended and name its predecessor; its status is %s", quoteInput(string(u.Status)))
	}
	if !slices.Contains([]Status{Active, Suspended, Revoked}, u.Status) {
		return E(Invalid, "unknown user status %s", quoteInput(string(u.Status)))
	}
	return nil
}

// ActiveAt reports whether the user may use the bus at now, that is, the user is active and has not expired. Access ends
// exactly at ExpiresAt.
func (u User) ActiveAt(now time.Time) bool {
	return u.Status == Active && !u.ExpiredAt(now)
}

// ExpiredAt reports whether the user's access has expired by now.
func (u User) ExpiredAt(now time.Time) bool { return u.ExpiresAt != nil && !now.Before(*u.ExpiresAt) }

// Quota is a person's quota and its usage, across all keys that they have had. An admin has no limits.
type Quota = Budget

// Budget is the name of [Quota] in the OpenAPI document, whose schemas are named after the Go types.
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
			quoteInput(s))
	}
	return limits, nil
}
