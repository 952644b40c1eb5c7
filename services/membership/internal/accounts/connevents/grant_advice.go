package connevents

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// adviseOnGrant adapts the explanation of e, in which u had no grant for the account, to u's grant at now.
func adviseOnGrant(explanation bus.Explanation, u record.User, e event, now time.Time) bus.Explanation {
	switch _, hasGrant := u.GrantFor(e.Account, now); {
	case hasGrant:
		return bus.Explanation{
			Summary: "the user had no grant for the account, but has one now",
			Advice:  "Restart the client if it has stopped. Tokens from an ended grant must be replaced.",
		}
	case isGrantRevoked(u, e):
		explanation.Advice = "The access was revoked. If this wasn't intended, grant it again, and replace the user's tokens."
	}
	return explanation
}
