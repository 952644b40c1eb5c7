package transition

import (
	"slices"
	"strconv"
	"time"

	"unibus.internal/bus"
)

// This file puts the guard's refusal of a grant into words.

// refuseGrant returns the error for a gain of the user h, who has the grants s.
func refuseGrant(h bus.Handle, s grantState, m mandate, gain unnamedGain) error {
	reason := ""
	switch {
	case s.lacksFormerRights():
		reason = ": they have no access now, and no lasting rights to return to"
	case len(m.rights) == 0:
		reason = ": their grant has ended, and a limit does not bring it back"
	case m.isAfterException(gain.period.From) && m.movesExpiry:
		reason = ": their exception ends at " + m.exceptionEnd.UTC().Format(time.RFC3339) + ", and the new expiry would prolong it"
	}
	g := gain.period.AccountGrant
	return bus.E(bus.Conflict, "that would let %s %s in account %s, which the command does not name%s", h, gain.what, g.Account, reason).
		WithHint("if you intend to allow that, grant it explicitly: unibusctl account grant %s %s %s", g.Account, h, s.flagsFor(g))
}

// flagsFor returns the flags of account grant that give g to a user with the grants s.
func (s grantState) flagsFor(g bus.AccountGrant) []string {
	var flags []string
	add := func(flag string, values ...string) {
		for _, value := range values {
			flags = append(flags, "--"+flag, value)
		}
	}
	if g.Mode == bus.AccountSubscribeOnly {
		flags = append(flags, "--subscribe-only")
	} else {
		flags = append(flags, "--full") // beside patterns it says that they are the whole grant
	}
	for _, p := range g.Presets {
		add("preset", string(p))
	}
	add("allow-publish", g.Publish.Allow...)
	add("deny-publish", g.Publish.Deny...)
	add("allow-subscribe", g.Subscribe.Allow...)
	add("deny-subscribe", g.Subscribe.Deny...)
	if !g.Responses.IsZero() {
		add("allow-responses", g.Responses.Text())
	}
	if g.Inbox != "" {
		flags = append(flags, "--private-inbox")
	}
	isLimited := func(had bus.AccountGrant) bool { return had.MaxConnections != 0 }
	switch {
	case isLimited(g):
		add("max-connections", strconv.Itoa(int(g.MaxConnections)))
	case s.last != nil && slices.ContainsFunc(Sequence(*s.last), isLimited):
		add("max-connections", "unlimited")
	}
	leavesGroup := s.isByGroup() && !g.IsByGroup()
	wasTemporary := s.current != nil && s.current.ExpiresAt != nil
	switch {
	case g.ExpiresAt != nil:
		add("expires", g.ExpiresAt.UTC().Format(time.RFC3339))
	case leavesGroup, wasTemporary:
		add("expires", "never")
	}
	return flags
}
