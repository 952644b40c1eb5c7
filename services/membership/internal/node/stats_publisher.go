package node

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/node/reporting"
)

// statsSources holds the collectors of a node's stats, which keep state from one pass to the next.
type statsSources struct {
	server  statsCollector
	apps    appCollector
	emptied emptiedWatch
	clock   clockWarner
}

func (n *Node) newStatsSources() *statsSources {
	// The server copies only a few replicas at a time, so a waiting one isn't stalled while another makes progress.
	progress := stallDetector{isAnyAdvancing: n.isCopyAdvancing}

	return &statsSources{
		server: statsCollector{
			node: n.cfg.Node, monitor: n.cfg.Monitor, meter: n.meter, progress: progress,
			apiCertExpiry: n.cfg.CertExpiry, isArchived: n.cfg.IsArchived,
		},
		apps:    appCollector{monitor: n.cfg.Monitor, progress: progress},
		emptied: emptiedWatch{cfg: n.cfg},
		clock:   clockWarner{cfg: n.cfg},
	}
}

// publishStats collects the local server's statistics and warnings, and publishes them to all nodes, until ctx is
// canceled. It does so every reporting.StatsInterval, or earlier when a repair asks for it.
func (n *Node) publishStats(ctx context.Context) {
	sources := n.newStatsSources()
	for {
		began := time.Now()

		// Skip this pass if the server doesn't respond. The health check reports that.
		if stats, err := n.collectStats(ctx, sources); err == nil {
			n.publishOnStatsSubject(stats) // this node receives the message too, through its server
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(began, reporting.StatsInterval):
		case <-n.repairs.StatsDue():
			_ = tick.Pause(ctx, time.Until(began.Add(time.Second))) // replica.Compare needs reports at least a second apart
		}
	}
}

// publishOnStatsSubject sends message as JSON to all nodes. A lost message is harmless: another one follows, or the
// previous one expires.
func (n *Node) publishOnStatsSubject(message any) {
	if data, err := json.Marshal(message); err == nil {
		_ = n.cfg.Conn.Publish(reporting.StatsSubject(n.cfg.Node), data)
	}
}

// collectStats measures the local server, and returns this node's statistics and warnings. It also tells the repairs
// and the watch of copies about the faults that it sees.
func (n *Node) collectStats(ctx context.Context, sources *statsSources) (nodeStats, error) {
	// Note whether a resync is running before the collection. It may finish meanwhile, and still leave its warnings in
	// these stats.
	wasResyncing := n.repairs.Summary().WarnsOfResync

	n.refreshMembers(ctx)
	stats, err := sources.server.collect(ctx, n.cfg.Now())
	if err != nil {
		return nodeStats{}, err
	}
	n.repairs.RecordStalled(sys.UserAccount, sources.server.faults)
	n.repairs.ExcludeBarriers(ctx, stats.Replicas)

	usedByRooms := stats.Space.Used // measureAccounts adds the disk usage of the application accounts
	n.measureAccounts(ctx, &sources.apps, &stats)
	n.expectCopyIfReported(slices.Concat(sources.server.faults, sources.apps.faults))

	stats.ServerID = n.cfg.Conn.ConnectedServerId()
	stats.Advisories = slices.Concat(sources.emptied.check(ctx, stats.ServerID, &sources.apps), n.cfg.UnprotectedQueues())
	stats.Warnings = append(stats.Warnings, stats.accountLimitWarnings(usedByRooms)...)
	stats.Warnings = append(stats.Warnings, sources.clock.warnings(ctx, n.countRunningPeers())...)

	// Notices are problems that don't take the node out of service. Notice is the one that /healthz names while the node
	// serves.
	stats.Notices = n.cfg.Notices()
	if isReady, _ := n.cfg.Ready(); isReady {
		stats.Notice = healthz.FirstNotice(stats.Notices)
	}

	repairs := n.repairs.Summary()
	stats.IsRepairing = wasResyncing || repairs.WarnsOfResync
	stats.RecordCounts = repairs.RecordCounts
	stats.Damage = repairs.Damage
	stats.Warnings = append(stats.Warnings, repairs.Warnings...)
	return stats, nil
}

// accountLimitWarnings returns warnings about the configuration of the application accounts, such as limits that exceed
// what this node has. usedByRooms is the part of the disk usage that doesn't belong to those accounts.
func (s *nodeStats) accountLimitWarnings(usedByRooms uint64) (warnings []bus.NodeFault) {
	if s.Space.Free > 0 { // zero means unknown, or has a warning of its own
		// The accounts' share of the disk is the free space plus what they already use.
		warnings = s.Config.CheckDisk(int64(s.Space.Free + s.Space.Used - usedByRooms))
	}
	return slices.Concat(warnings, s.Config.CheckMemory(s.Memory.Limit), s.Config.CheckAccounts())
}
