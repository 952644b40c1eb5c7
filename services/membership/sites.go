package main

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/internal/sites"
	"unibus.internal/services/membership/internal/appwatch"
	"unibus.internal/services/membership/internal/connevents"
	"unibus.internal/services/membership/internal/presence"
)

// listSites returns the remote sites, with when each was last seen and whether its link keeps failing.
func listSites(state access.State, tracker *presence.Tracker, events *connevents.Tracker) (known []appwatch.KnownSite) {
	all := sites.Known(state)
	if len(all) == 0 {
		return nil
	}
	troubles := events.Troubles(state)
	for _, site := range all {
		k := appwatch.KnownSite{Site: site}
		for _, id := range site.Tokens {
			if seen := tracker.TokenLastSeen(id); seen.After(k.LastSeen) {
				k.LastSeen = seen
			}
		}
		k.IsFlapping = slices.ContainsFunc(troubles, func(t connevents.Trouble) bool {
			return t.Kind == bus.Disconnect && t.IsLink && t.IsRepeated() && t.Handle == site.Name && t.Account == site.Account
		})
		known = append(known, k)
	}
	return known
}
