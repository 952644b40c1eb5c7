package gate

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// DefaultStallTimeout is the default limit on waiting for the cluster to be healthy after a node restarts. It allows the server
// to catch up, the streams to elect leaders, and the services to renew their leases. It restarts whenever a node makes
// progress in copying replicas.
const DefaultStallTimeout = 120 * time.Second

// PollInterval is the pause between two checks of a cluster that is not healthy yet.
const PollInterval = 500 * time.Millisecond

// Options says how to connect to the nodes, and how long to wait for the cluster to be healthy.
type Options struct {
	Inventory string // path of the inventory file
	Access    remote.Access

	Endpoints    nodes.Reach   // only CA and seeds are used; the URLs come from the inventory
	GateTimeout  time.Duration // if set, a fixed limit on each wait for a healthy cluster
	StallTimeout time.Duration // otherwise, how long such a wait may last without copy progress; 0 means 120 s
	Live         doctor.OpenLiveFunc

	WaitsForAccounts  bool // the readiness check fails while any application stream has a lagging replica
	HasNoUsers        bool // the readiness check passes without testing logins, because the cluster is empty
	ToleratesDamage   bool // the readiness check passes although nodes report corrupt replicas
	IgnoresIncomplete bool // a node may be stopped although it has the only complete copy of a stream
	LacksIgnoreFlag   bool // the command can't set IgnoresIncomplete, so hints must not suggest that
}

// Gate runs the readiness check (the "gate"), which decides whether the cluster is healthy enough to take the
// next node down. It also holds the inventory and connection settings for the commands that use it.
type Gate struct {
	dialog.Console
	Options
	Cluster *inventory.Inventory
	Reach   nodes.Reach // limited to the inventory's nodes, so that no other server can pass the health check

	timeoutText string // if set, the start of the error message after a timeout
	Readdressed string // the node that may present a certificate for its old address until it restarts
}

// Open reads the inventory, and returns a Gate for its nodes.
func Open(c dialog.Console, o Options) (*Gate, error) {
	inv, err := inventory.Read(o.Inventory)
	if err != nil {
		return nil, err
	}
	return New(c, o, inv), nil
}

// New returns a Gate for the nodes of inv.
func New(c dialog.Console, o Options, inv *inventory.Inventory) *Gate {
	return &Gate{Console: c, Options: o, Cluster: inv, Reach: o.Endpoints.ForInventory(inv)}
}

// readinessStatus is the result of one round of the readiness check.
type readinessStatus struct {
	waitReason    string   // why the check doesn't pass yet; "" if it passes
	timeoutReason string   // if set, replaces waitReason in the error after a timeout
	warnings      []string // about replicas that may not be current, but don't block the check
	reportedCopy  string   // a copy of replicas that some node reports, which may have just finished
	isNodeDown    bool     // a node doesn't respond, so querying its server would only waste time
}

// checkNodes is the first part of the readiness check. It checks that the nodes are ready, that none asks the others to
// wait because its replicas may be missing messages, and that unibus's own streams are current and accept writes.
// exceptNode may be down, because it is the next to be changed.
//
// A problem that may clear up is returned in the status's waitReason. An error means that waiting won't help.
func (g *Gate) checkNodes(ctx context.Context, exceptNode string) (readinessStatus, error) {
	health, err := g.Reach.Health(ctx)
	if err != nil {
		return readinessStatus{}, err
	}

	// Go through the nodes. For each, the first matching case applies.
	isExceptNodeDown := false
	for i, n := range health {
		name := g.Cluster.Nodes[i].Name
		switch {
		case n.Ready && n.Node != name:
			return readinessStatus{waitReason: fmt.Sprintf("at the address of %s another node answers: %s", name, wording.Quote(n.Node))}, nil
		case n.DamagedReplicas > 0 && name != exceptNode && !g.ToleratesDamage: // an operator must repair it
			return readinessStatus{}, bus.E(bus.Unavailable, "cannot continue: damage was found in %s on node %s, which must be repaired first",
				wording.Pluralize(n.DamagedReplicas, "replica"), name).WithHint("unibusctl cluster status")
		case n.Ready: // all is well
		// This run changes the address of exceptNode, so its certificate is expected to be rejected. That must be
		// tested before the next case.
		case name == exceptNode && name == g.Readdressed:
			isExceptNodeDown = true
		case n.Hint != "": // a hint is set if the node's certificate is rejected, which waiting does not fix
			return readinessStatus{}, bus.E(bus.Unavailable, "%s is not ready: %s", name, n.Error).WithHint("%s", bus.ShellLiteral(n.Hint))
		case name == exceptNode: // it may be down for any other reason
			isExceptNodeDown = true
		default:
			return readinessStatus{waitReason: fmt.Sprintf("%s is not ready: %s", name, n.Error), isNodeDown: n.IsDown()}, nil
		}
	}

	waitReason, warning := checkSuspectReplicas(health, exceptNode, g.WaitsForAccounts)
	if waitReason != "" {
		return readinessStatus{waitReason: waitReason}, nil
	}

	// Check unibus's own streams.
	streams, err := g.Reach.Streams(ctx)
	if err != nil {
		return readinessStatus{waitReason: "the streams do not answer: " + err.Error()}, nil // keep waiting rather than fail
	}
	writeErrors := g.Reach.ProbeWrites(ctx)
	verdict := nodes.EvaluateHealth(health, streams, writeErrors)

	// A warning means that a node or a replica is missing, which is expected if exceptNode is down.
	isExplained := verdict.Code == int(diag.Warning) && isExceptNodeDown
	if verdict.Code != int(diag.OK) && !isExplained {
		return readinessStatus{waitReason: nodes.DescribeWait(health, streams, writeErrors), timeoutReason: verdict.Line}, nil
	}

	status := readinessStatus{
		warnings:     nodes.DescribeReplicaWarnings(health, exceptNode),
		reportedCopy: nodes.DescribeAnyCopy(health, exceptNode),
	}

	// The warnings above give only a count of problems for each node. If the one about suspect replicas is set, show
	// that instead, because it says what is wrong.
	if warning != "" {
		status.warnings = []string{warning}
	}
	return status, nil
}

// checkReplicas is the second part of the readiness check, and waits for replicas to catch up. It adds what the servers
// report about their replicas to status, the result of the first part.
//
// wait tracks the replicas' progress from one call to the next, even while something else blocks the check. ctx has a
// timeout that starts over whenever there is progress.
func (g *Gate) checkReplicas(ctx context.Context, status readinessStatus, wait *accountsWait, exceptNode string) (readinessStatus, error) {
	if status.isNodeDown {
		wait.interrupt() // replicas can't be expected to advance meanwhile, so this time isn't counted as a stall
		return status, nil
	}

	survey, err := g.surveyReplicas(ctx)
	if err != nil {
		status.waitReason = cmp.Or(status.waitReason, "the servers do not answer: "+err.Error()) // keep waiting rather than fail
		return status, nil
	}

	now := g.Now()
	lagging := survey.laggingReplicas(exceptNode)

	// Note how far each stream had got when the wait began, and whether the lagging replicas have come closer to that.
	wait.recordTargets(survey.positions, now)
	if wait.observe(lagging, now) {
		longwork.Advance(ctx) // restarts ctx's timeout
	}

	// Application streams are evaluated only once everything else is healthy. Until then, just add any copy progress to
	// the reason.
	status.waitReason = cmp.Or(status.waitReason,
		describeIncompleteStore(g.Cluster, survey.storeFaults, exceptNode),
		survey.describeUnresponsive(g.Cluster, exceptNode))
	if status.waitReason != "" {
		wait.interrupt()
		if progress := describeCopy(lagging, now.Sub(wait.lastCopiedAt) >= accountsGracePeriod /* stalled */); progress != "" {
			// Start from a new status. The old one may have a timeoutReason, which would replace this text in a timeout
			// error.
			return readinessStatus{waitReason: progress + "; " + status.waitReason}, nil
		}
		return status, nil
	}

	// Decide whether to keep waiting for the lagging replicas, or to pass with a warning.
	waitReason, warning, err := wait.evaluate(lagging, now)
	status.waitReason = waitReason
	switch {
	case warning != "":
		status.warnings = slices.Insert(status.warnings, 0, warning)
	case waitReason == "" && wait.mayHaveJustFinished(now):
		// Wait until the node stops reporting its copy, or "cluster status" would contradict this check for a few
		// seconds.
		status.waitReason = status.reportedCopy
	}
	return status, err
}

// StoreFaults asks each server for the problems of its JetStream store, and returns them by node name.
func (g *Gate) StoreFaults(ctx context.Context) (map[string][]sys.StoreFault, error) {
	nc, err := g.Reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.StoreFaults(ctx, nc, len(g.Cluster.Nodes))
}

// describeIncompleteStore describes the first node, other than exceptNode, whose server doesn't respond or reports a
// fault in unibus's own streams, including rooms and files. It returns "" if there is none. stores holds the faults by
// node.
func describeIncompleteStore(inv *inventory.Inventory, stores map[string][]sys.StoreFault, exceptNode string) string {
	for _, n := range inv.Nodes {
		faults, answered := stores[n.Name]
		switch {
		case n.Name == exceptNode:
		case !answered:
			return fmt.Sprintf("the server of %s does not answer", n.Name)
		case len(faults) > 0:
			return fmt.Sprintf("the JetStream store of %s is not complete: %s", n.Name, faults[0].Detail)
		}
	}
	return ""
}

// WaitUntilHealthy waits until the cluster passes the readiness check, ignoring exceptNode. It is waitForGate without
// the returned warnings.
func (g *Gate) WaitUntilHealthy(ctx context.Context, exceptNode string) error {
	_, err := g.waitForGate(ctx, exceptNode)
	return err
}

// waitForGate runs the readiness check repeatedly until it passes or times out. It ignores exceptNode, which may be "".
// It prints and returns any warnings about replicas that may not be current.
//
// The check has four parts: the nodes are ready, their replicas have caught up, the nodes have finished comparing their
// replicas' message counts, and the doctor checks pass.
func (g *Gate) waitForGate(ctx context.Context, exceptNode string) (warnings []string, err error) {
	// Normally this timeout starts over whenever a node makes progress in copying replicas. If the operator has set a
	// fixed limit (g.GateTimeout), WithWaitTimeout uses that instead.
	ctx, cancel := g.WithWaitTimeout(ctx, cmp.Or(g.StallTimeout, DefaultStallTimeout))
	defer cancel()

	appWait := newAccountsWait(g.Now(), g.Options)

	// lastStatus supplies the reason in the timeout error. A check that the timeout cut short would give a misleading
	// reason, so it is stored only while ctx is still live.
	var lastStatus readinessStatus
	var comparison comparisonWait
	var log WaitLog
	for {
		status, err := g.checkNodes(ctx, exceptNode)
		if err != nil {
			return nil, err
		}

		// The remaining parts may not finish in time. If there is no reason yet, keep this one.
		if lastStatus.waitReason == "" && !nodes.IsDoneOrExpired(ctx) {
			lastStatus = status
		}

		if status, err = g.checkReplicas(ctx, status, appWait, exceptNode); err != nil {
			return nil, err
		}
		if status, err = g.checkComparisons(ctx, status, &comparison, exceptNode); err != nil {
			return nil, err
		}

		// The doctor checks run last. They may fail at first, because a killed service keeps its lease for a few
		// seconds, and access changes wait for that lease.
		if status.waitReason == "" {
			if err = g.RunDoctor(ctx, exceptNode); err == nil {
				for _, warning := range status.warnings {
					g.Infof("WARNING: %s", warning)
				}
				return status.warnings, nil
			}
			status.waitReason = err.Error()
		}

		// This pass was complete, so its reason replaces any earlier one.
		if !nodes.IsDoneOrExpired(ctx) {
			lastStatus = status
			if log.IsDue(status.waitReason, g.Now()) {
				g.Infof("waiting until the cluster is healthy: %s", status.waitReason)
			}
		}
		if tick.Pause(ctx, PollInterval) != nil {
			return nil, g.timeoutError(lastStatus, appWait.isAdvancing(g.Now()))
		}
	}
}

// timeoutError returns the error for a readiness check that timed out. last is the latest complete result. isAdvancing
// means that a node is copying replicas and only needs more time.
func (g *Gate) timeoutError(last readinessStatus, isAdvancing bool) error {
	outcome := cmp.Or(g.timeoutText, "the cluster has not become healthy in time")
	switch {
	case last.waitReason == "":
		return bus.E(bus.Unavailable, "%s: the time limit ran out before the readiness checks finished",
			outcome).WithHint("run the command again with a longer --timeout")
	case isAdvancing:
		return bus.E(bus.Unavailable, "%s: %s", outcome, last.waitReason).WithHint("run the command without --timeout, " +
			"so that it waits for as long as copying makes progress")
	}
	return bus.E(bus.Unavailable, "%s: %s", outcome, cmp.Or(last.timeoutReason, last.waitReason)).
		WithHint("unibusctl doctor --inventory %s", g.Cluster.Path)
}

// RunDoctor runs the checks of `unibusctl doctor`, and returns an error for the first failure that isn't caused by
// exceptNode being down. Warnings don't count.
func (g *Gate) RunDoctor(ctx context.Context, exceptNode string) error {
	options := doctor.Options{Reach: g.Reach, Inventory: g.Cluster, Access: g.Access, Live: g.Live, Now: g.Now}
	ctx, cancel := options.ApplyTimeLimit(ctx)
	defer cancel()

	for _, check := range doctor.Run(ctx, options).Checks {
		switch {
		case check.Status == diag.OK, check.Status == diag.Warning:
		// "callouts" fails too while exceptNode is down, because its auth service can't acknowledge changes.
		case exceptNode != "" && (check.Node == exceptNode || check.Name == "callouts"):
		case g.HasNoUsers && check.Name == "probe": // a test user must not be a cluster's first
		default:
			return bus.E(bus.Unavailable, "doctor: %s %s: %s", check.Node, check.Name, check.Detail)
		}
	}
	return nil
}

// HealthOf returns the /healthz response of the named node, which must be in the inventory.
func (g *Gate) HealthOf(ctx context.Context, node string) (nodes.Health, error) {
	health, err := g.Reach.Health(ctx)
	if err != nil {
		return nodes.Health{}, err
	}
	if !g.KnowsAddresses() {
		i := slices.IndexFunc(health, func(h nodes.Health) bool { return h.Node == node })
		if i < 0 {
			return nodes.Health{}, bus.E(bus.Unavailable, "node %s does not answer", node)
		}
		return health[i], nil
	}
	return health[slices.IndexFunc(g.Cluster.Nodes, func(n inventory.Node) bool { return n.Name == node })], nil
}

// WhyNotReady returns the reason why the node's /healthz isn't ready, or "" if it is.
func (g *Gate) WhyNotReady(ctx context.Context, h *remote.Host) string {
	if !g.KnowsAddresses() {
		if err := g.Reach.AllReady(ctx); err != nil {
			return err.Error()
		}
		return ""
	}

	reach := g.Reach
	reach.API = []string{h.APIURL()}
	health, err := reach.Health(ctx)
	switch {
	case err != nil:
		return err.Error()
	case !health[0].Ready:
		return "it is not ready: " + health[0].Error
	}
	return ""
}

// KnowsAddresses reports whether the inventory has more than the nodes' names. "cluster reload" needs no inventory file.
func (g *Gate) KnowsAddresses() bool { return g.Cluster.Nodes[0].Public != "" }

// Without returns a Gate for all nodes except the named one.
func (g *Gate) Without(node string) *Gate {
	others := *g.Cluster
	others.Nodes = slices.DeleteFunc(slices.Clone(others.Nodes), func(n inventory.Node) bool { return n.Name == node })
	return &Gate{Console: g.Console, Options: g.Options, Cluster: &others, Reach: g.Reach.ForInventory(&others)}
}
