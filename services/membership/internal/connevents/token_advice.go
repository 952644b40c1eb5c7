package connevents

import (
	"fmt"
	"time"

	"unibus.internal/bus"
)

// adviseOnToken adapts the advice to create a token to the tokens that u has. It mentions a newer token that already works, and
// gives the new token the lifetime of the credential that it replaces. Otherwise a service that had a permanent credential would
// be locked out again when the default lifetime is over.
func adviseOnToken(e bus.ConnectionEvent, u bus.User, now time.Time) bus.Explanation {
	x := e.Explanation
	if e.Reason == "key_disabled" { // a key has no expiry of its own
		x.Next += " --expires never"
		return x
	}
	old, isKnown := u.LoginToken(e.Token)
	if !isKnown || (e.Reason != "token_ended" && e.Reason != "token") {
		return x
	}
	x.Next += lifetimeFlag(old)
	if u.TokenEnd(old, now) == "" { // the client sent a wrong secret for a token that still works
		return x
	}
	for _, t := range u.LoginTokens() {
		isSuccessor := t.Account == old.Account && t.Name == old.Name && t.Leaf == old.Leaf && t.CreatedAt.After(old.CreatedAt)
		if isSuccessor && u.TokenEnd(t, now) == "" {
			x.Advice = fmt.Sprintf("The user already has the newer token %s. Switch to it, or create another if it is lost.", t.ID)
		}
	}
	return x
}

// lifetimeFlag returns the flag of "token create" that gives a token the lifetime of t, or "" for the default. It rounds
// to whole days, unless the lifetime is shorter than one.
func lifetimeFlag(t bus.LoginToken) string {
	if t.ExpiresAt == nil {
		return " --expires never"
	}
	const day = 24 * time.Hour
	lifetime := max(time.Minute, t.ExpiresAt.Sub(t.CreatedAt).Round(time.Minute))
	if lifetime < day {
		return " --expires " + bus.BriefDuration(lifetime)
	}
	lifetime = lifetime.Round(day)
	if lifetime == bus.DefaultLoginTokenTTL {
		return ""
	}
	return fmt.Sprintf(" --expires %dd", lifetime/day)
}
