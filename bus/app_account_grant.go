package bus

import (
	"encoding/json"
	"time"
)

// These limits keep a user's record small enough to be written. Otherwise the user could no longer be revoked.
const (
	MaxAccountsPerUser = 32

	maxAccountAccessBytes = 12 << 10
)

// AccountAccess is an application account and the permissions in it, as granted by a single sign-on group or an invite.
type AccountAccess struct {
	Account AppAccount `json:"app_account" doc:"The application account (a NATS account for your applications) that these permissions apply to."`
	AccountRights
}

// Validate checks the account name and the permissions.
func (a AccountAccess) Validate() error {
	if _, err := ParseAppAccount(string(a.Account)); err != nil {
		return err
	}
	return a.AccountRights.Validate()
}

// storedSize returns the maximum number of bytes that a occupies in a user's record.
func (a AccountAccess) storedSize() int {
	encoded, _ := json.Marshal(a)
	return len(withLongestHandle(string(encoded)))
}

// ValidateAccountAccess checks that each entry of list is valid, that no account is listed twice, and that the list
// fits into a user's record.
func ValidateAccountAccess(list []AccountAccess) error {
	seen := map[AppAccount]bool{}
	for _, a := range list {
		if err := a.Validate(); err != nil {
			return err
		}
		if seen[a.Account] {
			return E(Invalid, "account %s is listed twice", a.Account)
		}
		seen[a.Account] = true
	}

	if len(list) > MaxAccountsPerUser {
		return E(Invalid, "a user may have at most %d application accounts", MaxAccountsPerUser)
	}

	// The {handle} placeholder is replaced with a username before the list is stored, so assume the longest one.
	if encoded, _ := json.Marshal(list); len(withLongestHandle(string(encoded))) > maxAccountAccessBytes {
		return E(Invalid, "too many subject patterns: a user's patterns can total at most %d KiB across all accounts",
			maxAccountAccessBytes>>10)
	}
	return nil
}

// GrantChange is a request to give a user access to an application account, or to change their grant. Whatever it omits
// stays unchanged. A request without permissions, a limit or an expiry gives a user without a grant permanent access,
// with their former permanent permissions or else full access.
//
// Any other request must name all the access that it adds, or it is rejected with a Conflict error whose hint has the
// commands that do. In particular:
//
//   - A user without access needs Rights that restrict both directions, or allow the pattern ">".
//   - Read-only or subscribe-only Rights need Replace to allow what the user's earlier permissions didn't.
//   - A request that changes a temporary exception can't extend permissions that it does not mention.
//
// A request for a user who has the account through a single sign-on group only limits what the group grants, so the
// user still loses the account when they leave the group. To give them an independent grant, or more than the group
// does, set Expires. An expiry never lifts a revocation or a limit.
type GrantChange struct {
	Rights    *AccountRights `json:"rights,omitempty" doc:"The permissions to grant."`
	Expires   bool           `json:"set_expiry,omitempty" doc:"Set to true to replace the expiry with expires_at."`               // set the expiry to ExpiresAt
	ExpiresAt *time.Time     `json:"expires_at,omitempty" doc:"With set_expiry, when the access expires. Omit it for no expiry."` // nil: permanently
	Default   bool           `json:"default,omitempty" doc:"Set to true to make this the user's default account."`                // make it the user's default account: see User.DefaultAccount

	// Amend applies the patterns of Rights to the user's present rights instead of replacing them: an allow list replaces the
	// present allow list of its direction, and a deny list is added to the present denies. Presets, responses and an inbox
	// replace the present ones if Rights has any.
	Amend bool `json:"amend,omitempty" doc:"Set to true to merge rights into the existing permissions."`

	// Replace lets read-only or subscribe-only Rights lift the user's earlier restrictions, such as deny rules.
	Replace bool `json:"replace,omitempty" doc:"Set to true to let read-only or subscribe-only rights lift the user's earlier restrictions."`

	// MaxConnections replaces the grant's limit, and 0 removes it.
	MaxConnections *ConnectionLimit `json:"max_connections,omitempty" doc:"The most connections that the user may open to the account, or 0 for no limit."`

	// Temporary makes the named rights and limit an exception until ExpiresAt. If they exceed the user's present
	// grant, that grant applies again afterwards; without Temporary it is replaced. Temporary has no effect without
	// ExpiresAt.
	Temporary bool `json:"temporary,omitempty" doc:"Set to true to apply rights and max_connections only until expires_at."`

	// FollowGroups resets a single sign-on user to whatever their groups grant, now and later, which may be nothing. It
	// removes their individual grant, their limits and any revocation. It can't be combined with other fields.
	FollowGroups bool `json:"follow_groups,omitempty" doc:"Set to true to give a single sign-on user whatever their groups grant."`

	// Delegate hands the grant over to the account's owners. Without it, an admin who changes a delegated grant takes it back.
	Delegate bool `json:"delegate,omitempty" doc:"Set to true to let the account's owners control this grant. Only an admin can set this. Any request by an admin without it takes the grant back."`
}

// Validate checks the permissions, the connection limit and the expiry, which must be after now. FollowGroups must not
// be combined with any other field.
func (c GrantChange) Validate(now time.Time) error {
	if c.FollowGroups && c != (GrantChange{FollowGroups: true}) {
		return E(Invalid,
			"when resetting a user to their groups' access, you can't also set permissions, an expiry, a limit or a default account")
	}

	if c.Replace && (c.Rights == nil || c.Amend) {
		return E(Invalid, "replace needs rights, and can't be combined with amend")
	}

	if c.MaxConnections != nil {
		if err := c.MaxConnections.Validate(); err != nil {
			return err
		}
	}
	if c.Rights != nil {
		if err := c.Rights.Validate(); err != nil {
			return err
		}
	}

	if c.ExpiresAt != nil && !c.ExpiresAt.After(now) {
		return E(Invalid, "the expiry %s is in the past", c.ExpiresAt.UTC().Format(time.RFC3339)).
			WithHint("unibusctl account revoke takes access away now")
	}

	// A grant's expiry has the same upper bound as a user's.
	return UserPatch{Expires: c.Expires, ExpiresAt: c.ExpiresAt}.Validate(now)
}

// GrantInfo is a user's access to an application account, as the API describes it.
type GrantInfo struct {
	AccountAccess
	NKey      string     `json:"nkey" doc:"The public nkey of the user who is given access to the account."`
	Handle    Handle     `json:"handle" doc:"The username of the user who is given access to the account."`
	Status    Status     `json:"user_status"`
	ExpiresAt *time.Time `json:"expires_at"`
	Default   bool       `json:"default" doc:"True if this is the account that the user connects to when they log in with only their nkey."` // this is the user's default account: see User.DefaultAccount
	GrantedAt time.Time  `json:"granted_at"`
	GrantedBy string     `json:"granted_by" doc:"The public nkey of the admin who granted the access, or else 'sso' (a single sign-on group), 'invite', or 'direct' (an operator who bypassed this API with the cluster's emergency key)."`

	UserExpired bool `json:"user_expired,omitempty" doc:"True if the user's access to the whole cluster has expired. Check this as well as user_status, which stays active after an expiry."`

	MaxConnections ConnectionLimit `json:"max_connections,omitempty" doc:"The most connections that the user may open to the account. If omitted, only the account's own limit applies."`

	Limited        bool       `json:"limited,omitempty" doc:"True if the access comes from a single sign-on group, but an admin has restricted it for this user. The restriction ends at expires_at."`
	OverrulesGroup bool       `json:"overrules_group,omitempty" doc:"True if the user was granted the account directly, which overrides the access that they get from a single sign-on group."`
	Afterwards     *NextGrant `json:"afterwards,omitempty" doc:"The access to the account that the user falls back to when this temporary access expires. If omitted, they will have none."`

	// Ended is set for a grant that is revoked or has expired: see GrantQuery.All. With Limited, the rights are only limits.
	Ended bool `json:"ended,omitempty" doc:"Set if the user's access to the account was revoked or has expired."`

	Revoked bool `json:"revoked,omitempty" doc:"Set, along with ended, if the access was revoked rather than having expired."`

	Delegated  bool       `json:"delegated,omitempty" doc:"True if the account's owners control this grant. Otherwise they can only restrict or revoke it."`
	OwnerSince *time.Time `json:"owner_since,omitempty" doc:"If the user is an owner of the account, when they became one."`
	Home       bool       `json:"home,omitempty" doc:"True if this account is the user's home. They can't use any other account, or rooms."`
	Machine    bool       `json:"machine,omitempty" doc:"True if the user is a machine user (a host or application)."`
}

// NextGrant is what a user has in an application account when their present grant has expired.
type NextGrant struct {
	AccountRights
	MaxConnections ConnectionLimit `json:"max_connections,omitempty"`
	ExpiresAt      *time.Time      `json:"expires_at"`
	ByGroup        bool            `json:"by_group,omitempty"`
	Limited        bool            `json:"limited,omitempty" doc:"True if the access comes from a single sign-on group, but an admin has restricted it for this user."`
	Afterwards     *NextGrant      `json:"afterwards,omitempty" doc:"The access that the user will have after this period expires. If omitted, they will have none."`
}

// String describes the grant and any grants that follow it, as in "subscribe-only, through a group".
func (g NextGrant) String() string {
	text := g.AccountRights.String()
	if g.MaxConnections != 0 {
		text += ", " + g.MaxConnections.String()
	}
	if g.ExpiresAt != nil {
		text += ", until " + g.ExpiresAt.UTC().Format(time.RFC3339)
	}
	if g.ByGroup {
		text += ", through a group"
	}
	if g.Afterwards != nil {
		text += "; then " + g.Afterwards.String()
	}
	return text
}

// GrantQuery selects grants for application accounts. Admins and auditors get every user's. Other callers get their
// own, unless they have full or read-only access to Account.
type GrantQuery struct {
	Account AppAccount
	User    string
	All     bool // also the last grant of users who no longer have the account
}

// GroupLimit is a revocation or a set of limits that keeps a user from getting everything that their single sign-on
// groups grant in an account. It remains even while no group grants the account.
type GroupLimit struct {
	Account        AppAccount      `json:"app_account" doc:"The application account in which the user's access is capped."`
	Rights         *AccountRights  `json:"rights,omitempty" doc:"The most that the user's single sign-on groups may grant them in the account. If omitted, their access to the account is revoked."`
	MaxConnections ConnectionLimit `json:"max_connections,omitempty"`
	From           *time.Time      `json:"from,omitempty" doc:"When the restriction starts. If omitted, it already applies."`
	ExpiresAt      *time.Time      `json:"expires_at"`
}
