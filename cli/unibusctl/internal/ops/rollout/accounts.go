package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/appstream"
)

// CheckAccountEvents returns an error unless the server of each named node runs a configuration of level 9 or later. Only that
// lets the services watch the connections of application accounts. nc is a connection to the NATS account CTRL.
func CheckAccountEvents(ctx context.Context, nc *nats.Conn, names []string) error {
	servers, err := sys.RequestAppAccounts(ctx, nc, names)
	if err != nil {
		return err
	}
	for _, node := range names {
		switch accounts, answered := servers[node]; {
		case !answered:
			return bus.E(bus.Unavailable, "nats-server on node %s does not report its configuration", node).
				WithHint("unibusctl cluster status")
		case accounts == nil:
			return bus.E(bus.Conflict, "every node needs the configuration of this release first, "+
				"but the server of %s runs an older one", node).
				WithHint("unibusctl cluster apply --programs")
		}
	}
	return nil
}

// surveyAccounts returns the application accounts of the named nodes' servers.
func surveyAccounts(ctx context.Context, reach nodes.Reach, names []string) (bus.AppAccountList, error) {
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return bus.AppAccountList{}, err
	}
	defer nc.Close()
	return sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: names}.Run(ctx)
}

func (g *healthGate) surveyAccounts(ctx context.Context) (bus.AppAccountList, error) {
	return surveyAccounts(ctx, g.endpoints, g.nodeNames())
}

func (g *healthGate) nodeNames() (names []string) {
	for _, n := range g.inventory.Nodes {
		names = append(names, n.Name)
	}
	return names
}

// appFaults returns the faults of application accounts, by name of each server that has answered.
func appFaults(ctx context.Context, reach nodes.Reach, servers int) (map[string][]sys.StoreFault, error) {
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.AppFaults(ctx, nc, servers)
}

// checkAccountsKept returns an error if the configuration on the disk of a node lacks an account that has streams, on any node.
func checkAccountsKept(ctx context.Context, h *remote.Host, running bus.AppAccountList) error {
	if len(running.Accounts) == 0 {
		return nil
	}
	files, err := h.Read(ctx, nodeconf.AccountsConf)
	if err != nil {
		return err
	}
	return checkRemovable(h.Name, nodeconf.DeclaredAccounts(files[nodeconf.AccountsConf]), running)
}

// checkRemovable returns an error unless every running account that a node's configuration lacks is known to have no streams.
func checkRemovable(node string, kept []bus.AppAccount, running bus.AppAccountList) error {
	for _, a := range running.Accounts {
		if slices.Contains(kept, a.Name) || slices.Contains(a.MissingOn, node) {
			continue
		}
		if err := remote.CheckAccountsKept(kept, a.Streams); err != nil {
			return err
		}
		if len(running.Missing) > 0 {
			return bus.E(bus.Unavailable, "account %s cannot be removed while %s does not answer, because the account may have streams on that node",
				a.Name, strings.Join(running.Missing, " and ")).WithHint("unibusctl cluster status")
		}
	}
	return nil
}

// checkNoAccountLost returns an error if a reload has taken an account that has streams from a node.
func checkNoAccountLost(node string, before, after bus.AppAccountList) error {
	for _, a := range before.Accounts {
		isKept := slices.ContainsFunc(after.Accounts, func(b bus.AppAccountInfo) bool {
			return b.Name == a.Name && !slices.Contains(b.MissingOn, node)
		})
		if !isKept && len(a.Streams) > 0 && !slices.Contains(a.MissingOn, node) {
			return bus.E(bus.Conflict, "the reloaded configuration now lacks the account %s, which has streams: put the account back, "+
				"and restart %s",
				a.Name, node)
		}
	}
	return nil
}

// lateAccounts returns the accounts that a reload has given to a node after programs had begun to use them on other nodes. A
// server discards the subscriptions of an account that it does not have, and gets them again only when a route reconnects.
func lateAccounts(node string, before, after bus.AppAccountList) (names []string) {
	for _, a := range after.Accounts {
		wasMissing := slices.ContainsFunc(before.Accounts, func(b bus.AppAccountInfo) bool {
			return b.Name == a.Name && slices.Contains(b.MissingOn, node)
		})
		isInUse := a.Usage.Connections > 0 || len(a.Streams) > 0
		if wasMissing && isInUse && !slices.Contains(a.MissingOn, node) {
			names = append(names, string(a.Name))
		}
	}
	return names
}

func warnOfLateAccounts(c *term.Console, node string, before, after bus.AppAccountList) {
	for _, name := range lateAccounts(node, before, after) {
		c.Infof("WARNING: account %s was in use before %s had it in its configuration. Restart node %[2]s. Until you do, "+
			"clients of that node may not reach the account's existing subscribers and streams", name, node)
	}
}

// singleReplicas returns the streams whose only replica is on a node.
func singleReplicas(list bus.AppAccountList, node string) (streams []bus.AppStream) {
	for _, a := range list.Accounts {
		for _, s := range a.Streams {
			if s.SingleReplica && slices.Contains(s.Nodes, node) {
				streams = append(streams, s)
			}
		}
	}
	return streams
}

// warnOfRestart names the streams that a restart of a node's server interrupts or empties.
func warnOfRestart(c *term.Console, list bus.AppAccountList, node string) {
	for _, warning := range restartWarnings(list, node) {
		c.Infof("WARNING: %s", warning)
	}
}

func restartWarnings(list bus.AppAccountList, node string) (warnings []string) {
	var onDisk, inMemory []bus.AppStream
	for _, s := range singleReplicas(list, node) {
		if s.Memory {
			inMemory = append(inMemory, s)
		} else {
			onDisk = append(onDisk, s)
		}
	}
	if len(onDisk) > 0 {
		warnings = append(warnings, fmt.Sprintf("%s has the only replica of %s: unavailable while it restarts", node, nodes.NameStreams(onDisk)))
	}
	if len(inMemory) > 0 {
		warnings = append(warnings,
			fmt.Sprintf("%s has the only replica of %s, in memory: a restart loses those messages", node, nodes.NameStreams(inMemory)))
	}
	return warnings
}

// findLastCopies returns the streams of application accounts that a node holds, and of which no other node is known to have a
// replica that works.
func (g *healthGate) findLastCopies(ctx context.Context, h *remote.Host) ([]bus.AppStream, error) {
	stored, err := h.StoredAppStreams(ctx) // also those that its server cannot load
	if err != nil {
		return nil, err
	}
	list, err := g.surveyAccounts(ctx)
	if err != nil || len(stored)+len(list.Accounts) == 0 {
		return nil, err
	}
	faults, err := appFaults(ctx, g.endpoints, len(g.inventory.Nodes))
	if err != nil {
		return nil, err
	}
	if len(list.Missing) > 0 || len(faults) < len(g.inventory.Nodes) {
		return nil, bus.E(bus.Unavailable, "some servers didn't report their application streams, so it isn't safe to erase any data. "+
			"The JetStream store of node %s was not changed",
			h.Name).
			WithHint("repeat the command when the cluster is less busy")
	}
	return lastCopies(h.Name, stored, list, faults), nil
}

func lastCopies(node string, stored []bus.AppStream, list bus.AppAccountList, faults map[string][]sys.StoreFault) []bus.AppStream {
	held := slices.Clone(stored)
	isSafe := map[string]bool{}
	for _, a := range list.Accounts {
		for _, s := range a.Streams {
			if slices.ContainsFunc(stored, func(own bus.AppStream) bool { return own.FullName() == s.FullName() }) {
				held = append(held, s) // unlike the files, s names the other nodes, even if this node has not loaded the stream
			}
			for _, other := range s.Nodes {
				isFaulty := func(f sys.StoreFault) bool { return f.Stream == s.FullName() || f.Stream == string(a.Name) }
				if other == node {
					held = append(held, s)
				} else if !slices.ContainsFunc(faults[other], isFaulty) {
					isSafe[s.FullName()] = true
				}
			}
		}
	}
	return slices.DeleteFunc(held, func(s bus.AppStream) bool { return isSafe[s.FullName()] })
}

// checkLastCopies returns an error if emptying a node would destroy the last copy of a stream, unless the operator has asked for
// that.
func (g *healthGate) checkLastCopies(node string, last []bus.AppStream) (warnings []string, err error) {
	only, replicated := splitLastCopies(node, last)
	switch {
	case g.DiscardsLastCopies:
		if len(only) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s has the only copy of %s: those messages will be lost", node, nodes.NameStreams(only)))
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
	case len(only) > 0:
		return nil, bus.E(bus.Conflict, "node %s has the only copy of %s, which a refill would destroy by erasing the node's data",
			node, nodes.NameStreams(only)).
			WithHint(appstream.ScaleUpAdvice + ". To accept the loss of those messages, add --discard-last-copies")
	}
	return warnings, nil
}

// splitLastCopies separates the streams that no other node holds from those whose other replicas do not work. A stream may occur
// twice in last: once from the node's files, without a list of nodes, and once from the servers' reports.
func splitLastCopies(node string, last []bus.AppStream) (only, replicated []bus.AppStream) {
	isElsewhere := map[string]bool{}
	for _, s := range last {
		if slices.ContainsFunc(s.Nodes, func(n string) bool { return n != node }) {
			isElsewhere[s.FullName()] = true
		}
	}
	for _, s := range last {
		if isElsewhere[s.FullName()] {
			replicated = append(replicated, s)
		} else {
			only = append(only, s)
		}
	}
	return only, replicated
}
