package transition

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file has the guard: no command adds a right or a time that it has not named. The guard compares two records, and does not
// know how the second was made. So a transition that gives too much is refused, also one that is written later.

// A mandate is what a request has named, with the documented defaults. The zero value names nothing.
type mandate struct {
	allowance
	until *time.Time // nil: permanently

	exceptionEnd   *time.Time // if set, afterException takes the place of the allowance from then on
	afterException allowance

	outlastsGroups bool // the user may keep these rights without their groups
	movesExpiry    bool // what was to follow the present grant may begin earlier
}

// An allowance is what a request may give at one time.
type allowance struct {
	rights      []bus.AccountRights // the user may get what any of them allows
	connections bus.ConnectionLimit
}

func (m mandate) isAfterException(t time.Time) bool { return !outlasts(m.exceptionEnd, &t) }

func (m mandate) at(t time.Time) allowance {
	if m.isAfterException(t) {
		return m.afterException
	}
	return m.allowance
}

// An unnamedGain is something that a change would give, and that its request has not named.
type unnamedGain struct {
	what   string // such as "publish to orders.>"
	period bus.GrantPeriod
}

// findUnnamedGain returns the first thing that next gives in an account beyond both old and m, or nil.
func findUnnamedGain(old, next bus.User, account bus.AppAccount, now time.Time, m mandate) *unnamedGain {
	for _, p := range comparePeriods(old, next, account, now, m.until, m.exceptionEnd) {
		var rights []bus.AccountRights
		var limits []bus.ConnectionLimit
		isInTerm := outlasts(m.until, &p.after.From)
		allowed := m.at(p.after.From)
		if isInTerm && len(allowed.rights) > 0 && (m.outlastsGroups || !p.isWithoutGroups) {
			rights = slices.Clone(allowed.rights)
			limits = append(limits, allowed.connections)
		}
		for _, had := range p.before {
			if !had.From.After(p.after.From) || (m.movesExpiry && !isInTerm) {
				rights = append(rights, had.AccountRights)
				limits = append(limits, had.MaxConnections)
			}
		}
		what := findExcess(p.after.AccountRights, rights...)
		switch {
		case len(rights) == 0 && p.isWithoutGroups:
			what = "keep the account without their groups"
		case len(rights) == 0:
			what = cmp.Or(what, "connect")
		case !slices.ContainsFunc(limits, func(l bus.ConnectionLimit) bool { return l.Includes(p.after.MaxConnections) }):
			what = cmp.Or(what, "open more connections")
		}
		if what != "" {
			return &unnamedGain{what, p.after}
		}
	}
	return nil
}

// mandateOf returns what asked names for a user with the grants s. What it leaves out defaults to the present grant, or else to the
// lasting former rights, or else, for a first grant, to everything. Two rules bound these defaults:
//
//   - The rights of an exception last longer only if the request names them, or names nothing but the expiry.
//   - A limit or a deny revives no grant that has ended.
//
// It does not ask the transitions where they start, because it would then allow whatever they inherit.
func (c Change) mandateOf(s grantState, asked bus.GrantChange) mandate {
	m := mandate{movesExpiry: asked.Expires}
	named := s.namedRights(asked)
	switch {
	case s.current != nil:
		m.allowance = allow(asked, named, *s.current)
		m.until = s.current.ExpiresAt
	case s.last != nil:
		m.allowance = allowAgain(asked, named, *s.last)
	default:
		m.allowance = allow(asked, named, fullGrant(s.account))
	}
	if asked.Expires {
		m.until = asked.ExpiresAt
	}
	if s.isException() && namesTerms(asked) {
		m.exceptionEnd = s.own.ExpiresAt
		m.afterException = allow(asked, named, *s.lasting)
		if s.lasting.EndedAt != nil || s.lasting.LimitsGroup {
			m.afterException = allowAgain(asked, named, *s.lasting)
		}
	}
	exceedsGroups := s.isByGroup() && len(named) > 0 && !isWithin(named[0], s.group.AccountRights)
	namesOwnTerm := asked.Expires && !asked.Temporary
	m.outlastsGroups = !s.isByGroup() || exceedsGroups || namesOwnTerm || c.Level < LaterGrantsLevel
	return m
}

// allow returns the named rights, and the terms of base that asked leaves as they are.
func allow(asked bus.GrantChange, named []bus.AccountRights, base bus.AccountGrant) allowance {
	a := allowance{rights: named, connections: base.MaxConnections}
	if asked.MaxConnections != nil {
		a.connections = *asked.MaxConnections
	}
	if keepsRights(asked) {
		a.rights = append(slices.Clip(named), base.AccountRights)
	}
	return a
}

// allowAgain is like allow, for a former grant, which gives no access any more.
func allowAgain(asked bus.GrantChange, named []bus.AccountRights, former bus.AccountGrant) allowance {
	if isOnlyLimit(asked) {
		return allowance{}
	}
	a := allow(asked, named, former)
	if former.LimitsGroup { // it says only what the user may not do
		a.rights = named
	}
	return a
}

func namesTerms(asked bus.GrantChange) bool {
	return asked.Rights != nil || asked.MaxConnections != nil
}

func keepsRights(asked bus.GrantChange) bool { return asked.Rights == nil || isAmendment(asked) }

// isOnlyLimit reports whether asked changes the terms of a grant without naming a subject to allow. It has only denies, a private
// inbox, or a number of connections or responses.
func isOnlyLimit(asked bus.GrantChange) bool {
	if !isAmendment(asked) {
		return asked.Rights == nil && asked.MaxConnections != nil
	}
	r := asked.Rights
	return len(r.Presets)+len(r.Publish.Allow)+len(r.Subscribe.Allow) == 0
}

// namedRights returns the rights that asked allows in its own words, if any.
func (s grantState) namedRights(asked bus.GrantChange) []bus.AccountRights {
	if asked.Rights == nil {
		return nil
	}
	if !isAmendment(asked) {
		return []bus.AccountRights{*asked.Rights}
	}
	amended := cmp.Or(s.current, s.last, new(fullGrant(s.account)))
	named := withDeniesOf(amended.AccountRights, *asked.Rights)
	if s.own != nil && s.own.LimitsGroup { // the grant of the group may hide some of their denies
		named = withDeniesOf(s.own.AccountRights, named)
	}
	return []bus.AccountRights{onlyAllowed(named, amended.Inbox)}
}

// withDeniesOf adds to an amendment the denies of have that overrule it. Those are all, except for a deny of everything, and for that
// of the inboxes where opensInbox says so.
func withDeniesOf(have, named bus.AccountRights) bus.AccountRights {
	publish, subscribe := have.Permissions()
	if opensInbox(have, named) {
		subscribe.Deny = without(subscribe.Deny, anyInbox)
	}
	named.Publish.Deny = slices.Concat(named.Publish.Deny, without(publish.Deny, ">"))
	named.Subscribe.Deny = slices.Concat(named.Subscribe.Deny, without(subscribe.Deny, ">"))
	return named
}

// onlyAllowed closes each direction for which an amendment allows nothing by name. Its presets use the user's private inbox, if any.
func onlyAllowed(named bus.AccountRights, inbox string) bus.AccountRights {
	if len(named.Presets) > 0 {
		named.Inbox = cmp.Or(named.Inbox, inbox)
		return named
	}
	if len(named.Publish.Allow) == 0 {
		named.Publish.Deny = []string{">"}
	}
	if len(named.Subscribe.Allow) == 0 && named.Inbox == "" {
		named.Subscribe.Deny = []string{">"}
	}
	return named
}
