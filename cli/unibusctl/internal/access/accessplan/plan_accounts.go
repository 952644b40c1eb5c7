package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/ssorule"
)

// grantKey identifies the grant of one user for one account.
type grantKey struct {
	account bus.AppAccount
	user    bus.Handle
}

// planAccounts plans the users' account grants and default accounts. It must run after the rooms are planned, because a
// user who is in a room cannot have a default account.
func (p *planner) planAccounts() {
	if p.file.Version < accessfile.Version3 {
		return
	}

	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		p.setErrorLocation("accounts", name)
		if _, err := bus.ParseAppAccount(string(name)); err != nil {
			p.addProblem("%v", err)
			continue
		}

		account := p.file.Accounts[name]
		p.checkAccountGroups(name, account)
		for _, username := range slices.Sorted(maps.Keys(account.Users)) {
			p.setErrorLocation("accounts", name, "users", username)
			key := grantKey{name, username}
			p.planGrant(key, account.Users[username], p.currentGrants[key])
		}
	}

	if p.opts.Prune {
		p.pruneGrants()
	}

	for _, username := range slices.Sorted(maps.Keys(p.file.Users)) {
		p.setErrorLocation("users", username, "default_account")
		p.planDefaultAccount(username, p.file.Users[username].DefaultAccount)
	}
}

// checkAccountGroups checks the single sign-on groups that the file grants an account to. Each must be listed in the
// sso section, and the account must be usable if the grant is new.
func (p *planner) checkAccountGroups(name bus.AppAccount, account accessfile.Account) {
	for _, group := range slices.Sorted(maps.Keys(account.Groups)) {
		p.setErrorLocation("accounts", name, "groups", group)
		if p.file.SSO != nil {
			if _, listed := p.file.SSO.Groups[group]; listed {
				if !p.groupHasAccount(group, name) { // the grant is new
					p.checkAccountUsable(name)
				}
				continue
			}
		}

		// Don't add the group automatically, because that would also let its members sign in.
		p.addProblem("account %s grants access to group %.80q, which is missing from sso.groups", name, group)
	}
}

func (s State) groupHasAccount(group string, name bus.AppAccount) bool {
	return slices.ContainsFunc(ssorule.AccountsOf(s.SSO, []string{group}), func(a bus.AccountAccess) bool { return a.Account == name })
}

// checkAccountUsable records a problem if the cluster would reject a new grant for an account. It checks each account
// only once.
func (p *planner) checkAccountUsable(name bus.AppAccount) {
	if p.checkedAccounts[name] {
		return
	}
	p.checkedAccounts[name] = true

	switch account, isDeclared := p.DeclaredAccounts[name]; {
	case p.DeclaredAccounts == nil: // the accounts are unknown
	case !isDeclared:
		p.addProblem("the cluster has no account %s%s", name,
			cmp.Or(accessfile.SuggestName(name, p.DeclaredAccounts), ": an operator must create it first (unibusctl help declare-accounts)"))
	case len(account.MissingOn) > 0:
		p.addProblem("account %s has not reached %s yet: unibusctl cluster apply", name, FormatNameList(account.MissingOn))
	}
}

// checkGrantee checks the user to whom the access file grants an account. It returns true if the grant can be planned
// now, because the user exists or is added by an earlier step. Otherwise it returns false, and adds a problem or a note
// to the plan where one is called for.
func (p *planner) checkGrantee(key grantKey) bool {
	u, exists := p.users[key.user]
	entry, isInFile := p.file.Users[key.user]

	switch {
	// The user isn't meant to have access, so skip the grant silently.
	case entry.Status == bus.Revoked, // the file revokes them
		!exists && p.lacksAccess[key.user]: // their access expired before they joined
	case u.Status == bus.Revoked: // revoked in the cluster, but not in the file
		p.addProblem("account %s lists user %s, who is revoked; to record that, write %s: {status: revoked} under users",
			key.account, key.user, key.user)
	case exists:
		return true
	case p.isGrantedByInvite(key): // the user's invite includes the grant, so no step is needed
	case isInFile || p.keepsOpenInvite[key.user]: // the user has yet to accept an invite
		p.awaitsInvitee = true // the file must be applied again later
		p.addNote("%s gets account %s when you apply the file after they have joined", key.user, key.account)
	default:
		p.addProblem("account %s lists %.40s, who is not a user%s", key.account, key.user, p.suggestUser(key.user))
	}
	return false
}

// planRevokeGrant adds the step that revokes a user's grant for an account.
func (p *planner) planRevokeGrant(key grantKey) {
	userKey := p.users[key.user].SignPub
	p.hasGrant[key] = false
	p.addStep(p.revokePhaseFor(key.user), key.user, fmt.Sprintf("revoke account %s of %s", key.account, key.user),
		bus.Command("unibusctl account revoke %s %s", key.account, key.user),
		func(ctx context.Context, _ admin.Admin) (bus.Change, error) {
			return p.opts.Grants.RevokeAccount(ctx, key.account, userKey.NKey())
		})
	p.recordChange("account "+string(key.account), bus.PlannedChange{Action: bus.PlanRevokeAccount, User: userKey, Account: key.account})
	p.describeTakeBack(key)
}

// pruneGrants plans to revoke the grants that exist for the file's accounts, but that neither the file, a group nor an
// invite gives. It keeps the grants that admins gave to single sign-on users, and lists them in a note.
func (p *planner) pruneGrants() {
	var spared []string
	for _, g := range p.Grants {
		account, isInFile := p.file.Accounts[g.Account]
		_, isListed := account.Users[g.Handle]
		switch {
		case !isInFile || isListed: // the file doesn't manage this account, or it lists the grant
		case p.isPrunable(g):
			p.planRevokeGrant(grantKey{g.Account, g.Handle})
		case g.Delegated, p.Account != "": // the other side controls it: the owners, or for an account file the admins
		case p.users[g.Handle].Kind().UsesSSO() && g.GrantedBy != bus.SSOActor:
			spared = append(spared, fmt.Sprintf("%s (%s)", g.Handle, g.Account))
		}
	}

	if len(spared) > 0 {
		slices.Sort(spared)
		p.addNote("--prune spares the grants that admins have given to these users of single sign-on: %s; to end one: %s",
			FormatNameList(spared), "unibusctl account grant ACCOUNT USER --follow-groups")
	}
}

// isPrunable reports whether Options.Prune may revoke g. It spares all grants of a user of single sign-on: no export lists
// them, and a revoke would also overrule the user's groups. No export lists home users either, even if an admin has taken
// their grant back. Only an account file prunes delegated grants, and it prunes no others.
func (p *planner) isPrunable(g bus.GrantInfo) bool {
	if p.Account != "" {
		return isManagedByOwners(g)
	}

	u := p.users[g.Handle]
	isManagedElsewhere := g.Delegated || u.Kind().HasHome() || u.Kind().UsesSSO() || p.inviteGives(u, g) || isReservedForService(g.Handle)
	return g.GrantedBy != bus.SSOActor && !isManagedElsewhere
}

// planDefaultAccount handles a user's default_account setting in the access file. want is its value. It runs after the
// user's grants were planned.
//
// Removing a default account (want is empty) takes a step, which is added here. Setting one is part of the step that
// grants the account. So for that, this function only explains why it won't happen, if it won't.
func (p *planner) planDefaultAccount(username bus.Handle, want bus.AppAccount) {
	if _, err := bus.ParseAppAccount(string(want)); want != "" && err != nil {
		p.addProblem("default_account of %s: %v", username, err)
		return
	}

	u, exists := p.users[username]
	if !exists || u.Status == bus.Revoked || p.file.Users[username].Status == bus.Revoked {
		return
	}

	_, fileGrantsAccount := p.file.Accounts[want].Users[username]
	switch {
	case want == "" && u.Home != "": // a home user's default account is always their home
	case want == "" && u.DefaultAccount != "": // remove the default account
		description := fmt.Sprintf("remove the default account %s of %s", u.DefaultAccount, username)
		p.addPatchStep(phaseUsers, u, description, "" /* confirmCommand */, bus.UserPatch{NoDefaultAccount: true})
		p.lastStep().subject = subjectDefaultAccount
		p.lastStep().Changes = true // shown as a change (~) in a terminal; piped output keeps the + that scripts expect
	// The file names a default account without granting it to the user. That isn't an error, because an exported file
	// can look like this: revoking a grant leaves the user's default_account in place.
	case want != u.DefaultAccount && !fileGrantsAccount:
		p.addManualFix("%s does not get their default_account %.40s until they are among the users of that account%s", username, want,
			accessfile.SuggestName(want, p.file.Accounts))
	// The file grants the account, but no step makes it the default. That happens when the file's grant has expired.
	case want != u.DefaultAccount && !p.getsDefaultAccount[username]:
		p.addNote("%s does not get the default account %s: their grant has ended", username, want)
	}
}

// checkDefaultAccounts records a problem for each user who would have both rooms and a default account after the plan.
func (p *planner) checkDefaultAccounts() {
	// Report only the conflicts that the file causes. The preview finds those in rooms whose members weren't loaded.
	for _, roomID := range slices.Sorted(maps.Keys(p.roles)) {
		for _, username := range slices.Sorted(maps.Keys(p.roles[roomID])) {
			account := p.users[username].DefaultAccount
			if entry, isInFile := p.file.Users[username]; isInFile && p.file.Version >= accessfile.Version3 {
				account = entry.DefaultAccount
			}

			_, isListed := p.file.Rooms[roomID].Members[username]
			isCausedByFile := isListed || p.getsDefaultAccount[username]
			if account != "" && isCausedByFile && p.rooms[roomID].Status == bus.RoomActive {
				p.setErrorLocation("rooms", roomID, "members", username)
				p.addProblem("%s would be in room %s and have the default account %s, but a user cannot have both", username, roomID, account)
			}
		}
	}
}
