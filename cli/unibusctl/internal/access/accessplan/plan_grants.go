package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file plans the entry of one user for one application account.

// ownNextGrant returns the chain of grants that take over, one after another, when g expires, or nil. It cuts the chain
// before the first grant that comes from a single sign-on group, because such a grant is not part of the user's entry
// in the access file.
func ownNextGrant(g bus.GrantInfo) *bus.NextGrant {
	if g.Afterwards == nil || g.Afterwards.ByGroup {
		return nil
	}
	next := *g.Afterwards
	next.Afterwards = ownNextGrant(bus.GrantInfo{Afterwards: next.Afterwards})
	return &next
}

// keepInboxPrefixes copies the private inbox prefixes of a user's current grant into want, the grant from the file, and
// into the grant that takes over when want expires. The file can ask for a private inbox but cannot state its prefix,
// and an existing prefix must stay even if the user is renamed.
func keepInboxPrefixes(want *bus.GrantInfo, current bus.GrantInfo) {
	if current.GrantedBy == bus.SSOActor {
		return // not the user's own grant
	}

	nextInbox := ""
	if next := ownNextGrant(current); next != nil {
		nextInbox = next.Inbox
	}

	// For each of the two grants that has a private inbox, prefer the prefix of its current counterpart, then that of
	// the other current grant, and only then the newly derived one.
	if want.Inbox != "" {
		want.Inbox = cmp.Or(current.Inbox, nextInbox, want.Inbox)
	}
	if next := want.Afterwards; next != nil && next.Inbox != "" {
		next.Inbox = cmp.Or(nextInbox, current.Inbox, next.Inbox)
	}
}

// isSameGrant reports whether a user's current grant already matches want, the grant from the file, so that no step is
// needed.
func isSameGrant(current, want bus.GrantInfo) bool {
	hasSamePermissions := current.Equal(want.AccountRights)

	// Limited marks a grant from a single sign-on group that an admin has narrowed for this user. The cluster may
	// express its permissions with other patterns than the file does, so compare what they allow.
	if current.Limited {
		hasSamePermissions = natsperm.Includes(current.AccountRights, want.AccountRights) && natsperm.Includes(want.AccountRights, current.AccountRights)
	}

	// A grant that comes purely from a group doesn't match an entry for the user. The grants that take over at expiry
	// must match too.
	isSetForUser := current.GrantedBy != bus.SSOActor || current.Limited
	return isSetForUser && hasSamePermissions && current.MaxConnections == want.MaxConnections && accessfile.IsSameTime(current.ExpiresAt, want.ExpiresAt) &&
		isSameNextGrant(ownNextGrant(current), want.Afterwards)
}

func isSameNextGrant(a, b *bus.NextGrant) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Equal(b.AccountRights) && a.MaxConnections == b.MaxConnections && accessfile.IsSameTime(a.ExpiresAt, b.ExpiresAt) &&
		isSameNextGrant(a.Afterwards, b.Afterwards)
}

// planGrant plans the step that makes a user's grant for an application account match its entry in the access file,
// unless it matches already. key names the user and the account. current is the user's existing grant, or zero.
func (p *planner) planGrant(key grantKey, entry accessfile.Grant, current bus.GrantInfo) {
	username := key.user
	want, hasExpired, err := entry.At(username, p.Now)
	if err != nil {
		p.addProblem("account %s, user %s: %v", key.account, username, err)
		return
	}
	if !p.checkGrantee(key) {
		return
	}

	// An expired entry gives no grant, so revoke the user's own. A grant from a single sign-on group (GrantedBy is
	// SSOActor) isn't governed by this entry, so it stays.
	hasOwnGrant := current.Account != "" && current.GrantedBy != bus.SSOActor
	if hasExpired {
		if hasOwnGrant {
			p.planRevokeGrant(key)
		}
		return
	}
	if want.ExpiresAt != nil {
		p.noteIfExpiryLacksTime(entry.Expires) // a bare date is easily misread, so the plan explains it
	}

	// A limited grant only narrows what the user's single sign-on groups give. If the file narrows those groups, the
	// grant may no longer provide everything in the user's entry.
	groupsGiveNow, isGivenNow := groupPermissions(p.SSO, p.users[username], key.account)
	groupsWillGive, willBeGiven := groupPermissions(p.plannedSSO, p.users[username], key.account)
	groupsChange := isGivenNow != willBeGiven || !groupsGiveNow.Equal(groupsWillGive)
	outgrowsGroups := current.Limited && groupsChange && (!willBeGiven || !natsperm.Includes(groupsWillGive, want.AccountRights))

	// Stop if there is nothing to change.
	becomesDefault := p.file.Users[username].DefaultAccount == key.account && p.users[username].DefaultAccount != key.account
	keepInboxPrefixes(&want, current) // the file can't state them, so they are no difference
	if isSameGrant(current, want) && !becomesDefault && !outgrowsGroups {
		return
	}

	// Describe want as the cluster will report it. An entry that only narrows a group's grant shows up as that group's
	// grant, with Limited set.
	want.Account = key.account
	if p.onlyLimitsGroupGrant(username, current, want) {
		want.GrantedBy = bus.SSOActor
		want.Limited = true
	}

	// The entry must name a direction that it opens, but the cluster stores the permissions without that pattern.
	p.checkGrantIsNamed(key, current, want)
	want.AccountRights = want.WithImplicitAllowAll()
	if next := want.Afterwards; next != nil {
		next.AccountRights = next.WithImplicitAllowAll()
	}

	// Compare the two grants, to decide when the step runs. Once want expires, any grant from a group applies again.
	diff := p.diffGrant(current, withGroupFallback(want, current))

	// Before widening access, make sure that the username belongs to the person whom the file means.
	if diff.Widens && !p.verifyUserIdentity(username) {
		return
	}

	// Record a problem if the cluster can't use the account, or can't store the grant.
	if !hasOwnGrant {
		p.checkAccountUsable(key.account)
	}
	p.checkSuccessor(key, want)

	// Choose when the step runs. A step that narrows access runs early, with the revocations. But a step that sets the
	// default account must wait until the user has left their rooms.
	stepPhase := phaseMembers
	if isSetForUser := hasOwnGrant || want.Limited; isSetForUser && diff.Narrows && !becomesDefault {
		stepPhase = p.revokePhaseFor(username)
	}
	if becomesDefault {
		p.getsDefaultAccount[username] = true
	}

	p.hasGrant[key] = true
	p.addGrantStep(stepPhase, key, current, want, becomesDefault)
	p.setLastStepWidens(diff.Widens)
	p.lastStep().precedesGroupChange = groupsChange && !becomesDefault
}

// withGroupFallback models what a user has after their own grant expires. Grants form a chain: Afterwards is the grant
// that takes over at expiry. It returns want, the grant from the file, with the grant of the user's single sign-on
// groups added to the end of its chain, if that chain expires. The group's grant is taken from current, the user's
// existing grant.
func withGroupFallback(want, current bus.GrantInfo) bus.GrantInfo {
	// Find the group's grant: either further down current's chain, or current itself.
	groupGrant := current.Afterwards
	for groupGrant != nil && !groupGrant.ByGroup {
		groupGrant = groupGrant.Afterwards
	}
	if groupGrant == nil && current.GrantedBy == bus.SSOActor {
		groupGrant = &bus.NextGrant{AccountRights: current.AccountRights, MaxConnections: current.MaxConnections, ByGroup: true}
	}

	// A grant from the file has at most one successor.
	switch {
	case want.ExpiresAt == nil: // never expires
	case want.Afterwards == nil:
		want.Afterwards = groupGrant
	case want.Afterwards.ExpiresAt != nil:
		want.Afterwards = new(*want.Afterwards) // copy before modifying
		want.Afterwards.Afterwards = groupGrant
	}
	return want
}

// diffGrant compares a user's current grant for an account, which may be zero, with the wanted one.
func (p *planner) diffGrant(current, want bus.GrantInfo) bus.GrantDiff {
	var before []bus.GrantInfo
	if current.Account != "" {
		before = []bus.GrantInfo{current}
	}
	if diffs := p.diffGrants(before, []bus.GrantInfo{want}); len(diffs) > 0 {
		return diffs[0]
	}
	return bus.GrantDiff{}
}

// diffGrants returns an entry for each account whose grant differs between two lists.
func (p *planner) diffGrants(before, after []bus.GrantInfo) []bus.GrantDiff {
	return impact.ConsequencesOf(bus.UserAccess{Grants: before}, bus.UserAccess{Grants: after}, p.Now).Grants
}

// onlyLimitsGroupGrant predicts how the cluster will store want, a user's grant from the access file. It returns true
// if want becomes a mere limit on what the user's single sign-on groups give, so that the access still ends when the
// user leaves the group. It returns false if want becomes an independent grant.
//
// For example, if a group gives full access and want is read-only, that is a limit. current is the user's existing
// grant.
func (p *planner) onlyLimitsGroupGrant(username bus.Handle, current, want bus.GrantInfo) bool {
	// Look up what the groups give, under the current and the planned single sign-on settings.
	groupsGiveNow, _ := groupPermissions(p.SSO, p.users[username], want.Account)
	groupsWillGive, willBeGiven := groupPermissions(p.plannedSSO, p.users[username], want.Account)

	// A limit must stay within what the groups give, at both times.
	isWithinGroupGrant := willBeGiven && natsperm.Includes(groupsGiveNow, want.AccountRights) && natsperm.Includes(groupsWillGive, want.AccountRights)

	// It must also take something away: some permissions, or else connections, which groups never limit.
	isNarrower := !natsperm.Includes(want.AccountRights, groupsWillGive) || want.MaxConnections != 0

	// An expiry asks for an independent grant.
	hasNoExpiry := want.ExpiresAt == nil && current.ExpiresAt == nil

	return current.GrantedBy == bus.SSOActor && // the user has the account through a group now
		isWithinGroupGrant && isNarrower && hasNoExpiry
}

// checkSuccessor records a problem unless the "then" grant (want.Afterwards, which takes over when want expires) drops
// at least one of want's permissions or lowers its connection limit.
func (p *planner) checkSuccessor(key grantKey, want bus.GrantInfo) {
	next := want.Afterwards
	if next == nil {
		return
	}
	if natsperm.Includes(next.AccountRights, want.AccountRights) && next.MaxConnections.Includes(want.MaxConnections) {
		p.addProblem("account %s, user %s: the `then` grant must drop at least one permission of the grant that it follows", key.account, key.user)
	}
}

// confirmGrantCommand returns the command that an admin can run if some nodes don't confirm the step that sets want. It
// names the whole grant, so that it can't bring a temporary one back after its expiry.
func confirmGrantCommand(key grantKey, want bus.GrantInfo) string {
	if want.Limited { // naming permissions would give an independent grant to a user who has since left their group
		return bus.Command("unibusctl account grant %s %s", key.account, key.user)
	}

	flags := change.GrantFlags(record.AccountGrant{AccountAccess: want.AccountAccess, ExpiresAt: want.ExpiresAt, MaxConnections: want.MaxConnections})
	return bus.Command("unibusctl account grant %s %s %s", key.account, key.user, flags)
}

// addGrantStep adds the step that changes a user's grant for an account from current (zero if there is none) to want.
// If becomesDefault is set, the step also makes the account the user's default.
func (p *planner) addGrantStep(stepPhase phase, key grantKey, current, want bus.GrantInfo, becomesDefault bool) {
	description := fmt.Sprintf("grant account %s to %s: %s", key.account, key.user, want.AccountRights)
	if want.MaxConnections != 0 || current.MaxConnections != 0 {
		description += ", " + want.MaxConnections.String()
	}
	if want.ExpiresAt != nil {
		description += ", until " + want.ExpiresAt.Format(time.RFC3339)
	}

	// Build the API request. With Expires set, it replaces the expiry with ExpiresAt, where nil means never. But
	// setting any expiry, even "never", makes a grant independent of single sign-on groups. So leave it unset if want
	// only limits a group's grant (Limited).
	request := record.GrantExactly(want.AccountRights)
	request.Expires = !want.Limited
	request.ExpiresAt = want.ExpiresAt
	request.Default = becomesDefault
	request.Delegate = p.keepsDelegated(key)

	// Send the connection limit even if it is 0 (none), or the limit of an ended grant would apply again.
	request.MaxConnections = new(want.MaxConnections)

	// Normally the step sends just that request.
	requests := []bus.GrantChange{request}

	// If want has a successor, a grant that takes over when want expires, it sends two instead. The first sets the
	// successor as the user's grant. The second puts want on top of it, as a temporary exception.
	if successor := want.Afterwards; successor != nil {
		description += ", then " + successor.String()
		request.Temporary = true
		first := record.GrantExactly(successor.AccountRights)
		first.Expires = true
		first.Delegate = request.Delegate
		first.ExpiresAt = successor.ExpiresAt
		first.MaxConnections = &successor.MaxConnections
		requests = []bus.GrantChange{first, request}
	}
	if becomesDefault {
		description += ", as their default"
	}

	userKey := p.users[key.user].SignPub
	p.addStep(stepPhase, key.user, description, confirmGrantCommand(key, want),
		func(ctx context.Context, _ admin.Admin) (done bus.Change, err error) {
			for _, r := range requests {
				done, err = p.opts.Grants.GrantAccount(ctx, key.account, userKey.NKey(), r)
				if err != nil {
					return done, err
				}
			}
			return done, nil
		})
	p.recordChange("account "+string(key.account), bus.PlannedChange{Action: bus.PlanGrantAccount, User: userKey, Account: key.account, Grants: requests})
	if p.Account != "" {
		p.lastStep().wantedGrant = new(want)
	}
	if !request.Delegate {
		p.describeTakeBack(key)
	}

	// This phase runs many steps at once, which suits memberships but is too many for grants. Steps with the same
	// ConflictKey run one at a time, so spread the grants over a few keys.
	if stepPhase == phaseMembers {
		p.lastStep().ConflictKey = p.grantConflictKey(key.user)
	}
	if current.Account != "" { // the user already has a grant, so the step is shown as a change
		p.lastStep().Changes = true
		p.lastStep().summary = fmt.Sprintf("change the grant of %s for account %s", key.user, key.account)
	}
}

// grantConflictKey returns the Step.ConflictKey for a step that changes a user's grant. Steps with the same key run one
// at a time, so assigning the users in turn to maxConcurrentUserSteps keys limits how many grants run at once. The
// phase's own limit is too high for them, because it is meant for memberships.
func (p *planner) grantConflictKey(username bus.Handle) string {
	if p.grantBuckets == nil {
		p.grantBuckets = map[bus.Handle]int{}
	}

	bucket, isKnown := p.grantBuckets[username]
	if !isKnown {
		bucket = len(p.grantBuckets) % maxConcurrentUserSteps
		p.grantBuckets[username] = bucket
	}
	return fmt.Sprint("grants ", bucket)
}
