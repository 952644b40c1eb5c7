package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
)

// This file plans the entry of one user for one application account.

// terms returns the grant that the entry gives the user h at now, without its account and its user. hasEnded is set if the entry has
// expired, and so gives no grant.
func (g Grant) terms(h bus.Handle, now time.Time) (want bus.GrantInfo, hasEnded bool, err error) {
	var rightsErr, endErr, limitErr error
	want.AccountRights, rightsErr = g.rightsFor(h)
	want.ExpiresAt, endErr = parseExpiry(g.Expires)
	want.MaxConnections, limitErr = g.connectionLimit()
	hasEnded = endsBy(want.ExpiresAt, now)
	if err := cmp.Or(rightsErr, endErr, limitErr); err != nil || g.Then == nil {
		return want, hasEnded, err
	}
	next, nextHasEnded, err := g.Then.grant().terms(h, now)
	switch {
	case err != nil:
		return want, false, fmt.Errorf("then: %w", err)
	case !endsBefore(want.ExpiresAt, next.ExpiresAt):
		return want, false, errors.New("`then` requires `expires`, which sets when the user switches to the second grant. The second " +
			"grant must expire later than the first")
	case hasEnded:
		return next, nextHasEnded, nil
	}
	want.Afterwards = &bus.NextGrant{AccountRights: next.AccountRights, MaxConnections: next.MaxConnections, ExpiresAt: next.ExpiresAt}
	return want, false, nil
}

// ownAfterwards returns the grants that follow g at its expiry, or nil. Those that come from a group do not count, because they are
// not part of the user's entry.
func ownAfterwards(g bus.GrantInfo) *bus.NextGrant {
	if g.Afterwards == nil || g.Afterwards.ByGroup {
		return nil
	}
	next := *g.Afterwards
	next.Afterwards = ownAfterwards(bus.GrantInfo{Afterwards: next.Afterwards})
	return &next
}

// keepInboxes gives want the private inboxes that have has. An entry cannot state their prefix, which stays after a rename.
func keepInboxes(want *bus.GrantInfo, have bus.GrantInfo) {
	if have.GrantedBy == bus.SSOActor {
		return
	}
	later := ""
	if next := ownAfterwards(have); next != nil {
		later = next.Inbox
	}
	if want.Inbox != "" {
		want.Inbox = cmp.Or(have.Inbox, later, want.Inbox)
	}
	if next := want.Afterwards; next != nil && next.Inbox != "" {
		next.Inbox = cmp.Or(later, have.Inbox, next.Inbox)
	}
}

// isSameGrant reports whether the user's present grant, have, already matches the entry's grant, want, so that no step is needed.
func isSameGrant(have, want bus.GrantInfo) bool {
	hasSameRights := have.Equal(want.AccountRights)
	if have.Limited { // the cluster may describe the same rights as the group's grant does
		hasSameRights = have.Includes(want.AccountRights) && want.Includes(have.AccountRights)
	}
	isStated := have.GrantedBy != bus.SSOActor || have.Limited
	return isStated && hasSameRights && have.MaxConnections == want.MaxConnections && isSameTime(have.ExpiresAt, want.ExpiresAt) &&
		isSameNextGrant(ownAfterwards(have), want.Afterwards)
}

func isSameNextGrant(a, b *bus.NextGrant) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Equal(b.AccountRights) && a.MaxConnections == b.MaxConnections && isSameTime(a.ExpiresAt, b.ExpiresAt) &&
		isSameNextGrant(a.Afterwards, b.Afterwards)
}

// planGrant plans one entry. have is zero if the user lacks the account.
func (p *planner) planGrant(key grantKey, entry Grant, have bus.GrantInfo) {
	h := key.user
	want, hasEnded, err := entry.terms(h, p.Now)
	if err != nil {
		p.addProblem("account %s, user %s: %v", key.account, h, err)
		return
	}
	if !p.canHaveGrant(key) {
		return
	}
	hasOwn := have.Account != "" && have.GrantedBy != bus.SSOActor
	if hasEnded {
		if hasOwn {
			p.planRevokeGrant(key)
		}
		return
	}
	if want.ExpiresAt != nil {
		p.recordDateOnlyExpiry(entry.Expires)
	}
	becomesDefault := p.file.Users[h].DefaultAccount == key.account && p.users[h].DefaultAccount != key.account
	keepInboxes(&want, have)
	if isSameGrant(have, want) && !becomesDefault {
		return
	}
	want.Account = key.account
	if p.onlyLimitsGroup(h, have, want) {
		want.GrantedBy = bus.SSOActor
		want.Limited = true
	}
	edit := func(u *holdings) {
		u.setGrant(withGroupAfterwards(want, have))
		if becomesDefault {
			u.User.DefaultAccount = key.account
		}
		u.setDefaultAccount(u.User.DefaultAccount)
	}
	diff := p.grantDiff(h, key.account, edit)
	if diff.Widens && !p.checkHandleOwner(h) {
		return
	}
	if !hasOwn {
		p.checkAccountUsable(key.account)
	}
	p.checkGrantTerms(key, want)
	stepPhase := phaseMembers
	// A step that sets the default account must wait until the user has left their rooms.
	if isStated := hasOwn || want.Limited; isStated && diff.Narrows && !becomesDefault {
		stepPhase = p.revokePhaseFor(h)
	}
	if becomesDefault {
		p.newDefaults[h] = true
	}
	p.addGrantStep(stepPhase, key, have, want, becomesDefault)
	p.predictFor(h, "account "+string(key.account), edit)
	p.markWidening(diff.Widens)
	p.markGrantGift(have, want, diff.Widens)
}

// withGroupAfterwards adds to want the grant that the user's groups give once want has expired. It learns that
// grant from the user's present grant, have.
func withGroupAfterwards(want, have bus.GrantInfo) bus.GrantInfo {
	group := have.Afterwards
	for group != nil && !group.ByGroup {
		group = group.Afterwards
	}
	if group == nil && have.GrantedBy == bus.SSOActor {
		group = &bus.NextGrant{AccountRights: have.AccountRights, MaxConnections: have.MaxConnections, ByGroup: true}
	}
	switch {
	case want.ExpiresAt == nil:
	case want.Afterwards == nil:
		want.Afterwards = group
	case want.Afterwards.ExpiresAt != nil:
		want.Afterwards = new(*want.Afterwards)
		want.Afterwards.Afterwards = group
	}
	return want
}

// grantDiff returns what edit does to the grant of user h for an account.
func (p *planner) grantDiff(h bus.Handle, account bus.AppAccount, edit func(*holdings)) bus.GrantDiff {
	for _, d := range p.consequencesOf(h, edit).Grants {
		if d.Account == account {
			return d
		}
	}
	return bus.GrantDiff{}
}

// onlyLimitsGroup reports whether want, the entry of user h, only narrows the grant that the user's groups give
// both before and after the plan. The user's access to the account then still ends when they leave the group. Any
// other entry gives the user a grant of their own.
func (p *planner) onlyLimitsGroup(h bus.Handle, have, want bus.GrantInfo) bool {
	before, _ := groupRights(p.SSO, p.users[h], want.Account)
	after, isGiven := groupRights(p.plannedSSO, p.users[h], want.Account)
	isWithin := isGiven && before.Includes(want.AccountRights) && after.Includes(want.AccountRights)
	takesSomething := !want.Includes(after) || want.MaxConnections != 0
	hasNoTerm := want.ExpiresAt == nil && have.ExpiresAt == nil // with an expiry, the user would get a grant of their own
	return p.Level >= stream.Level10 && have.GrantedBy == bus.SSOActor && isWithin && takesSomething && hasNoTerm
}

// checkGrantTerms records a problem if the cluster would not store want as it is.
func (p *planner) checkGrantTerms(key grantKey, want bus.GrantInfo) {
	p.checkRightsLevel(want.AccountRights, string(key.user))
	if want.MaxConnections != 0 {
		p.checkLevel(stream.Level10, "max_connections of "+string(key.user))
	}
	next := want.Afterwards
	if next == nil {
		return
	}
	if p.checkLevel(stream.Level10, "then in the grant of "+string(key.user)) {
		p.checkRightsLevel(next.AccountRights, string(key.user))
	}
	if next.Includes(want.AccountRights) && next.MaxConnections.Includes(want.MaxConnections) {
		p.addProblem("account %s, user %s: the `then` grant must drop at least one permission of the grant that it follows", key.account, key.user)
	}
}

// checkRightsLevel records a problem unless the cluster can store the rights of a holder, such as "group ops".
func (p *planner) checkRightsLevel(rights bus.AccountRights, holder string) {
	switch {
	case rights.HasReadStreamPreset():
		p.checkLevel(stream.Level12, "read-only access or the read-stream preset in the grant of "+holder)
	case rights.IsExtended():
		p.checkLevel(stream.Level10, "a preset, responses, a private inbox, a queue group or {handle} in the grant of "+holder)
	}
}

func (p *planner) addGrantStep(stepPhase phase, key grantKey, have, want bus.GrantInfo, becomesDefault bool) {
	what := fmt.Sprintf("grant account %s to %s: %s", key.account, key.user, want.AccountRights)
	if want.MaxConnections != 0 || have.MaxConnections != 0 {
		what += ", " + want.MaxConnections.String()
	}
	if want.ExpiresAt != nil {
		what += ", until " + want.ExpiresAt.Format(time.RFC3339)
	}
	change := bus.GrantChange{Rights: &want.AccountRights, Expires: !want.Limited, ExpiresAt: want.ExpiresAt, Default: becomesDefault}
	// Send the limit even if it is 0, or the limit of an ended grant would apply again. Below level 10 no grant has a limit, and an
	// older service refuses the field.
	if want.MaxConnections != 0 || have.MaxConnections != 0 || p.Level >= stream.Level10 {
		change.MaxConnections = &want.MaxConnections
	}
	changes := []bus.GrantChange{change}
	if next := want.Afterwards; next != nil { // set the later grant first, and then the present one as a temporary exception
		what += ", then " + next.String()
		change.Temporary = true
		change.MaxConnections = &want.MaxConnections
		changes = []bus.GrantChange{
			{Rights: &next.AccountRights, Expires: true, ExpiresAt: next.ExpiresAt, MaxConnections: &next.MaxConnections}, change,
		}
	}
	if becomesDefault {
		what += ", as their default"
	}
	who := p.users[key.user].SignPub.NKey()
	p.addStep(stepPhase, key.user, what, bus.Command("unibusctl account grant %s %s", key.account, key.user),
		func(ctx context.Context, _ admin.Admin) (done bus.Change, err error) {
			for _, c := range changes {
				if done, err = p.opts.Grants.GrantAccount(ctx, key.account, who, c); err != nil {
					break
				}
			}
			return done, err
		})
	if stepPhase == phaseMembers {
		p.lastStep().ConflictKey = p.grantConflictKey(key.user)
	}
	if have.Account != "" {
		p.lastStep().Changes = true
		p.setHeadline("change the grant of %s for account %s", key.user, key.account)
	}
}

// grantConflictKey returns one of maxConcurrentUserSteps values for Step.ConflictKey, the same for all grants of user h.
// Grants share their phase with memberships, of which more may run at once.
func (p *planner) grantConflictKey(h bus.Handle) string {
	if p.grantGroups == nil {
		p.grantGroups = map[bus.Handle]int{}
	}
	group, isKnown := p.grantGroups[h]
	if !isKnown {
		group = len(p.grantGroups) % maxConcurrentUserSteps
		p.grantGroups[h] = group
	}
	return fmt.Sprint("grants ", group)
}

// markGrantGift records how long the additional access lasts that the last step gives by turning have into want.
func (p *planner) markGrantGift(have, want bus.GrantInfo, widens bool) {
	next := want.Afterwards
	switch {
	case next == nil && !widens:
	case next == nil, isSameNextGrant(ownAfterwards(have), next) && have.Includes(next.AccountRights):
		p.markGift("", want.ExpiresAt)
	default:
		p.markGift("", next.ExpiresAt)
	}
}
