package change_test

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"unibus.internal/internal/control/record"
)

// This file checks the two rules of model_rules_test.go for grants: now, at every later expiry, and if the person leaves their
// groups. It reads only the records before and after a step, and what the step names.

// termsOf returns what a record gives in the account at a time.
func termsOf(u record.User, at modelTime) terms {
	g, ok := u.GrantFor(shop, *at.time())
	if !ok {
		return terms{}
	}
	return terms{rightSetOf(g.AccountRights), cmp.Or(int(g.MaxConnections), unlimited)}
}

func withoutGroups(u record.User) record.User {
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), record.AccountGrant.IsByGroup))
}

func (r *run) readUsers() (all [operator]record.User) {
	state := r.cluster.State()
	for who, k := range r.keys {
		all[who], _, _ = state.User(k)
	}
	return all
}

// watchGrantRules is called before step s. Its result is called after the model has taken the step too, and returns the first
// breach of a rule.
func (r *run) watchGrantRules(s step) func() string {
	before, people := r.readUsers(), r.people
	req, isGrant := r.requestOf(s)
	if req.until != 0 && req.until != never {
		r.expiries = append(r.expiries, req.until)
	}
	return func() string {
		times := slices.DeleteFunc(append([]modelTime{r.now}, r.expiries...), func(t modelTime) bool { return t < r.now })
		for who, is := range r.readUsers() {
			c := grantChange{was: before[who], is: is, times: times}
			if reflect.DeepEqual(c.was.Grants, is.Grants) {
				continue
			}
			breach := ""
			switch name, isSubject := s.op.name, who == s.who; {
			case isGrant && isSubject:
				breach = c.findBreachOf(req, people[who].shop.byGroup.terms())
			case name == "follow groups" && isSubject, name == "revoke account" && isSubject:
				breach = c.withoutGroups().findWidening()
			case name == "sign in" && isSubject, changesGroups(name):
				breach = c.withoutGroups().findDifference()
			case name == "enrol host", name == "rebuild host" && !people[who].shop.isKnown():
			case name == "rebuild host":
				breach = c.findWidening()
			default:
				breach = c.findDifference()
			}
			if breach != "" {
				return fmt.Sprintf("for %s in shop, that %s", names[who], breach)
			}
		}
		return ""
	}
}

// A grantChange is one person's record before and after a step.
type grantChange struct {
	was, is record.User
	times   []modelTime // now, and each later time at which a grant may expire
}

func (c grantChange) withoutGroups() grantChange {
	return grantChange{withoutGroups(c.was), withoutGroups(c.is), c.times}
}

func (c grantChange) describe(what string, at modelTime) string {
	return fmt.Sprintf("%s: %v in place of %v, %d minutes later", what, termsOf(c.is, at), termsOf(c.was, at), at-c.times[0])
}

func (c grantChange) findDifference() string {
	for _, t := range c.times {
		if termsOf(c.was, t) != termsOf(c.is, t) {
			return c.describe("changed a grant that it did not name", t)
		}
	}
	return ""
}

func (c grantChange) findWidening() string {
	for _, t := range c.times {
		if !termsOf(c.was, t).covers(termsOf(c.is, t)) {
			return c.describe("widened a grant, and nobody has granted it", t)
		}
	}
	return ""
}

// findBreachOf checks a step that asks for req. group is what the person's groups give.
func (c grantChange) findBreachOf(req grantRequest, group terms) string {
	now := c.times[0]
	had := termsOf(c.was, now)
	named := req.applyTo(had)
	if had.isAccess() && termsOf(c.is, now) != named {
		return c.describe("changed what it did not name", now)
	}
	keepsTerm := req.until == 0 || req.isTemporary
	wasByGroup := had.isAccess() && !termsOf(withoutGroups(c.was), now).isAccess()
	if wasByGroup && keepsTerm && group.covers(named) && termsOf(withoutGroups(c.is), now).isAccess() {
		return "made the account outlast the group, and did not name that"
	}
	for _, t := range c.times {
		is := termsOf(c.is, t)
		switch hasExpired := req.until != 0 && t >= req.until; {
		case hasExpired && !c.everHadFrom(t).covers(is):
			return c.describe("widens access at its expiry", t)
		case hasExpired && req.isTemporary && !termsOf(c.was, t).covers(termsOf(c.is, now)) && c.hadPermanently(t) && is != termsOf(c.was, t):
			return c.describe("ends a permanent grant with an exception to it", t)
		case req.until == 0 && !req.applyTo(noLimits).covers(is):
			return c.describe("sets a limit that ends with an expiry that it did not name", t)
		case req.until == 0 && had.isAccess() && is.isAccess() != termsOf(c.was, t).isAccess():
			return c.describe("changed the expiry, and did not name it", t)
		}
	}
	return ""
}

// everHadFrom returns all that the former record gives at time from or later.
func (c grantChange) everHadFrom(from modelTime) (all terms) {
	for _, t := range c.times {
		if t >= from {
			all = all.or(termsOf(c.was, t))
		}
	}
	return all
}

// hadPermanently reports whether the former record gives a grant of the person's own without an expiry, at the time at.
func (c grantChange) hadPermanently(at modelTime) bool {
	g, ok := c.was.GrantFor(shop, *at.time())
	return ok && !g.IsByGroup() && g.ExpiresAt == nil
}
