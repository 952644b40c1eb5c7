package gate

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/copyprogress"
	"unibus.internal/internal/natsd/sys"
)

// laggingReplica is a replica that its server reports as not current.
type laggingReplica struct {
	copyprogress.ReplicaID
	serverID     string
	group        string // the stream's Raft group according to the other servers; "" if none has it
	lastSeq      uint64
	isCopying    bool
	isLeaderless bool
	nodeProgress bus.CopyProgress // covers all replicas on its node
}

func (r laggingReplica) String() string {
	switch {
	case r.isLeaderless:
		return r.Stream + " has no leader"
	case r.isCopying:
		return fmt.Sprintf("%s is copying %s", r.Node, r.Stream)
	}
	return fmt.Sprintf("on %s, %s is not current", r.Node, r.Stream)
}

// describeCopy describes the progress of the first node that is copying replicas from their leaders, as in "n2 is
// copying STREAM, and has 12.0 of 100.0 GiB". It returns "" if there is no such node. isStalled selects the wording for
// a copy that has stopped advancing.
func describeCopy(lagging []laggingReplica, isStalled bool) string {
	copies := slices.DeleteFunc(slices.Clone(lagging), func(r laggingReplica) bool { return !r.isCopying || r.isLeaderless })
	if len(copies) == 0 {
		return ""
	}

	first := copies[0]
	var streams []string
	for _, r := range copies {
		if r.Node == first.Node {
			streams = append(streams, r.Stream)
		}
	}

	names := nodes.NameFirst(streams, len(streams))
	if isStalled {
		return fmt.Sprintf("on %s, the copy of %s does not advance, at %s", first.Node, names, first.nodeProgress)
	}
	return fmt.Sprintf("%s is copying %s, and has %s", first.Node, names, first.nodeProgress)
}

// replicaSurvey holds what the servers report about their own replicas.
type replicaSurvey struct {
	storeFaults map[string][]sys.StoreFault // by node, excluding application accounts
	accounts    map[string][]sys.StoreFault // by node, for application accounts
	positions   copyprogress.Positions      // each replica's last sequence; nil if there are no faults
}

// surveyReplicas asks all servers for their stream faults and, if there are any, for how much of each stream they have.
// A server that doesn't respond is missing from the result's maps.
func (g *Gate) surveyReplicas(ctx context.Context) (survey replicaSurvey, err error) {
	nc, err := g.Reach.DialSys(ctx)
	if err != nil {
		return survey, err
	}
	defer nc.Close()

	if survey.storeFaults, err = sys.StoreFaults(ctx, nc, len(g.Cluster.Nodes)); err != nil {
		return survey, err
	}
	if survey.accounts, err = sys.AppFaults(ctx, nc, len(g.Cluster.Nodes)); err != nil {
		return survey, err
	}

	responded := slices.Sorted(maps.Keys(survey.accounts))
	if slices.ContainsFunc(responded, func(node string) bool { return len(survey.faultsOf(node)) > 0 }) {
		survey.positions, err = copyprogress.Read(ctx, sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: responded})
	}
	return survey, err
}

func (s replicaSurvey) faultsOf(node string) []sys.StoreFault {
	return slices.Concat(s.storeFaults[node], s.accounts[node])
}

// describeUnresponsive returns a message about the first server, other than exceptNode, that didn't respond to the
// whole survey. It returns "" if all did.
func (s replicaSurvey) describeUnresponsive(inv *inventory.Inventory, exceptNode string) string {
	for _, n := range inv.Nodes {
		_, reportedFaults := s.accounts[n.Name]
		_, reportedPositions := s.positions[n.Name]
		hasResponded := reportedFaults && (reportedPositions || s.positions == nil) // positions are requested only if some server has a fault
		if !hasResponded && n.Name != exceptNode {
			return fmt.Sprintf("the server of %s does not answer", n.Name)
		}
	}
	return ""
}

// laggingReplicas returns the replicas that aren't current, on all nodes except exceptNode. Those are the replicas for
// which their server reports a fault.
func (s replicaSurvey) laggingReplicas(exceptNode string) (lagging []laggingReplica) {
	for _, node := range slices.Sorted(maps.Keys(s.positions)) {
		if node == exceptNode {
			continue
		}

		faults := s.faultsOf(node)
		server := s.positions[node]
		peerPositions := s.positions.Goals(node)                      // for each stream, the position of the most advanced other node
		copyingStreams, progress := s.positions.Measure(node, faults) // the streams being copied, sorted, and the node's progress in bytes

		for _, f := range faults {
			if f.Stream == "" { // a fault of the whole server
				continue
			}
			_, isBeingCopied := slices.BinarySearch(copyingStreams, f.Stream)
			lagging = append(lagging, laggingReplica{
				Node: node, Stream: f.Stream, serverID: server.ID,
				group: peerPositions[f.Stream].Group, lastSeq: server.Replicas[f.Stream].LastSeq, nodeProgress: progress,
				isCopying: isBeingCopied || f.Kind == sys.FaultCopying,
				// A stream is leaderless if no server claims to lead it. That can be trusted only if no server is
				// missing from the positions, so compare their number with that of the servers that answered the query
				// for faults (s.accounts).
				isLeaderless: len(s.positions) == len(s.accounts) && s.positions.IsLeaderless(f.Stream),
			})
		}
	}
	return lagging
}
