package doctor

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// checkSingleReplicas warns about application streams that one disk failure would lose, unless their account accepts
// that. Accepted or not, such a stream needs a backup that isn't on the same node.
func (c *checker) checkSingleReplicas(ctx context.Context, live *admin.Live) {
	nodeNames, err := live.View.Nodes(ctx)
	if err != nil {
		c.addError(diag.Unknown, "cluster", "replicas", nodes.StatusCommand, err)
		return
	}
	list, err := sys.AppSurvey{Conn: live.Conn, Nodes: nodeNames, SkipsConsumers: true}.Run(ctx)
	if err != nil {
		c.addError(diag.Unknown, "cluster", "replicas", nodes.StatusCommand, err)
		return
	}

	for _, account := range list.Accounts {
		c.checkAccountReplicas(account, list.Missing)
	}

	onDisk := singleReplicasOnDisk(list.Accounts)
	if len(onDisk) == 0 || c.Backups == nil {
		return
	}
	status := c.Backups(ctx)
	switch {
	case status == nil: // only admins and auditors get it
		return
	case status.Newest == nil:
		c.addRecommendation("take a backup, because some streams have only one replica and there is no complete backup yet: unibusctl help backups")
		return
	case !status.Declared: // only the operator knows where a manual backup is kept
		c.addRecommendation("keep your backups on another machine, because some streams have only one replica")
		return
	}
	record, err := backups.Load(ctx, live.Conn)
	if err != nil {
		c.addError(diag.Unknown, "cluster", "backup.apart", nodes.StatusCommand, err)
		return
	}
	for _, node := range slices.Sorted(maps.Keys(onDisk)) {
		c.checkBackupApart(node, onDisk[node], record, time.Duration(status.MaxAgeSeconds)*time.Second)
	}
}

// checkAccountReplicas records whether an account has streams with one replica that it hasn't accepted. The streams of
// silentNodes are unknown.
func (c *checker) checkAccountReplicas(account bus.AppAccountInfo, silentNodes []string) {
	var single []string
	for _, s := range account.Streams {
		if s.SingleReplica {
			single = append(single, s.Name)
		}
	}

	check := "replicas " + string(account.Name)
	switch {
	case account.AcceptsSingleReplicas:
		c.addCheck(diag.OK, "cluster", check, "", "the account accepts streams with one replica")
	case len(single) > 0:
		hint := "add replicas after reading their effects in unibusctl help stream-failures, or accept the risk: " +
			bus.Command("unibusctl account set %s --single-replicas", account.Name)
		c.addCheck(diag.Warning, "cluster", check, hint, "one disk failure would lose these streams, which have one replica: %s",
			nodes.NameFirst(single, len(single)))
	case len(silentNodes) > 0:
		c.addSkipped("streams whose only replica is on " + wording.JoinWithOr(silentNodes) + ": no response")
	default:
		c.addCheck(diag.OK, "cluster", check, "", "no stream has only one replica")
	}
}

// singleReplicasOnDisk returns the full names of the file streams that have one replica, by the node that stores them.
// Backups leave out memory streams.
func singleReplicasOnDisk(accounts []bus.AppAccountInfo) map[string][]string {
	byNode := map[string][]string{}
	for _, account := range accounts {
		for _, s := range account.Streams {
			if s.SingleReplica && !s.Memory {
				byNode[s.Nodes[0]] = append(byNode[s.Nodes[0]], s.FullName())
			}
		}
	}
	return byNode
}

// checkBackupApart records whether a recent complete backup would survive the loss of node, which has the only replica
// of streams.
func (c *checker) checkBackupApart(node string, streams []string, record backups.Record, maxAge time.Duration) {
	now := c.Now()
	newest := backups.Newer(record.Offsite, nil, now)
	for other, report := range record.Nodes {
		if other != node {
			newest = backups.Newer(newest, report.Newest, now)
		}
	}

	if newest == nil || now.Sub(newest.CreatedAt) > maxAge {
		c.addCheck(diag.Warning, node, "backup.apart", "let another node take backups (BACKUP_NODES in nodes.env), then run unibusctl backup now",
			"no other node or off-site storage has a recent backup, and this node has the only replica of %s", nodes.NameFirst(streams, len(streams)))
		return
	}
	c.addCheck(diag.OK, node, "backup.apart", "", "a complete backup from %s ago is on another node or off-site", wording.FormatDuration(now.Sub(newest.CreatedAt)))
}
