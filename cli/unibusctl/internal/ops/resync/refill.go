package resync

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

const refillAction = "cluster.refill"

// refillResult is the JSON output of Refill and RefillStream, which rebuild a node's replicas from the other nodes.
type refillResult struct {
	Node        string               `json:"node"`
	Stream      string               `json:"stream,omitempty" doc:"The stream that you selected with --stream."`
	Differences []replica.Difference `json:"found" doc:"How the node's old replicas differed from those on the other nodes."`
	Missing     []string             `json:"missing" doc:"Streams that the node had lost entirely."`
	Done        bool                 `json:"done" doc:"True if the node was restarted and its replicas were replaced. False if nothing needed replacing."`
	ElapsedMS   int64                `json:"elapsed_ms"`
	// Unverified lists the application streams that couldn't be compared message by message.
	Unverified []compare.AppComparison `json:"app_replicas,omitempty" doc:"Application streams that couldn't be compared message by message."`

	holders []string // when resyncing one application stream, the nodes that have a replica of it
}

// newRefillResult returns a result without findings. Its lists are empty rather than nil, so that JSON shows them as [].
func newRefillResult(node, streamName string) refillResult {
	return refillResult{Node: node, Stream: streamName, Differences: []replica.Difference{}, Missing: []string{}}
}

// differs reports whether any of the node's replicas differs from the others or is missing.
func (r refillResult) differs() bool { return len(r.Differences)+len(r.Missing) > 0 }

// Refill resyncs a node: it moves the node's JetStream store aside, so that the other nodes replicate everything to it
// again. It prints one result, and done reports whether the store was rebuilt. busSeed is the seed file of the key for
// reading room streams.
//
// A new replica copies the stream's leader, including any data loss there. Refill therefore first checks that the other
// nodes are ready and hold the same messages in every stream, including application streams. When the node's server
// stops, another node takes over the streams that it led. Refill doesn't destroy the last copy of an application
// stream, unless o.DiscardsLastCopies is set.
//
// The other nodes also verify their checksums, and the old store is deleted only once the new one has been compared.
//
// Refill leaves the node unchanged if it isn't running or has merely timed out. It also does so if the node has all
// data, unless force is set. Repeating the command resumes after an interruption: Refill waits while the node is still
// catching up, and the server never starts with a half-deleted store.
func Refill(ctx context.Context, c dialog.Console, node, busSeed string, force bool, o Options) (done bool, err error) {
	o.StallTimeout = gate.NewNodeTimeout
	o.ToleratesDamage = true
	repair, err := newNodeRepair(c, node, o)
	if err != nil {
		return false, err
	}

	var result refillResult
	err = repair.runOperation(ctx, refillAction, func(ctx context.Context) (plan operation.Plan, err error) {
		if result, err = repair.findDamage(ctx, node, busSeed); err != nil {
			return plan, err
		}
		if force || result.differs() {
			return repair.planWipe(ctx, &result, busSeed)
		}

		// No difference was found, but that proves nothing for a stream that couldn't be read. So fail if there is one,
		// unless the operator accepts losses.
		if err := requireAllRead(node, result.Unverified); err != nil && !o.DiscardsLastCopies {
			return plan, err
		}
		return repair.planDeleteOldStores(ctx)
	})
	if err != nil {
		return false, err
	}
	if result.Done {
		result.ElapsedMS = repair.elapsedMS()
		return true, c.PrintResult(result, "refilled %s: it has the same data as the others, after %d ms%s", node, result.ElapsedMS, result.caveat())
	}
	return false, repair.reportUnchanged(ctx, result)
}

// reportUnchanged prints the result of a resync that has erased nothing. It first waits for the node, because an
// interrupted run may have left it copying.
func (r *nodeRepair) reportUnchanged(ctx context.Context, result refillResult) error {
	if err := r.WaitUntilHealthy(ctx, "" /* exceptNode */); err != nil {
		return err
	}
	result.ElapsedMS = r.elapsedMS()

	node := r.host.Name
	health, _ := r.Reach.Health(ctx) // needed only for a note, so ignore errors
	if slices.ContainsFunc(health, func(n nodes.Health) bool { return n.Node == node && n.DamagedReplicas > 0 }) {
		r.Infof("Node %s still reports damaged data. To see the affected streams and how to repair each one, run unibusctl cluster status", node)
	}
	return r.PrintResult(result, "%s has the same data as the others: nothing was changed%s", node, result.caveat())
}

// planWipe returns the plan that erases the node's store and resyncs it from the other nodes. The plan is rejected if
// that would destroy the last copy of a stream, unless the operator allowed it. result holds the differences found so
// far, and is completed when the plan runs.
func (r *nodeRepair) planWipe(ctx context.Context, result *refillResult, busSeed string) (operation.Plan, error) {
	node := r.host.Name
	if err := r.verifySources(ctx, "" /* all streams */); err != nil {
		return operation.Plan{}, err
	}

	// Check the other nodes again, because the comparison may have taken hours.
	if err := r.requirePeersReady(ctx, node); err != nil {
		return operation.Plan{}, err
	}
	if err := r.RequirePeersComplete(ctx, node, r.DiscardsLastCopies); err != nil {
		return operation.Plan{}, err
	}

	if err := r.CheckServerConf(ctx, r.host); err != nil {
		return operation.Plan{}, err
	}

	lastCopyStreams, err := r.FindLastCopies(ctx, r.host)
	if err != nil {
		return operation.Plan{}, err
	}
	warnings, refusal := r.checkLastCopies(node, lastCopyStreams)

	usage, err := r.host.StoreUsage(ctx)
	if err != nil {
		return operation.Plan{}, err
	}
	if refusal == nil {
		refusal = checkRoomForCopy(node, usage.Disk, r.DiscardsOldStore)
	}

	// List the streams that will lose data. The operator agrees to this exact list (Terms), so the plan is rejected if
	// it changes during the prompt.
	streamsLosingData := result.streamsWithLosses()
	for _, s := range lastCopyStreams {
		streamsLosingData = append(streamsLosingData, s.FullName())
	}
	slices.Sort(streamsLosingData)

	change := fmt.Sprintf("empty the store of %s, and fill it from the other nodes", node)
	return operation.Plan{
		Show: func() {
			r.printDamage(*result)
			if refusal == nil {
				r.warnOfWipe(ctx, *result, warnings)
				r.Infof("%s", r.describeOldStore(usage))
			}
		},
		Refusal:  refusal,
		Question: change + "?",
		Terms:    slices.Compact(streamsLosingData),
		Changes:  []string{change},
		Act: func(ctx context.Context, lock remote.Lock) error {
			return r.wipe(ctx, lock, usage.Disk, result, busSeed)
		},
	}, nil
}

// printDamage prints how the node's replicas differ from the others, and which ones it is missing.
func (r *nodeRepair) printDamage(result refillResult) {
	for _, d := range result.Differences {
		r.Infof("%s: %s", d.Stream, d.Found)
	}
	for _, name := range result.Missing {
		r.Infof("%s: node %s has no readable replica of this stream", name, result.Node)
	}
}

// warnOfWipe prints what erasing the node would lose, and which streams couldn't be fully compared.
func (r *nodeRepair) warnOfWipe(ctx context.Context, result refillResult, lastCopyWarnings []string) {
	for _, warning := range lastCopyWarnings {
		r.Infof("WARNING: %s", warning)
	}
	accounts, _ := r.SurveyAccounts(ctx) // needed only for warnings, so ignore errors
	r.warnOfLosses(ctx, accounts, result)
	if unverified := compare.DescribeUnverified(result.Unverified); unverified != "" {
		r.Infof("%s", unverified)
	}
}

// wipe restarts the node with an empty store, and deletes the old one once the new one has been compared. store
// describes the old one. wipe records the outcome in result.
func (r *nodeRepair) wipe(ctx context.Context, lock remote.Lock, store remote.Disk, result *refillResult, busSeed string) error {
	host := lock.On(r.host)
	if err := host.WipeStore(ctx); err != nil {
		return err
	}

	if !hasRoomForCopy(store) { // the operator has accepted that
		if err := host.DeleteOldStores(ctx); err != nil {
			return err
		}
		return r.compareNewStore(ctx, result, busSeed)
	}

	if err := r.compareNewStore(ctx, result, busSeed); err != nil {
		r.WarnAlways("node %s keeps its old store in %s. Once its replicas match the others, run this to delete it: unibusctl cluster refill %[1]s",
			r.host.Name, r.host.OldStoresDir())
		return err
	}
	return host.DeleteOldStores(ctx)
}

// compareNewStore waits until the node has copied the other nodes' data, and verifies the result by comparing the
// replicas again. It records the outcome in result.
func (r *nodeRepair) compareNewStore(ctx context.Context, result *refillResult, busSeed string) error {
	node := r.host.Name
	r.Infof("The store of node %s is empty now. The node is starting, and will copy the data from the other nodes", node)
	if err := r.WaitUntilHealthy(ctx, "" /* exceptNode */); err != nil {
		return err
	}

	// The flag --discard-last-copies has two effects, and they must be separated here. It accepts streams that couldn't
	// be read, and for that the operator's choice still applies, so save it.
	acceptsUnread := r.DiscardsLastCopies

	// It also relaxes the checks that protect this node's data from being erased. Turn that on for the rest of the
	// command: the node has no last copies left to protect, and an application that scales a stream must not make the
	// resync fail.
	r.DiscardsLastCopies = true

	// Compare the replicas again.
	remaining, err := r.findDamage(ctx, node, busSeed)
	result.Unverified = remaining.Unverified
	if err != nil {
		return err
	}
	if remaining.differs() {
		return bus.E(bus.Internal, "the resync failed: node %s copied the data of the other nodes, but its replicas still differ from theirs", node).
			WithHint("unibusctl cluster check --deep")
	}
	if err := requireAllRead(node, remaining.Unverified); err != nil && !acceptsUnread {
		return err
	}

	result.Done = true
	return nil
}

// caveat returns a suffix for the "same data" message that lists the streams that weren't fully compared, or "" if all
// were.
func (r refillResult) caveat() string {
	if len(r.Unverified) == 0 {
		return ""
	}
	return "; " + compare.DescribeUnverified(r.Unverified)
}

// requirePeersReady returns an error unless every node other than the named one is ready, and responds under its own
// name.
func (r *nodeRepair) requirePeersReady(ctx context.Context, node string) error {
	health, err := r.Reach.Health(ctx)
	if err != nil {
		return err
	}

	// health is in the order of the inventory's nodes.
	for i, n := range health {
		name := r.Cluster.Nodes[i].Name
		if name == node || (n.Ready && n.Node == name) {
			continue
		}

		// In a check that the timeout cut short, healthy nodes also appear to be down.
		if !n.Reached && nodes.IsDoneOrExpired(ctx) {
			return bus.E(bus.Unavailable, "the time limit ran out before the nodes other than %s could be checked", node).
				WithHint("repeat the command with a longer --timeout")
		}
		return bus.E(bus.Unavailable, "a refill of %s needs both other nodes, but node %s is not ready: %s", node, name, n.Error).
			WithHint("unibusctl cluster status")
	}
	return nil
}

// findDamage compares all of a node's replicas with those of the other nodes, and returns how the node's replicas
// differ and which are missing. It returns an error if the node can't safely be resynced, because the other nodes
// aren't ready or don't hold identical data. busSeed is the seed file of the key for reading room streams.
func (r *nodeRepair) findDamage(ctx context.Context, node, busSeed string) (refillResult, error) {
	if err := r.requirePeersReady(ctx, node); err != nil {
		return refillResult{}, err
	}
	if err := r.WaitForCatchUp(ctx, node); err != nil {
		return refillResult{}, err
	}

	r.Infof("comparing the data on all nodes")
	progress := r.Progress("messages compared")
	defer progress.Clear()
	reach := r.Reach
	reach.OnCompared = progress.Add

	// Compare unibus's own streams.
	comparisons, err := compare.Replicas(ctx, reach, busSeed)
	if err != nil {
		return refillResult{}, err
	}
	result, err := collectDifferences(node, comparisons)
	if err != nil {
		return result, err
	}

	// Compare the application streams.
	appComparisons := compare.AppReplicas(ctx, reach)
	appDifferences, err := collectAppDamage(node, appComparisons, r.DiscardsLastCopies)
	result.Differences = append(result.Differences, appDifferences...)

	// Leave out single-replica streams. Such a stream is either on another node, or is a last copy, which is reported
	// separately.
	result.Unverified = slices.DeleteFunc(compare.Unverified(appComparisons), func(c compare.AppComparison) bool { return c.Replicas == 1 })
	if err != nil || len(result.Missing) == 0 {
		return result, err
	}

	// A busy node that timed out also seems to have no replica, so confirm that with its server.
	return result, r.confirmStreamsMissing(ctx, node, result.Missing)
}

const (
	// missingStreamChecks is how many times a server must report a stream as missing before that is believed, since the server
	// could still be starting.
	missingStreamChecks        = 3
	missingStreamCheckInterval = 2 * time.Second
)

// confirmStreamsMissing returns an error unless the node's own server confirms, in several checks in a row, that it has
// lost these streams. A busy node that timed out during the comparison may still have all its data.
func (r *nodeRepair) confirmStreamsMissing(ctx context.Context, node string, streams []string) error {
	nc, err := r.Reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()

	for attempt := 1; ; attempt++ {
		replicasByNode, err := sys.ReplicasByServer(ctx, nc, len(r.Cluster.Nodes))
		if err != nil {
			return err
		}
		faults, err := sys.StoreFaults(ctx, nc, len(r.Cluster.Nodes))
		if err != nil {
			return err
		}

		if err := checkReplicasLost(node, streams, replicasByNode, faults); err != nil || attempt == missingStreamChecks {
			return err
		}
		if err := tick.Pause(ctx, missingStreamCheckInterval); err != nil {
			return err
		}
	}
}

// checkReplicasLost returns an error unless the servers' reports confirm that node has lost its replica of each of the
// streams. That requires that two other nodes hold the stream, and that the node's own server responded and either
// doesn't have the stream or can't run it. Both maps are keyed by node.
func checkReplicasLost(
	node string, streams []string, replicasByNode map[string]map[string]sys.ReplicaState, faults map[string][]sys.StoreFault,
) error {
	nodeReplicas, answered := replicasByNode[node]
	for _, name := range streams {
		peerCount := 0
		for n, replicas := range replicasByNode {
			if _, holds := replicas[name]; holds && n != node {
				peerCount++
			}
		}

		_, hasReplica := nodeReplicas[name]
		isBroken := slices.ContainsFunc(faults[node],
			func(f sys.StoreFault) bool { return f.Kind == sys.FaultMissingStream && f.Stream == name })
		hasWorkingReplica := hasReplica && !isBroken
		if !answered || peerCount < stream.Replicas-1 || hasWorkingReplica {
			return errNoAnswerAbout(node, name)
		}
	}
	return nil
}

// collectDifferences extracts, from the comparisons of unibus's own streams, the differences in node's replicas and the
// streams that it has no replica of. It returns an error unless all other nodes were compared and have the same data,
// because a resync copies from them.
func collectDifferences(node string, comparisons []replica.Comparison) (refillResult, error) {
	result := newRefillResult(node, "" /* all streams */)
	for _, c := range comparisons {
		for _, d := range c.Differences {
			if d.Node != node { // another node, or no single node, is the odd one out
				return result, bus.E(bus.Conflict,
					"cannot refill this node (replace its data with a copy from the other nodes). The other nodes' replicas differ, "+
						"so one may have lost messages, and a refill could spread a loss: %s: %s", d.Stream, d.Found).
					WithHint("save the data first with unibusctl --direct backup create, " +
						"which reads another node's replica where one is damaged")
			}
			result.Differences = append(result.Differences, d)
		}

		if missingPeers := slices.DeleteFunc(slices.Clone(c.Missing), func(n string) bool { return n == node }); len(missingPeers) > 0 {
			return result, bus.E(bus.Unavailable, "cannot check the data on the other nodes: %s has no replica of %s to compare",
				strings.Join(missingPeers, " and "), c.Stream).
				WithHint("unibusctl cluster status")
		}
		if len(c.Missing) > 0 {
			result.Missing = append(result.Missing, c.Stream)
		}
	}
	return result, nil
}

// errNoAnswerAbout returns the error for a node that didn't report on its replica of the named stream.
func errNoAnswerAbout(node, name string) error {
	return bus.E(bus.Unavailable, "node %s did not answer in time when asked about stream %s. Its replica may be intact", node, name).
		WithHint("repeat the command when the cluster is less busy")
}
