package record

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// AccountGrant is the part of a user's record that lets them connect to one application account. A user has at most two grants
// for an account: one from their single sign-on groups, and their own, from an admin or an invite. Their own grant overrules or
// limits the grant of the groups.
type AccountGrant struct {
	bus.AccountAccess
	ExpiresAt *time.Time `json:"expires_at,omitempty"`
	GrantedAt time.Time  `json:"granted_at"`
	GrantedBy string     `json:"granted_by"` // nkey of the admin, "direct", SSOActor or InviteActor

	// MaxConnections limits the user's connections to the account. The grant of a group has no limit.
	MaxConnections bus.ConnectionLimit `json:"max_connections,omitempty"`

	// EndedAt is when the grant was revoked, or when its expiry was recorded. An ended grant stays in the record, so
	// that a later grant starts from its limits. If RevokedBy is set, neither a group nor an invite can grant the
	// account again. A temporary grant that replaces a revoked grant keeps its RevokedBy, so
	// the revocation applies again at the expiry.
	EndedAt   *time.Time `json:"ended_at,omitempty"`
	RevokedBy string     `json:"revoked_by,omitempty"`

	// LimitsGroup marks a user's own grant that gives nothing by itself: the user has what both this grant and
	// their groups allow. The grant stays while no group gives the account, so nobody sheds their limits by
	// leaving a group.
	LimitsGroup bool `json:"limits_group,omitempty"`

	// Delegated marks a user's own grant that the account's owners control, along with the grants that follow it. Any other
	// grant they can only restrict or revoke. It needs storage level 13.
	Delegated bool `json:"delegated,omitempty"`

	// Afterwards is the user's own grant that takes the place of this one at ExpiresAt. If this grant is a temporary exception
	// to one that has ended, Afterwards is that grant, with EndedAt set.
	Afterwards *AccountGrant `json:"afterwards,omitempty"`
}

// At returns the grant that is in effect at now: g itself, or the follow-up grant (Afterwards) that has replaced g
// since it expired.
func (g AccountGrant) At(now time.Time) AccountGrant {
	for g.Afterwards != nil && g.EndedAt == nil && !g.IsValidAt(now) {
		g = *g.Afterwards
	}
	return g
}

// IsRevokedAt reports whether a revocation keeps the user out of the account at now, regardless of what their single
// sign-on groups grant. A temporary grant overrides the revocation until it expires.
func (g AccountGrant) IsRevokedAt(now time.Time) bool {
	hasTemporaryAccess := g.ExpiresAt != nil && g.IsValidAt(now)
	return g.RevokedBy != "" && !hasTemporaryAccess
}

// validateChain checks g and the chain of follow-up grants (Afterwards), each of which takes over when the one before
// it expires. A follow-up grant must be for the same account, and can't come from a single sign-on group.
func (g AccountGrant) validateChain() error {
	// Validate covers only the account name and the permissions.
	if err := g.Validate(); err != nil {
		return err
	}
	if err := g.MaxConnections.Validate(); err != nil {
		return err
	}

	next := g.Afterwards
	if next == nil {
		return nil
	}
	if next.Account != g.Account || next.IsByGroup() {
		return bus.E(bus.Invalid, "the grant for account %s is followed by that of a group, or of another account", g.Account)
	}
	return next.validateChain()
}

// IsByGroup reports whether the grant comes from single sign-on groups.
func (g AccountGrant) IsByGroup() bool { return g.GrantedBy == bus.SSOActor }

// FollowsGroups reports whether g is a permanent limit that restricts nothing, so the user gets whatever their single
// sign-on groups grant. Such a grant is stored after a temporary exception to a group's grant, so that the exception
// isn't mistaken for the user's former permissions once they have left the group.
func (g AccountGrant) FollowsGroups() bool {
	return g.LimitsGroup && g.Mode == bus.AccountFull && g.MaxConnections == 0 && g.ExpiresAt == nil && g.EndedAt == nil
}

// IsValidAt reports whether the grant is neither revoked nor expired at now.
func (g AccountGrant) IsValidAt(now time.Time) bool {
	return g.EndedAt == nil && (g.ExpiresAt == nil || now.Before(*g.ExpiresAt))
}

// AccountGrants returns the grants in the user's record, including those that have ended. The caller must not modify
// the list.
func (u User) AccountGrants() []AccountGrant {
	if u.Grants == nil {
		return nil
	}
	return *u.Grants
}

// WithAccountGrants returns u with these grants in place of the former ones.
func (u User) WithAccountGrants(grants []AccountGrant) User {
	u.Grants = nil
	if len(grants) > 0 {
		u.Grants = &grants
	}
	return u
}

// OwnGrant returns u's individual grant for an account, as opposed to one from a single sign-on group. It returns false
// if u has none.
//
// A temporary grant can name a follow-up grant that replaces it when it expires. If that has happened by now, the
// result is the follow-up. The result isn't necessarily valid: the caller must check whether it has been revoked or has
// expired.
func (u User) OwnGrant(account bus.AppAccount, now time.Time) (AccountGrant, bool) {
	for _, g := range u.AccountGrants() {
		if g.Account == account && !g.IsByGroup() {
			return g.At(now), true // skips ahead to the follow-up grant, if g has been replaced
		}
	}
	return AccountGrant{}, false
}

// GroupGrant returns the grant for an account that u has through single sign-on groups, even if an individual grant
// overrides it.
func (u User) GroupGrant(account bus.AppAccount) (AccountGrant, bool) {
	for _, g := range u.AccountGrants() {
		if g.Account == account && g.IsByGroup() {
			return g, true
		}
	}
	return AccountGrant{}, false
}

// GrantFor returns the grant that lets u use an application account at now. ok is false if there is none. It does not
// consider the user's own status and expiry.
//
// A user can have a grant from single sign-on groups, and an individual grant. The individual grant decides how the two
// combine:
//
//   - If it is revoked, the user has no access, whatever the groups give.
//   - If it is an ordinary, valid grant, it replaces the group grant.
//   - If it is a limit (LimitsGroup), it gives nothing itself, and only narrows the group grant. For example, full
//     access from a group and a subscribe-only limit result in subscribe-only access.
//   - If it is missing or has expired, the group grant applies as it is.
func (u User) GrantFor(account bus.AppAccount, now time.Time) (grant AccountGrant, ok bool) {
	individual, hasIndividual := u.OwnGrant(account, now)
	isIndividualValid := hasIndividual && individual.IsValidAt(now)

	grant, ok = u.GroupGrant(account) // the group grant is the result unless a case below says otherwise

	switch {
	case individual.IsRevokedAt(now):
		return AccountGrant{}, false // revoked, and no temporary grant suspends the revocation
	case isIndividualValid && !individual.LimitsGroup:
		return individual, true // an ordinary individual grant
	// Only the group grant could still give access, but it is missing, has ended or is marked as revoked.
	case !ok || !grant.IsValidAt(now) || grant.RevokedBy != "":
		return AccountGrant{}, false
	// The individual grant is a limit, so apply it. FollowsGroups identifies a limit that restricts nothing, which can
	// be skipped.
	case isIndividualValid && !individual.FollowsGroups():
		grant.AccountRights = natsperm.Intersect(grant.AccountRights, individual.AccountRights)
		grant.MaxConnections = individual.MaxConnections
		grant.ExpiresAt = individual.ExpiresAt
		grant.LimitsGroup = true // tells the caller that the result has been narrowed
	}
	return grant, true
}

// ValidGrants returns one grant for each application account that u may use at now, sorted by account. It is the grant
// that is in effect, after combining u's individual grant with the one from single sign-on groups.
func (u User) ValidGrants(now time.Time) (grants []AccountGrant) {
	for _, stored := range u.AccountGrants() {
		// Avoid duplicates. An account with both an individual and a group grant comes up twice in this loop, with the
		// same effective grant. Add it only once: on the group grant's turn if it comes from the group, and otherwise
		// on the individual grant's turn.
		if effective, ok := u.GrantFor(stored.Account, now); ok && effective.IsByGroup() == stored.IsByGroup() {
			grants = append(grants, effective)
		}
	}
	slices.SortFunc(grants, func(a, b AccountGrant) int { return cmp.Compare(a.Account, b.Account) })
	return grants
}

// validateLogins checks the user's grants, default account, login tokens and workload logins.
func (u User) validateLogins() error {
	for _, g := range u.AccountGrants() {
		if err := g.validateChain(); err != nil {
			return err
		}
	}
	if u.DefaultAccount != "" {
		if _, err := bus.ParseAppAccount(string(u.DefaultAccount)); err != nil {
			return err
		}
	}
	if u.Home != "" && u.DefaultAccount != u.Home { // the default account is what keeps their logins out of the rooms
		return bus.E(bus.Invalid, "the default account of a user with a home account must be that account")
	}

	for _, t := range u.LoginTokens() {
		if err := t.validate(); err != nil {
			return err
		}
	}
	for _, w := range u.WorkloadLogins() {
		if err := validateWorkloadLogin(w); err != nil {
			return err
		}
	}
	return nil
}

// ChangeRights returns the change for a command that specifies the permissions in rights, which may be nil. Unless
// replace is true, they amend the user's current permissions, so that limits which the command does not mention are
// kept.
func ChangeRights(rights *bus.AccountRights, replace bool) bus.GrantChange {
	return bus.GrantChange{Rights: rights, Amend: rights != nil && !replace}
}

// MayBeLeaf reports whether u may connect a leaf node to account at now. Only an active machine user with full access
// may, because subject permissions can't restrict a leaf node: nats-server checks its subjects before it applies the
// account's mappings, and doesn't check its reply subjects at all.
func (u User) MayBeLeaf(account bus.AppAccount, now time.Time) bool {
	grant, hasGrant := u.GrantFor(account, now)
	return hasGrant && grant.Mode == bus.AccountFull && u.Kind().IsMachine() && u.ActiveAt(now)
}

// GrantExactly returns the change that gives a user exactly rights, whatever they had before. It names everything that
// rights allows, including a direction without an allow list.
func GrantExactly(rights bus.AccountRights) bus.GrantChange {
	return bus.GrantChange{Rights: new(rights.WithExplicitAllowAll()), Replace: rights.IsReadOnly() || rights.IsSubscribeOnly()}
}
