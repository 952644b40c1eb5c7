package plan

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
)

// This file names each limit that is lower than before. One that the old servers did not set counts too.

func (p *planner) explainLoweredLimits(a *Account) {
	server := p.old.Server
	ofServers := bus.AppAccountLimits{Disk: server.Disk, Memory: server.Memory, Connections: int(server.MaxConnections)}
	if server.IsCluster {
		ofServers.Connections *= replicas // the usual number of servers
	}
	hadJetStream := a.old.HasJetStream || len(a.streams) > 0 || a.OldName == oldconf.GlobalAccount
	var lowered []string
	for _, limit := range applimit.Of(a.Limits) {
		planned := limit.Get(a.Limits)
		own := limit.Get(a.old.Limits)
		text := limit.Key + "=" + limit.Format(planned)
		switch old := cmp.Or(own, limit.Get(ofServers)); {
		case limit.Block == applimit.JetStreamBlock && !hadJetStream:
		case old == 0:
			lowered = append(lowered, text+" (was not set)")
		case limit.IsStorage():
			if p.withReplicas(old, own) > planned {
				lowered = append(lowered, text+" (was "+term.FormatSize(old)+")")
			}
		case old > planned:
			lowered = append(lowered, text+" (was "+limit.Format(old)+")")
		}
	}
	instead := "If it will need more, raise them in accounts.env."
	if hadJetStream {
		instead += " Sizes count each replica, so they hold a third of that in messages."
	}
	if len(lowered) > 0 {
		p.addFinding(Finding{
			Kind: Change, At: []string{a.old.At}, Instead: instead,
			What: fmt.Sprintf("Account %s has lower limits than before: %s.", a.Name, strings.Join(lowered, ", ")),
		})
	}
}

// explainNewServerLimits leaves out what the old configuration has set, because the plan raises the nodes to that.
func (p *planner) explainNewServerLimits(subscriptions int64) {
	old := p.old.Server
	limits := []string{"each user's rate of logins is limited"}
	if old.MaxSubscriptions == 0 {
		limits = append(limits, fmt.Sprintf("a connection may have %d subscriptions", subscriptions))
	}
	if old.PingInterval == 0 && old.PingMax == 0 {
		limits = append(limits, "a program that answers no ping is closed after 40 to 80 s, and not after 4 to 8 minutes")
	}
	p.addFinding(Finding{
		Kind: Change, What: "The nodes have lower limits than plain NATS: " + strings.Join(limits, "; ") + ".",
		Instead: "An operator can raise them: unibusctl help differences",
	})
}
