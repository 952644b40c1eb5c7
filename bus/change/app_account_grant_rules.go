package change

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// This file decides what a command does to a user's grants for application accounts, as pure functions: which transition it names,
// and whether the caller may make it. app_account_grants.go stores the result.

// maxGrantsInSequence bounds the grants that follow each other in one account. Each takes space in the user's record.
const maxGrantsInSequence = 4

// extendedRightsNeed begins the error that refuses extended rights below level 10. A service of level 9 would read only their plain
// patterns, which may allow more.
const extendedRightsNeed = "presets, responses, private inboxes, queue groups and {handle} in a grant need"

// readStreamNeed begins the error that refuses the read-stream preset below level 12. An older service would reject the whole record.
const readStreamNeed = "read-only access and the read-stream preset need"

// grantAccount returns u with the grant that the admin by asks for.
func grantAccount(state access.State, by string, u bus.User, account bus.AppAccount, c bus.GrantChange) (bus.User, error) {
	if err := cmp.Or(requireLevel(state, stream.Level9, "application accounts need"), checkUserMutable(u)); err != nil {
		return u, err
	}
	if c.FollowGroups {
		return returnToGroups(state, by, u, account)
	}
	if c.Rights != nil && c.Rights.HasReadStreamPreset() {
		if err := requireLevel(state, stream.Level12, readStreamNeed); err != nil {
			return u, err
		}
	}
	if c.Rights != nil && c.Rights.IsExtended() {
		if err := requireLevel(state, stream.Level10, extendedRightsNeed); err != nil {
			return u, err
		}
	}
	c.ExpiresAt = truncateTime(c.ExpiresAt)
	next, err := transition.New(by, state.Now, state.Level).Grant(u, account, c)
	if err != nil {
		return u, err
	}
	if err := checkGrantLevel(state, next, account); err != nil {
		return u, err
	}
	if c.Default {
		if err := checkHasNoRooms(state, u); err != nil {
			return u, err
		}
		next.DefaultAccount = account
	}
	if gain := transition.CompareGrants(u, next, account, state.Now); gain.Widens {
		if err := access.MayDelegate(state, by, access.Delegation{To: next, Until: gain.Until}); err != nil {
			return u, err
		}
	}
	if next.Grants == u.Grants {
		return next, nil
	}
	own, _ := next.OwnGrant(account, state.Now)
	if c.Expires && len(slices.DeleteFunc(transition.Sequence(own), transition.IsOnlyHistory)) > maxGrantsInSequence {
		return u, bus.E(bus.Conflict,
			"%s would have more than %d consecutive grants for account %s, each taking over when the previous one expires",
			u.Handle, maxGrantsInSequence, account).
			WithHint("choose an expiry that is no earlier than the current one")
	}
	return next, checkGrantsFit(next)
}

// checkGrantLevel returns an error if an older service may run, and would read more access into u's grant than it gives.
func checkGrantLevel(state access.State, u bus.User, account bus.AppAccount) error {
	own, _ := u.OwnGrant(account, state.Now)
	switch {
	case !own.IsValidAt(state.Now):
	case own.MaxConnections != 0:
		return requireLevel(state, stream.Level10, "a grant's limit of connections needs")
	case own.RevokedBy != "", own.Afterwards != nil:
		what := fmt.Sprintf("at that expiry the groups of %s would undo a revoke or a limit; to keep it needs", u.Handle)
		return requireLevel(state, transition.LaterGrantsLevel, what)
	}
	return nil
}

// checkGivenAccounts returns an error if a group or an invite cannot give these accounts.
func checkGivenAccounts(state access.State, accounts []bus.AccountAccess) error {
	for _, given := range accounts {
		if given.Inbox != "" && given.Inbox != bus.PrivateInbox {
			return bus.E(bus.Invalid, "the private inbox of a group or an invite must be %s", bus.PrivateInbox)
		}
	}
	if slices.ContainsFunc(accounts, bus.AccountAccess.HasReadStreamPreset) {
		return requireLevel(state, stream.Level12, readStreamNeed)
	}
	if slices.ContainsFunc(accounts, bus.AccountAccess.IsExtended) {
		return requireLevel(state, stream.Level10, extendedRightsNeed)
	}
	return requireLevel(state, stream.Level9, "application accounts need")
}

// returnToGroups returns u with only what their groups give in an account.
func returnToGroups(state access.State, by string, u bus.User, account bus.AppAccount) (bus.User, error) {
	if !u.Kind().UsesSSO() {
		return u, bus.E(bus.Conflict, "%s does not use single sign-on, and so has no groups", u.Handle).
			WithHint("unibusctl account revoke %s %s ends their access", account, u.Handle)
	}
	next := transition.New(by, state.Now, state.Level).ReturnToGroups(u, account)
	gain := transition.CompareGrants(u, next, account, state.Now)
	if transition.HoldsGroupsBack(u, account, state.Now) { // also if no group gives the account today
		gain = transition.GrantWidening{Widens: true}
	}
	if !gain.Widens {
		return next, nil
	}
	return next, access.MayDelegate(state, by, access.Delegation{To: u, Until: gain.Until})
}

// revokeAccount returns u without access to an account. It also overrules their groups. The user may be revoked, because a new
// key would get their grants.
func revokeAccount(state access.State, by string, u bus.User, account bus.AppAccount) (bus.User, error) {
	if u.Status != bus.Revoked || u.RotatedTo != nil {
		if err := checkUserMutable(u); err != nil {
			return u, err
		}
	}
	if !slices.ContainsFunc(u.AccountGrants(), func(g bus.AccountGrant) bool { return g.Account == account }) {
		return u, bus.E(bus.NotFound, "%s has no grant for account %s", u.Handle, account).WithHint("unibusctl user show %s", u.Handle)
	}
	return transition.New(by, state.Now, state.Level).RevokeGrant(u, account), nil
}

// followGroups returns u with the grants that their single sign-on groups give now. A user who is unlinked from single sign-on
// keeps those of their last groups as their own, as they keep their rooms.
func followGroups(state access.State, u bus.User, by string) bus.User {
	c := transition.New(by, state.Now, state.Level)
	if u.Account == nil {
		return c.AdoptGroupGrants(u)
	}
	sso, _ := access.SSO(state)
	if !u.Account.BelongsTo(sso.SSOSettings) {
		return u
	}
	return c.SetGroupGrants(u, sso.AccountsOf(u.Account.Groups))
}

// checkGrantsFit returns an error if u has too many grants or patterns. The grants of groups do not count, because
// they have a limit of their own.
func checkGrantsFit(u bus.User) error {
	const maxStandInLength = 128 // the length of the dummy pattern that stands for a preset in the check
	var own []bus.AccountAccess
	for _, g := range u.AccountGrants() {
		if g.IsByGroup() {
			continue
		}
		if err := g.Validate(); err != nil { // the rights that a command names may contradict those that it keeps
			return bus.E(bus.Conflict, "%s cannot have this grant: %w", u.Handle, err).
				WithHint("add --full, and specify the complete set of permissions again")
		}
		all := g.AccountAccess // the patterns and presets of later grants take space too
		for _, later := range transition.Sequence(g)[1:] {
			if err := later.Validate(); err != nil {
				return bus.E(bus.Conflict, "%s cannot have this grant after its expiry: %w", u.Handle, err)
			}
			for _, p := range later.Presets {
				all.Subscribe.Deny = append(slices.Clip(all.Subscribe.Deny), strings.Repeat("x", min(len(p), maxStandInLength)))
			}
			all.Subscribe.Deny = slices.Concat(all.Subscribe.Deny, later.Publish.Allow, later.Publish.Deny, later.Subscribe.Allow, later.Subscribe.Deny)
		}
		if len(all.Subscribe.Deny) > 0 {
			all.Mode = bus.AccountPatterns
		}
		own = append(own, all)
	}
	if err := bus.ValidateAccountAccess(own); err != nil {
		return bus.E(bus.Conflict, "%s cannot have this grant: %w (grants that are no longer active also count)", u.Handle, err)
	}
	return nil
}

// checkHasNoRooms returns an error if u is in a room, and so cannot have a default account. Programs for rooms send a bare nkey,
// and would land in that account.
func checkHasNoRooms(state access.State, u bus.User) error {
	a, err := state.Access(u.Key)
	if err != nil || a == nil || len(a.Rooms) == 0 {
		return err
	}
	return bus.E(bus.Conflict, "%s is in room %s, and a user cannot have both rooms and a default account", u.Handle, a.Rooms[0].Room).
		WithHint("give the application a user of its own, or use a login token: unibusctl token create --help")
}

// hasLostLogin reports whether the change of a user's record from was to u may require closing one of their connections.
func hasLostLogin(was, u bus.User, now time.Time) bool {
	for _, old := range was.ValidGrants(now) {
		if g, ok := u.GrantFor(old.Account, now); !ok || !g.Equal(old.AccountRights) {
			return true
		}
	}
	hasLostKey := u.KeyDisabled && !was.KeyDisabled
	return hasLostKey || countValidTokens(u, now) < countValidTokens(was, now) || hasLostWorkloadLogin(was, u, now)
}

// truncateTime returns a copy of t as records store it: in UTC, truncated to milliseconds. It returns nil for nil.
func truncateTime(t *time.Time) *time.Time {
	if t == nil {
		return nil
	}
	return new(t.UTC().Truncate(time.Millisecond))
}
