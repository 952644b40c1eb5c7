package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// gateTimeout is the default limit on waiting for the cluster to be healthy after a node restarts. It allows the server to
// catch up, the streams to elect leaders, and the services to renew their leases. It begins anew whenever a copy advances.
const gateTimeout = 120 * time.Second

// gatePollInterval is the pause between two checks of a cluster that is not healthy yet.
const gatePollInterval = 500 * time.Millisecond

// healthGate decides whether the cluster is healthy enough to take the next node down.
type healthGate struct {
	*term.Console
	Options
	inventory *inventory.Inventory
	endpoints nodes.Reach // limited to the inventory's nodes, so that no other server can pass the health check

	isRepair    bool   // if set, damage on other nodes does not fail the health check
	timeoutText string // if set, it begins the error of a wait that has timed out
	readdressed string // the node that may present a certificate for its old address until it restarts

	hasNotedPacing bool // a rollout mentions connection pacing once, rather than for each node
}

// gateCheck is the result of checking the cluster's health once.
type gateCheck struct {
	why      string   // why the gate is closed, or ""
	verdict  string   // if set, it replaces why once waiting has not helped
	warnings []string // about replicas that may not be current, and do not keep the gate closed
	copying  string   // the copy that a node reports, which may have just ended
	isDown   bool     // a node does not answer, so that asking its server would only take time
}

// checkNodes checks the nodes, and the streams of unibus itself. The node named by except may be down, because it is the next to be
// changed.
func (g *healthGate) checkNodes(ctx context.Context, except string) (gateCheck, error) {
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return gateCheck{}, err
	}
	excepted := false
	for i, n := range health {
		name := g.inventory.Nodes[i].Name
		switch {
		case n.Ready && n.Node != name:
			return gateCheck{why: fmt.Sprintf("at the address of %s another node answers: %s", name, term.Quote(n.Node))}, nil
		case n.DamagedReplicas > 0 && name != except && !g.isRepair: // waiting does not help: an operator must repair it
			return gateCheck{}, bus.E(bus.Unavailable, "cannot continue: damage was found in %s on node %s, which must be repaired first",
				term.Pluralize(n.DamagedReplicas, "replica"), name).WithHint("unibusctl cluster status")
		case n.Ready:
		case name == except && name == g.readdressed:
			excepted = true
		case n.Hint != "": // its certificate is rejected, which waiting does not fix
			return gateCheck{}, bus.E(bus.Unavailable, "%s is not ready: %s", name, n.Error).WithHint("%s", bus.ShellLiteral(n.Hint))
		case name == except:
			excepted = true
		default:
			return gateCheck{why: fmt.Sprintf("%s is not ready: %s", name, n.Error), isDown: n.IsDown()}, nil
		}
	}
	why, warning := judgeDoubts(health, except, g.WaitsForAccounts)
	if why != "" {
		return gateCheck{why: why}, nil
	}
	streams, err := g.endpoints.Streams(ctx)
	if err != nil {
		return gateCheck{why: "the streams do not answer: " + err.Error()}, nil // a closed gate, not a failed command
	}
	writes := g.endpoints.ProbeWrites(ctx)
	verdict := nodes.EvaluateHealth(health, streams, writes)
	isExplained := verdict.Code == int(term.Warning) && excepted // a warning means that a node or a replica is missing
	if verdict.Code != int(term.OK) && !isExplained {
		return gateCheck{why: nodes.DescribeWait(health, streams, writes), verdict: verdict.Text().Current()}, nil
	}
	c := gateCheck{warnings: nodes.DescribeReplicaWarnings(health, except), copying: nodes.DescribeAnyCopy(health, except)}
	if warning != "" { // it is one of the node's own warnings, and says more
		c.warnings = []string{warning}
	}
	return c, nil
}

// checkReplicas adds what the servers say about their replicas to the result of checkNodes. It follows a copy also while something
// else keeps the gate closed, and extends the limit of ctx if that has advanced.
func (g *healthGate) checkReplicas(ctx context.Context, c gateCheck, wait *accountsWait, except string) (gateCheck, error) {
	if c.isDown {
		wait.interrupt()
		return c, nil
	}
	survey, err := g.surveyReplicas(ctx)
	if err != nil {
		c.why = cmp.Or(c.why, "the servers do not answer: "+err.Error()) // a closed gate, not a failed command
		return c, nil
	}
	now := g.Now()
	late := survey.lateReplicas(except)
	wait.noteGoals(survey.positions, now)
	if wait.observe(late, now) {
		longwork.Advance(ctx)
	}
	c.why = cmp.Or(c.why, describeIncompleteStore(g.inventory, survey.stores, except), survey.describeSilent(g.inventory, except))
	if c.why != "" {
		wait.interrupt()
		if progress := describeCopy(late, now.Sub(wait.movedAt) >= accountsGracePeriod); progress != "" {
			return gateCheck{why: progress + "; " + c.why}, nil
		}
		return c, nil
	}
	why, warning, err := wait.judge(late, now)
	c.why = why
	switch {
	case warning != "":
		c.warnings = slices.Insert(c.warnings, 0, warning)
	case why == "" && wait.hasJustGained(now): // or status would contradict the open gate for some seconds
		c.why = c.copying
	}
	return c, err
}

// storeFaults asks each server for the problems of its JetStream store, and returns them by node name.
func (g *healthGate) storeFaults(ctx context.Context) (map[string][]sys.StoreFault, error) {
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.StoreFaults(ctx, nc, len(g.inventory.Nodes))
}

// describeIncompleteStore describes the first node, other than except, whose store may lack data, including rooms and
// files. It returns "" if there is none.
func describeIncompleteStore(inv *inventory.Inventory, stores map[string][]sys.StoreFault, except string) string {
	for _, n := range inv.Nodes {
		faults, answered := stores[n.Name]
		switch {
		case n.Name == except:
		case !answered:
			return fmt.Sprintf("the server of %s does not answer", n.Name)
		case len(faults) > 0:
			return fmt.Sprintf("the JetStream store of %s is not complete: %s", n.Name, faults[0].Detail)
		}
	}
	return ""
}

// waitUntilHealthy is waitForGate for a caller to which warnings make no difference.
func (g *healthGate) waitUntilHealthy(ctx context.Context, except string) error {
	_, err := g.waitForGate(ctx, except)
	return err
}

// waitForGate waits until the cluster passes checkNodes, checkReplicas, checkComparisons and the checks of `unibusctl doctor`,
// ignoring the node named by except. The last may fail at first, because a killed service keeps its lease for a few seconds and changes wait for that lease.
// It prints and returns the warnings about replicas that may not be current.
func (g *healthGate) waitForGate(ctx context.Context, except string) (warnings []string, err error) {
	ctx, cancel := g.withLimit(ctx, cmp.Or(g.StallTimeout, gateTimeout))
	defer cancel()
	wait := newAccountsWait(g.Now(), g.Options)
	var last gateCheck // the last one that the time limit has not cut short
	var comparison comparisonWait
	var log WaitLog
	for {
		c, err := g.checkNodes(ctx, except)
		if err != nil {
			return nil, err
		}
		if last.why == "" && !nodes.HasEnded(ctx) {
			last = c
		}
		if c, err = g.checkReplicas(ctx, c, wait, except); err != nil {
			return nil, err
		}
		if c, err = g.checkComparisons(ctx, c, &comparison, except); err != nil {
			return nil, err
		}
		if c.why == "" {
			if err = g.runDoctor(ctx, except); err == nil {
				g.warn(c.warnings...)
				return c.warnings, nil
			}
			c.why = err.Error()
		}
		if !nodes.HasEnded(ctx) {
			last = c
			if log.IsDue(c.why, g.Now()) {
				g.Infof("waiting until the cluster is healthy: %s", c.why)
			}
		}
		if stream.Pause(ctx, gatePollInterval) != nil {
			return nil, g.timeoutError(last, wait.isAdvancing(g.Now()))
		}
	}
}

// timeoutError returns the error of a wait that has ended after the check last. isAdvancing says that a copy only needs more time.
func (g *healthGate) timeoutError(last gateCheck, isAdvancing bool) error {
	outcome := cmp.Or(g.timeoutText, "the cluster has not become healthy in time")
	switch {
	case last.why == "":
		return bus.E(bus.Unavailable, "%s: the time limit ran out before the readiness checks finished",
			outcome).WithHint("run the command again with a longer --timeout")
	case isAdvancing:
		return bus.E(bus.Unavailable, "%s: %s", outcome, last.why).WithHint("run the command without --timeout, " +
			"so that it waits for as long as copying makes progress")
	}
	return bus.E(bus.Unavailable, "%s: %s", outcome, cmp.Or(last.verdict, last.why)).WithHint("unibusctl doctor --inventory %s", g.inventory.Path)
}

func (g *healthGate) warn(warnings ...string) {
	for _, warning := range warnings {
		g.Infof("WARNING: %s", warning)
	}
}

// runDoctor runs the checks of `unibusctl doctor`, and returns an error for any failure that is not caused by the node named
// by except.
func (g *healthGate) runDoctor(ctx context.Context, except string) error {
	o := doctor.Options{Reach: g.endpoints, Inventory: g.inventory, Access: g.Access, Live: g.Live, Now: g.Now}
	ctx, cancel := o.WithTimeout(ctx)
	defer cancel()
	for _, c := range doctor.Run(ctx, o).Checks {
		switch {
		case c.Status == term.OK, c.Status == term.Warning:
		case except != "" && (c.Node == except || c.Name == "callouts"): // the excepted node's auth service cannot acknowledge changes
		default:
			return bus.E(bus.Unavailable, "doctor: %s %s: %s", c.Node, c.Name, c.Detail)
		}
	}
	return nil
}
