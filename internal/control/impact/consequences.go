package impact

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file describes the effects of a change on one user. Plans, confirmations, results and the audit log all use
// ConsequencesOf, so they cannot disagree. It makes no decisions: package change does that.

// ConsequencesOf describes how a change of a user's access, from before to after, affects their permissions and
// credentials. Pass a future time as now to see the effects at that time, such as after an expiry.
//
// To predict a change, make after a copy of before, and edit its User (for a key rotation, User.SignPub), Rooms and
// Grants. There is no need to edit the credentials, because their fate is worked out from those fields. However, a
// token that is marked as ended in after.Tokens does count as ended.
func ConsequencesOf(before, after bus.UserAccess, now time.Time) bus.Consequences {
	// Work out whether the user gains permissions (Widens), loses some (Narrows) or loses all access.
	result := bus.Consequences{Grants: diffGrants(before, after, now)}
	result.Widens = exceedsIgnoringGrants(after, before, now) ||
		slices.ContainsFunc(result.Grants, func(d bus.GrantDiff) bool { return d.Widens })
	result.Narrows = exceedsIgnoringGrants(before, after, now) ||
		slices.ContainsFunc(result.Grants, func(d bus.GrantDiff) bool { return d.Narrows })
	losesLastAccess := hasAnyAccess(before, now) && !hasAnyAccess(after, now)
	result.LosesAccess = isActive(before, now) && (!isActive(after, now) || losesLastAccess)

	// Ended lists the credentials that stop working for good. before.Seen holds the credentials of others that the user
	// has created or seen.
	change := accessChange{before, after, now}
	if change.invalidatesKey() {
		result.Ended.Keys = []bus.UserInfo{before.User}
	}
	result.Ended.Tokens = change.endedTokens()
	result.Ended.Workloads = change.endedWorkloads()
	result.Ended.Hooks = lists.Filter(before.Seen.Hooks, change.endsReadToken)
	result.Ended.Invites = lists.Filter(before.Seen.Invites, change.endsInvite)

	// Expiring lists the credentials that work for now, but will stop sooner than they would have.
	result.Expiring = change.expiringCredentials()

	// StillEnded lists the workload logins that ended with an earlier grant, and that a new grant doesn't revive.
	result.StillEnded = lists.Filter(before.Workloads, change.workloadStaysEnded)

	// LeftIn lists the accounts in which the user loses permissions, while the streams and consumers that they set up
	// there keep running.
	result.LeftIn = change.accountsLosingAccess()

	// Left lists the credentials that are left behind: the user knows them, and they keep working. Apart from hooks,
	// they matter only if the user doesn't remain an admin.
	result.Left.Hooks = lists.Filter(before.Seen.Hooks, change.leavesHookUsable)
	if !change.remainsPermanentAdmin() {
		// A suspended or expired key can work again, so only revoked keys are omitted.
		result.Left.Keys = lists.Filter(before.Seen.Keys, func(u bus.UserInfo) bool { return u.Status != bus.Revoked })
		result.Left.Tokens = lists.Filter(before.Seen.Tokens, func(t bus.LoginTokenInfo) bool {
			return t.Ended == "" && !hasExpired(t.ExpiresAt, now)
		})
		result.Left.Invites = lists.Filter(before.Seen.Invites, func(i bus.InviteInfo) bool {
			return change.isInviteOpen(i) && !change.inviteDependsOnUser(i)
		})
		result.Left.Workloads = lists.Filter(before.Seen.Workloads, change.leavesWorkloadUsable)
		result.Left.Issuers = before.Seen.Issuers
	}
	// Most of these are people, so they are worth checking only when someone leaves, or stops being an owner.
	if after.User.Status == bus.Revoked || slices.ContainsFunc(result.Grants, shortensOwnership) {
		result.Left.UnmarkedUsers = before.Seen.UnmarkedUsers
	}
	return result
}

func shortensOwnership(d bus.GrantDiff) bool { return d.Before != nil && d.Before.Owner && d.Narrows }

func isActive(access bus.UserAccess, now time.Time) bool {
	return access.User.Status == bus.Active && !hasExpired(access.User.ExpiresAt, now)
}

// hasAnyAccess reports whether the user has a room, a valid grant, or the admin or auditor role. It ignores the user's
// status.
func hasAnyAccess(access bus.UserAccess, now time.Time) bool {
	return access.User.Role.MayInspect() || len(access.Rooms) > 0 || len(validGrants(access, now)) > 0
}

func findRoom(access bus.UserAccess, id bus.RoomID) (bus.RoomGrant, bool) {
	i := slices.IndexFunc(access.Rooms, func(g bus.RoomGrant) bool { return g.Room == id })
	if i < 0 {
		return bus.RoomGrant{}, false
	}
	return access.Rooms[i], true
}

// validGrants returns the user's grants that are in effect at now. An expired grant is replaced by the grant that
// follows it, if there is one.
func validGrants(access bus.UserAccess, now time.Time) (valid []bus.GrantInfo) {
	for _, grant := range access.Grants {
		for grant.Afterwards != nil && hasExpired(grant.ExpiresAt, now) {
			grant = *nextGrant(grant)
		}
		if !grant.Ended && !hasExpired(grant.ExpiresAt, now) {
			valid = append(valid, grant)
		}
	}
	return valid
}

// exceedsIgnoringGrants reports whether access gives the user anything that other does not, in terms of status, key, expiry,
// role or rooms. It doesn't compare grants for application accounts.
func exceedsIgnoringGrants(access, other bus.UserAccess, now time.Time) bool {
	if access.User.Status == "" || access.User.Status == bus.Revoked {
		return false // a user who doesn't exist or is revoked has nothing
	}

	hasMoreInRoom := func(g bus.RoomGrant) bool {
		otherRoom, ok := findRoom(other, g.Room)
		return !ok || g.Role.Rank() > otherRoom.Role.Rank() || !otherRoom.Topics.Includes(g.Topics)
	}

	gainsActiveStatus := isActive(access, now) && !isActive(other, now)
	gainsUsableKey := !access.User.KeyDisabled && other.User.KeyDisabled
	escapesSSO := other.User.Kind().UsesSSO() && !access.User.Kind().UsesSSO() // the identity provider no longer controls the user's access

	// If other is revoked, then access has more simply by not being revoked.
	return gainsActiveStatus || gainsUsableKey || other.User.Status == bus.Revoked || escapesSSO ||
		record.ExpiresLater(access.User.FixedExpiry(), other.User.FixedExpiry()) || !other.User.Role.Includes(access.User.Role) ||
		slices.ContainsFunc(access.Rooms, hasMoreInRoom)
}

// tokenEndReason returns why t does not work at now, or "" if it does. It calls User.TokenEnd, which also decides each
// login, so that the two cannot disagree.
func tokenEndReason(access bus.UserAccess, t bus.LoginTokenInfo, now time.Time) bus.TokenEnd {
	token := record.LoginToken{Account: t.Account, CreatedBy: t.CreatedBy, ExpiresAt: t.ExpiresAt, Ended: t.Ended}
	return asUserRecord(access, now).TokenEnd(token, now)
}

// workloadEndReason returns why w has permanently stopped working at now, or "" if it hasn't.
func workloadEndReason(access bus.UserAccess, w bus.WorkloadInfo, now time.Time) bus.TokenEnd {
	return asUserRecord(access, now).WorkloadEnd(w.WorkloadLogin, now)
}

// asUserRecord converts access to a User with just the fields that determine whether login tokens and workload logins still
// work.
func asUserRecord(access bus.UserAccess, now time.Time) record.User {
	var grants []record.AccountGrant
	for _, g := range validGrants(access, now) {
		grants = append(grants, record.AccountGrant{AccountAccess: g.AccountAccess})
	}
	user := access.User
	u := record.User{Key: user.SignPub, Status: user.Status, ExpiresAt: user.ExpiresAt, Machine: user.Machine, KeyDisabled: user.KeyDisabled}
	return u.WithAccountGrants(grants)
}

// tokenExpiry returns when t stops working: the earliest of its own expiry, its user's, and that of the user's access
// to its account. nil means never.
func tokenExpiry(access bus.UserAccess, t bus.LoginTokenInfo, now time.Time) *time.Time {
	return earlierExpiry(earlierExpiry(t.ExpiresAt, access.User.FixedExpiry()), accountExpiry(access, t.Account, now))
}

// accountExpiry returns when the user's access to an account expires. It returns nil if the access is permanent, or if
// the user has none.
func accountExpiry(access bus.UserAccess, account bus.AppAccount, now time.Time) (expiry *time.Time) {
	for _, grant := range validGrants(access, now) {
		// Skip to the last grant in the chain of grants that replace each other.
		for grant.Afterwards != nil {
			grant = *nextGrant(grant)
		}

		// A group's grant with limits that an admin has set (Limited) has an ExpiresAt, but that is only when the
		// limits end. The access itself continues.
		if grant.Account == account && !grant.Limited {
			expiry = earlierExpiry(expiry, grant.ExpiresAt)
		}
	}
	return expiry
}

// accessChange holds one user's access before and after a change. Its methods work out the effects for ConsequencesOf.
type accessChange struct {
	before, after bus.UserAccess
	now           time.Time
}

func (c accessChange) replacesKey() bool { return c.before.User.SignPub != c.after.User.SignPub }

// invalidatesKey reports whether the change revokes or replaces a key that wasn't revoked before.
func (c accessChange) invalidatesKey() bool {
	hadKey := c.before.User.Status != "" && c.before.User.Status != bus.Revoked
	return hadKey && (c.replacesKey() || c.after.User.Status == bus.Revoked)
}

// keepsPermanentAccess reports whether whoever had the user's key before the change keeps access, without an expiry.
// That is not so if the key is replaced, because the old key may have been stolen.
func (c accessChange) keepsPermanentAccess() bool {
	return isActive(c.after, c.now) && c.after.User.FixedExpiry() == nil && !c.replacesKey()
}

func (c accessChange) remainsPermanentAdmin() bool {
	return c.keepsPermanentAccess() && c.after.User.Role == bus.Admin
}

// endedTokens returns the user's login tokens that worked before the change and don't work after it. The Ended field of
// each holds the reason.
func (c accessChange) endedTokens() (ended []bus.LoginTokenInfo) {
	for _, token := range c.before.Tokens {
		if tokenEndReason(c.before, token, c.now) != "" {
			continue // it had already ended
		}

		// The change may end the token in three ways: by marking it as ended, by replacing the user's key, or by
		// removing access that the token needs. tokenEndReason checks the last, and also considers the Ended field set
		// here.
		if i := slices.IndexFunc(c.after.Tokens, func(next bus.LoginTokenInfo) bool { return next.ID == token.ID }); i >= 0 {
			token.Ended = c.after.Tokens[i].Ended
		}
		if c.replacesKey() {
			token.Ended = bus.TokenInterrupted
		}
		token.Ended = tokenEndReason(c.after, token, c.now)
		if token.Ended != "" {
			ended = append(ended, token)
		}
	}
	return ended
}

// endedWorkloads returns the user's workload logins (logins with a platform's token) that worked before the change and
// don't work after it. The Ended field of each holds the reason.
func (c accessChange) endedWorkloads() (ended []bus.WorkloadInfo) {
	for _, login := range c.before.Workloads {
		if workloadEndReason(c.before, login, c.now) != "" {
			continue // it had already ended
		}

		// The change may end the login directly, or by removing access that the login needs. workloadEndReason checks
		// the latter, and also considers the Ended field set here.
		if i := slices.IndexFunc(c.after.Workloads, func(next bus.WorkloadInfo) bool { return next.ID == login.ID }); i >= 0 {
			login.Ended = c.after.Workloads[i].Ended
		}
		login.Ended = workloadEndReason(c.after, login, c.now)
		if login.Ended != "" {
			ended = append(ended, login)
		}
	}
	return ended
}

// leavesWorkloadUsable reports whether the workload login w, which the user has created, should be reported as still
// working. The user's own login counts only if their key is replaced, because it keeps working with the new key.
func (c accessChange) leavesWorkloadUsable(w bus.WorkloadInfo) bool {
	isOwn := w.NKey == c.before.User.SignPub.NKey()
	return w.Ended == "" && (!isOwn || c.replacesKey())
}

// bringsUserExpiryForward reports whether the user still has access, but the change has brought their expiry forward.
func (c accessChange) bringsUserExpiryForward() bool {
	return isActive(c.after, c.now) && record.ExpiresLater(c.before.User.FixedExpiry(), c.after.User.FixedExpiry())
}

// expiringCredentials returns the credentials that still work after the change, but will stop working sooner, because
// the change gives the user or one of their grants an earlier expiry.
func (c accessChange) expiringCredentials() bus.Credentials {
	// Start with the user's own login tokens and workload logins.
	expiring := bus.Credentials{
		Tokens:    lists.Filter(c.before.Tokens, c.shortensToken),
		Workloads: lists.Filter(c.before.Workloads, c.shortensWorkload),
	}
	if !c.bringsUserExpiryForward() {
		return expiring
	}

	// The user now has a new, earlier expiry, so newExpiry isn't nil. The read tokens and invites that depend on the
	// user will stop working then.
	newExpiry := c.after.User.FixedExpiry()

	// To find them, imagine a second change that makes the user expire right now, and ask what it would end. The exact
	// time doesn't affect which credentials depend on the user.
	expireNow := accessChange{before: c.after, after: c.after, now: c.now}
	expireNow.after.User.ExpiresAt = &c.now

	// List only those that wouldn't have expired by newExpiry anyway. Read tokens are stored as a kind of hook.
	expiring.Hooks = lists.Filter(c.before.Seen.Hooks, func(h bus.HookInfo) bool {
		return expireNow.endsReadToken(h) && record.ExpiresLater(h.ExpiresAt, newExpiry)
	})
	expiring.Invites = lists.Filter(c.before.Seen.Invites, func(i bus.InviteInfo) bool {
		return expireNow.endsInvite(i) && i.ExpiresAt.After(*newExpiry)
	})
	return expiring
}

// shortensToken reports whether t works before and after the change, but will now expire sooner.
func (c accessChange) shortensToken(t bus.LoginTokenInfo) bool {
	keepsWorking := tokenEndReason(c.before, t, c.now) == "" && tokenEndReason(c.after, t, c.now) == "" && !c.replacesKey()
	return keepsWorking && record.ExpiresLater(tokenExpiry(c.before, t, c.now), tokenExpiry(c.after, t, c.now))
}

// shortensWorkload reports whether w works before and after the change, but will now expire sooner. Only the grant's
// expiry counts, because a workload login survives the expiry of its user.
func (c accessChange) shortensWorkload(w bus.WorkloadInfo) bool {
	keepsWorking := workloadEndReason(c.before, w, c.now) == "" && workloadEndReason(c.after, w, c.now) == ""
	return keepsWorking && record.ExpiresLater(accountExpiry(c.before, w.Account, c.now), accountExpiry(c.after, w.Account, c.now))
}

// workloadStaysEnded reports whether w ended together with an earlier grant, and the change grants that account again.
// The new grant doesn't revive w.
func (c accessChange) workloadStaysEnded(w bus.WorkloadInfo) bool {
	_, hadGrant := asUserRecord(c.before, c.now).GrantFor(w.Account, c.now)
	_, hasGrant := asUserRecord(c.after, c.now).GrantFor(w.Account, c.now)
	return !hadGrant && hasGrant && workloadEndReason(c.before, w, c.now) == bus.TokenGrantEnded
}

// accountsLosingAccess returns the application accounts for which to warn the admin that the user's streams and
// consumers keep running, although the change takes access from that user. Making the user expire sooner counts as
// taking access.
//
// Accounts in which the user could only subscribe are left out. Without publishing, they can't have set anything up.
func (c accessChange) accountsLosingAccess() (accounts []bus.AppAccount) {
	isRevoked := c.invalidatesKey() && !c.replacesKey()
	isDeactivated := isActive(c.before, c.now) && !isActive(c.after, c.now)
	remaining := validGrants(c.after, c.now)

	for _, grant := range validGrants(c.before, c.now) {
		grant.Owner = false // ownership alone sets nothing up
		keepsPermissions := slices.ContainsFunc(remaining, func(k bus.GrantInfo) bool {
			return k.Account == grant.Account && natsperm.Includes(k.AccountRights, grant.AccountRights)
		})
		losesPermissions := isRevoked || isDeactivated || c.bringsUserExpiryForward() || !keepsPermissions
		if losesPermissions && !grant.IsSubscribeOnly() {
			accounts = append(accounts, grant.Account)
		}
	}
	return accounts
}

func (c accessChange) isHookActive(h bus.HookInfo) bool {
	return !h.Stopped && !hasExpired(h.ExpiresAt, c.now)
}

// endsReadToken reports whether h is a read token (a secret for reading one room) that the change stops, because the
// user who has seen it can no longer read the whole room.
func (c accessChange) endsReadToken(h bus.HookInfo) bool {
	readsWholeRoom := func(access bus.UserAccess) bool {
		g, isMember := findRoom(access, h.Room)
		return isActive(access, c.now) && isMember && g.Topics == nil
	}
	return h.Reads && h.SeenThrough == "" && c.isHookActive(h) && readsWholeRoom(c.before) && !readsWholeRoom(c.after)
}

// leavesHookUsable reports whether the hook h is a back door after the change: the user may know its secret, it still
// works, and it gives access that the user has lost. A hook is either a webhook, which posts to a room, or a read
// token, which reads one.
func (c accessChange) leavesHookUsable(h bus.HookInfo) bool {
	// Case 1: the user hasn't seen the secret, but could get it. They may have the key of a machine user (SeenThrough)
	// that has seen it. That is harmless only if they stay an admin without an expiry.
	if h.SeenThrough != "" {
		return c.isHookActive(h) && !c.remainsPermanentAdmin()
	}

	// Case 2: a read token. If the user loses the room, the token stops by itself, so it is no back door. It survives a
	// key replacement, though, and whoever had the old key may know it.
	if h.Reads {
		return c.isHookActive(h) && c.replacesKey() && !c.endsReadToken(h)
	}

	// Case 3: a webhook. It is harmless if the user can post to the room anyway, and without an expiry, either as an
	// admin or as a member who may publish.
	membership, _ := findRoom(c.after, h.Room)
	keepsWriting := c.keepsPermanentAccess() && membership.Role.MayPublish()
	return c.isHookActive(h) && !c.remainsPermanentAdmin() && !keepsWriting
}

func (c accessChange) isInviteOpen(i bus.InviteInfo) bool {
	return i.Status == bus.InviteOpen && i.Dead == "" && c.now.Before(i.ExpiresAt)
}

// inviteDependsOnUser reports whether the invite is valid only while the user remains an admin. A reusable invite that
// another admin has taken over is not, although it still has the token that the user knows.
func (c accessChange) inviteDependsOnUser(i bus.InviteInfo) bool {
	return i.CreatedBy == c.before.User.SignPub.NKey()
}

// endsInvite reports whether the change invalidates an open invite that the user created, because they stop being an
// active admin or an owner of the invite's home account, or their key is replaced.
func (c accessChange) endsInvite(i bus.InviteInfo) bool {
	ownsHome := func(g bus.GrantInfo) bool { return g.Owner && g.Account == i.Home }
	mayInvite := func(access bus.UserAccess) bool {
		return isActive(access, c.now) && (access.User.Role == bus.Admin || slices.ContainsFunc(validGrants(access, c.now), ownsHome))
	}
	return c.isInviteOpen(i) && c.inviteDependsOnUser(i) && mayInvite(c.before) && (!mayInvite(c.after) || c.replacesKey())
}

// diffGrants compares a user's valid grants before and after a change. It returns one entry for each application
// account whose grant differs, sorted by account.
func diffGrants(before, after bus.UserAccess, now time.Time) (diffs []bus.GrantDiff) {
	// Pair up the old and the new grant of each account.
	byAccount := map[bus.AppAccount]bus.GrantDiff{}
	for _, g := range validGrants(before, now) {
		byAccount[g.Account] = bus.GrantDiff{Before: &g}
	}
	for _, g := range validGrants(after, now) {
		byAccount[g.Account] = bus.GrantDiff{Before: byAccount[g.Account].Before, After: &g}
	}

	for account, diff := range byAccount {
		oldTerms, newTerms := grantTerms(diff.Before), grantTerms(diff.After)
		diff.Account = account
		diff.Added = lists.Filter(newTerms, func(term string) bool { return !slices.Contains(oldTerms, term) })
		diff.Removed = lists.Filter(oldTerms, func(term string) bool { return !slices.Contains(newTerms, term) })
		if diff.Before != nil && diff.After != nil {
			// A switch to presets, responses or a private inbox can restrict access without any phrase (term) appearing
			// or disappearing. Describe that as a removal, and the reverse as an addition.
			diff.Removed = append(diff.Removed, implicitLossTerms(diff.Before.AccountRights, diff.After.AccountRights)...)
			diff.Added = append(diff.Added, implicitLossTerms(diff.After.AccountRights, diff.Before.AccountRights)...)
		}

		diff.Widens = grantExceeds(diff.After, diff.Before)
		diff.Narrows = grantExceeds(diff.Before, diff.After)
		if diff.Widens || diff.Narrows || len(diff.Added)+len(diff.Removed) > 0 {
			diffs = append(diffs, diff)
		}
	}

	slices.SortFunc(diffs, func(a, b bus.GrantDiff) int { return cmp.Compare(a.Account, b.Account) })
	return diffs
}

// grantExceeds reports whether g allows something that other does not, now or in the future. A nil grant allows
// nothing. Each grant may be followed by another when it expires, and both chains are compared.
func grantExceeds(g, other *bus.GrantInfo) bool {
	if g == nil || other == nil {
		return g != nil
	}

	// An individual grant exceeds a group grant, because it remains when the user leaves the group.
	escapesGroup := isGroupGrant(other) && !isGroupGrant(g)
	switch {
	case !natsperm.Includes(other.AccountRights, g.AccountRights) || !other.MaxConnections.Includes(g.MaxConnections) || escapesGroup:
		return true
	// For now, other includes g. Continue with the successor of whichever expires first, or of both if they expire
	// together.
	case record.ExpiresLater(g.ExpiresAt, other.ExpiresAt):
		return grantExceeds(g, nextGrant(*other))
	case record.ExpiresLater(other.ExpiresAt, g.ExpiresAt):
		return grantExceeds(nextGrant(*g), other)
	}
	return grantExceeds(nextGrant(*g), nextGrant(*other))
}

// nextGrant returns the grant that replaces g when it expires, or nil if there is none.
func nextGrant(g bus.GrantInfo) *bus.GrantInfo {
	successor := g.Afterwards
	if successor == nil {
		return nil
	}

	g.AccountRights = successor.AccountRights
	g.MaxConnections = successor.MaxConnections
	g.ExpiresAt = successor.ExpiresAt
	g.Limited = successor.Limited
	g.Afterwards = successor.Afterwards
	if successor.ByGroup { // the successor comes from a single sign-on group
		g.GrantedBy = bus.SSOActor
	}
	return &g
}

func isGroupGrant(g *bus.GrantInfo) bool { return g.GrantedBy == bus.SSOActor }

// grantTerms describes g as a list of distinct phrases, such as "allow publish orders.>" and "through a group", so that
// two grants can be compared. It returns nil if g is nil.
func grantTerms(g *bus.GrantInfo) (terms []string) {
	if g == nil {
		return nil
	}

	addIf := func(applies bool, term string) {
		if applies && !slices.Contains(terms, term) {
			terms = append(terms, term)
		}
	}

	for _, term := range g.Terms() {
		addIf(true, term)
	}
	addIf(g.MaxConnections != 0, g.MaxConnections.String())
	if g.ExpiresAt != nil {
		addIf(true, "until "+g.ExpiresAt.UTC().Format(time.RFC3339))
	}
	addIf(isGroupGrant(g), "through a group")
	addIf(g.Default, "default") // the account is the user's default one
	if g.Afterwards != nil {
		addIf(true, "then "+g.Afterwards.String())
	}
	return terms
}

// hasExpired reports whether an expiry has passed. nil means never.
func hasExpired(expiry *time.Time, now time.Time) bool { return expiry != nil && !now.Before(*expiry) }

// earlierExpiry returns the earlier of two expiries. nil means never.
func earlierExpiry(a, b *time.Time) *time.Time {
	if record.ExpiresLater(a, b) {
		return b
	}
	return a
}
