package plan

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file names each limit that is lower than before. One that the old servers did not set counts too.

func (p *planner) explainLoweredLimits(a *Account) {
	own := a.old.Limits
	server := p.old.Server
	var lowered []string
	compareSize := func(name string, now, ofAccount, ofServer int64) {
		text := name + "=" + inventory.FormatAccountSize(now)
		switch old := cmp.Or(ofAccount, ofServer); {
		case old == 0:
			lowered = append(lowered, text+" (was not set)")
		case p.withReplicas(old, ofAccount) > now:
			lowered = append(lowered, text+" (was "+term.FormatSize(old)+")")
		}
	}
	compareCount := func(name string, now, old int) {
		switch {
		case old == 0:
			lowered = append(lowered, fmt.Sprintf("%s=%d (was not set)", name, now))
		case old > now:
			lowered = append(lowered, fmt.Sprintf("%s=%d (was %d)", name, now, old))
		}
	}
	instead := "If it will need more, raise them in accounts.env."
	if a.old.HasJetStream || len(a.streams) > 0 || a.OldName == oldconf.GlobalAccount {
		compareSize("disk", a.Limits.Disk, own.Disk, server.Disk)
		compareSize("memory", a.Limits.Memory, own.Memory, server.Memory)
		compareCount("streams", a.Limits.Streams, own.Streams)
		compareCount("consumers", a.Limits.Consumers, own.Consumers)
		instead += " Sizes count each replica, so they hold a third of that in messages."
	}
	connections := int(server.MaxConnections)
	if server.IsCluster {
		connections *= replicas // the usual number of servers
	}
	compareCount("connections", a.Limits.Connections, cmp.Or(own.Connections, connections))
	if len(lowered) > 0 {
		p.add(Finding{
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
	p.add(Finding{
		Kind: Change, What: "The nodes have lower limits than plain NATS: " + strings.Join(limits, "; ") + ".",
		Instead: "An operator can raise them: unibusctl help differences",
	})
}
