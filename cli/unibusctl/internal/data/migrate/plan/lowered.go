package plan

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

// This file reports each limit that is lower than before, including limits that the old servers didn't set at all.

// reportLoweredLimits adds a finding that lists the account's limits that are lower than in the old cluster, such as
// "streams=10 (was 50)". Where the old account had no limit of its own, the old servers' limit was in effect, and is
// compared instead.
func (p *planner) reportLoweredLimits(a *Account) {
	server := p.old.Server
	serverLimits := bus.AppAccountLimits{Disk: server.Disk, Memory: server.Memory, Connections: int(server.MaxConnections)}
	if server.IsCluster {
		serverLimits.Connections *= clusterReplicas // assume the usual three servers
	}

	// The global account may have had JetStream through the server's -js flag, which the configuration doesn't show.
	hadJetStream := a.old.HasJetStream || len(a.streams) > 0 || a.OldName == oldconf.GlobalAccount
	var lowered []string
	for _, limit := range applimit.Of(a.Limits) {
		planned := limit.Get(a.Limits)
		oldOwn := limit.Get(a.old.Limits) // 0 if the old account didn't set this limit
		text := limit.Key + "=" + limit.Format(planned)

		switch oldEffective := cmp.Or(oldOwn, limit.Get(serverLimits)); {
		case limit.Block == applimit.JetStreamBlock && !hadJetStream: // the account didn't use JetStream, so it loses nothing
		case oldEffective == 0: // there was no limit, so any limit is lower
			lowered = append(lowered, text+" (was not set)")
		case limit.IsStorage():
			// Planned sizes count all three replicas, so triple the old size before comparing. That is skipped if the
			// old size was an account's own limit in a cluster, which counted all replicas already. Passing oldOwn
			// tells the two apart.
			if p.toThreeReplicaSize(oldEffective, oldOwn) > planned {
				lowered = append(lowered, text+" (was "+wording.FormatSize(oldEffective)+")")
			}
		case oldEffective > planned:
			lowered = append(lowered, text+" (was "+limit.Format(oldEffective)+")")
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
