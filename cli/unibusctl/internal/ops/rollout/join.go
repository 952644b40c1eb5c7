package rollout

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// deadNodeTimeout is how long a node that is said to be dead gets to show that it is not.
const deadNodeTimeout = 5 * time.Second

// gatherJoinFacts examines the machine that joins, and the node whose place it takes.
func (a *Application) gatherJoinFacts(ctx context.Context, n *nodeFacts) (*joinFacts, error) {
	j := &joinFacts{JoinState: n.Join, host: n.Host, lost: a.options.Lost.Name, mayLose: a.DiscardsLastCopies}
	var err error
	if j.signOfLife, err = a.findSignOfLife(ctx, j); err != nil {
		return nil, err
	}
	if j.HasStore { // it is refused, or has passed the rest before
		return j, nil
	}
	if j.signOfLife != "" {
		if err := a.gatherMoveFacts(ctx, j); err != nil || j.leaving == nil {
			return j, err
		}
	}
	if err := a.checkOthersWhole(ctx, j); err != nil {
		return nil, err
	}
	machine, err := j.host.Inspect(ctx, a.Now)
	if err != nil {
		return nil, err
	}
	if err := a.checkMachine(ctx, machine); err != nil {
		return nil, err
	}
	if j.lost != "" && j.leaving == nil {
		j.lostCopies = a.findLostCopies(ctx, j.host.Name)
	}
	if a.options.Sources.KeepsPrograms {
		j.programs, err = a.staging.FindPrograms(ctx, machine)
	}
	return j, err
}

// without returns a gate that knows only the other nodes.
func (g *healthGate) without(node string) *healthGate {
	others := *g.inventory
	others.Nodes = slices.DeleteFunc(slices.Clone(others.Nodes), func(n inventory.Node) bool { return n.Name == node })
	return &healthGate{Console: g.Console, Options: g.Options, inventory: &others, endpoints: g.endpoints.ForInventory(&others)}
}

// findSignOfLife returns why the predecessor of a joining node is not dead, or "". Silence proves nothing, so the operator must
// confirm too.
func (a *Application) findSignOfLife(ctx context.Context, j *joinFacts) (string, error) {
	if j.hasStarted() && !j.renames() { // the new node answers to that name
		return "", nil
	}
	nc, err := a.without(j.host.Name).endpoints.DialSys(ctx)
	if err != nil {
		return "", err
	}
	defer nc.Close()
	servers, err := sys.Servers(ctx, nc, 0)
	if err != nil {
		return "", err
	}
	if slices.Contains(serverNames(servers), j.predecessor()) {
		return "the other servers are connected to it", nil
	}
	old := a.options.Lost
	if old.Public == "" || old.Public == j.host.Public {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, deadNodeTimeout)
	defer cancel()
	if conn, err := new(net.Dialer).DialContext(ctx, "tcp", old.NATSAddress()); err == nil { // it may be frozen, or cut off
		_ = conn.Close() // nothing was written
		return "it accepts connections at " + old.NATSAddress(), nil
	}
	if h := a.formerHost(); h != nil {
		if state, _ := h.JoinState(ctx); state.StartsAtBoot {
			return old.SSHHost() + " would start it at its next boot", nil
		}
	}
	return "", nil
}

// checkOthersWhole returns an error if a new node could copy a loss from the others.
func (g *healthGate) checkOthersWhole(ctx context.Context, j *joinFacts) error {
	joining := j.host.Name
	others := g.without(joining)
	health, err := others.endpoints.Health(ctx)
	if err != nil {
		return err
	}
	why, _ := judgeDoubts(health, "", false)
	for _, n := range health {
		if n.DamagedReplicas > 0 {
			why = "damage was found on " + n.Name()
		}
	}
	answering := others
	if j.leaving != nil { // its server answers too
		answering = g
	}
	stores, err := answering.storeFaults(ctx)
	if err != nil {
		return err
	}
	if why = cmp.Or(why, describeIncompleteStore(others.inventory, stores, "")); why != "" {
		return unhealthyError(joining, why)
	}
	return nil
}

// checkMachine prints warnings about a new machine and its network, and returns an error if a node would not work there.
func (a *Application) checkMachine(ctx context.Context, m *remote.Machine) error {
	if a.options.SkipsChecks {
		return nil
	}
	ports := remote.PortCheck{Ports: remote.NeededPorts(a.inventory), Empty: []*remote.Host{m.Host}}
	for _, n := range a.staging.Nodes() {
		ports.Hosts = append(ports.Hosts, n.Host)
	}
	closed, err := ports.FindClosed(ctx)
	if err != nil {
		return err
	}
	lacking, err := m.CheckBackupPrograms(ctx, a.inventory, term.Critical) // no later step would notice
	if err != nil {
		return err
	}
	return remote.ReportMachines(a.Console, slices.Concat(m.Check(a.inventory), lacking, remote.LinkFindings(closed)))
}

// findLostCopies returns the streams that the accounts have, and of which no running server has a replica. What it cannot find
// out counts as lost.
func (g *healthGate) findLostCopies(ctx context.Context, joining string) (lost []string) {
	others := g.without(joining)
	held, err := others.surveyAccounts(ctx)
	if err != nil {
		return []string{fmt.Sprintf("streams that cannot be listed (%v)", err)}
	}
	for _, account := range held.Accounts {
		client := streamio.NewClient(func(ctx context.Context) (*nats.Conn, error) {
			return others.endpoints.DialForBackup(ctx, g.endpoints.OpsSeed, account.Name)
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

// prepareJoin does what must come before the nodes get their new files.
func (a *Application) prepareJoin(ctx context.Context, lock remote.Lock) error {
	j := a.facts.join
	if j == nil {
		return a.staging.SaveFiles() // the row of a forgotten node may be gone
	}
	if err := a.staging.CopyPrograms(ctx, lock, j.programs, j.host); err != nil {
		return err
	}
	if j.leaving != nil {
		if err := a.stopLeaving(ctx, lock, j); err != nil {
			return err
		}
	}
	switch sign, err := a.findSignOfLife(ctx, j); { // the copy may have taken minutes
	case err != nil:
		return err
	case sign != "":
		return stillAnswersError(j.predecessor(), sign)
	}
	if err := lock.On(j.host).BeginJoin(ctx, j.predecessor()); err != nil {
		return err
	}
	if err := a.staging.SaveFiles(); err != nil {
		return err
	}
	if j.lost == "" || !j.renames() { // a node that keeps its name keeps its place
		return nil
	}
	a.Infof("%s: removing the node from the cluster", j.lost)
	return forgetNode(ctx, a.endpoints, j.lost)
}

// join starts the new node, and waits until it has copied the data of the others.
func (a *Application) join(ctx context.Context, lock remote.Lock, h *remote.Host) error {
	a.Infof("%s: starting and copying data from the other nodes. Don't restart any other node until this finishes", h.Name)
	if _, err := lock.On(h).Change(ctx, "start"); err != nil {
		return err
	}
	patient := *a.healthGate
	patient.StallTimeout = NewNodeTimeout
	return patient.waitUntilHealthy(ctx, "")
}

func (a *Application) finishJoin(ctx context.Context, lock remote.Lock) error {
	j := a.facts.join
	if j == nil {
		return nil
	}
	if len(a.inventory.MetricsHashes) > 0 {
		a.Infof("If node %s has a new address or name, update the Prometheus configuration: unibusctl monitoring config", j.host.Name)
	}
	return lock.On(j.host).EndJoin(ctx)
}
