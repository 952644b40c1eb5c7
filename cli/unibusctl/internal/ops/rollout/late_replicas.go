package rollout

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/copyprogress"
)

// lateReplica is a replica that its server calls not current.
type lateReplica struct {
	copyprogress.ReplicaID
	serverID     string
	group        string // the stream's Raft group, by the other servers; "" if none has it
	lastSeq      uint64
	isCopying    bool
	isLeaderless bool
	ofNode       bus.CopyProgress // of all replicas of its node
}

func (r lateReplica) String() string {
	switch {
	case r.isLeaderless:
		return r.Stream + " has no leader"
	case r.isCopying:
		return fmt.Sprintf("%s is copying %s", r.Node, r.Stream)
	}
	return fmt.Sprintf("on %s, %s is not current", r.Node, r.Stream)
}

// describeCopy says how far the first node is that copies from a leader, or returns "" if none does.
func describeCopy(late []lateReplica, isStalled bool) string {
	copies := slices.DeleteFunc(slices.Clone(late), func(r lateReplica) bool { return !r.isCopying || r.isLeaderless })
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
		return fmt.Sprintf("on %s, the copy of %s does not advance, at %s", first.Node, names, first.ofNode)
	}
	return fmt.Sprintf("%s is copying %s, and has %s", first.Node, names, first.ofNode)
}

// replicaSurvey is what the servers say about their own replicas.
type replicaSurvey struct {
	stores    map[string][]sys.StoreFault // by node, without application accounts
	accounts  map[string][]sys.StoreFault // by node
	positions copyprogress.Positions      // nil if there is no fault
}

// surveyReplicas asks all servers. The maps of the result lack one that does not answer.
func (g *healthGate) surveyReplicas(ctx context.Context) (s replicaSurvey, err error) {
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil {
		return s, err
	}
	defer nc.Close()
	if s.stores, err = sys.StoreFaults(ctx, nc, len(g.inventory.Nodes)); err != nil {
		return s, err
	}
	if s.accounts, err = sys.AppFaults(ctx, nc, len(g.inventory.Nodes)); err != nil {
		return s, err
	}
	answered := slices.Sorted(maps.Keys(s.accounts))
	if slices.ContainsFunc(answered, func(node string) bool { return len(s.faultsOf(node)) > 0 }) {
		s.positions, err = copyprogress.Read(ctx, sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: answered})
	}
	return s, err
}

func (s replicaSurvey) faultsOf(node string) []sys.StoreFault {
	return slices.Concat(s.stores[node], s.accounts[node])
}

// describeSilent names the first server, other than except, that has not answered in full. It returns "" if there is none.
func (s replicaSurvey) describeSilent(inv *inventory.Inventory, except string) string {
	for _, n := range inv.Nodes {
		_, hasFaults := s.accounts[n.Name]
		_, hasPositions := s.positions[n.Name]
		hasAnswered := hasFaults && (hasPositions || s.positions == nil)
		if !hasAnswered && n.Name != except {
			return fmt.Sprintf("the server of %s does not answer", n.Name)
		}
	}
	return ""
}

// lateReplicas returns the replicas that are not current, on all nodes but except.
func (s replicaSurvey) lateReplicas(except string) (late []lateReplica) {
	for _, node := range slices.Sorted(maps.Keys(s.positions)) {
		if node == except {
			continue
		}
		faults := s.faultsOf(node)
		own := s.positions[node]
		goals := s.positions.Goals(node)
		copies, progress := s.positions.Measure(node, faults)
		for _, f := range faults {
			if f.Stream == "" {
				continue
			}
			_, isMeasured := slices.BinarySearch(copies, f.Stream)
			late = append(late, lateReplica{
				ReplicaID: copyprogress.ReplicaID{Node: node, Stream: f.Stream}, serverID: own.ID,
				group: goals[f.Stream].Group, lastSeq: own.Replicas[f.Stream].LastSeq, ofNode: progress,
				isCopying:    isMeasured || f.Kind == sys.FaultCopying,
				isLeaderless: len(s.positions) == len(s.accounts) && s.positions.IsLeaderless(f.Stream),
			})
		}
	}
	return late
}
