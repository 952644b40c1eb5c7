package rollout

import (
	"fmt"
	"slices"

	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/wording"
)

// SiteNames returns the sorted names of the remote sites that may link to the cluster.
func SiteNames(state access.State) (names []string) {
	for _, site := range sites.Known(state) {
		names = append(names, string(site.Name))
	}
	return slices.Compact(names) // a site has an entry for each of its accounts
}

// SitePayloadWarning tells the operator to update the named sites, because the cluster's max_payload changes to
// maxPayload. The cluster can't see or change a site's limit.
func SitePayloadWarning(names []string, maxPayload int) string {
	const maxNamed = 20
	return fmt.Sprintf("linked sites keep their own max_payload, and a message above the site's or the cluster's limit breaks the link. "+
		"Before applications send such a message, set max_payload: %d in link.conf and reload the server at %s: %s",
		maxPayload, wording.Pluralize(len(names), "site"), wording.JoinFirst(names, maxNamed, len(names)))
}

// siteWarnings warns about the remote sites if the plan changes the max_payload of any running server.
func (f clusterFacts) siteWarnings() []string {
	for _, n := range f.Nodes {
		isKnown := n.Running.MaxPayload > 0 && n.Trial.MaxPayload > 0
		if isKnown && n.Running.MaxPayload != n.Trial.MaxPayload && len(f.sites) > 0 {
			return []string{SitePayloadWarning(f.sites, n.Trial.MaxPayload)}
		}
	}
	return nil
}
