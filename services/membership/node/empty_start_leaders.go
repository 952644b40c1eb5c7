package node

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/emptystart"
)

// This file gives up leading the streams whose replica was made on an empty store, and their consumers. The server cannot decline
// an election, so this only shortens the time in which a consumer can skip messages.

func (n *Node) stepDownSuspects(ctx context.Context, suspects map[string]emptystart.Suspect) (failed error) {
	for account, handovers := range n.planHandovers(suspects) {
		if err := n.handOver(ctx, account, handovers); err != nil {
			n.cfg.Log.Error("this node leads what may lack messages, and cannot step down", "account", account, "err", err)
			failed = err
			continue
		}
		n.cfg.Log.Warn("this node steps down as the leader of what may lack messages", "account", account, "groups", len(handovers))
	}
	return failed
}

func (n *Node) planHandovers(suspects map[string]emptystart.Suspect) map[bus.AppAccount][]handover {
	n.mu.Lock()
	defer n.mu.Unlock()
	byAccount := map[bus.AppAccount][]handover{}
	for id, s := range suspects {
		add := func(subject string, group emptystart.Group) {
			for _, p := range group.Peers {
				if group.Leader == n.cfg.Node && p.IsCurrent && n.isTrustedLocked(p.Name, id) {
					byAccount[s.Account] = append(byAccount[s.Account], handover{subject, p.Name})
					return
				}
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
