package gate

import (
	"context"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// appFaults returns the stream faults in application accounts, by node. A server that doesn't respond is omitted.
// serverCount is the number of responses to wait for.
func appFaults(ctx context.Context, reach nodes.Reach, serverCount int) (map[string][]sys.StoreFault, error) {
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.AppFaults(ctx, nc, serverCount)
}

// FindLastCopies returns the application streams that node h holds, and for which no other node is known to have a
// working replica. Erasing the node would destroy them. It fails unless every server responds.
func (g *Gate) FindLastCopies(ctx context.Context, h *remote.Host) ([]bus.AppStream, error) {
	stored, err := h.StoredAppStreams(ctx) // includes streams that the node's server can't load
	if err != nil {
		return nil, err
	}
	accounts, err := g.SurveyAccounts(ctx)
	if err != nil || len(stored)+len(accounts.Accounts) == 0 { // an error, or there are no application accounts or streams
		return nil, err
	}

	faults, err := appFaults(ctx, g.Reach, len(g.Cluster.Nodes))
	if err != nil {
		return nil, err
	}
	if len(accounts.Missing) > 0 || len(faults) < len(g.Cluster.Nodes) {
		return nil, bus.E(bus.Unavailable, "some servers didn't report their application streams, so it isn't safe to erase any data. "+
			"The JetStream store of node %s was not changed",
			h.Name).
			WithHint("repeat the command when the cluster is less busy")
	}

	return lastCopies(h.Name, stored, accounts, faults), nil
}

// lastCopies returns the streams that would be lost if node were erased: those that it holds, and for which no peer has
// a replica without faults. faults is keyed by node.
//
// Two sources say which streams the node holds. stored lists those on its disk, and accounts has the servers' reports.
// Only a server's entry names the stream's other nodes, so both entries are kept. A stream can therefore appear in the
// result more than once.
func lastCopies(node string, stored []bus.AppStream, accounts bus.AppAccountList, faults map[string][]sys.StoreFault) []bus.AppStream {
	onNode := slices.Clone(stored)
	hasHealthyPeer := map[string]bool{}
	for _, a := range accounts.Accounts {
		for _, s := range a.Streams {
			// For a stream on the disk, add the servers' entry. It may not name this node, if the node hasn't loaded
			// the stream.
			if slices.ContainsFunc(stored, func(onDisk bus.AppStream) bool { return onDisk.FullName() == s.FullName() }) {
				onNode = append(onNode, s)
			}

			// Also add the streams that the servers say are on this node, and note which have a healthy replica
			// elsewhere.
			for _, holder := range s.Nodes {
				// A fault applies either to one stream or to its whole account.
				isFaulty := func(f sys.StoreFault) bool { return f.Stream == s.FullName() || f.Stream == string(a.Name) }
				if holder == node {
					onNode = append(onNode, s)
				} else if !slices.ContainsFunc(faults[holder], isFaulty) {
					hasHealthyPeer[s.FullName()] = true
				}
			}
		}
	}

	return slices.DeleteFunc(onNode, func(s bus.AppStream) bool { return hasHealthyPeer[s.FullName()] })
}

// FindCopiesLeftBehind returns the names of the application streams that have their last working copy on node h, and so
// would be lost if it moved. Unlike FindLastCopies, it doesn't need h's own server, which a full disk may have stopped.
// All other servers must respond.
func (g *Gate) FindCopiesLeftBehind(ctx context.Context, h *remote.Host) ([]string, error) {
	stored, err := h.StoredAppStreams(ctx)
	if err != nil {
		return nil, err
	}
	accounts, err := g.SurveyAccounts(ctx)
	if err != nil {
		return nil, err
	}
	faults, err := appFaults(ctx, g.Reach, len(g.Cluster.Nodes))
	if err != nil {
		return nil, err
	}

	peers := g.Without(h.Name)
	for _, name := range peers.NodeNames() {
		if _, hasAnswered := faults[name]; !hasAnswered || slices.Contains(accounts.Missing, name) {
			return nil, bus.E(bus.Unavailable, "node %s did not report its streams, so node %s was not stopped",
				name, h.Name).WithHint("unibusctl status")
		}
	}

	names := FullNames(lastCopies(h.Name, stored, accounts, faults))
	if slices.Contains(accounts.Missing, h.Name) { // its server is down, and its disk doesn't show memory streams
		names = append(names, g.FindLostCopies(ctx, h.Name)...)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// FullNames returns the streams' names, each with its account.
func FullNames(streams []bus.AppStream) (names []string) {
	for _, s := range streams {
		names = append(names, s.FullName())
	}
	return names
}

// FindLostCopies returns the application streams that still exist in their accounts, but have no replica on any server
// other than that of exceptNode. Streams that can't be listed count as lost, and appear in the result as a description.
func (g *Gate) FindLostCopies(ctx context.Context, exceptNode string) (lost []string) {
	peers := g.Without(exceptNode)
	survey, err := peers.SurveyAccounts(ctx)
	if err != nil {
		return []string{fmt.Sprintf("streams that cannot be listed (%v)", err)}
	}

	for _, account := range survey.Accounts {
		// List the account's streams through the JetStream API, which includes those without a running replica.
		client := streamio.NewClient(func(ctx context.Context) (*nats.Conn, error) {
			return peers.Reach.DialForBackup(ctx, g.Reach.OpsSeed, account.Name)
		})
		names, err := client.StreamNames(ctx)
		client.Close()
		if err != nil {
			lost = append(lost, fmt.Sprintf("streams of %s that cannot be listed (%v)", account.Name, err))
		}

		for _, name := range names {
			if !slices.ContainsFunc(account.Streams, func(s bus.AppStream) bool { return s.Name == name }) {
				lost = append(lost, string(account.Name)+"/"+name)
			}
		}
	}
	return lost
}
