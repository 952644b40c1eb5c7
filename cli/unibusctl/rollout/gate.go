package rollout

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/doctor"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// gateTimeout is the default limit on waiting for the cluster to be healthy after a node restarts. It allows the server to
// catch up, the streams to elect leaders, and the services to renew their leases.
const gateTimeout = 120 * time.Second

// gatePollInterval is the pause between two checks of a cluster that is not healthy yet.
const gatePollInterval = 500 * time.Millisecond

// healthGate decides whether the cluster is healthy enough to take the next node down.
type healthGate struct {
	*term.Console
	Options
	inventory *nodes.Inventory
	endpoints nodes.Reach // limited to the inventory's nodes, so that no other server can pass the health check

	isRepair    bool   // if set, damage on other nodes does not fail the health check
	timeoutText string // if set, it begins the error of a wait that has timed out

	emptyStartWarning string // of the last check
}

// checkOnce checks the cluster's health once. why describes the problem, and is empty if the cluster is healthy. The node
// named by except may be down, because it is the next to be changed.
func (g *healthGate) checkOnce(ctx context.Context, except string) (why string, err error) {
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return "", err
	}
	excepted := false
	for i, n := range health {
		name := g.inventory.Nodes[i].Name
		switch {
		case n.Ready && n.Node != name:
			return fmt.Sprintf("at the address of %s another node answers: %s", name, term.Quote(n.Node)), nil
		case n.DamagedReplicas > 0 && name != except && !g.isRepair: // waiting does not help: an operator must repair it
			return "", bus.E(bus.Unavailable, "cannot continue: damage was found in %s of %s, which must be repaired first",
				term.Pluralize(n.DamagedReplicas, "replica"), name).WithHint("unibusctl cluster status")
		case n.Ready:
		case n.Hint != "": // its certificate is rejected, which waiting does not fix
			return "", bus.E(bus.Unavailable, "%s is not ready: %s", name, n.Error).WithHint("%s", bus.ShellLiteral(n.Hint))
		case name == except:
			excepted = true
		default:
			return fmt.Sprintf("%s is not ready: %s", name, n.Error), nil
		}
	}
	if why, g.emptyStartWarning = judgeEmptyStarts(health, except, g.WaitsForAccounts); why != "" {
		return why, nil
	}
	streams, err := g.endpoints.Streams(ctx)
	if err != nil {
		return "the streams do not answer: " + err.Error(), nil // a closed gate, not a failed command
	}
	verdict := nodes.EvaluateHealth(health, streams, g.endpoints.ProbeWrites(ctx))
	isExplained := verdict.Code == int(term.Warning) && excepted // a warning means that a node or a replica is missing
	if verdict.Code != int(term.OK) && !isExplained {
		return verdict.Line, nil
	}
	stores, err := g.storeFaults(ctx)
	if err != nil {
		return "the servers do not answer: " + err.Error(), nil
	}
	return describeIncompleteStore(g.inventory, stores, except), nil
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
func describeIncompleteStore(inv *nodes.Inventory, stores map[string][]sys.StoreFault, except string) string {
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

// waitUntilHealthy waits until the cluster passes both checkOnce and the checks of `unibusctl doctor`, ignoring the node named
// by except. The latter may fail at first, because a killed service keeps its lease for a few seconds and changes wait for
// that lease.
func (g *healthGate) waitUntilHealthy(ctx context.Context, except string) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(g.GateTimeout, gateTimeout))
	defer cancel()
	reported := ""
	accounts := newAccountsWait(g.Now(), cmp.Or(g.GateTimeout, gateTimeout), g.WaitsForAccounts)
	for {
		why, err := g.checkOnce(ctx, except)
		warning := ""
		if err == nil && why == "" {
			why, warning, err = g.checkAccounts(ctx, accounts, except)
		}
		if err != nil {
			return err
		}
		if why == "" {
			err = g.runDoctor(ctx, except)
			if err == nil {
				g.warn(warning, g.emptyStartWarning)
				return nil
			}
			why = err.Error()
		}
		if why != reported && !nodes.HasEnded(ctx) {
			reported = why
			g.Infof("waiting until the cluster is healthy: %s", why)
		}
		if stream.Pause(ctx, gatePollInterval) != nil {
			outcome := cmp.Or(g.timeoutText, "the cluster has not become healthy in time")
			if reported == "" {
				return bus.E(bus.Unavailable, "%s: the time limit ran out before the checks had ended", outcome).WithHint("a longer --timeout")
			}
			return bus.E(bus.Unavailable, "%s: %s", outcome, reported).WithHint("unibusctl doctor --inventory %s", g.inventory.Path)
		}
	}
}

func (g *healthGate) warn(warnings ...string) {
	for _, warning := range warnings {
		if warning != "" {
			g.Infof("WARNING: %s", warning)
		}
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
