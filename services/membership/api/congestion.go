package api

import (
	"cmp"
	"fmt"

	"unibus.internal/bus"
)

// describeCongestion names a congested link, as the likely reason for a delay. It returns "" if there is none.
func (e *exchange) describeCongestion() string {
	if e.auth.cfg.Cluster == nil {
		return ""
	}
	for _, l := range e.auth.overview.get(e.auth.cfg.Cluster, e.auth.cfg.Now()).Links {
		if l.State == bus.LinkCongested {
			return fmt.Sprintf("the link from %s to %s is congested", l.From, l.To)
		}
	}
	return ""
}

// blameCongestion adds a congested link to a problem. Without it, a time limit that has run out reads like a missing quorum.
func (e *exchange) blameCongestion(p *bus.Problem) {
	if congestion := e.describeCongestion(); congestion != "" {
		p.Detail += "; " + congestion
		p.Hint = cmp.Or(p.Hint, "to see which connections are sending the most, an admin can run: unibusctl conn list --busiest")
	}
}
