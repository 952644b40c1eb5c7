package connevents

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// adviseOnToken returns the explanation of the rejected login e, with its advice to create a new login token adapted to
// the tokens that u has. It adds an --expires flag to the suggested command, explanation.Next, to keep the lifetime of
// the credential that is replaced. Otherwise, a service that had a permanent credential would be locked out again when
// the default lifetime runs out.
func adviseOnToken(e bus.ConnectionEvent, u record.User, now time.Time) bus.Explanation {
	explanation := e.Explanation
	if e.Reason == "key_disabled" { // a key has no expiry of its own
		explanation.Next += " --expires never"
		return explanation
	}

	oldToken, isKnown := u.LoginToken(e.Token)
	needsReplacing := e.Reason == "token_ended" || e.Reason == "token" || e.Reason == "malformed_token"
	if !isKnown || !needsReplacing {
		return explanation
	}
	explanation.Next += lifetimeFlag(u.NewestRotation(oldToken))
	if u.TokenEnd(oldToken, now) == "" { // "" means that the token still works, so the client sent a wrong secret
		return explanation
	}

	// Mention a newer token that already works.
	for _, t := range u.LoginTokens() {
		isSuccessor := t.Account == oldToken.Account && t.Name == oldToken.Name && t.Leaf == oldToken.Leaf &&
			t.CreatedAt.After(oldToken.CreatedAt)
		if isSuccessor && u.TokenEnd(t, now) == "" {
			explanation.Advice = fmt.Sprintf("The user already has the newer token %s. Switch to it, or create another if it is lost.", t.ID)
		}
	}
	return explanation
}

// lifetimeFlag returns the "token create" flag that gives a new token the same lifetime as t, or "" for the default. It
// rounds to whole days, unless the lifetime is shorter than a day.
func lifetimeFlag(t record.LoginToken) string {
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
