package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/condition"
)

// appFaultsInterval is how often a node that holds nothing of application accounts looks for their faults. The check covers the
// streams of all rooms too.
const appFaultsInterval = time.Minute

const (
	accountsHelpCommand = "unibusctl help account-streams"
	deepCheckCommand    = "unibusctl cluster check --deep"
)

// appCollector measures the application accounts on the local server. Whatever it finds, and also its own failure, is at most a
// warning: programs in these accounts must not be able to take a node out of service.
type appCollector struct {
	monitor *sys.Monitor

	replicas  []appstream.Replica
	faults    []sys.StoreFault
	checkedAt time.Time
	isCurrent bool // the last measurement is complete

	progress        stallDetector
	faultySince     map[string]time.Time
	leaderlessSince map[string]time.Time
}

// addTo adds the application accounts to a node's stats.
func (c *appCollector) addTo(out *nodeStats) {
	for _, s := range c.replicas {
		if !s.Memory {
			out.Space.Used += s.Bytes
		}
		if !s.SingleReplica {
			continue
		}
		out.SingleReplicaCount++
		if out.SingleReplicaCount <= maxReportedStreams {
			out.SingleReplicas = append(out.SingleReplicas, s.FullName())
		}
	}
}

// refresh measures the accounts. If the server does not answer in time, the earlier values stay.
func (c *appCollector) refresh(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	replicas, err := appstream.LocalReplicas(ctx, c.monitor)
	c.isCurrent = err == nil
	if err == nil {
		c.replicas = replicas
	}
	isIdle := len(c.replicas) == 0 && len(c.faults) == 0
	if isIdle && now.Sub(c.checkedAt).Abs() < appFaultsInterval {
		return
	}
	faults, err := c.monitor.AppFaults(ctx)
	if c.isCurrent = c.isCurrent && err == nil; !c.isCurrent {
		return
	}
	lastSeqs := map[string]uint64{}
	for _, r := range c.replicas {
		lastSeqs[r.FullName()] = r.State.LastSeq
	}
	c.faults = c.progress.markStalled(faults, func(id string) uint64 { return lastSeqs[id] })
	c.checkedAt = now
}

// hasOnlyCopyInMemory reports whether a restart of the server would destroy the only copy of a message.
func (c *appCollector) hasOnlyCopyInMemory() bool {
	return slices.ContainsFunc(c.replicas, func(r appstream.Replica) bool {
		mayBeSingle := r.SingleReplica || r.IsIdle
		return r.Memory && mayBeSingle && r.Messages > 0
	})
}

// leaderless returns the streams whose local replica has known no leader for missingStreamTimeout. isLedElsewhere tells whether
// another node leads a stream, and so only the local replica is cut off.
func (c *appCollector) leaderless(isLedElsewhere func(appstream.Replica) bool, now time.Time) (streams []bus.AppStream) {
	since := map[string]time.Time{}
	for _, r := range c.replicas {
		if r.Leader != "" {
			continue
		}
		id := r.FullName()
		since[id] = cmp.Or(c.leaderlessSince[id], now)
		if now.Sub(since[id]) >= missingStreamTimeout && !isLedElsewhere(r) {
			streams = append(streams, r.AppStream)
		}
	}
	c.leaderlessSince = since
	return streams
}

// warnings reports the accounts that the configuration has lost, the streams without a leader, and the other replicas that have not
// worked for missingStreamTimeout.
func (c *appCollector) warnings(leaderless []bus.AppStream, now time.Time) (out []bus.NodeFault) {
	isLeaderless := map[string]bool{}
	for _, s := range leaderless {
		isLeaderless[s.FullName()] = true
		out = append(out, bus.NodeFault{Code: condition.AccountStreamLeaderless, What: s.FullName() + " has no leader, and stores nothing", Next: accountsHelpCommand})
	}
	since := map[string]time.Time{}
	for _, f := range c.faults {
		if f.Kind == sys.FaultCopying {
			continue
		}
		since[f.Stream] = cmp.Or(c.faultySince[f.Stream], now)
		switch {
		case f.Kind == sys.FaultUnknownAccount:
			out = slices.Insert(out, 0, bus.NodeFault{
				Code: condition.AccountMissing,
				What: "its configuration lacks the account " + f.Stream + ", which has streams", Next: accountsHelpCommand,
			})
		case now.Sub(since[f.Stream]) >= missingStreamTimeout && !isLeaderless[f.Stream]:
			out = append(out, replicaFailure(f.Stream, shortCause(f.Detail), accountsHelpCommand))
		}
	}
	c.faultySince = since
	return out
}

// limitWarnings returns the first maxReportedStreams warnings about application accounts. It counts the rest in one further warning
// per code, so that a frequent condition cannot hide another.
func limitWarnings(all []bus.NodeFault) []bus.NodeFault {
	if len(all) <= maxReportedStreams {
		return all
	}
	omitted := map[bus.FaultCode]int{}
	for _, w := range all[maxReportedStreams:] {
		omitted[w.Code]++
	}
	out := all[:maxReportedStreams]
	for _, code := range slices.Sorted(maps.Keys(omitted)) {
		out = append(out, bus.NodeFault{
			Code: code, What: fmt.Sprintf("it has %d more warnings about streams of accounts", omitted[code]), Next: deepCheckCommand,
		})
	}
	return out
}

// measureAccounts adds the application accounts to this node's stats, and tells the other nodes its counts.
func (n *Node) measureAccounts(ctx context.Context, c *appCollector, out *nodeStats) {
	now := n.cfg.Now()
	c.refresh(ctx, now)
	c.addTo(out)
	if c.isCurrent {
		n.publishAccountCounts(c.replicas, c.faults, now)
	}
	out.Reservations = c.measureReservations(ctx)
	leaderless := c.leaderless(n.isLedElsewhere, now)
	out.Warnings = append(out.Warnings, limitWarnings(c.warnings(leaderless, now))...)
	leaderlessCounts := map[bus.AppAccount]int{}
	for _, r := range c.replicas {
		leaderlessCounts[r.Account] = 0
	}
	for _, s := range leaderless {
		leaderlessCounts[s.Account]++
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.accounts.leaderless = leaderlessCounts
	n.accounts.hasOnlyCopyInMemory = c.hasOnlyCopyInMemory()
}
