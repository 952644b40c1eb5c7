package rollout

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// clusterFacts holds everything that a plan is based on: what the driver has found on the nodes, and what their servers
// report.
type clusterFacts struct {
	Facts
	inventory     *inventory.Inventory
	isClusterDown bool // bad files have stopped a quorum of servers, so members and accounts are unknown

	join *joinFacts // nil unless a host is joining the cluster

	level    stream.Level
	members  []string // the nodes that the servers count as members; nil if they can't tell
	accounts bus.AppAccountList
	sites    []string // the names of the remote sites

	accountsErr error // why accounts is unknown; only a preset is planned without it
}

func (f clusterFacts) node(name string) NodeFacts {
	return f.Nodes[slices.IndexFunc(f.Nodes, func(n NodeFacts) bool { return n.Host.Name == name })]
}

// hasQuorum reports whether most servers respond.
func (f clusterFacts) hasQuorum() bool {
	answering := slices.DeleteFunc(slices.Clone(f.Nodes), func(n NodeFacts) bool { return !n.isAnswering() })
	return 2*len(answering) > len(f.Nodes)
}

// gatherFacts collects everything that a plan needs to know from the nodes and their servers. It changes nothing.
func (r *Rollout) gatherFacts(ctx context.Context, records *sharedRecords) (facts clusterFacts, err error) {
	facts.inventory = r.Cluster
	if facts.Facts, err = r.driver.Facts(ctx); err != nil {
		return facts, err
	}
	if facts.preset != nil {
		facts.accounts, facts.accountsErr = r.SurveyAccounts(ctx)
		return facts, nil
	}

	examine := r.examineServer
	if facts.TracksCertificates {
		examine = r.examineReadiness
	}
	if facts.Nodes, err = nodes.MapConcurrently(facts.Nodes, func(n NodeFacts) (NodeFacts, error) { return examine(ctx, n), nil }); err != nil {
		return facts, err
	}

	if facts.examineJoin != nil {
		if facts.join, err = facts.examineJoin(ctx, facts.Nodes); err != nil {
			return facts, err
		}
	}

	// If bad files have stopped so many servers that there is no quorum, plan from the nodes' disks alone.
	facts.isClusterDown = facts.hasBrokenServer() && !facts.hasQuorum()
	if facts.isClusterDown {
		return facts, nil
	}

	if err := r.askServers(ctx, records, &facts); err != nil {
		return facts, bus.E(bus.CodeOf(err), "cannot read the cluster's running configuration: %w", err).
			WithHint("unibusctl cluster status. If an edit of nats.conf, or of local.conf on the nodes, has stopped the servers, " +
				"undo it and run this again. " +
				"To install other files on a cluster that is down: unibusctl deploy stage")
	}
	return facts, nil
}

// examineServer adds to n whether the node is ready, and whether its server uses outdated certificates.
func (r *Rollout) examineServer(ctx context.Context, n NodeFacts) NodeFacts {
	n = r.examineReadiness(ctx, n)
	if !n.isAnswering() {
		return n
	}

	staleCerts, _ := describeStaleCerts(ctx, r.Cluster, n.Host) // the readiness check reports a port that doesn't respond
	n.hasStaleCerts = staleCerts != ""
	return n
}

// examineReadiness adds to n whether the node is ready.
func (r *Rollout) examineReadiness(ctx context.Context, n NodeFacts) NodeFacts {
	if !n.isAnswering() {
		n.DownReason = cmp.Or(n.DownReason, "its server does not answer")
		return n
	}

	n.DownReason = r.WhyNotReady(ctx, n.Host)
	if n.DownReason != "" { // ask again, because one slow response doesn't mean that the node is down
		n.DownReason = r.WhyNotReady(ctx, n.Host)
	}
	return n
}

// askServers fills in the facts that come from the running cluster: its storage format level, members, application
// accounts, and each server's number of clients.
func (r *Rollout) askServers(ctx context.Context, records *sharedRecords, f *clusterFacts) error {
	live, err := records.open(ctx, r.Reach)
	if err != nil {
		return err
	}
	f.level = live.View.Level()
	f.sites = SiteNames(live.View.State())
	f.members, _ = live.View.Nodes(ctx) // on error, members stays nil: the servers may not know a dead node's name

	nc, err := r.Reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	if f.accounts, err = (sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: r.NodeNames()}).Run(ctx); err != nil {
		return err
	}

	servers, _ := sys.Servers(ctx, nc, len(f.Nodes)-len(f.accounts.Missing)) // wait only for the servers that answered above; needed only for warnings, so ignore errors
	for i, n := range f.Nodes {
		if j := slices.IndexFunc(servers, func(s sys.Server) bool { return s.Name == n.Host.Name }); j >= 0 {
			f.Nodes[i].clients = servers[j].Connections
		}
	}
	return nil
}
