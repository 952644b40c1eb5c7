package change_test

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file is a model of what the owners of application accounts may do. It tracks homes, who controls each grant, and
// the history of invites by itself. What a request does to a grant it learns by letting the operator make the request in
// a copy of the cluster, because TestGrantModel checks that.
//
// model_owner_operations_test.go has the operations, and model_owner_run_test.go runs them.

// The name of the second account starts with that of the first.
var teamAccounts = [...]bus.AppAccount{shop, "shop-eu"}

const (
	ourTeam = iota
	otherTeam
)

// The people of a run. Those from firstNewcomer on don't exist at the start.
var teamNames = [...]bus.Handle{
	"root", "ann", "tom", "gil", "eve", "sam", "bot", "shop-a", "shop-b", "shop-c", "shop-eu-a", "shop-eu-b", "shop-eu-c", "alice",
}

const (
	carelessAdmin = iota
	permanentOwner
	temporaryOwner
	groupOwner
	otherOwner
	sharedPerson
	sharedMachine
	firstNewcomer

	newcomersPerTeam = 3
)

// A verdict is what the model expects of a request. The verdict on several conditions is their minimum.
type verdict int

const (
	mustReject verdict = iota
	unspecified
	mustAccept
)

func acceptIf(condition bool) verdict {
	if condition {
		return mustAccept
	}
	return mustReject
}

// rejectIf leaves the request unspecified unless condition holds.
func rejectIf(condition bool) verdict { return min(unspecified, acceptIf(!condition)) }

// unspecifiedIf lets the other conditions decide unless condition holds.
func unspecifiedIf(condition bool) verdict { return max(unspecified, acceptIf(!condition)) }

// A grantControl says who may widen a person's own grant.
type grantControl int

const (
	noGrantYet grantControl = iota
	adminsOnly
	ownersToo
)

type teamPerson struct {
	key                 bus.UserKey
	exists, isSuspended bool
	home                bus.AppAccount
	control             [len(teamAccounts)]grantControl
	expiry, sessionEnd  modelTime // the first is set by an admin, and the second by single sign-on
}

type teamToken struct {
	id                string
	who               int
	isLeaf, isRotated bool
	isForRooms        bool
}

type teamInvite struct {
	id, token       string
	creator, name   int
	until, grantEnd modelTime
	isOver          bool // used or withdrawn
	isCancelled     bool // its creator hasn't been an owner all the time
	hasFailed       bool // a failed attempt may have used it up
}

// An ownerModel has only values, apart from lists that clone copies.
type ownerModel struct {
	people  [len(teamNames)]teamPerson
	tokens  [len(teamAccounts)][]teamToken
	invites [len(teamAccounts)][]teamInvite
}

func (m ownerModel) clone() ownerModel {
	for team := range teamAccounts {
		m.tokens[team], m.invites[team] = slices.Clone(m.tokens[team]), slices.Clone(m.invites[team])
	}
	return m
}

func (p teamPerson) isActiveAt(t modelTime) bool {
	return p.exists && !p.isSuspended && t < min(p.expiry, p.sessionEnd)
}

func (r *ownerRun) user(who int) record.User {
	u, _, _ := r.cluster.State().User(r.people[who].key)
	return u
}

// moments returns now, and each later time at which something may expire.
func (r *ownerRun) moments() []modelTime {
	later := slices.DeleteFunc(slices.Clone(r.expiries), func(t modelTime) bool { return t <= r.now || t == never })
	return slices.Compact(slices.Sorted(slices.Values(append(later, r.now))))
}

func grantAt(u record.User, team int, t modelTime) (record.AccountGrant, bool) {
	return u.GrantFor(teamAccounts[team], *t.time())
}

func hasOwnerRightsAt(u record.User, team int, t modelTime) bool {
	grant, _ := grantAt(u, team, t)
	return grant.Owner
}

func termsAt(u record.User, team int, t modelTime) terms {
	grant, isGranted := grantAt(u, team, t)
	if !isGranted {
		return terms{}
	}
	if grant.MaxConnections == 0 {
		return terms{rightSetOf(grant.AccountRights), unlimited}
	}
	return terms{rightSetOf(grant.AccountRights), int(grant.MaxConnections)}
}

func (r *ownerRun) ownsAt(who, team int, t modelTime) bool {
	return r.people[who].isActiveAt(t) && hasOwnerRightsAt(r.user(who), team, t)
}

func (r *ownerRun) owns(who, team int) bool { return r.ownsAt(who, team, r.now) }

// firstMoment returns the first time from now on at which condition holds, or never.
func (r *ownerRun) firstMoment(condition func(modelTime) bool) modelTime {
	moments := r.moments()
	if i := slices.IndexFunc(moments, condition); i >= 0 {
		return moments[i]
	}
	return never
}

// accessEnd returns when a person's uninterrupted access to the account ends.
func (r *ownerRun) accessEnd(who, team int) modelTime {
	u := r.user(who)
	return min(r.people[who].expiry, r.firstMoment(func(t modelTime) bool { return !termsAt(u, team, t).isAccess() }))
}

func (r *ownerRun) hasAccess(who, team int) bool { return termsAt(r.user(who), team, r.now).isAccess() }

func (r *ownerRun) hasAccessNowOrLater(who, team int) bool {
	u := r.user(who)
	return r.firstMoment(func(t modelTime) bool { return termsAt(u, team, t).isAccess() }) != never
}

// hasOwnerGrant reports whether a person is an owner now or later, or is in a group of owners.
func (r *ownerRun) hasOwnerGrant(who, team int) bool {
	u := r.user(who)
	fromGroups, _ := u.GroupGrant(teamAccounts[team])
	return fromGroups.Owner || r.firstMoment(func(t modelTime) bool { return hasOwnerRightsAt(u, team, t) }) != never
}

func (r *ownerRun) isLeaf(who, team int) bool {
	u := r.user(who)
	return slices.ContainsFunc(u.LoginTokens(), func(t record.LoginToken) bool {
		return t.Leaf && t.Account == teamAccounts[team] && u.TokenEnd(t, *r.now.time()) == ""
	})
}

// mayTouch reports whether by may change the grant of who.
func (r *ownerRun) mayTouch(by, who, team int) bool {
	return r.owns(by, team) && !r.hasOwnerGrant(who, team) && !r.isLeaf(who, team)
}

// isOwnService reports whether who is a service for which by may create logins.
func (r *ownerRun) isOwnService(by, who, team int) bool {
	return r.owns(by, team) && r.people[who].home == teamAccounts[team] && r.user(who).Machine
}

// grantingEnd returns the latest time until which an owner may grant anything. givesControl says that the owner could
// use the grant to return.
func (r *ownerRun) grantingEnd(by, team int, givesControl bool) modelTime {
	u := r.user(by)
	end := min(r.people[by].expiry, r.firstMoment(func(t modelTime) bool { return !hasOwnerRightsAt(u, team, t) }))
	if grant, _ := grantAt(u, team, r.now); givesControl && grant.IsByGroup() {
		return min(end, r.people[by].sessionEnd)
	}
	return end
}

// mayLast judges something that an owner grants until a time, to somebody whose access ends at recipientEnd anyway.
func (r *ownerRun) mayLast(by, team int, until, recipientEnd modelTime, givesControl bool) verdict {
	if end := r.grantingEnd(by, team, givesControl); until > end {
		return rejectIf(recipientEnd > end)
	}

	// The model doesn't say how far an owner may rely on a group that will take over from their personal grant.
	fromGroups, _ := r.user(by).GroupGrant(teamAccounts[team])
	return unspecifiedIf(givesControl && fromGroups.Owner && until > r.people[by].sessionEnd)
}

// widensUntil returns until when after gives more than before, or 0 if it never does.
func (r *ownerRun) widensUntil(before, after record.User, team int) (until modelTime) {
	moments := append(r.moments(), never)
	for i, t := range moments[:len(moments)-1] {
		if !termsAt(before, team, t).covers(termsAt(after, team, t)) {
			until = moments[i+1]
		}
	}
	return until
}

// inGroupsWith returns u as if their groups gave these rights in the account.
func inGroupsWith(u record.User, team int, rights role) record.User {
	grants := slices.DeleteFunc(slices.Clone(u.AccountGrants()), record.AccountGrant.IsByGroup)
	if rights != none {
		grants = append(grants, record.AccountGrant{Account: teamAccounts[team], AccountRights: rights.rights(), GrantedBy: bus.SSOActor})
	}
	return u.WithAccountGrants(grants)
}

// mayChangeGrant judges an owner's request that would turn the record of who into after.
func (r *ownerRun) mayChangeGrant(by, who, team int, after record.User) verdict {
	before, p := r.user(who), r.people[who]
	until := max(r.widensUntil(before, after, team), r.widensUntil(inGroupsWith(before, team, none), inGroupsWith(after, team, none), team))
	if until != 0 {
		isInvitee := p.home != "" && !before.Machine
		return min(acceptIf(p.control[team] != adminsOnly), r.mayLast(by, team, until, p.expiry, isInvitee))
	}

	// The person may join a group later, so an admin's limit or revocation matters even while it has no effect.
	if r.widensUntil(inGroupsWith(before, team, owner), inGroupsWith(after, team, owner), team) != 0 {
		own, _ := before.OwnGrant(teamAccounts[team], *r.now.time())
		return rejectIf(p.control[team] == adminsOnly && (own.LimitsGroup || own.RevokedBy != ""))
	}
	return mustAccept
}

// mayName judges the name of a new home user.
func (r *ownerRun) mayName(name, team int) verdict {
	longestMatch := -1
	for i, account := range teamAccounts {
		if strings.HasPrefix(string(teamNames[name]), string(account)+"-") {
			longestMatch = i
		}
	}

	result := acceptIf(longestMatch == team && !r.people[name].exists)
	for _, invite := range r.invites[team] {
		if invite.name == name && !invite.isOver && r.now < invite.until {
			result = min(result, rejectIf(!invite.isCancelled && !invite.hasFailed))
		}
	}
	return result
}

// cancelInvites cancels the invites of those who aren't owners at some time from now until end.
func (r *ownerRun) cancelInvites(end modelTime) {
	for team := range teamAccounts {
		for i := range r.invites[team] {
			invite := &r.invites[team][i]
			lostAt := r.firstMoment(func(t modelTime) bool { return !r.ownsAt(invite.creator, team, t) })
			invite.isCancelled = invite.isCancelled || lostAt <= end
		}
	}
}
