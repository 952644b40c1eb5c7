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
	rights      []bus.AccountRights // the user may get what any of them allows
	connections bus.ConnectionLimit
	until       *time.Time // nil: permanently

	outlastsGroups bool // the user may keep these rights without their groups
	movesExpiry    bool // what was to follow the present grant may begin earlier
}

// An unnamedGain is something that a change would give, and that its request has not named.
type unnamedGain struct {
	what   string // such as "publish to orders.>"
	period bus.GrantPeriod
}

// findUnnamedGain returns the first thing that next gives in an account beyond both old and m, or nil.
func findUnnamedGain(old, next bus.User, account bus.AppAccount, now time.Time, m mandate) *unnamedGain {
	for _, p := range comparePeriods(old, next, account, now, m.until) {
		var rights []bus.AccountRights
		var limits []bus.ConnectionLimit
		isInTerm := outlasts(m.until, &p.after.From)
		if isInTerm && len(m.rights) > 0 && (m.outlastsGroups || !p.isWithoutGroups) {
			rights = slices.Clone(m.rights)
			limits = append(limits, m.connections)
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
// lasting former rights, or else, for a first grant, to everything.
func (c Change) mandateOf(s grantState, asked bus.GrantChange) mandate {
	base := s.start()
	m := mandate{connections: base.MaxConnections, until: base.ExpiresAt, movesExpiry: asked.Expires}
	if asked.MaxConnections != nil {
		m.connections = *asked.MaxConnections
	}
	if asked.Expires {
		m.until = asked.ExpiresAt
	}
	switch {
	case isAmendment(asked):
		named := withDeniesOf(base.AccountRights, *asked.Rights)
		if s.own != nil && s.own.LimitsGroup { // the grant of the group may hide some of their denies
			named = withDeniesOf(s.own.AccountRights, named)
		}
		m.rights = append(m.rights, onlyAllowed(named, base.Inbox))
	case asked.Rights != nil:
		m.rights = append(m.rights, *asked.Rights)
	}
	exceedsGroups := s.isByGroup() && len(m.rights) > 0 && !isWithin(m.rights[0], s.group.AccountRights)
	namesOwnTerm := asked.Expires && !asked.Temporary
	m.outlastsGroups = !s.isByGroup() || exceedsGroups || namesOwnTerm || c.Level < LaterGrantsLevel
	if keepsRights := asked.Rights == nil || isAmendment(asked); keepsRights && !s.lacksFormerRights() {
		m.rights = append(m.rights, base.AccountRights)
	}
	return m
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
