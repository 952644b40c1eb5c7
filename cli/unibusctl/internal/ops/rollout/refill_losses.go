package rollout

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/appstream"
)

// This file says, before a refill asks for confirmation, what the other nodes cannot give back.

// warnOfLosses names the messages and the positions of consumers that are lost with the replicas that r is about. Each
// kind of refill restarts a server, so it also names the sources that would lose their position by that.
func (g *healthGate) warnOfLosses(ctx context.Context, running bus.AppAccountList, r refillResult) {
	g.warnOfDuplicates(ctx, running)
	for _, d := range r.Differences {
		if r.loses(d) {
			g.WarnAlways("data loss in stream %s: any messages that only %s has will be lost. %s", d.Stream, r.Node, compare.DescribeRescue(d))
		}
	}
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil {
		g.WarnAlways("cannot tell whether a consumer has its only replica on node %s: %v", r.Node, err)
		return
	}
	defer nc.Close()
	for _, a := range running.Accounts {
		isReplaced := func(s bus.AppStream) bool { return r.Stream == "" || r.Stream == s.FullName() }
		if !slices.ContainsFunc(a.Streams, isReplaced) {
			continue
		}
		lone, _ := appstream.LoneConsumers(ctx, sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: []string{r.Node}}, a.Name, r.Node) // only for a warning
		for _, name := range slices.Sorted(maps.Keys(lone)) {
			if s := (bus.AppStream{Account: a.Name, Name: name}); isReplaced(s) {
				g.WarnAlways("the refill will reset some consumers: in %s, these consumers have their only replica on %s, "+
					"and will get all messages again: %s. To keep their positions, "+
					"first change the applications that create these consumers so that they don't set a replica count. "+
					"Then run this for each consumer, as a user of the stream's account: %s",
					s.FullName(), r.Node, nodes.NameFirst(lone[name], len(lone[name])),
					bus.Command("nats consumer edit %s %s --replicas 3", name, lone[name][0]))
			}
		}
	}
}

// loses reports whether a difference is about messages that only the refilled node has.
func (r refillResult) loses(d replica.Difference) bool { return d.Holder == r.Node && !d.Lags }

func (r refillResult) streamsWithLosses() (names []string) {
	for _, d := range r.Differences {
		if r.loses(d) {
			names = append(names, d.Stream)
		}
	}
	return slices.Compact(names)
}
