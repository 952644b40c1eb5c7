package bus

import (
	"cmp"
	"slices"
	"time"
)

// This file describes the effects of a change on one user. Plans, confirmations, results and the audit log all use
// ConsequencesOf, so they cannot disagree. It makes no decisions: package change does that.

// UserAccess is a snapshot of one user's access, as the API describes it. The zero value is a user who does not exist.
// Entries that have ended or expired may stay in the lists, and count as absent.
type UserAccess struct {
	User   UserInfo         `json:"user"`
	Rooms  []RoomGrant      `json:"rooms,omitempty"`
	Grants []GrantInfo      `json:"grants,omitempty"`
	Tokens []LoginTokenInfo `json:"tokens,omitempty" doc:"The user's own login tokens."`
	Seen   Credentials      `json:"seen" doc:"Other users' keys and tokens whose secrets this user may know, because they created or were shown them. This includes what they did before replacing their own key."`

	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"The rules (workload logins) that let pods or CI jobs log in as this user with a token from their platform."`
}

// Credentials lists things that have a secret, without the secrets.
type Credentials struct {
	Keys    []UserInfo       `json:"keys,omitempty" doc:"Users whose private keys are affected: either the user's own key, if a change invalidates it, or those of service accounts that the user added, and whose keys they may have kept."`
	Tokens  []LoginTokenInfo `json:"tokens,omitempty"`
	Hooks   []HookInfo       `json:"hooks,omitempty" doc:"Webhooks and read tokens (secrets for publishing to or reading a room over HTTP), listed without the secrets themselves."`
	Invites []InviteInfo     `json:"invites,omitempty"`

	// Workload logins and issuers have no secret, but their creator may have specified a repository or keys that they
	// control.
	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"Rules that let pods or CI jobs log in with their platform's token. They contain no secret, but whoever created one could still log in if it trusts a repository that they control."`
	Issuers   []IssuerName   `json:"issuers,omitempty" doc:"The names of trusted token issuers, such as Kubernetes clusters, that the user configured. If the user supplied their own signing keys, they could still forge the issuer's tokens and log in."`

	// UnmarkedUsers were invited or added by the user, and aren't marked as machines. No record says whether they are
	// people with keys of their own, or applications whose key the user generated.
	UnmarkedUsers []Handle `json:"unmarked_users,omitempty" doc:"The usernames of users that this person invited or added, and who aren't marked as service accounts. If one is really an application, the person may have kept its private key. Most are people with their own keys, so an entry here with nothing else listed needn't be a problem."`
}

// Consequences describes the effects of a change on one user.
type Consequences struct {
	Grants []GrantDiff `json:"grants,omitempty" doc:"The application accounts in which the user gains, loses or gets different access, sorted by account."`

	// One change can both widen and narrow. If in doubt, both are set.
	Widens  bool `json:"widens,omitempty" doc:"True if the user gains a permission, or keeps one for longer."`
	Narrows bool `json:"narrows,omitempty" doc:"True if the user loses a permission, or keeps one for less time."`

	// LosesAccess is set if the user could use the bus, and now cannot, or is a member whose last room or grant has gone.
	LosesAccess bool `json:"loses_access,omitempty" doc:"True if the user can no longer use the cluster, or is an ordinary user who has no rooms or application accounts left."`

	// Ended lists the credentials that worked before the change and never work again, even if the change is undone. Each
	// token in it says why it has ended.
	Ended Credentials `json:"ended,omitzero" doc:"The credentials that the change permanently invalidates."`

	// Left lists the credentials in UserAccess.Seen that still work, and that give more than the user has after the
	// change, or will have after their expiry. It does not depend on the user's earlier rights, so a repeated revoke
	// lists the same credentials again.
	Left Credentials `json:"left,omitzero" doc:"Credentials that still work after the change, and whose secrets the user may know because they created or were shown them. Consider replacing them."`

	// Expiring lists the credentials that work now, and will end permanently at an expiry of the user or of a grant
	// that the change sets or brings forward.
	Expiring Credentials `json:"expiring,omitzero" doc:"Credentials that will stop working at the new expiry time of the user or their account access."`

	// StillEnded lists the workload logins that have ended with an earlier grant for an account that the user now gets again.
	StillEnded []WorkloadInfo `json:"still_ended,omitempty" doc:"Rules for logging in from pods or CI jobs (workload logins) that stopped working when the user previously lost access to the account. Giving the user access again doesn't restore them."`

	// LeftIn lists the application accounts in which the user loses permissions. What the user has set up there keeps
	// running regardless: streams with their schedules and republishing, and push consumers.
	LeftIn []AppAccount `json:"left_in,omitempty" doc:"Application accounts in which the user loses permissions. Review them, because anything that the user set up there, such as a push consumer, keeps running and may still send data out."`
}

// GrantDiff is the change of one user's access to one application account.
type GrantDiff struct {
	Account AppAccount `json:"app_account" doc:"The application account in which the user's access changes."`
	Before  *GrantInfo `json:"before,omitempty" doc:"The user's access before the change. Omitted if they had none."`
	After   *GrantInfo `json:"after,omitempty" doc:"The user's access after the change. Omitted if they lose it entirely."`

	// Added and Removed have the terms that come and go, one to an entry: "full", "subscribe-only", "allow publish orders.>",
	// the others of AccountRights.Terms, "at most 5 connections", "until 2027-01-02T15:04:05Z", "through a group",
	// "default" and "then subscribe-only".
	Added   []string `json:"added,omitempty" doc:"The permissions and limits that are added, as phrases such as 'allow publish orders.>' or 'at most 5 connections'."`
	Removed []string `json:"removed,omitempty" doc:"The permissions and limits that are removed, in the same form as added."`

	Widens  bool `json:"widens,omitempty" doc:"True if the user gains a permission in the account, or keeps one for longer."`
	Narrows bool `json:"narrows,omitempty" doc:"True if the user loses a permission in the account, or keeps one for less time."`
}

// ConsequencesOf describes how a change of a user's access, from before to after, affects their permissions and
// credentials. Pass a future time as now to see the effects at that time, such as after an expiry.
//
// To predict a change, make after a copy of before, and edit its User (for a key rotation, User.SignPub), Rooms and
// Grants. There is no need to edit the credentials, because their fate is worked out from those fields. However, a
// token that is marked as ended in after.Tokens does count as ended.
func ConsequencesOf(before, after UserAccess, now time.Time) Consequences {
	// Work out whether the user gains permissions (Widens), loses some (Narrows) or loses all access.
	result := Consequences{Grants: diffGrants(before, after, now)}
	result.Widens = after.exceedsIgnoringGrants(before, now) ||
		slices.ContainsFunc(result.Grants, func(d GrantDiff) bool { return d.Widens })
	result.Narrows = before.exceedsIgnoringGrants(after, now) ||
		slices.ContainsFunc(result.Grants, func(d GrantDiff) bool { return d.Narrows })
	losesLastAccess := before.hasAnyAccess(now) && !after.hasAnyAccess(now)
	result.LosesAccess = before.isActive(now) && (!after.isActive(now) || losesLastAccess)

	// Ended lists the credentials that stop working for good. before.Seen holds the credentials of others that the user
	// has created or seen.
	change := accessChange{before, after, now}
	if change.invalidatesKey() {
		result.Ended.Keys = []UserInfo{before.User}
	}
	result.Ended.Tokens = change.endedTokens()
	result.Ended.Workloads = change.endedWorkloads()
	result.Ended.Hooks = selectWhere(before.Seen.Hooks, change.endsReadToken)
	result.Ended.Invites = selectWhere(before.Seen.Invites, change.endsInvite)

	// Expiring lists the credentials that work for now, but will stop sooner than they would have.
	result.Expiring = change.expiringCredentials()

	// StillEnded lists the workload logins that ended with an earlier grant, and that a new grant doesn't revive.
	result.StillEnded = selectWhere(before.Workloads, change.workloadStaysEnded)

	// LeftIn lists the accounts in which the user loses permissions, while the streams and consumers that they set up
	// there keep running.
	result.LeftIn = change.accountsLosingAccess()

	// Left lists the credentials that are left behind: the user knows them, and they keep working. Apart from hooks,
	// they matter only if the user doesn't remain an admin.
	result.Left.Hooks = selectWhere(before.Seen.Hooks, change.leavesHookUsable)
	if !change.remainsPermanentAdmin() {
		// A suspended or expired key can work again, so only revoked keys are omitted.
		result.Left.Keys = selectWhere(before.Seen.Keys, func(u UserInfo) bool { return u.Status != Revoked })
		result.Left.Tokens = selectWhere(before.Seen.Tokens, func(t LoginTokenInfo) bool {
			return t.Ended == "" && !hasExpired(t.ExpiresAt, now)
		})
		result.Left.Invites = selectWhere(before.Seen.Invites, func(i InviteInfo) bool {
			return change.isInviteOpen(i) && !change.inviteDependsOnUser(i)
		})
		result.Left.Workloads = selectWhere(before.Seen.Workloads, change.leavesWorkloadUsable)
		result.Left.Issuers = before.Seen.Issuers
	}
	if after.User.Status == Revoked { // most of these are people, so they are worth checking only when someone leaves
		result.Left.UnmarkedUsers = before.Seen.UnmarkedUsers
	}
	return result
}

func (a UserAccess) isActive(now time.Time) bool {
	return a.User.Status == Active && !hasExpired(a.User.ExpiresAt, now)
}

// hasAnyAccess reports whether the user has a room, a valid grant, or the admin or auditor role. It ignores the user's
// status.
func (a UserAccess) hasAnyAccess(now time.Time) bool {
	return a.User.Role.MayInspect() || len(a.Rooms) > 0 || len(a.validGrants(now)) > 0
}

func (a UserAccess) room(id RoomID) (RoomGrant, bool) {
	i := slices.IndexFunc(a.Rooms, func(g RoomGrant) bool { return g.Room == id })
	if i < 0 {
		return RoomGrant{}, false
	}
	return a.Rooms[i], true
}

// validGrants returns the user's grants that are in effect at now. An expired grant is replaced by the grant that
// follows it, if there is one.
func (a UserAccess) validGrants(now time.Time) (valid []GrantInfo) {
	for _, grant := range a.Grants {
		for grant.Afterwards != nil && hasExpired(grant.ExpiresAt, now) {
			grant = *grant.next()
		}
		if !grant.Ended && !hasExpired(grant.ExpiresAt, now) {
			valid = append(valid, grant)
		}
	}
	return valid
}

// exceedsIgnoringGrants reports whether a gives the user anything that other does not, in terms of status, key, expiry,
// role or rooms. It doesn't compare grants for application accounts.
func (a UserAccess) exceedsIgnoringGrants(other UserAccess, now time.Time) bool {
	if a.User.Status == "" || a.User.Status == Revoked {
		return false // a user who doesn't exist or is revoked has nothing
	}

	hasMoreInRoom := func(g RoomGrant) bool {
		otherRoom, ok := other.room(g.Room)
		return !ok || g.Role.Rank() > otherRoom.Role.Rank() || !otherRoom.Topics.Includes(g.Topics)
	}

	gainsActiveStatus := a.isActive(now) && !other.isActive(now)
	gainsUsableKey := !a.User.KeyDisabled && other.User.KeyDisabled
	escapesSSO := other.User.Kind().UsesSSO() && !a.User.Kind().UsesSSO() // the identity provider no longer controls the user's access

	// If other is revoked, then a has more simply by not being revoked.
	return gainsActiveStatus || gainsUsableKey || other.User.Status == Revoked || escapesSSO ||
		expiresLater(a.User.FixedExpiry(), other.User.FixedExpiry()) || !other.User.Role.Includes(a.User.Role) ||
		slices.ContainsFunc(a.Rooms, hasMoreInRoom)
}

// tokenEndReason returns why t does not work at now, or "" if it does. It calls User.TokenEnd, which also decides each
// login, so that the two cannot disagree.
func (a UserAccess) tokenEndReason(t LoginTokenInfo, now time.Time) TokenEnd {
	token := LoginToken{Account: t.Account, CreatedBy: t.CreatedBy, ExpiresAt: t.ExpiresAt, Ended: t.Ended}
	return a.asUserRecord(now).TokenEnd(token, now)
}

// workloadEndReason returns why w has permanently stopped working at now, or "" if it hasn't.
func (a UserAccess) workloadEndReason(w WorkloadInfo, now time.Time) TokenEnd {
	return a.asUserRecord(now).WorkloadEnd(w.WorkloadLogin, now)
}

// asUserRecord converts a to a User with just the fields that determine whether login tokens and workload logins still
// work.
func (a UserAccess) asUserRecord(now time.Time) User {
	var grants []AccountGrant
	for _, g := range a.validGrants(now) {
		grants = append(grants, AccountGrant{AccountAccess: g.AccountAccess})
	}
	u := User{Key: a.User.SignPub, Status: a.User.Status, ExpiresAt: a.User.ExpiresAt, Machine: a.User.Machine, KeyDisabled: a.User.KeyDisabled}
	return u.WithAccountGrants(grants)
}

// tokenExpiry returns when t stops working: the earliest of its own expiry, its user's, and that of the user's access
// to its account. nil means never.
func (a UserAccess) tokenExpiry(t LoginTokenInfo, now time.Time) *time.Time {
	return earlierExpiry(earlierExpiry(t.ExpiresAt, a.User.FixedExpiry()), a.accountExpiry(t.Account, now))
}

// accountExpiry returns when the user's access to an account expires. It returns nil if the access is permanent, or if
// the user has none.
func (a UserAccess) accountExpiry(account AppAccount, now time.Time) (expiry *time.Time) {
	for _, grant := range a.validGrants(now) {
		// Skip to the last grant in the chain of grants that replace each other.
		for grant.Afterwards != nil {
			grant = *grant.next()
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
	before, after UserAccess
	now           time.Time
}

func (c accessChange) replacesKey() bool { return c.before.User.SignPub != c.after.User.SignPub }

// invalidatesKey reports whether the change revokes or replaces a key that wasn't revoked before.
func (c accessChange) invalidatesKey() bool {
	hadKey := c.before.User.Status != "" && c.before.User.Status != Revoked
	return hadKey && (c.replacesKey() || c.after.User.Status == Revoked)
}

// keepsPermanentAccess reports whether whoever had the user's key before the change keeps access, without an expiry.
// That is not so if the key is replaced, because the old key may have been stolen.
func (c accessChange) keepsPermanentAccess() bool {
	return c.after.isActive(c.now) && c.after.User.FixedExpiry() == nil && !c.replacesKey()
}

func (c accessChange) remainsPermanentAdmin() bool {
	return c.keepsPermanentAccess() && c.after.User.Role == Admin
}

// endedTokens returns the user's login tokens that worked before the change and don't work after it. The Ended field of
// each holds the reason.
func (c accessChange) endedTokens() (ended []LoginTokenInfo) {
	for _, token := range c.before.Tokens {
		if c.before.tokenEndReason(token, c.now) != "" {
			continue // it had already ended
		}

		// The change may end the token in three ways: by marking it as ended, by replacing the user's key, or by
		// removing access that the token needs. tokenEndReason checks the last, and also considers the Ended field set
		// here.
		if i := slices.IndexFunc(c.after.Tokens, func(next LoginTokenInfo) bool { return next.ID == token.ID }); i >= 0 {
			token.Ended = c.after.Tokens[i].Ended
		}
		if c.replacesKey() {
			token.Ended = TokenInterrupted
		}
		if token.Ended = c.after.tokenEndReason(token, c.now); token.Ended != "" {
			ended = append(ended, token)
		}
	}
	return ended
}

// endedWorkloads returns the user's workload logins (logins with a platform's token) that worked before the change and
// don't work after it. The Ended field of each holds the reason.
func (c accessChange) endedWorkloads() (ended []WorkloadInfo) {
	for _, login := range c.before.Workloads {
		if c.before.workloadEndReason(login, c.now) != "" {
			continue // it had already ended
		}

		// The change may end the login directly, or by removing access that the login needs. workloadEndReason checks
		// the latter, and also considers the Ended field set here.
		if i := slices.IndexFunc(c.after.Workloads, func(next WorkloadInfo) bool { return next.ID == login.ID }); i >= 0 {
			login.Ended = c.after.Workloads[i].Ended
		}
		if login.Ended = c.after.workloadEndReason(login, c.now); login.Ended != "" {
			ended = append(ended, login)
		}
	}
	return ended
}

// leavesWorkloadUsable reports whether the workload login w, which the user has created, should be reported as still
// working. The user's own login counts only if their key is replaced, because it keeps working with the new key.
func (c accessChange) leavesWorkloadUsable(w WorkloadInfo) bool {
	isOwn := w.NKey == c.before.User.SignPub.NKey()
	return w.Ended == "" && (!isOwn || c.replacesKey())
}

// bringsUserExpiryForward reports whether the user still has access, but the change has brought their expiry forward.
func (c accessChange) bringsUserExpiryForward() bool {
	return c.after.isActive(c.now) && expiresLater(c.before.User.FixedExpiry(), c.after.User.FixedExpiry())
}

// expiringCredentials returns the credentials that still work after the change, but will stop working sooner, because
// the change gives the user or one of their grants an earlier expiry.
func (c accessChange) expiringCredentials() Credentials {
	// Start with the user's own login tokens and workload logins.
	expiring := Credentials{
		Tokens:    selectWhere(c.before.Tokens, c.shortensToken),
		Workloads: selectWhere(c.before.Workloads, c.shortensWorkload),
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
	expiring.Hooks = selectWhere(c.before.Seen.Hooks, func(h HookInfo) bool {
		return expireNow.endsReadToken(h) && expiresLater(h.ExpiresAt, newExpiry)
	})
	expiring.Invites = selectWhere(c.before.Seen.Invites, func(i InviteInfo) bool {
		return expireNow.endsInvite(i) && i.ExpiresAt.After(*newExpiry)
	})
	return expiring
}

// shortensToken reports whether t works before and after the change, but will now expire sooner.
func (c accessChange) shortensToken(t LoginTokenInfo) bool {
	keepsWorking := c.before.tokenEndReason(t, c.now) == "" && c.after.tokenEndReason(t, c.now) == "" && !c.replacesKey()
	return keepsWorking && expiresLater(c.before.tokenExpiry(t, c.now), c.after.tokenExpiry(t, c.now))
}

// shortensWorkload reports whether w works before and after the change, but will now expire sooner. Only the grant's
// expiry counts, because a workload login survives the expiry of its user.
func (c accessChange) shortensWorkload(w WorkloadInfo) bool {
	keepsWorking := c.before.workloadEndReason(w, c.now) == "" && c.after.workloadEndReason(w, c.now) == ""
	return keepsWorking && expiresLater(c.before.accountExpiry(w.Account, c.now), c.after.accountExpiry(w.Account, c.now))
}

// workloadStaysEnded reports whether w ended together with an earlier grant, and the change grants that account again.
// The new grant doesn't revive w.
func (c accessChange) workloadStaysEnded(w WorkloadInfo) bool {
	_, hadGrant := c.before.asUserRecord(c.now).GrantFor(w.Account, c.now)
	_, hasGrant := c.after.asUserRecord(c.now).GrantFor(w.Account, c.now)
	return !hadGrant && hasGrant && c.before.workloadEndReason(w, c.now) == TokenGrantEnded
}

// accountsLosingAccess returns the application accounts for which to warn the admin that the user's streams and
// consumers keep running, although the change takes access from that user. Making the user expire sooner counts as
// taking access.
//
// Accounts in which the user could only subscribe are left out. Without publishing, they can't have set anything up.
func (c accessChange) accountsLosingAccess() (accounts []AppAccount) {
	isRevoked := c.invalidatesKey() && !c.replacesKey()
	isDeactivated := c.before.isActive(c.now) && !c.after.isActive(c.now)
	remaining := c.after.validGrants(c.now)

	for _, grant := range c.before.validGrants(c.now) {
		keepsPermissions := slices.ContainsFunc(remaining, func(k GrantInfo) bool {
			return k.Account == grant.Account && k.Includes(grant.AccountRights)
		})
		losesPermissions := isRevoked || isDeactivated || c.bringsUserExpiryForward() || !keepsPermissions
		if losesPermissions && !grant.IsSubscribeOnly() {
			accounts = append(accounts, grant.Account)
		}
	}
	return accounts
}

func (c accessChange) isHookActive(h HookInfo) bool {
	return !h.Stopped && !hasExpired(h.ExpiresAt, c.now)
}

// endsReadToken reports whether h is a read token (a secret for reading one room) that the change stops, because the
// user who has seen it can no longer read the whole room.
func (c accessChange) endsReadToken(h HookInfo) bool {
	readsWholeRoom := func(a UserAccess) bool {
		g, isMember := a.room(h.Room)
		return a.isActive(c.now) && isMember && g.Topics == nil
	}
	return h.Reads && h.SeenThrough == "" && c.isHookActive(h) && readsWholeRoom(c.before) && !readsWholeRoom(c.after)
}

// leavesHookUsable reports whether the hook h is a back door after the change: the user may know its secret, it still
// works, and it gives access that the user has lost. A hook is either a webhook, which posts to a room, or a read
// token, which reads one.
func (c accessChange) leavesHookUsable(h HookInfo) bool {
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
	membership, _ := c.after.room(h.Room)
	keepsWriting := c.keepsPermanentAccess() && membership.Role.MayPublish()
	return c.isHookActive(h) && !c.remainsPermanentAdmin() && !keepsWriting
}

func (c accessChange) isInviteOpen(i InviteInfo) bool {
	return i.Status == InviteOpen && i.Dead == "" && c.now.Before(i.ExpiresAt)
}

// inviteDependsOnUser reports whether the invite is valid only while the user remains an admin. A reusable invite that
// another admin has taken over is not, although it still has the token that the user knows.
func (c accessChange) inviteDependsOnUser(i InviteInfo) bool {
	return i.CreatedBy == c.before.User.SignPub.NKey()
}

// endsInvite reports whether the change invalidates an open invite that the user created, because they stop being an
// active admin or their key is replaced.
func (c accessChange) endsInvite(i InviteInfo) bool {
	mayInvite := func(a UserAccess) bool { return a.isActive(c.now) && a.User.Role == Admin }
	return c.isInviteOpen(i) && c.inviteDependsOnUser(i) && mayInvite(c.before) && (!mayInvite(c.after) || c.replacesKey())
}

// diffGrants compares a user's valid grants before and after a change. It returns one entry for each application
// account whose grant differs, sorted by account.
func diffGrants(before, after UserAccess, now time.Time) (diffs []GrantDiff) {
	// Pair up the old and the new grant of each account.
	byAccount := map[AppAccount]GrantDiff{}
	for _, g := range before.validGrants(now) {
		byAccount[g.Account] = GrantDiff{Before: &g}
	}
	for _, g := range after.validGrants(now) {
		byAccount[g.Account] = GrantDiff{Before: byAccount[g.Account].Before, After: &g}
	}

	for account, diff := range byAccount {
		oldTerms, newTerms := grantTerms(diff.Before), grantTerms(diff.After)
		diff.Account = account
		diff.Added = selectWhere(newTerms, func(term string) bool { return !slices.Contains(oldTerms, term) })
		diff.Removed = selectWhere(oldTerms, func(term string) bool { return !slices.Contains(newTerms, term) })
		if diff.Before != nil && diff.After != nil {
			// A switch to presets, responses or a private inbox can restrict access without any phrase (term) appearing
			// or disappearing. Describe that as a removal, and the reverse as an addition.
			diff.Removed = append(diff.Removed, diff.Before.implicitLossTerms(diff.After.AccountRights)...)
			diff.Added = append(diff.Added, diff.After.implicitLossTerms(diff.Before.AccountRights)...)
		}

		diff.Widens = grantExceeds(diff.After, diff.Before)
		diff.Narrows = grantExceeds(diff.Before, diff.After)
		if diff.Widens || diff.Narrows || len(diff.Added)+len(diff.Removed) > 0 {
			diffs = append(diffs, diff)
		}
	}

	slices.SortFunc(diffs, func(a, b GrantDiff) int { return cmp.Compare(a.Account, b.Account) })
	return diffs
}

// grantExceeds reports whether g allows something that other does not, now or in the future. A nil grant allows
// nothing. Each grant may be followed by another when it expires, and both chains are compared.
func grantExceeds(g, other *GrantInfo) bool {
	if g == nil || other == nil {
		return g != nil
	}

	// An individual grant exceeds a group grant, because it remains when the user leaves the group.
	escapesGroup := isGroupGrant(other) && !isGroupGrant(g)
	switch {
	case !other.Includes(g.AccountRights) || !other.MaxConnections.Includes(g.MaxConnections) || escapesGroup:
		return true
	// For now, other includes g. Continue with the successor of whichever expires first, or of both if they expire
	// together.
	case expiresLater(g.ExpiresAt, other.ExpiresAt):
		return grantExceeds(g, other.next())
	case expiresLater(other.ExpiresAt, g.ExpiresAt):
		return grantExceeds(g.next(), other)
	}
	return grantExceeds(g.next(), other.next())
}

// next returns the grant that replaces g when it expires, or nil if there is none.
func (g GrantInfo) next() *GrantInfo {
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
		g.GrantedBy = SSOActor
	}
	return &g
}

func isGroupGrant(g *GrantInfo) bool { return g.GrantedBy == SSOActor }

// grantTerms describes g as a list of distinct phrases, such as "allow publish orders.>" and "through a group", so that
// two grants can be compared. It returns nil if g is nil.
func grantTerms(g *GrantInfo) (terms []string) {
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

// expiresLater reports whether the expiry a is later than b. nil means never.
func expiresLater(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

// earlierExpiry returns the earlier of two expiries. nil means never.
func earlierExpiry(a, b *time.Time) *time.Time {
	if expiresLater(a, b) {
		return b
	}
	return a
}

// selectWhere returns the entries of list that keep accepts, or nil.
func selectWhere[T any](list []T, keep func(T) bool) (kept []T) {
	for _, entry := range list {
		if keep(entry) {
			kept = append(kept, entry)
		}
	}
	return kept
}
