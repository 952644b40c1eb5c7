package record

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// User is the record of one user. The bucket UNIBUS_users stores it under the
// user's key.
type User struct {
	V         int         `json:"v"`
	Key       bus.UserKey `json:"sign_pub"`
	Handle    bus.Handle  `json:"handle"`
	Role      bus.Role    `json:"role"`
	Status    bus.Status  `json:"status"`
	ExpiresAt *time.Time  `json:"expires_at"`
	CreatedAt time.Time   `json:"created_at"`
	CreatedBy string      `json:"created_by,omitempty"` // nkey of the admin, or "direct"
	RevokedAt *time.Time  `json:"revoked_at"`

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

	EncryptionKey *bus.EncryptionKey `json:"encryption_key,omitempty"`

	// Budget is the user's quota, as a multiple of the default member limits. 0 means 1.
	Budget int `json:"budget,omitempty"`

	Consent *bus.Consent `json:"consent,omitempty"` // nil if the user must accept every invitation

	// Asks are the user's access requests within AccessRequestTTL, the newest last. Read
	// them with Requests. The field is a pointer so that User stays comparable.
	Asks *[]bus.AccessRequest `json:"asks,omitempty"`

	// Machine marks a host or program. It changes no permissions: lists show machines apart from people, and they are
	// never paged.
	Machine bool `json:"machine,omitempty"`

	// KeyDisabled means that the key of a machine can neither connect to NATS nor sign API requests, so the machine logs in only
	// with tokens and workload logins. Only an admin who replaces the key can undo this.
	KeyDisabled bool `json:"key_disabled,omitempty"`

	Enrollment *Enrollment `json:"enrollment,omitempty"` // nil unless a reusable invite enrolled the user

	Hook *Hook `json:"hook,omitempty"` // nil if the user is not a hook

	Account *bus.Account `json:"account,omitempty"` // single sign-on account

	// Grants and Tokens are the user's access to application accounts, and their login tokens.
	// Read them with AccountGrants and LoginTokens. The fields are pointers so that User stays comparable.
	Grants *[]AccountGrant `json:"grants,omitempty"`
	Tokens *[]LoginToken   `json:"tokens,omitempty"`

	// Workloads are a machine's workload logins. Read them with WorkloadLogins.
	Workloads *[]bus.WorkloadLogin `json:"workload_logins,omitempty"`

	// DefaultAccount is the application account that the user connects to, instead of the rooms, when logging in with only
	// their nkey. It stays set when the grant ends, so that such a login is then rejected. A user who has one cannot join a room.
	DefaultAccount bus.AppAccount `json:"default_app_account,omitempty"`

	// Home is the application account to which the user is confined, and whose owners manage them. It needs storage level 13.
	Home bus.AppAccount `json:"home,omitempty"`

	// Ownerships are the periods in which the user owns an account, or did so recently. They only date the ownership,
	// which the grants decide. Read them with OwnerSince and OwnerUntil. They need storage level 13.
	Ownerships *[]Ownership `json:"ownerships,omitempty"`

	// RotatedTo, Rotates and Becomes track a key rotation, which moves a user's handle, role and rooms to a new key. In
	// the old key's record, RotatedTo is the new key. In the new key's record, Rotates is the old key. Until the rotation
	// is complete, that record also has Becomes, the status that the new key will get.
	RotatedTo *bus.UserKey `json:"rotated_to,omitempty"`
	Rotates   *bus.UserKey `json:"rotates,omitempty"`
	Becomes   bus.Status   `json:"becomes,omitempty"`
}

// Requests returns the user's requests for access within AccessRequestTTL, the newest last.
func (u User) Requests() []bus.AccessRequest {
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
		return bus.E(bus.Invalid, "user record version %d is not %d", u.V, UserVersion)
	}
	if err := bus.CheckUserKey(u.Key); err != nil {
		return err
	}
	if _, err := bus.ParseHandle(string(u.Handle)); err != nil {
		return err
	}
	if _, err := bus.ParseRole(string(u.Role)); err != nil {
		return err
	}
	if err := u.validateLogins(); err != nil {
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
	if u.Becomes != "" && (u.Status != bus.Suspended || u.Rotates == nil) {
		return bus.E(bus.Invalid, "a key in rotation must be suspended and name its predecessor; its status is %s", bus.QuoteInput(string(u.Status)))
	}
	if !slices.Contains([]bus.Status{bus.Active, bus.Suspended, bus.Revoked}, u.Status) {
		return bus.E(bus.Invalid, "unknown user status %s", bus.QuoteInput(string(u.Status)))
	}
	return nil
}

// ActiveAt reports whether the user may use the bus at now, that is, the user is active and has not expired. Access ends
// exactly at ExpiresAt.
func (u User) ActiveAt(now time.Time) bool {
	return u.Status == bus.Active && !u.ExpiredAt(now)
}

// ExpiredAt reports whether the user's access has expired by now.
func (u User) ExpiredAt(now time.Time) bool { return u.ExpiresAt != nil && !now.Before(*u.ExpiresAt) }

// Quota is a person's quota and its usage, across all keys that they have had. An admin has no limits.
type Quota = bus.Budget

// Kind returns the user's kind.
func (u User) Kind() bus.UserKind {
	return bus.UserTraits{
		IsHook: u.Hook != nil, HasHome: u.Home != "", UsesSSO: u.Account != nil, IsEnrolled: u.Enrollment != nil, IsMachine: u.Machine, Role: u.Role,
	}.Kind()
}

// IsReclaimed reports whether u took over the username of an absent host through a reusable invite. Anybody with the
// invite's token can do that, so u inherits the former key's obligations, such as its quota usage, but none of its
// permissions.
func (u User) IsReclaimed() bool {
	return u.Enrollment != nil && u.Rotates != nil && u.CreatedBy == InviteActor
}

// DirectActor is the actor name, in records and in the audit log, for changes that an operator makes directly with the
// ops seed instead of through the API.
const DirectActor = "direct"
