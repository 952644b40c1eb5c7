package accessplan

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/internal/control/natsperm"
)

// runFileTests checks the tests of the file against the planned state.
func (p *planner) runFileTests() {
	for _, t := range p.file.Tests {
		if t.Account != "" {
			p.runAccountTest(t)
			p.noteUntestedAccounts(t)
		} else {
			p.runRoomTest(t)
		}
	}
}

// runRoomTest checks a test about a room against the role and topic permissions that the user has once the file is
// applied. It records a problem if the test fails.
func (p *planner) runRoomTest(t accessfile.Test) {
	_, exists := p.rooms[t.Room]
	_, isInFile := p.file.Rooms[t.Room]
	hasRoom := exists || isInFile
	if !hasRoom || !p.knowsUser(t.User) {
		p.addTestProblem(t, "names a user or a room that does not exist"+cmp.Or(p.suggestRoom(t.Room), p.suggestUser(t.User)))
		return
	}

	role := p.roles[t.Room][t.User]
	roleAllows := role.Rank() > 0 && !p.isLockedOut(t.User) // a non-member has rank 0
	if t.Publish {
		roleAllows = roleAllows && role.MayPublish()
	}
	if isAllowed := roleAllows && p.allowsTopic(t); isAllowed != t.Allowed {
		p.addTestProblem(t, "fails")
	}
}

// runAccountTest checks a test about an application account against the permissions that the user has once the file is
// applied. It decides as "acl can-i" does, and records a problem if the test fails.
func (p *planner) runAccountTest(t accessfile.Test) {
	if !p.knowsAccount(t.Account) || !p.knowsUser(t.User) {
		p.addTestProblem(t, "names a user or an account that does not exist"+
			cmp.Or(accessfile.SuggestName(t.Account, p.DeclaredAccounts), p.suggestUser(t.User)))
		return
	}
	if warning := grantcheck.ForeignWildcardWarning(t.Subject); warning != "" {
		p.addNote("WARNING: the test %q: %s", t.Text, warning)
	}
	if t.Verb != "" { // a test with read, write or delete
		p.runQuestionTest(t)
		return
	}

	permissions, hasGrant := p.plannedPermissions(t.Account, t.User)
	if !hasGrant || p.isLockedOut(t.User) {
		if t.Allowed {
			p.addTestProblem(t, fmt.Sprintf("fails: %s would have no access to account %s", t.User, t.Account))
		}
		return
	}

	decision := natsperm.DecideIn(natsperm.ForCredential(permissions), p.DeclaredAccounts[t.Account],
		bus.SubjectUse{Publish: t.Publish, Subject: t.Subject, Queue: t.Queue})

	// A "cannot subscribe" test is meant to prove that messages are private. So it also fails if a wider subscription
	// would get them, even though the server rejects the subscription in the test.
	isExposed := !t.Allowed && decision.ReceivedThrough != ""
	if decision.Allowed != t.Allowed || isExposed {
		verdict := map[bool]string{true: "accepts", false: "refuses"}[decision.Allowed]
		p.addTestProblem(t, strings.Join(append([]string{"fails: the server " + verdict + " it"}, natsperm.Remarks(decision)...), ", "))
	} else if !t.Allowed {
		p.noteAccessThroughStreams(t, permissions)
	}
}

func (p *planner) addTestProblem(t accessfile.Test, what string) {
	p.addProblem("%sthe test %q %s", p.file.AtLine(t.Line), t.Text, what)
}

func (p *planner) knowsUser(username bus.Handle) bool {
	_, isInFile := p.file.Users[username]
	_, isInvited := p.keepsOpenInvite[username]
	return isInFile || isInvited || p.users[username].Handle != ""
}

// knowsAccount reports whether an account exists. If the servers have not said which accounts they have, it
// assumes that it does.
func (p *planner) knowsAccount(name bus.AppAccount) bool {
	_, isDeclared := p.DeclaredAccounts[name]
	return isDeclared || p.DeclaredAccounts == nil
}

// isLockedOut reports whether a user has no access at all once the file is applied.
func (p *planner) isLockedOut(username bus.Handle) bool {
	status := p.file.Users[username].Status
	return p.lacksAccess[username] || status == bus.Suspended || status == bus.Revoked
}

// plannedPermissions returns the permissions that a user has in an account once the file is applied. HasGrant is false
// if the user will have no grant for the account.
func (p *planner) plannedPermissions(account bus.AppAccount, username bus.Handle) (_ bus.AccountRights, hasGrant bool) {
	if _, isUser := p.users[username]; !isUser { // not a user yet: use what they get on joining, from an invite or else from the file
		if rights, isInvited := p.keptInvitePermissions(account, username); isInvited {
			return rights, true
		}
		entry, isListed := p.file.Accounts[account].Users[username] // the file's entry for the user in this account
		want, hasExpired, _ := entry.At(username, p.Now)            // planGrant reports the entry's mistakes
		return want.AccountRights, isListed && !hasExpired
	}

	key := grantKey{account, username}
	if planned, isChanged := p.changedGrants[key]; isChanged {
		if planned == nil {
			return bus.AccountRights{}, false
		}
		return planned.AccountRights, true
	}
	current, hasGrant := p.currentGrants[key]
	return current.AccountRights, hasGrant
}

// allowsTopic reports whether the user's planned topic permissions allow what t asks about. t is one of the access
// file's tests, which says that a user may or may not publish or subscribe. If t has no topic, any one allowed topic is
// enough.
func (p *planner) allowsTopic(t accessfile.Test) bool {
	switch topics := p.topics[membershipKey(t.Room, t.User)].Expand(t.User); {
	case topics == nil: // not limited to any topics
		return true
	case t.Publish:
		return (t.Topic == "" && len(topics.Publish) > 0) || topics.MayPublish(t.Topic)
	default:
		return (t.Topic == "" && len(topics.Subscribe) > 0) || topics.MaySubscribe(t.Topic)
	}
}
