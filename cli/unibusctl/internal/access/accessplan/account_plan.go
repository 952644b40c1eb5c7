package accessplan

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// This file plans an account file, with which the owners of State.Account manage its users. Such a plan never changes a
// user as a whole, or an owner. The cluster enforces that; the planner only avoids steps that would be rejected.

// Services creates the machine users that belong to one application account.
type Services interface {
	CreateService(ctx context.Context, account bus.AppAccount, name bus.Handle, grant bus.GrantChange) (bus.Change, error)
}

// maxConcurrentOwnerSteps is low, because an owner's requests aren't batched, and have a member's rate limit.
const maxConcurrentOwnerSteps = 4

// planAccountFile plans all entries of an account file, and prunes what the owners control.
func (p *planner) planAccountFile() {
	p.peopleBefore = len(p.Grants)

	for _, username := range slices.Sorted(maps.Keys(p.file.Users)) {
		p.setErrorLocation("users", username)
		p.planHomeUser(username, p.file.Users[username])
	}

	entries := p.file.Accounts[p.Account].Users
	for _, username := range slices.Sorted(maps.Keys(entries)) {
		p.setErrorLocation("accounts", p.Account, "users", username)
		p.planTeamGrant(grantKey{p.Account, username}, entries[username])
	}
	if p.opts.Prune {
		p.pruneGrants()
	}

	for _, username := range slices.Sorted(maps.Keys(p.file.Users)) {
		p.setErrorLocation("users", username)
		p.planInvite(username, p.file.Users[username])
	}
	p.planWorkloads()
}

// planHomeUser checks an entry under users. It adds no step, because a new user is created together with their grant.
func (p *planner) planHomeUser(username bus.Handle, want accessfile.User) {
	if _, err := bus.ParseHandle(string(username)); err != nil {
		p.addProblem("%v", err)
		return
	}

	current, exists := p.users[username]
	switch {
	case !exists:
		p.checkNewHomeUser(username, want)
	case current.Status == bus.Revoked:
		p.addProblem("%s is revoked permanently: remove their entries", username)
	case current.Home != p.Account:
		p.addProblem("%s isn't a home user of account %s: list them only under accounts.%[2]s.users", username, p.Account)
	case want.GenerateKey && !current.Machine:
		p.addProblem("%s is a person, and generate_key is only for services", username)
	}
}

// checkNewHomeUser checks the entry of a user who doesn't exist yet. It lets the rest of the plan treat a new service as
// existing.
func (p *planner) checkNewHomeUser(username bus.Handle, want accessfile.User) {
	grant, hasGrant := p.file.Accounts[p.Account].Users[username]
	_, hasExpired, _ := grant.At(username, p.Now) // planGrant reports the entry's mistakes

	switch {
	case !strings.HasPrefix(string(username), string(p.Account)+"-"):
		p.addProblem("there is no user %s, and the name of a new one must begin with %s-", username, p.Account)
	case !hasGrant:
		p.addProblem("%s is new, and needs permissions: list them under accounts.%s.users too", username, p.Account)
	case hasExpired:
		p.lacksAccess[username] = true
		p.addNote("%s is not added: their access has expired", username)
	case want.GenerateKey:
		// The cluster chooses the service's key. Until then, the one from withGeneratedKeys identifies it in this plan.
		key, _ := bus.ParseUserKey(want.Key)
		p.users[username] = bus.UserInfo{SignPub: key, Handle: username, Role: bus.Member, Status: bus.Active, Machine: true, Home: p.Account}
		p.handlesByKey[key] = username
	case grant.Then != nil || grant.MaxConnections != nil:
		p.addProblem("the invite of %s can't include `then` or max_connections: add those after they have joined", username)
	}
}

// isNewService reports whether the plan of an account file creates this user.
func (p *planner) isNewService(username bus.Handle) bool {
	_, existed := p.existingUsers[username]
	return p.Account != "" && !existed && p.users[username].Status == bus.Active
}

// referTo returns what names a user in a request: their key, or the username of a service whose key isn't known yet.
func (p *planner) referTo(username bus.Handle) string {
	if p.isNewService(username) {
		return string(username)
	}
	return p.users[username].SignPub.NKey()
}

// planTeamGrant plans one user's entry under the account, unless only an admin could make the change.
func (p *planner) planTeamGrant(key grantKey, entry accessfile.Grant) {
	current := p.currentGrants[key]
	switch {
	case isOwnerAtAnyTime(current):
		if !entry.GivesOwnership() {
			p.addNote("the entry of %s is skipped, because only an admin can change the access of an owner", key.user)
		}
		return
	case entry.GivesOwnership():
		p.addProblem("%s isn't an owner of account %s, and only an admin can appoint one", key.user, key.account)
		return
	case p.users[key.user].Status == bus.Revoked:
		p.addProblem("%s is revoked permanently: remove their entries", key.user)
		return
	}

	stepCount := len(p.steps)
	p.planGrant(key, entry, current)
	if len(p.steps) == stepCount {
		return
	}

	// Such an entry takes two requests. The first narrows the grant, and the second would be rejected for widening it again.
	if isSetByAdmin := current.Account != "" && !current.Delegated; isSetByAdmin && len(p.lastStep().change.Grants) > 1 && !p.isCallerAdmin() {
		p.addProblem("the entry of %s can't have `then`, because an admin gave them their grant, and hasn't delegated it", key.user)
	}
	if p.isNewService(key.user) {
		p.createServiceInLastStep(key)
	}
}

// isOwnerAtAnyTime reports whether g, or a grant that follows it, makes its user an owner.
func isOwnerAtAnyTime(g bus.GrantInfo) bool {
	for next := g.Afterwards; next != nil; next = next.Afterwards {
		if next.Owner {
			return true
		}
	}
	return g.Owner
}

// keepsDelegated reports whether a request for a grant must ask to delegate it. An admin who applies an account file
// acts for the owners, so what the file gives stays theirs.
func (p *planner) keepsDelegated(key grantKey) bool {
	last := p.lastGrant(key)
	return p.Account != "" && p.isCallerAdmin() && (last.Account == "" || last.Delegated)
}

// createServiceInLastStep turns the last step, which grants the account to a new service, into one that also creates it.
func (p *planner) createServiceInLastStep(key grantKey) {
	step := p.lastStep()
	_, permissions, _ := strings.Cut(step.Description, ": ")
	step.Description = fmt.Sprintf("add service %s to account %s: %s", key.user, key.account, permissions)

	requests := step.change.Grants
	step.Do = func(ctx context.Context, _ admin.Admin) (StepResult, error) {
		done, err := p.opts.Services.CreateService(ctx, key.account, key.user, requests[0])
		if err == nil && len(requests) > 1 {
			done, err = p.opts.Grants.GrantAccount(ctx, key.account, string(key.user), requests[1])
		}
		return StepResult{Change: done}, err
	}
}

// isManagedByOwners reports whether an account file's export lists g, and its pruning may revoke g.
func isManagedByOwners(g bus.GrantInfo) bool {
	return g.Delegated && g.GrantedBy != bus.SSOActor && !isOwnerAtAnyTime(g)
}

// confineInvite makes a new invite one for a home user. The expiry of the user's entry under the account becomes the
// invite's.
func (p *planner) confineInvite(invite *bus.NewInvite) {
	invite.Home = p.Account
	invite.DefaultAccount = p.Account
	invite.Until, _ = accessfile.ParseExpiry(p.file.Accounts[p.Account].Users[invite.Handle].Expires) // planGrant reports the error
}

// homeInviteContradictsFile reports whether an open invite must be withdrawn, because it is unusable, or gives other
// permissions or longer access than the account file.
func (p *planner) homeInviteContradictsFile(invite bus.InviteInfo) bool {
	user, isUser := p.file.Users[invite.Handle]
	grant, hasGrant := p.file.Accounts[p.Account].Users[invite.Handle]
	switch {
	case !isUser && !hasGrant:
		return p.opts.Prune
	case user.GenerateKey, invite.Dead != "", slices.Contains(p.opts.LostSecrets, inviteLabel(invite.Handle)):
		return true
	}

	expiry, _ := accessfile.ParseExpiry(grant.Expires) // planGrant reports the error
	differs := func(granted bus.AccountAccess) bool { return !p.matchesEntry(granted, invite.Handle) }
	return accessfile.ExpiresBefore(expiry, latestAccessEnd(invite)) || slices.ContainsFunc(invite.Accounts, differs)
}

// latestAccessEnd returns when the access of an invite's user ends if they join at the last moment. nil means never.
func latestAccessEnd(invite bus.InviteInfo) *time.Time {
	if invite.Access == 0 {
		return invite.Until
	}
	return new(invite.ExpiresAt.Add(time.Duration(invite.Access) * time.Second))
}

// noteUntestedAccounts adds a note to a passing test that a user can't reach some messages, if they might do so through
// a share with another account. An account file knows nothing about the user's grants there.
func (p *planner) noteUntestedAccounts(t accessfile.Test) {
	mayHaveOtherAccounts := p.users[t.User].Home == "" && p.users[t.User].Handle != ""
	if p.Account != "" && !t.Allowed && mayHaveOtherAccounts && len(p.DeclaredAccounts[p.Account].Shares) > 0 {
		p.addNote("the test %q only covers the grant of %s for account %s, which shares subjects with other accounts", t.Text, t.User, p.Account)
	}
}
