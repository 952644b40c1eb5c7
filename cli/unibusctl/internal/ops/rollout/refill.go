package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

const refillAction = "cluster.refill"

// refillResult is the JSON output of Refill and RefillStream, which rebuild a node's replicas from the other nodes.
type refillResult struct {
	Node        string               `json:"node"`
	Stream      string               `json:"stream,omitempty"` // set if only one stream was refilled
	Differences []replica.Difference `json:"found"`            // what the node had lost
	Missing     []string             `json:"missing"`          // streams of which the node has no replica
	Done        bool                 `json:"done"`             // false: nothing was missing, so nothing was changed
	ElapsedMS   int64                `json:"elapsed_ms"`
	// Unjudged has the streams of application accounts that could not be compared message by message.
	Unjudged []compare.AppComparison `json:"app_replicas,omitempty"`

	holders []string // the nodes that have a replica of the one stream of an account
}

// Refill deletes one node's JetStream store, so that the other nodes replicate everything to it again. It prints one result,
// and done reports whether the store was rebuilt. busSeed is passed to compare.Replicas.
//
// A new replica copies the stream's leader, including any data loss there. Refill therefore first checks that the other nodes
// are ready and hold the same messages in every stream, also in those of application accounts. When the node's server stops, another node becomes the leader of its
// streams. It refuses to destroy the last copy of a stream of an application account, unless o.DiscardsLastCopies is set.
//
// Refill leaves the node unchanged if it is not running or has merely timed out. It also does so if the node has all data,
// unless anyway is set. Repeating the command resumes after an interruption: Refill waits while the node is still catching up,
// and the server never starts with a half-deleted store.
func Refill(ctx context.Context, c *term.Console, node, busSeed string, anyway bool, o Options) (done bool, err error) {
	o.StallTimeout = NewNodeTimeout
	r, err := newNodeRepair(c, node, o)
	if err != nil {
		return false, err
	}
	r.isRepair = true
	var result refillResult
	err = r.operate(ctx, refillAction, func(ctx context.Context) (plan operation.Plan, err error) {
		if result, err = r.findDamage(ctx, node, busSeed); err != nil {
			return plan, err
		}
		if anyway || result.differs() {
			return r.planWipe(ctx, &result, busSeed)
		}
		if !o.DiscardsLastCopies {
			err = requireAllRead(node, result.Unjudged)
		}
		return plan, err
	})
	if err == nil && !result.Done { // an earlier run may have been interrupted
		err = r.waitUntilHealthy(ctx, "")
	}
	if err != nil {
		return false, err
	}
	result.ElapsedMS = r.elapsedMS()
	if !result.Done {
		if health, err := r.endpoints.Health(ctx); err == nil &&
			slices.ContainsFunc(health, func(n nodes.Health) bool { return n.Node == node && n.DamagedReplicas > 0 }) {
			c.Infof("Node %s still reports damaged data. To see the affected streams and how to repair each one, run unibusctl cluster status", node)
		}
		return false, c.PrintResult(result, "%s has the same data as the others: nothing was changed%s", node, result.caveat())
	}
	return true, c.PrintResult(result, "refilled %s: it has the same data as the others, after %d ms%s", node, result.ElapsedMS, result.caveat())
}

// planWipe returns the plan that empties the node, and completes result.
func (r *nodeRepair) planWipe(ctx context.Context, result *refillResult, busSeed string) (operation.Plan, error) {
	node := r.host.Name
	// The comparison may have taken hours.
	if err := cmp.Or(r.requireOthersReady(ctx, node), r.requirePeersComplete(ctx, node)); err != nil {
		return operation.Plan{}, err
	}
	last, err := r.findLastCopies(ctx, r.host)
	if err != nil {
		return operation.Plan{}, err
	}
	warnings, refusal := r.checkLastCopies(node, last)
	lost := result.streamsWithLosses()
	for _, s := range last {
		lost = append(lost, s.FullName())
	}
	slices.Sort(lost)
	change := fmt.Sprintf("empty the store of %s, and fill it from the other nodes", node)
	return operation.Plan{
		Show: func() {
			r.printDamage(*result)
			if refusal == nil {
				r.warnOfWipe(ctx, *result, warnings)
			}
		},
		Refusal:  refusal,
		Question: change + "?",
		Terms:    slices.Compact(lost),
		Changes:  []string{change},
		Act:      func(ctx context.Context, lock remote.Lock) error { return r.wipe(ctx, lock, result, busSeed) },
	}, nil
}

func (r *nodeRepair) printDamage(result refillResult) {
	for _, d := range result.Differences {
		r.Infof("%s: %s", d.Stream, d.Found)
	}
	for _, name := range result.Missing {
		r.Infof("%s: node %s has no readable replica of this stream", name, result.Node)
	}
}

func (r *nodeRepair) warnOfWipe(ctx context.Context, result refillResult, lastCopies []string) {
	for _, warning := range lastCopies {
		r.Infof("WARNING: %s", warning)
	}
	accounts, _ := r.surveyAccounts(ctx) // only for a warning
	r.warnOfLosses(ctx, accounts, result)
	if leftOut := compare.DescribeUnverified(result.Unjudged); leftOut != "" {
		r.Infof("%s", leftOut)
	}
}

// wipe empties the node, waits until it has copied the data of the others, and compares them.
func (r *nodeRepair) wipe(ctx context.Context, lock remote.Lock, result *refillResult, busSeed string) error {
	node := r.host.Name
	if err := lock.On(r.host).WipeStore(ctx); err != nil {
		return err
	}
	r.Infof("The store of node %s is empty now. The node is starting, and will copy the data from the other nodes", node)
	if err := r.waitUntilHealthy(ctx, ""); err != nil {
		return err
	}
	acceptsUnread := r.DiscardsLastCopies
	r.DiscardsLastCopies = true // the wiped node has no last copies, and a program that scales a stream must not fail the refill
	left, err := r.findDamage(ctx, node, busSeed)
	if err == nil && left.differs() {
		err = bus.E(bus.Internal, "the resync failed: node %s copied the data of the other nodes, "+
			"but its replicas still differ from theirs",
			node).WithHint("unibusctl cluster check --deep")
	}
	if err == nil && !acceptsUnread {
		err = requireAllRead(node, left.Unjudged)
	}
	result.Done = err == nil
	result.Unjudged = left.Unjudged
	return err
}

// caveat returns the end of a line that says that replicas have the same data. It is "" if all were compared in full.
func (r refillResult) caveat() string {
	if len(r.Unjudged) == 0 {
		return ""
	}
	return "; " + compare.DescribeUnverified(r.Unjudged)
}

// requireOthersReady returns an error unless every node other than the named one is ready.
func (g *healthGate) requireOthersReady(ctx context.Context, node string) error {
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return err
	}
	for i, n := range health {
		if name := g.inventory.Nodes[i].Name; name != node && (!n.Ready || n.Node != name) {
			return bus.E(bus.Unavailable, "a refill copies a node's data from the other nodes, but "+
				"node %s is not ready, so %s cannot be refilled: %s", name, node, n.Error).
				WithHint("unibusctl cluster status")
		}
	}
	return nil
}

// findDamage compares a node's replicas with those of the other nodes, and returns what the node lacks. It returns an error
// unless the other nodes are ready and hold identical data.
func (g *healthGate) findDamage(ctx context.Context, node, busSeed string) (refillResult, error) {
	if err := g.requireOthersReady(ctx, node); err != nil {
		return refillResult{}, err
	}
	if err := g.waitForCatchUp(ctx, node); err != nil {
		return refillResult{}, err
	}
	g.Infof("comparing the data on all nodes")
	progress := g.Progress("messages compared")
	defer progress.Clear()
	reach := g.endpoints
	reach.OnCompared = progress.Add
	compared, err := compare.Replicas(ctx, reach, busSeed)
	if err != nil {
		return refillResult{}, err
	}
	result, err := collectLosses(node, compared)
	if err != nil {
		return result, err
	}
	apps := compare.AppReplicas(ctx, reach)
	own, err := collectAppLosses(node, apps, g.DiscardsLastCopies)
	result.Differences = append(result.Differences, own...)
	// Leave out streams with one replica. Such a stream is either not on this node, or is a last copy, of which the operator is told anyway.
	result.Unjudged = slices.DeleteFunc(compare.Unjudged(apps), func(c compare.AppComparison) bool { return c.Replicas == 1 })
	if err != nil || len(result.Missing) == 0 {
		return result, err
	}
	return result, g.confirmStreamsMissing(ctx, node, result.Missing)
}

const (
	// missingStreamChecks is how many times a server must report a stream as missing before that is believed, since the server
	// could still be starting.
	missingStreamChecks        = 3
	missingStreamCheckInterval = 2 * time.Second
)

// confirmStreamsMissing returns an error unless the node's own server reports these streams as missing. A busy node
// that timed out may still have all data.
func (g *healthGate) confirmStreamsMissing(ctx context.Context, node string, streams []string) error {
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	for try := 1; ; try++ {
		held, err := sys.ReplicasByServer(ctx, nc, len(g.inventory.Nodes))
		if err != nil {
			return err
		}
		faults, err := sys.StoreFaults(ctx, nc, len(g.inventory.Nodes))
		if err != nil {
			return err
		}
		if err := checkReplicasLost(node, streams, held, faults); err != nil || try == missingStreamChecks {
			return err
		}
		if err := stream.Pause(ctx, missingStreamCheckInterval); err != nil {
			return err
		}
	}
}

// checkReplicasLost returns an error unless the servers' reports prove that node has lost its replica of each of the streams.
// That requires that two other nodes hold the stream, and that the node's own server lacks it or cannot run it.
func checkReplicasLost(
	node string, streams []string, held map[string]map[string]sys.ReplicaState, faults map[string][]sys.StoreFault,
) error {
	own, answered := held[node]
	for _, name := range streams {
		others := 0
		for n, replicas := range held {
			if _, holds := replicas[name]; holds && n != node {
				others++
			}
		}
		_, hasReplica := own[name]
		broken := slices.ContainsFunc(faults[node],
			func(f sys.StoreFault) bool { return f.Kind == sys.FaultMissingStream && f.Stream == name })
		hasWorkingReplica := hasReplica && !broken
		if !answered || others < stream.Replicas-1 || hasWorkingReplica {
			return bus.E(bus.Unavailable,
				"node %s did not answer in time when asked about stream %s. The node's data may be intact, so its store was not changed",
				node, name).
				WithHint("repeat the command when the cluster is less busy")
		}
	}
	return nil
}

// stallTimeout is how long a lagging server may go without copying before it counts as stalled. It may have lost a
// stream, or its Raft log may be damaged.
const stallTimeout = time.Minute

// waitForCatchUp waits until the server of a node has caught up or is stuck. Until then its
// replicas lack messages without being damaged.
func (g *healthGate) waitForCatchUp(ctx context.Context, node string) error {
	ctx, cancel := g.withWaitTimeout(ctx, NewNodeTimeout)
	defer cancel()
	wait := newCopyWait(g.Now())
	var log WaitLog
	for {
		survey, late, err := g.pollCopyProgress(ctx, wait, node)
		if err != nil {
			return err
		}
		lacks, err := catchUpStatus(node, survey.stores)
		if err != nil || lacks == "" || g.Now().Sub(wait.lastCopiedAt) > stallTimeout {
			return err
		}
		lacks = cmp.Or(describeCopy(late, false), lacks)
		if log.IsDue(lacks, g.Now()) {
			g.Infof("waiting until %s has caught up: %s", node, lacks)
		}
		if stream.Pause(ctx, gatePollInterval) != nil {
			return bus.E(bus.Unavailable, "node %s is still copying data from the other nodes: %s", node, lacks).WithHint("repeat the command later")
		}
	}
}

// catchUpStatus describes what a node's server has yet to replicate, or returns "" if nothing. It returns an error if the server does
// not respond, because a stopped server may have all data.
func catchUpStatus(node string, stores map[string][]sys.StoreFault) (lacks string, err error) {
	faults, answered := stores[node]
	if !answered {
		return "", bus.E(bus.Unavailable, "nats-server on %s is not running, so its JetStream store can't be checked. "+
			"The store may be intact, and was not erased", node).
			WithHint("on %s: systemctl start unibus.target; then the same command", node)
	}
	for _, f := range faults {
		if f.Kind == sys.FaultCopying || (f.Kind != sys.FaultWriteFailed && lacks == "") {
			lacks = f.Detail
		}
	}
	return lacks, nil
}

// collectLosses returns what a node's replicas lack. It returns an error unless all other nodes
// were compared and have the same data.
func collectLosses(node string, compared []replica.Comparison) (refillResult, error) {
	result := refillResult{Node: node, Differences: []replica.Difference{}, Missing: []string{}}
	for _, c := range compared {
		for _, d := range c.Differences {
			if d.Node != node {
				return result, bus.E(bus.Conflict,
					"cannot refill this node (replace its data with a copy from the other nodes). The other nodes' replicas differ, "+
						"so one may have lost messages, and a refill could spread a loss: %s: %s", d.Stream, d.Found).
					WithHint("save the data first with unibusctl --direct backup create, " +
						"which reads another node's replica where one is damaged")
			}
			result.Differences = append(result.Differences, d)
		}
		if others := slices.DeleteFunc(slices.Clone(c.Missing), func(n string) bool { return n == node }); len(others) > 0 {
			return result, bus.E(bus.Unavailable, "cannot check the data on the other nodes: %s has no replica of %s to compare",
				strings.Join(others, " and "), c.Stream).
				WithHint("unibusctl cluster status")
		}
		if len(c.Missing) > 0 {
			result.Missing = append(result.Missing, c.Stream)
		}
	}
	return result, nil
}
