package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
)

// grantKey identifies the grant of one user for one account.
type grantKey struct {
	account bus.AppAccount
	user    bus.Handle
}

// planAccounts plans the grants and default accounts. It must follow the rooms, which exclude a default account.
func (p *planner) planAccounts() {
	if p.file.Version < fullVersion {
		return
	}
	have := map[grantKey]bus.GrantInfo{}
	for _, g := range p.Grants {
		have[grantKey{g.Account, g.Handle}] = g
	}
	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		p.enter("accounts", name)
		if _, err := bus.ParseAppAccount(string(name)); err != nil {
			p.addProblem("%v", err)
			continue
		}
		account := p.file.Accounts[name]
		p.checkAccountGroups(name, account)
		for _, h := range slices.Sorted(maps.Keys(account.Users)) {
			p.enter("accounts", name, "users", h)
			key := grantKey{name, h}
			p.planGrant(key, account.Users[h], have[key])
		}
	}
	if p.opts.Prune {
		p.pruneGrants()
	}
	for _, h := range slices.Sorted(maps.Keys(p.file.Users)) {
		p.enter("users", h, "default_account")
		p.planDefaultAccount(h, p.file.Users[h].DefaultAccount)
	}
}

// checkAccountGroups refuses a group that the section sso lacks. Adding it there would also let its people sign in.
func (p *planner) checkAccountGroups(name bus.AppAccount, account Account) {
	for _, group := range slices.Sorted(maps.Keys(account.Groups)) {
		p.enter("accounts", name, "groups", group)
		if p.file.SSO != nil {
			if _, listed := p.file.SSO.Groups[group]; listed {
				if !p.groupHasAccount(group, name) {
					p.checkAccountUsable(name)
				}
				continue
			}
		}
		p.addProblem("account %s names the group %.80q, which the section sso does not list", name, group)
	}
}

func (s State) groupHasAccount(group string, name bus.AppAccount) bool {
	return slices.ContainsFunc(s.SSO.AccountsOf([]string{group}), func(a bus.AccountAccess) bool { return a.Account == name })
}

// planGrant plans one entry. have is zero if the user lacks the account.
func (p *planner) planGrant(key grantKey, want Grant, have bus.GrantInfo) {
	h := key.user
	rights, rightsErr := want.rights()
	end, endErr := parseExpiry(want.Expires)
	limit, limitErr := want.connectionLimit()
	if err := cmp.Or(rightsErr, endErr, limitErr); err != nil {
		p.addProblem("account %s, user %s: %v", key.account, h, err)
		return
	}
	if !p.canHaveGrant(key) {
		return
	}
	hasOwn := have.Account != "" && have.GrantedBy != bus.SSOActor
	if end != nil && !end.After(p.Now) {
		if hasOwn {
			p.planRevokeGrant(key)
		}
		return
	}
	if end != nil {
		p.recordDateOnlyExpiry(want.Expires)
	}
	becomesDefault := p.file.Users[h].DefaultAccount == key.account && p.users[h].DefaultAccount != key.account
	keepsRights := hasOwn && rights.Includes(have.AccountRights) && !endsBefore(end, have.ExpiresAt) && limit.Includes(have.MaxConnections)
	gainsNothing := hasOwn && have.Includes(rights) && !endsBefore(have.ExpiresAt, end) && have.MaxConnections.Includes(limit)
	if keepsRights && gainsNothing && have.Equal(rights) && !becomesDefault {
		return
	}
	if !gainsNothing && !p.checkHandleOwner(h) {
		return
	}
	if !hasOwn {
		p.checkAccountUsable(key.account)
	}
	if limit != 0 {
		p.checkLevel(stream.Level10, "max_connections of "+string(h))
	}
	stepPhase := phaseMembers
	what := fmt.Sprintf("grant account %s to %s: %s", key.account, h, rights)
	if limit != 0 || have.MaxConnections != 0 {
		what += ", " + limit.String()
	}
	if end != nil {
		what += ", until " + end.Format(time.RFC3339)
	}
	if hasOwn && !keepsRights && !becomesDefault { // the default has to wait until the user has left their rooms
		stepPhase = p.revokePhaseFor(h)
	}
	if becomesDefault {
		what += ", as their default"
		p.newDefaults[h] = true
	}
	change := bus.GrantChange{Rights: &rights, Expires: true, ExpiresAt: end, Default: becomesDefault}
	// An ended grant may have a limit, which must not return. Below level 10 none has, and an older service refuses the field.
	if limit != 0 || have.MaxConnections != 0 || p.Level >= stream.Level10 {
		change.MaxConnections = &limit
	}
	who := p.users[h].SignPub.NKey()
	p.addStep(stepPhase, h, what, bus.Command("unibusctl account grant %s %s", key.account, h),
		func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
			return p.opts.Grants.GrantAccount(ctx, key.account, who, change)
		})
	p.markWidening(!gainsNothing)
}

// checkAccountUsable records a problem if the cluster would refuse a new grant for an account.
func (p *planner) checkAccountUsable(name bus.AppAccount) {
	if p.checkedAccounts[name] {
		return
	}
	p.checkedAccounts[name] = true
	switch account, isDeclared := p.DeclaredAccounts[name]; {
	case !p.checkLevel(stream.Level9, "account "+string(name)), p.DeclaredAccounts == nil:
	case !isDeclared:
		p.addProblem("the cluster has no account %s%s", name,
			cmp.Or(suggestName(name, p.DeclaredAccounts), ": an operator declares it first (unibusctl help declare-accounts)"))
	case len(account.MissingOn) > 0:
		p.addProblem("account %s has not reached %s yet: unibusctl cluster rollout reload --yes", name, formatNameList(account.MissingOn))
	}
}

// endsBefore reports whether the expiry a is earlier than b. nil means never.
func endsBefore(a, b *time.Time) bool { return a != nil && (b == nil || a.Before(*b)) }

// canHaveGrant reports whether the user of an entry exists, or will after the earlier steps.
func (p *planner) canHaveGrant(key grantKey) bool {
	u, exists := p.users[key.user]
	entry, named := p.file.Users[key.user]
	switch {
	case entry.Status == bus.Revoked, !exists && p.noAccess[key.user]:
	case u.Status == bus.Revoked:
		p.addProblem("account %s names %s, who is revoked; to record that, write %s: {status: revoked} under users", key.account, key.user, key.user)
	case exists:
		return true
	case named || p.invited[key.user]:
		p.awaitsInvitee = true
		p.addNote("%s gets account %s when you apply the file after they have joined", key.user, key.account)
	default:
		p.addProblem("account %s names %.40s, who is not a user%s", key.account, key.user, p.suggestUser(key.user))
	}
	return false
}

func (p *planner) planRevokeGrant(key grantKey) {
	who := p.users[key.user].SignPub.NKey()
	p.addStep(p.revokePhaseFor(key.user), key.user, fmt.Sprintf("revoke account %s of %s", key.account, key.user),
		bus.Command("unibusctl account revoke %s %s", key.account, key.user),
		func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
			return p.opts.Grants.RevokeAccount(ctx, key.account, who)
		})
}

// pruneGrants revokes the grants for the file's accounts that neither the file, a group nor an invite gives.
func (p *planner) pruneGrants() {
	for _, g := range p.Grants {
		account, isNamed := p.file.Accounts[g.Account]
		_, isListed := account.Users[g.Handle]
		if isNamed && !isListed && p.isPrunable(g) {
			p.planRevokeGrant(grantKey{g.Account, g.Handle})
		}
	}
}

func (p *planner) isPrunable(g bus.GrantInfo) bool {
	return g.GrantedBy != bus.SSOActor && !p.inviteGives(p.users[g.Handle], g) && !isServiceHandle(g.Handle)
}

// planDefaultAccount removes a default account that the file does not have, and checks one that it has. planGrant sets it.
func (p *planner) planDefaultAccount(h bus.Handle, want bus.AppAccount) {
	u, exists := p.users[h]
	if !exists || u.Status == bus.Revoked || p.file.Users[h].Status == bus.Revoked {
		return
	}
	_, isGranted := p.file.Accounts[want].Users[h]
	switch {
	case want == "" && u.DefaultAccount != "":
		p.addStep(phaseUsers, h, fmt.Sprintf("remove the default account %s of %s", u.DefaultAccount, h), "",
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.PatchUser(ctx, u.SignPub.NKey(), bus.UserPatch{NoDefaultAccount: true})
			})
	case want != u.DefaultAccount && !isGranted: // no refusal: a default outlasts its grant, so an export can have this
		p.addDifference("%s does not get their default_account %.40s until they are among the users of that account", h, want)
	case want != u.DefaultAccount && !p.newDefaults[h]:
		p.addNote("%s does not get the default account %s: their grant has ended", h, want)
	}
}

// checkDefaultAccounts refuses a plan after which a user would have both rooms and a default account.
func (p *planner) checkDefaultAccounts() {
	for _, id := range slices.Sorted(maps.Keys(p.roles)) {
		for _, h := range slices.Sorted(maps.Keys(p.roles[id])) {
			account := p.users[h].DefaultAccount
			if entry, named := p.file.Users[h]; named && p.file.Version >= fullVersion {
				account = entry.DefaultAccount
			}
			_, isListed := p.file.Rooms[id].Members[h]
			isByFile := isListed || p.newDefaults[h]
			if account != "" && isByFile && p.rooms[id].Status == bus.RoomActive {
				p.enter("rooms", id, "members", h)
				p.addProblem("%s would be in room %s and have the default account %s, but a user cannot have both", h, id, account)
			}
		}
	}
}

func sortedAccounts(list []bus.AccountAccess) []bus.AccountAccess {
	return slices.SortedFunc(slices.Values(list), func(a, b bus.AccountAccess) int { return cmp.Compare(a.Account, b.Account) })
}
