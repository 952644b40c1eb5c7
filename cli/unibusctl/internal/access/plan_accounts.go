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

// planAccounts plans the grants and default accounts. It must run after the rooms are planned, because a user who is in a room
// cannot have a default account.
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

// checkAccountGroups refuses a group that the section sso lacks. The group is not added automatically,
// because that would also let its people sign in.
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
		p.addProblem("account %s grants access to group %.80q, which is missing from sso.groups", name, group)
	}
}

func (s State) groupHasAccount(group string, name bus.AppAccount) bool {
	return slices.ContainsFunc(s.SSO.AccountsOf([]string{group}), func(a bus.AccountAccess) bool { return a.Account == name })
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
			cmp.Or(suggestName(name, p.DeclaredAccounts), ": an operator must create it first (unibusctl help declare-accounts)"))
	case len(account.MissingOn) > 0:
		p.addProblem("account %s has not reached %s yet: unibusctl cluster apply", name, formatNameList(account.MissingOn))
	}
}

// endsBefore reports whether the expiry a is earlier than b. nil means never.
func endsBefore(a, b *time.Time) bool { return a != nil && (b == nil || a.Before(*b)) }

// endsBy reports whether an expiry is at t or before it. nil means never.
func endsBy(expiry *time.Time, t time.Time) bool { return expiry != nil && !expiry.After(t) }

func isSameTime(a, b *time.Time) bool { return !endsBefore(a, b) && !endsBefore(b, a) }

// canHaveGrant reports whether the user of an entry exists, or will after the earlier steps.
func (p *planner) canHaveGrant(key grantKey) bool {
	u, exists := p.users[key.user]
	entry, named := p.file.Users[key.user]
	switch {
	case entry.Status == bus.Revoked, !exists && p.noAccess[key.user]:
	case u.Status == bus.Revoked:
		p.addProblem("account %s lists user %s, who is revoked; to record that, write %s: {status: revoked} under users", key.account, key.user, key.user)
	case exists:
		return true
	case p.isGrantedByInvite(key):
	case named || p.invited[key.user]:
		p.awaitsInvitee = true
		p.addNote("%s gets account %s when you apply the file after they have joined", key.user, key.account)
	default:
		p.addProblem("account %s lists %.40s, who is not a user%s", key.account, key.user, p.suggestUser(key.user))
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
	p.predictFor(key.user, "account "+string(key.account), func(u *holdings) { u.removeGrant(key.account) })
}

// pruneGrants revokes the grants for the file's accounts that neither the file, a group nor an invite gives.
func (p *planner) pruneGrants() {
	var spared []string
	for _, g := range p.Grants {
		account, isNamed := p.file.Accounts[g.Account]
		_, isListed := account.Users[g.Handle]
		switch {
		case !isNamed || isListed:
		case p.isPrunable(g):
			p.planRevokeGrant(grantKey{g.Account, g.Handle})
		case p.users[g.Handle].Kind().UsesSSO() && g.GrantedBy != bus.SSOActor:
			spared = append(spared, fmt.Sprintf("%s (%s)", g.Handle, g.Account))
		}
	}
	if len(spared) > 0 {
		slices.Sort(spared)
		p.addNote("--prune spares the grants that admins have given to these users of single sign-on: %s; to end one: %s",
			formatNameList(spared), "unibusctl account grant ACCOUNT USER --follow-groups")
	}
}

// isPrunable reports whether Options.Prune may revoke g. It spares all grants of a user of single sign-on: no export lists
// them, and a revoke would also overrule the user's groups.
func (p *planner) isPrunable(g bus.GrantInfo) bool {
	u := p.users[g.Handle]
	isManagedElsewhere := u.Kind().UsesSSO() || p.inviteGives(u, g) || isServiceHandle(g.Handle)
	return g.GrantedBy != bus.SSOActor && !isManagedElsewhere
}

// planDefaultAccount plans to remove the user's default account if the file gives none, and otherwise checks the account that
// the file gives. Setting a default account is left to planGrant.
func (p *planner) planDefaultAccount(h bus.Handle, want bus.AppAccount) {
	if _, err := bus.ParseAppAccount(string(want)); want != "" && err != nil {
		p.addProblem("default_account of %s: %v", h, err)
		return
	}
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
		p.lastStep().Changes = true // a terminal shows ~, and a pipe keeps its +
		p.predictFor(h, subjectDefault, func(u *holdings) { u.setDefaultAccount("") })
	case want != u.DefaultAccount && !isGranted: // not an error: a default account outlasts its grant, so exports can have this
		p.addDifference("%s does not get their default_account %.40s until they are among the users of that account%s", h, want,
			suggestName(want, p.file.Accounts))
	case want != u.DefaultAccount && !p.newDefaults[h]:
		p.addNote("%s does not get the default account %s: their grant has ended", h, want)
	}
}

// checkDefaultAccounts refuses a plan after which a user would have both rooms and a default account.
func (p *planner) checkDefaultAccounts() {
	for _, h := range slices.Sorted(maps.Keys(p.newDefaults)) {
		if rooms := p.OtherRooms[h]; len(rooms) > 0 {
			p.enter("users", h, "default_account")
			p.addProblem("%s is in room %s and would have the default account %s, but a user cannot have both", h, rooms[0],
				p.file.Users[h].DefaultAccount)
		}
	}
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
