package plan

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/wording"
	"unibus.internal/internal/applimit"
)

// This file reports each limit that is lower than before, including limits that the old servers didn't set at all.

// reportLoweredLimits adds a finding that lists the account's limits that are lower than in the old cluster. Where the
// old account had no limit of its own, the comparison is with the old servers' limit.
func (p *planner) reportLoweredLimits(a *Account) {
	server := p.old.Server
	serverLimits := bus.AppAccountLimits{Disk: server.Disk, Memory: server.Memory, Connections: int(server.MaxConnections)}
	if server.IsCluster {
		serverLimits.Connections *= clusterReplicas // assume the usual three servers
	}

	hadJetStream := a.old.HasJetStream || len(a.streams) > 0 || a.OldName == oldconf.GlobalAccount
	var lowered []string
	for _, limit := range applimit.Of(a.Limits) {
		planned := limit.Get(a.Limits)
		oldAccountLimit := limit.Get(a.old.Limits)
		text := limit.Key + "=" + limit.Format(planned)

		// A limit of 0 means that none was set. A lowered limit is listed as KEY=NEW (was OLD).
		switch old := cmp.Or(oldAccountLimit, limit.Get(serverLimits)); {
		case limit.Block == applimit.JetStreamBlock && !hadJetStream: // the account didn't use JetStream, so it loses nothing
		case old == 0:
			lowered = append(lowered, text+" (was not set)")
		case limit.IsStorage():
			// Planned sizes count all three replicas, so convert the old size to the same basis before comparing.
			if p.scaleForReplicas(old, oldAccountLimit) > planned {
				lowered = append(lowered, text+" (was "+wording.FormatSize(old)+")")
			}
		case old > planned:
			lowered = append(lowered, text+" (was "+limit.Format(old)+")")
		}
	}

	advice := "If it will need more, raise them in accounts.env."
	if hadJetStream {
		advice += " Sizes count each replica, so they hold a third of that in messages."
	}
	if len(lowered) > 0 {
		p.addFinding(Finding{
			Kind: Change, At: []string{a.old.At}, Instead: advice,
			What: fmt.Sprintf("Account %s has lower limits than before: %s.", a.Name, strings.Join(lowered, ", ")),
		})
	}
}

// reportNewServerLimits adds a finding about the limits that unibus nodes have and a default nats-server doesn't. It
// omits those that the old configuration sets, because the plan raises the nodes' limits to match.
func (p *planner) reportNewServerLimits(maxSubscriptions int64) {
	old := p.old.Server
	limits := []string{"each user's rate of logins is limited"}
	if old.MaxSubscriptions == 0 {
		limits = append(limits, fmt.Sprintf("a connection may have %d subscriptions", maxSubscriptions))
	}
	if old.PingInterval == 0 && old.PingMax == 0 {
		limits = append(limits, "a program that answers no ping is closed after 40 to 80 s, and not after 4 to 8 minutes")
	}

	p.addFinding(Finding{
		Kind: Change, What: "The nodes have lower limits than plain NATS: " + strings.Join(limits, "; ") + ".",
		Instead: "An operator can raise them: unibusctl help differences",
	})
}
