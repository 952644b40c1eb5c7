package node

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

// appFaultsInterval is how often a node that has no application replicas checks for faults in application accounts. It
// is long because that check covers the streams of all rooms too.
const appFaultsInterval = time.Minute

// accountsState is what a node knows about its replicas in application accounts. Node.mu guards it.
type accountsState struct {
	leaderless  map[bus.AppAccount]int // number of streams without a leader
	writeErrors map[string]string      // the errors that have stopped local replicas, by ACCOUNT/STREAM
}

// appCollector collects statistics about the application accounts on the local server. Whatever it finds, including its
// own failure, causes at most a warning, because applications must not be able to take a node out of service.
type appCollector struct {
	monitor *sys.Monitor

	replicas          []appstream.Replica
	faults            []sys.StoreFault
	checkedAt         time.Time
	lastPollSucceeded bool // the last refresh succeeded

	progress        stallDetector
	faultySince     map[string]time.Time // by stream ID
	leaderlessSince map[string]time.Time // by stream ID
}

// addTo adds the application streams' disk usage to a node's stats, and lists the streams that have only one replica.
func (c *appCollector) addTo(stats *nodeStats) {
	for _, replica := range c.replicas {
		if !replica.Memory {
			stats.Space.Used += replica.Bytes
		}

		if !replica.SingleReplica {
			continue
		}
		stats.SingleReplicaCount++
		if stats.SingleReplicaCount <= reporting.MaxStreams {
			stats.SingleReplicas = append(stats.SingleReplicas, replica.FullName())
		}
	}
}

// refresh polls the local server for its application replicas and their faults. If the server doesn't answer in time,
// the earlier values are kept and c.lastPollSucceeded becomes false.
func (c *appCollector) refresh(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	replicas, err := appstream.LocalReplicas(ctx, c.monitor)
	c.lastPollSucceeded = err == nil
	if err == nil {
		c.replicas = replicas
	}

	// The server's fault check also covers every room, which is costly, so run it less often if there are no
	// application streams.
	isIdle := len(c.replicas) == 0 && len(c.faults) == 0
	if isIdle && now.Sub(c.checkedAt).Abs() < appFaultsInterval {
		return
	}

	faults, err := c.monitor.AppFaults(ctx)
	c.lastPollSucceeded = c.lastPollSucceeded && err == nil
	if !c.lastPollSucceeded {
		return
	}

	// A replica that claims to be catching up, but makes no progress, counts as faulty.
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
		mayBeSingle := r.SingleReplica || r.IsRaftStopped
		return r.Memory && mayBeSingle && r.Messages > 0
	})
}

// leaderless returns the application streams whose local replica has had no leader for missingStreamTimeout. It leaves
// out those for which isLedElsewhere is true, where only the local replica is disconnected. It updates
// c.leaderlessSince.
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

// warnings returns the warnings about application accounts: accounts that are missing from the server's configuration,
// the given leaderless streams, and other replicas that have been faulty for missingStreamTimeout. It updates
// c.faultySince.
func (c *appCollector) warnings(leaderless []bus.AppStream, now time.Time) (warnings []bus.NodeFault) {
	writeErrors := c.writeErrors()
	isLeaderless := map[string]bool{}
	for _, s := range leaderless {
		isLeaderless[s.FullName()] = true
		what := s.FullName() + " has no leader, and stores nothing"
		if writeError := writeErrors[s.FullName()]; writeError != "" {
			what += ": " + writeError
		}
		warnings = append(warnings, bus.NodeFault{Code: condition.AccountStreamLeaderless, What: what, Next: reporting.AccountsHelpCommand})
	}

	since := map[string]time.Time{}
	for _, f := range c.faults {
		if f.Kind == sys.FaultCopying {
			continue
		}

		since[f.Stream] = cmp.Or(c.faultySince[f.Stream], now)
		switch {
		case f.Kind == sys.FaultUnknownAccount: // f.Stream holds the account's name
			warnings = slices.Insert(warnings, 0, bus.NodeFault{ // first, so that the limit on warnings doesn't drop it
				Code: condition.AccountMissing,
				What: "its configuration lacks the account " + f.Stream + ", which has streams", Next: reporting.AccountsHelpCommand,
			})
		case now.Sub(since[f.Stream]) >= missingStreamTimeout && !isLeaderless[f.Stream]:
			warnings = append(warnings, replicaFailure(f.Stream, replicaError(f.Detail), reporting.AccountsHelpCommand))
		}
	}

	c.faultySince = since
	return warnings
}

// writeErrors returns the errors that have stopped local replicas, by ACCOUNT/STREAM.
func (c *appCollector) writeErrors() map[string]string {
	byStream := map[string]string{}
	for _, f := range c.faults {
		if f.Kind == sys.FaultWriteFailed {
			byStream[f.Stream] = replicaError(f.Detail)
		}
	}
	return byStream
}

// AppWriteError returns the error that has stopped this node's replica of an application stream, or "" if there is
// none.
func (n *Node) AppWriteError(account bus.AppAccount, stream string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.accounts.writeErrors[bus.AppStream{Account: account, Name: stream}.FullName()]
}

// measureAccounts polls the local server's application accounts, and adds their usage and warnings to stats. It also
// sends the replicas' message counts to the other nodes, and updates n.accounts.
func (n *Node) measureAccounts(ctx context.Context, apps *appCollector, stats *nodeStats) {
	now := n.cfg.Now()
	apps.refresh(ctx, now)
	apps.addTo(stats)
	if apps.lastPollSucceeded {
		n.repairs.PublishAccountCounts(apps.replicas, apps.faults, now)
	}

	stats.Reservations = apps.measureReservations(ctx)
	leaderless := apps.leaderless(n.repairs.IsLedElsewhere, now)
	stats.Warnings = append(stats.Warnings, reporting.LimitWarnings(apps.warnings(leaderless, now))...)

	// Count the leaderless streams for the metric, with a zero for each account that has none.
	leaderlessCounts := map[bus.AppAccount]int{}
	for _, r := range apps.replicas {
		leaderlessCounts[r.Account] = 0
	}
	for _, s := range leaderless {
		leaderlessCounts[s.Account]++
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.accounts.leaderless = leaderlessCounts
	n.accounts.writeErrors = apps.writeErrors()
	n.repairs.SetHasOnlyCopyInMemory(apps.hasOnlyCopyInMemory())
}

var leaderlessStreamsDesc = prometheus.NewDesc("unibus_app_account_leaderless_streams",
	"Streams of an application account that have a replica on this node, and have had no leader for 30 s.", []string{"app_account"}, nil)

func (n *Node) collectAccountMetrics(ch chan<- prometheus.Metric) {
	n.mu.Lock()
	leaderless := n.accounts.leaderless // safe without the lock: it is only ever replaced, never modified
	n.mu.Unlock()
	for account, count := range leaderless {
		ch <- prometheus.MustNewConstMetric(leaderlessStreamsDesc, prometheus.GaugeValue, float64(count), string(account))
	}
}
