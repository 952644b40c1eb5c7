package resync

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
)

// This file deals with data that the other nodes can't restore. A resync refuses to destroy it, or warns before it
// asks for confirmation.

// warnOfLosses warns about what is lost when result.Node's replicas are replaced with copies from its peers: messages
// that only that node has, and the positions of consumers whose only replica is there. The replacement restarts a
// server, so it also warns about streams that would then receive their source's messages again. running lists the
// application accounts and their streams.
func (r *nodeRepair) warnOfLosses(ctx context.Context, running bus.AppAccountList, result refillResult) {
	r.WarnOfDuplicates(ctx, running)

	for _, d := range result.Differences {
		if result.losesMessages(d) {
			r.WarnAlways("data loss in stream %s: any messages that only %s has will be lost. %s", d.Stream, result.Node, compare.DescribeRescue(d))
		}
	}

	// Look for single-replica consumers on the streams that are replaced.
	nc, err := r.Reach.DialSys(ctx)
	if err != nil {
		r.WarnAlways("cannot tell whether a consumer has its only replica on node %s: %v", result.Node, err)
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
				r.WarnAlways("the refill will reset some consumers: in %s, these consumers have their only replica on %s, "+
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

// checkLastCopies decides whether a node may be erased although it has the last working copies of the given streams. It
// returns an error if there are any, or only warnings if the operator passed --discard-last-copies.
func (r *nodeRepair) checkLastCopies(node string, streams []bus.AppStream) (warnings []string, err error) {
	unreplicated, replicated := splitLastCopies(node, streams)
	switch {
	case r.DiscardsLastCopies:
		if len(unreplicated) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s has the only copy of %s: those messages will be lost", node, nodes.NameStreams(unreplicated)))
		}
		if len(replicated) > 0 {
			warnings = append(warnings, fmt.Sprintf("no other replica of %s works, so any messages stored only on node %s will be lost",
				nodes.NameStreams(replicated), node))
		}
	case len(replicated) > 0:
		return nil, bus.E(bus.Conflict, "the replicas of %s on the other nodes do not work, "+
			"so erasing node %s and refilling it from them could destroy the best remaining copy",
			nodes.NameStreams(replicated), node).
			WithHint("unibusctl account show %s; to delete this node's replica anyway, add --discard-last-copies",
				replicated[0].Account)
	case len(unreplicated) > 0:
		return nil, bus.E(bus.Conflict, "node %s has the only copy of %s, which a refill would destroy by erasing the node's data",
			node, nodes.NameStreams(unreplicated)).
			WithHint(appstream.ScaleUpAdvice + ". To accept the loss of those messages, add --discard-last-copies")
	}
	return warnings, nil
}

// splitLastCopies separates the streams that exist only on node from those that have replicas elsewhere, which don't
// work. A stream can appear twice in streams: once from the node's files, without a list of nodes, and once from the
// servers' reports.
func splitLastCopies(node string, streams []bus.AppStream) (unreplicated, replicated []bus.AppStream) {
	hasOtherReplica := map[string]bool{}
	for _, s := range streams {
		if slices.ContainsFunc(s.Nodes, func(n string) bool { return n != node }) {
			hasOtherReplica[s.FullName()] = true
		}
	}

	for _, s := range streams {
		if hasOtherReplica[s.FullName()] {
			replicated = append(replicated, s)
		} else {
			unreplicated = append(unreplicated, s)
		}
	}
	return unreplicated, replicated
}
