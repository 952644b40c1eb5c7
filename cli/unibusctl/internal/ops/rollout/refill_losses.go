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

// This file warns, before a resync asks for confirmation, about data that the other nodes can't restore.

// warnOfLosses warns about what is lost when result.Node's replicas are replaced with copies from its peers: messages
// that only that node has, and the positions of consumers whose only replica is there. The replacement restarts a
// server, so it also warns about streams that would then receive their source's messages again. running lists the
// application accounts and their streams.
func (g *healthGate) warnOfLosses(ctx context.Context, running bus.AppAccountList, result refillResult) {
	g.warnOfDuplicates(ctx, running)

	for _, d := range result.Differences {
		if result.losesMessages(d) {
			g.WarnAlways("data loss in stream %s: any messages that only %s has will be lost. %s", d.Stream, result.Node, compare.DescribeRescue(d))
		}
	}

	// Look for single-replica consumers on the streams that are replaced.
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil {
		g.WarnAlways("cannot tell whether a consumer has its only replica on node %s: %v", result.Node, err)
		return
	}
	defer nc.Close()

	for _, a := range running.Accounts {
		isReplaced := func(s bus.AppStream) bool { return result.Stream == "" || result.Stream == s.FullName() } // an empty Stream means all streams
		if !slices.ContainsFunc(a.Streams, isReplaced) {
			continue
		}

		// This is only for a warning, so ignore errors.
		loneConsumers, _ := appstream.LoneConsumers(ctx,
			sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: []string{result.Node}}, a.Name, result.Node)
		for _, name := range slices.Sorted(maps.Keys(loneConsumers)) {
			if s := (bus.AppStream{Account: a.Name, Name: name}); isReplaced(s) {
				g.WarnAlways("the refill will reset some consumers: in %s, these consumers have their only replica on %s, "+
					"and will get all messages again: %s. To keep their positions, "+
					"first change the applications that create these consumers so that they don't set a replica count. "+
					"Then run this for each consumer, as a user of the stream's account: %s",
					s.FullName(), result.Node, nodes.NameFirst(loneConsumers[name], len(loneConsumers[name])),
					bus.Command("nats consumer edit %s %s --replicas 3", name, loneConsumers[name][0]))
			}
		}
	}
}

// losesMessages reports whether d describes messages that only the resynced node has, and that the resync therefore
// discards.
func (r refillResult) losesMessages(d replica.Difference) bool { return d.Holder == r.Node && !d.Lags }

// streamsWithLosses returns the streams in which the resync discards messages that no other node has.
func (r refillResult) streamsWithLosses() (names []string) {
	for _, d := range r.Differences {
		if r.losesMessages(d) {
			names = append(names, d.Stream)
		}
	}
	return slices.Compact(names)
}
