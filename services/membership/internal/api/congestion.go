package api

import (
	"cmp"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// describeCongestion names a congested link between two nodes, as the likely reason for a delay. It returns "" if there
// is none.
func (e *exchange) describeCongestion() string {
	if e.auth.cfg.Cluster == nil {
		return ""
	}
	for _, link := range e.auth.overview.Get(e.auth.cfg.Cluster, e.auth.cfg.Now()).Links {
		if link.State == bus.LinkCongested {
			return fmt.Sprintf("the link from %s to %s is congested", link.From, link.To)
		}
	}
	return ""
}

// addCongestionHint adds any congested link between nodes to the error response p. Without this, a timeout caused by
// congestion would look like a missing quorum.
func (e *exchange) addCongestionHint(p *protocol.Problem) {
	if congestion := e.describeCongestion(); congestion != "" {
		p.Detail += "; " + congestion
		p.Hint = cmp.Or(p.Hint, "to see which connections are sending the most, an admin can run: unibusctl conn list --busiest")
	}
}
