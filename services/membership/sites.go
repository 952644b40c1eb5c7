package main

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/accounts/appwatch"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/rooms/presence"
)

// listSites returns the remote sites, which connect as leaf nodes, with when each was last seen and whether its link
// keeps failing.
func listSites(state access.State, tracker *presence.Tracker, events *connevents.Tracker) (result []appwatch.KnownSite) {
	all := sites.Known(state)
	if len(all) == 0 {
		return nil
	}

	troubles := events.Troubles(state, connevents.Scope{IsAll: true})
	for _, site := range all {
		status := appwatch.KnownSite{Site: site}

		// A site logs in with tokens, so it was last seen when one of those was.
		for _, tokenID := range site.Tokens {
			if seen := tracker.TokenLastSeen(tokenID); seen.After(status.LastSeen) {
				status.LastSeen = seen
			}
		}

		// A link is flapping if the site's leaf node connection has been disconnected repeatedly.
		status.IsFlapping = slices.ContainsFunc(troubles, func(t connevents.Trouble) bool {
			return t.Kind == bus.Disconnect && t.IsLink && t.IsRepeated() && t.Handle == site.Name && t.Account == site.Account
		})
		result = append(result, status)
	}
	return result
}
