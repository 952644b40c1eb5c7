package change

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file has each way in which a user's grants for application accounts change, as pure functions. The rules of memberships
// hold here too: a command changes only what it names, and access widens only when somebody who may grant it says so.

// grantAccount returns u with the grant that the admin by asks for.
func grantAccount(state access.State, by string, u bus.User, account bus.AppAccount, c bus.GrantChange) (bus.User, error) {
	if err := cmp.Or(requireLevel(state, stream.Level9, "application accounts need"), checkUserMutable(u)); err != nil {
		return u, err
	}
	current, isValid := u.GrantFor(account, state.Now)
	next := bus.AccountGrant{GrantedAt: *timestampOf(state), GrantedBy: by}
	next.Account = account
	next.Mode = bus.AccountFull
	if isValid {
		next.AccountRights = current.AccountRights
		next.ExpiresAt = current.ExpiresAt
		next.MaxConnections = current.MaxConnections
	} else if last, ok := ownGrant(u, account); ok {
		next.AccountRights = last.AccountRights
		next.MaxConnections = last.MaxConnections
	}
	switch {
	case c.Rights == nil:
	case c.Amend && c.Rights.Mode == bus.AccountPatterns:
		next.AccountRights = amendRights(next.AccountRights, *c.Rights)
		if err := next.AccountRights.Validate(); err != nil {
			return u, err
		}
	default:
		next.AccountRights = *c.Rights
	}
	if c.Expires {
		next.ExpiresAt = truncateTime(c.ExpiresAt)
	}
	if c.MaxConnections != nil {
		if err := checkConnectionLimit(state, u, current, c); err != nil {
			return u, err
		}
		next.MaxConnections = *c.MaxConnections
	}
	if c.Default {
		if err := checkHasNoRooms(state, u); err != nil {
			return u, err
		}
		u.DefaultAccount = account
	}
	namesOnlySettings := (c.Default || c.MaxConnections != nil) && c.Rights == nil && !c.Expires
	hasSameLimits := sameTime(current.ExpiresAt, next.ExpiresAt) && current.MaxConnections == next.MaxConnections
	isSame := isValid && current.Equal(next.AccountRights) && hasSameLimits
	if isSame && (namesOnlySettings || !current.IsByGroup()) {
		return u, nil
	}
	// A grant in place of a group's is wider too, because it stays when the user leaves the group.
	outlasts := !sameTime(earlier(current.ExpiresAt, next.ExpiresAt), next.ExpiresAt)
	allowsMore := !current.Includes(next.AccountRights) || !current.MaxConnections.Includes(next.MaxConnections)
	if widens := !isValid || current.IsByGroup() || outlasts || allowsMore; widens {
		if err := access.MayDelegate(state, by, access.Delegation{To: u, Until: next.ExpiresAt}); err != nil {
			return u, err
		}
	}
	u = withOwnGrant(u, next)
	return u, checkGrantsFit(u)
}

// checkConnectionLimit returns an error if u, whose valid grant is current or who has none, cannot get the limit that c names.
func checkConnectionLimit(state access.State, u bus.User, current bus.AccountGrant, c bus.GrantChange) error {
	if *c.MaxConnections == 0 {
		return nil
	}
	if err := requireLevel(state, stream.Level10, "a grant's limit of connections needs"); err != nil {
		return err
	}
	// Only a grant of the user's own has a limit, and it stays when they leave the group. A limit alone must not bring that about.
	if current.IsByGroup() && c.Rights == nil && !c.Expires {
		return bus.E(bus.Conflict, "%s has account %s through a group, whose grant cannot limit connections", u.Handle, current.Account).
			WithHint("also name rights or an expiry: they then get a grant of their own, which stays when they leave the group")
	}
	return nil
}

// amendRights returns have with the patterns that named has, so that a limit that nobody names stays.
func amendRights(have, named bus.AccountRights) bus.AccountRights {
	publish, subscribe := have.Permissions()
	return bus.AccountRights{
		Mode: bus.AccountPatterns, Publish: amendPatterns(publish, named.Publish), Subscribe: amendPatterns(subscribe, named.Subscribe),
	}
}

func amendPatterns(have, named bus.SubjectPatterns) bus.SubjectPatterns {
	out := bus.SubjectPatterns{Allow: have.Allow, Deny: slices.Clone(have.Deny)}
	if len(named.Allow) > 0 {
		out.Allow = named.Allow
		out.Deny = slices.DeleteFunc(out.Deny, func(pattern string) bool { return pattern == ">" }) // it would void the list
	}
	for _, pattern := range named.Deny {
		if !slices.Contains(out.Deny, pattern) {
			out.Deny = append(out.Deny, pattern)
		}
	}
	return out
}

// revokeAccount returns u without access to an account. It also overrules their groups. The user may be revoked, because a new
// key would get their grants.
func revokeAccount(state access.State, by string, u bus.User, account bus.AppAccount) (bus.User, error) {
	if u.Status != bus.Revoked || u.RotatedTo != nil {
		if err := checkUserMutable(u); err != nil {
			return u, err
		}
	}
	last, ok := u.GrantFor(account, state.Now)
	if !ok {
		last, ok = ownGrant(u, account)
	}
	switch {
	case !ok:
		return u, bus.E(bus.NotFound, "%s has no grant for account %s", u.Handle, account).WithHint("unibusctl user show %s", u.Handle)
	case last.RevokedBy != "":
		return u, nil
	case last.IsByGroup():
		last.GrantedBy = by
	}
	last.EndedAt = timestampOf(state)
	last.RevokedBy = by
	return withOwnGrant(u, last), nil
}

// expireGrants returns u with the end of each expired grant recorded, and the accounts of those grants.
func expireGrants(u bus.User, now time.Time) (_ bus.User, expired []bus.AppAccount) {
	for _, g := range u.AccountGrants() {
		if g.EndedAt == nil && !g.IsValidAt(now) {
			g.EndedAt = g.ExpiresAt
			u = withOwnGrant(u, g)
			expired = append(expired, g.Account)
		}
	}
	return u, expired
}

// followGroups returns u with the grants that their single sign-on groups give now. A user who is unlinked from single sign-on
// keeps those of their last groups as their own, as they keep their rooms.
func followGroups(state access.State, u bus.User, by string) bus.User {
	if u.Account == nil {
		return adoptGroupGrants(state, u, by)
	}
	sso, _ := access.SSO(state)
	if !u.Account.BelongsTo(sso.SSOSettings) {
		return u
	}
	grants := slices.DeleteFunc(slices.Clone(u.AccountGrants()), bus.AccountGrant.IsByGroup)
	for _, given := range sso.AccountsOf(u.Account.Groups) {
		g := bus.AccountGrant{AccountAccess: given, GrantedAt: *timestampOf(state), GrantedBy: bus.SSOActor}
		for _, old := range u.AccountGrants() {
			if old.IsByGroup() && old.Account == given.Account && old.Equal(given.AccountRights) {
				g = old
			}
		}
		grants = append(grants, g)
	}
	return withSortedGrants(u, grants)
}

func adoptGroupGrants(state access.State, u bus.User, by string) bus.User {
	if !slices.ContainsFunc(u.AccountGrants(), bus.AccountGrant.IsByGroup) {
		return u
	}
	for _, g := range u.ValidGrants(state.Now) {
		if g.IsByGroup() {
			g.GrantedBy = by
			u = withOwnGrant(u, g)
		}
	}
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), bus.AccountGrant.IsByGroup))
}

// hostGrants returns the grants of a host that a reusable invite enrols. former is the user whose handle it reclaims, or zero. A
// rebuilt host gets no more than that user had, so that a reclaim does not undo what an admin has narrowed or revoked.
func hostGrants(accounts []bus.AccountAccess, former bus.User, now time.Time) (grants []bus.AccountGrant) {
	for _, given := range accounts {
		g := bus.AccountGrant{AccountAccess: given, GrantedAt: now, GrantedBy: bus.InviteActor}
		old, had := ownGrant(former, given.Account)
		switch {
		case !had:
		case !old.IsValidAt(now) || given.Includes(old.AccountRights):
			g = old
		case old.Includes(given.AccountRights):
			g.ExpiresAt = old.ExpiresAt
			g.MaxConnections = old.MaxConnections
		default: // neither includes the other, so an admin has to decide
			g = old
			g.EndedAt = &now
		}
		grants = append(grants, g)
	}
	return grants
}

// ownGrant returns u's grant for an account that is not from a group. It may have ended.
func ownGrant(u bus.User, account bus.AppAccount) (bus.AccountGrant, bool) {
	for _, g := range u.AccountGrants() {
		if g.Account == account && !g.IsByGroup() {
			return g, true
		}
	}
	return bus.AccountGrant{}, false
}

// withOwnGrant returns u with g in place of the result of ownGrant.
func withOwnGrant(u bus.User, g bus.AccountGrant) bus.User {
	others := slices.DeleteFunc(slices.Clone(u.AccountGrants()), func(old bus.AccountGrant) bool {
		return old.Account == g.Account && !old.IsByGroup()
	})
	return withSortedGrants(u, append(others, g))
}

func withSortedGrants(u bus.User, grants []bus.AccountGrant) bus.User {
	slices.SortStableFunc(grants, func(a, b bus.AccountGrant) int {
		return cmp.Or(cmp.Compare(a.Account, b.Account), cmp.Compare(a.GrantedBy, b.GrantedBy))
	})
	return u.WithAccountGrants(grants)
}

// checkGrantsFit returns an error if u has too many grants or patterns. Those of groups have a limit of their own.
func checkGrantsFit(u bus.User) error {
	var own []bus.AccountAccess
	for _, g := range u.AccountGrants() {
		if !g.IsByGroup() {
			own = append(own, g.AccountAccess)
		}
	}
	if err := bus.ValidateAccountAccess(own); err != nil {
		return bus.E(bus.Conflict, "%s cannot have this grant: %w, with those that have ended", u.Handle, err)
	}
	return nil
}

// checkHasNoRooms returns an error if u cannot have a default account. Programs for rooms send a bare nkey, and would land in it.
func checkHasNoRooms(state access.State, u bus.User) error {
	a, err := state.Access(u.Key)
	if err != nil || a == nil || len(a.Rooms) == 0 {
		return err
	}
	return bus.E(bus.Conflict, "%s is in room %s, and a user cannot have both rooms and a default account", u.Handle, a.Rooms[0].Room).
		WithHint("give the program a user of its own, or a login token: unibusctl token create --help")
}

// hasLostLogin reports whether a connection that was allowed for the record was may have to be closed for the record is.
func hasLostLogin(was, u bus.User, now time.Time) bool {
	for _, old := range was.ValidGrants(now) {
		if g, ok := u.GrantFor(old.Account, now); !ok || !g.Equal(old.AccountRights) {
			return true
		}
	}
	return countValidTokens(u, now) < countValidTokens(was, now)
}

// truncateTime returns a copy of t as records store it: in UTC, truncated to milliseconds. It returns nil for nil.
func truncateTime(t *time.Time) *time.Time {
	if t == nil {
		return nil
	}
	return new(t.UTC().Truncate(time.Millisecond))
}
