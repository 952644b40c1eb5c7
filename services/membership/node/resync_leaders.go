package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/suspect"
)

// This file gives up leading the streams of accounts whose replica is in doubt or is not the fullest, and their consumers. The server
// cannot decline an election, so this only shortens the time in which a consumer can skip messages. For rooms, see stepDownDamaged
// and protectConsumers.

func (n *Node) stepDownSuspects(ctx context.Context, run *suspectMonitor) (failed error) {
	for account, handovers := range n.planHandovers(run) {
		if err := n.handOver(ctx, account, handovers); err != nil {
			n.cfg.Log.Error("this node leads what may lack messages, and cannot step down", "account", account, "err", err)
			failed = err
			continue
		}
		n.cfg.Log.Warn("this node steps down as the leader of what may lack messages", "account", account, "groups", len(handovers))
	}
	return failed
}

// chooseSuccessorsLocked returns the nodes that should lead a stream in place of this one, the best first.
func (n *Node) chooseSuccessorsLocked(s suspect.Stream, standing suspect.Comparison, isSuspect bool) []string {
	if fuller := standing.FullerPeer(); !isSuspect && fuller != "" {
		return []string{fuller}
	}
	isUnfit := func(node string) bool {
		return !isSuspect || node == n.cfg.Node || !n.isReplicaTrustedLocked(node, s.ID())
	}
	nodes := slices.DeleteFunc(s.Group.PeerNames(), isUnfit)
	standing.SortFullestFirst(nodes)
	return nodes
}

func (n *Node) planHandovers(run *suspectMonitor) map[bus.AppAccount][]handover {
	n.mu.Lock()
	defer n.mu.Unlock()
	byAccount := map[bus.AppAccount][]handover{}
	for id, successors := range n.resync.successors {
		s := run.streams[id]
		add := func(subject string, group suspect.Group) {
			i := slices.IndexFunc(successors, group.IsCurrent)
			if s.Account != "" && group.Leader == n.cfg.Node && i >= 0 {
				byAccount[s.Account] = append(byAccount[s.Account], handover{subject, successors[i]})
			}
		}
		for _, c := range s.Consumers {
			add("$JS.API.CONSUMER.LEADER.STEPDOWN."+s.Name+"."+c.Name, c.Group)
		}
		add(streamStepDownPrefix+s.Name, s.Group)
	}
	return byAccount
}

// handOver sends all requests at once, because the loss of another node hands this one many groups in the same moment.
func (n *Node) handOver(ctx context.Context, account bus.AppAccount, handovers []handover) error {
	nc, err := n.cfg.DialAccount(account)
	if err != nil {
		return fmt.Errorf("log in to the account: %w", err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	errs := make([]error, len(handovers))
	var wg sync.WaitGroup
	for i, h := range handovers {
		wg.Go(func() { errs[i] = h.request(ctx, nc) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}
