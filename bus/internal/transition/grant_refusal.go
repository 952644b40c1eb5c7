package transition

import (
	"strconv"
	"time"

	"unibus.internal/bus"
)

// This file puts the guard's refusal of a grant into words.

// refuseGrant returns the error for a gain of the user h, who has the grants s.
func refuseGrant(h bus.Handle, s grantState, gain unnamedGain) error {
	reason := ""
	if s.lacksFormerRights() {
		reason = ": they have no access now, and no lasting rights to return to"
	}
	g := gain.period.AccountGrant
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
	if g.MaxConnections != 0 {
		add("max-connections", strconv.Itoa(int(g.MaxConnections)))
	}
	switch {
	case g.ExpiresAt != nil:
		add("expires", g.ExpiresAt.UTC().Format(time.RFC3339))
	case s.isByGroup() && !g.IsByGroup():
		add("expires", "never")
	}
	return bus.E(bus.Conflict, "that would let %s %s in account %s, which the command does not name%s", h, gain.what, g.Account, reason).
		WithHint("to give that: unibusctl account grant %s %s %s", g.Account, h, flags)
}
