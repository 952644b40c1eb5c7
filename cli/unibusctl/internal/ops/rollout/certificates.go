package rollout

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// certLoadTimeout limits the wait for a node to serve its new certificates. nats-server has already reloaded by then, but the
// membership service only polls its files.
const certLoadTimeout = 30 * time.Second

// CertificateOptions adds the PKI directory to Options. The trusted CA is read from that directory.
type CertificateOptions struct {
	Options
	Dir  pki.Dir
	Rand io.Reader

	Successor *pki.KeyPair // an existing CA to replace the client CA; if nil, RotateCA creates one
	NoResult  bool         // print no result, because the caller uses stdout
}

// certDeployer copies the certificates of a PKI directory to all nodes, and checks
// that the nodes use them.
type certDeployer struct {
	*gate.Gate
	dir    pki.Dir
	issuer pki.Issuer
	hosts  []*remote.Host
	log    *operation.Log

	noResult bool
	planned  certRunResult
}

// newCertDeployer returns a certDeployer for the inventory's nodes, which trusts the client CA in o.Dir.
func newCertDeployer(c dialog.Console, o CertificateOptions) (*certDeployer, error) {
	g, err := gate.Open(c, o.Options.Options)
	if err != nil {
		return nil, err
	}
	g.Reach.CA = o.Dir.CACert(pki.ClientCA) // the nodes trust it, or will after this run
	hosts, err := remote.Hosts(g.Cluster, o.Access)
	return &certDeployer{Gate: g, dir: o.Dir, issuer: pki.Issuer{Now: c.Now(), Rand: o.Rand}, hosts: hosts, log: o.Log, noResult: o.NoResult}, err
}

// Renew reissues the certificates that have expired, expire soon, or differ from what would be issued now, or every
// certificate if all is set. If onlyNodes isn't empty, only those nodes get new certificates. Renew then copies the
// changed files to all nodes, one at a time. Without --yes it only lists the files.
func Renew(ctx context.Context, c dialog.Console, o CertificateOptions, onlyNodes []string, all bool) error {
	d, err := newCertDeployer(c, o)
	if err != nil {
		return err
	}
	for _, name := range onlyNodes {
		if _, err := d.Cluster.Node(name); err != nil {
			return err
		}
	}
	return d.runOperation(ctx, func(ctx context.Context) (operation.Plan, error) { return d.planRenewal(ctx, onlyNodes, all) })
}

// runOperation carries out a change of certificates: it locks the nodes, and runs the plan that makePlan returns.
// Without --yes, it only prints the files that would change, which makePlan has stored in d.planned.
func (d *certDeployer) runOperation(ctx context.Context, makePlan func(context.Context) (operation.Plan, error)) error {
	op := operation.Operation{Action: "cluster.pki", Hosts: d.hosts, Log: d.log.At(d.Reach), OnlyPlans: !d.Invoked().Yes, Plan: makePlan}

	// For remote nodes, let deploy.PlanCertificates wrap the plan. It first rejects an outdated PKI directory or a
	// wrong local clock. Afterwards it adds the change to the nodes' record of applied changes. Nodes on this host keep
	// no such record.
	if d.Access.Local == "" {
		op.Plan = func(ctx context.Context) (operation.Plan, error) {
			deployOptions := deploy.Options{Inventory: d.Inventory, SSHConfig: d.Access.SSHConfig, Operator: op.Log.Operator(ctx)}
			return deploy.PlanCertificates(ctx, d.Console, deployOptions, d.dir, makePlan)
		}
	}

	if err := operation.Run(ctx, d.Console, op); err != nil || d.Invoked().Yes {
		return err
	}
	d.Infof("Nothing was changed. Next: run the same command with --yes")
	return d.print(d.planned)
}

// planRenewal returns the plan that reissues the certificates that are due, or all of them, and deploys them. If
// onlyNodes isn't empty, only those nodes get new certificates.
func (d *certDeployer) planRenewal(ctx context.Context, onlyNodes []string, all bool) (operation.Plan, error) {
	signers, err := d.dir.Signers(d.Now())
	if err != nil {
		return operation.Plan{}, err
	}
	states, err := d.readStates(ctx)
	if err != nil {
		return operation.Plan{}, err
	}

	// Check that the new certificates won't break connections between nodes or with clients.
	for _, role := range pki.CAs() {
		rotation, err := d.dir.Rotation(role)
		if err != nil {
			return operation.Plan{}, err
		}
		bundle, signer := rotation.TrustAfter("") // no stage: the CAs as they are now
		if err := pki.CheckTrustOverlap(role, bundle, signer, states); err != nil {
			return operation.Plan{}, err
		}
	}

	isDue := func(n inventory.Node, role pki.LeafRole, cert *x509.Certificate) bool {
		if len(onlyNodes) > 0 && !slices.Contains(onlyNodes, n.Name) {
			return false
		}
		return all || d.dir.NeedsRenewal(d.Now(), d.Cluster.Path, n, role, cert, signers)
	}

	// The first callback lists the files that are due on a node. The second reissues them in the PKI directory.
	return d.planChange(ctx, certRunResult{}, states,
		func(i int, _ *pki.State) []string { return d.dir.DueFiles(d.Cluster.Nodes[i], isDue) }, func() error {
			return d.dir.IssueAll(d.issuer, d.Cluster.Nodes, signers, isDue)
		})
}

// planChange returns the plan that calls updateDir to update the PKI directory, and then copies the directory to the
// nodes. states describes each node's current certificates, and reissuedFiles returns the files that updateDir would
// reissue for the node at index i.
func (d *certDeployer) planChange(
	ctx context.Context, run certRunResult, states []*pki.State, reissuedFiles func(i int, s *pki.State) []string, updateDir func() error,
) (plan operation.Plan, err error) {
	d.planned = run
	d.planned.Nodes = d.planNodes(states, reissuedFiles)
	for _, n := range d.planned.Nodes {
		if len(n.Files) > 0 {
			plan.Changes = append(plan.Changes, "replace the certificates of "+n.Node)
		}
	}

	renewal, err := d.planRollout(ctx)
	if err != nil {
		return plan, err
	}

	if run.Stage != "" && len(plan.Changes) > 0 {
		plan.Changes = append(plan.Changes, fmt.Sprintf("change the %s CA: stage %s", run.Authority, run.Stage))
	}

	// All nodes must be ready, unless this renews expired certificates, with which they can't be.
	hasExpired := run.Stage == "" && slices.ContainsFunc(states, func(s *pki.State) bool { return s.Expired(d.Now()) })
	if d.Invoked().Yes && !hasExpired {
		plan.Refusal = d.Reach.AllReady(ctx) // a failure rejects the plan
	}

	plan.Act = func(ctx context.Context, lock remote.Lock) error {
		if err := updateDir(); err != nil {
			return err
		}
		if hasExpired {
			if err := d.replaceExpired(ctx, lock, states); err != nil {
				return err
			}
			if renewal, err = d.planRemainder(ctx); err != nil {
				return err
			}
		}
		return d.deployAndReport(ctx, lock, renewal, run)
	}
	return plan, nil
}

// planRollout returns the rollout that gives each node its planned files. A reload loads everything on a node's disk, not
// only the certificates, so it fails if a server must not load that.
func (d *certDeployer) planRollout(ctx context.Context) (r *presetRun, err error) {
	p := &preset{gate: allReady, log: d.log, usesSSH: d.Access.Local == "", stoppedAt: stoppedRenewalAt}
	all := make([]NodeFacts, len(d.hosts))
	for i, h := range d.hosts {
		step := Step{Node: h.Name, Reload: d.planned.Nodes[i].Reload, installsOwnFiles: true}
		p.steps = append(p.steps, step)
		all[i].Host = h
		if step.Reload {
			if all[i], err = examineStaged(ctx, d.Gate, h); err != nil {
				return nil, err
			}
		}
	}

	if r, err = planPreset(ctx, d.Gate, all, p); err != nil {
		return nil, err
	}
	return r, r.Refusal
}

// planRemainder returns the rollout for whatever still differs from the PKI directory, once that has been updated.
func (d *certDeployer) planRemainder(ctx context.Context) (*presetRun, error) {
	states, err := d.readStates(ctx)
	if err != nil {
		return nil, err
	}
	d.planned.Nodes = d.planNodes(states, func(int, *pki.State) []string { return nil })
	return d.planRollout(ctx)
}

// replaceExpired installs new certificates on the nodes after the old ones have expired, and waits until all nodes are
// ready. No client trusts these nodes, so it skips the usual health checks.
func (d *certDeployer) replaceExpired(ctx context.Context, lock remote.Lock, states []*pki.State) error {
	backupID := remote.BackupID(d.Now())
	p := &preset{gate: noGate, usesSSH: true, stoppedAt: stoppedRenewalAt}
	var all []NodeFacts
	for i, h := range d.hosts {
		all = append(all, NodeFacts{Host: h})
		if len(d.planned.Nodes[i].Files) > 0 || states[i].Expired(d.Now()) {
			// A node can't become ready until another one has new certificates too.
			p.steps = append(p.steps, Step{Node: h.Name, Reload: !h.IsLocal(), installsOwnFiles: true, isDown: true})
		}
	}

	r, err := planPreset(ctx, d.Gate, all, p)
	if err != nil {
		return err
	}
	p.around = func(ctx context.Context, s Step, do func() error) error {
		if _, err := d.installFiles(ctx, lock, r.hostOf(s), backupID); err != nil {
			return err
		}
		if s.Reload {
			d.Infof("%s: its certificates have expired: reloading with new ones", s.Node)
		} else {
			d.Infof("%s: its certificates have expired, and new ones are in place: reload its nats-server now (SIGHUP)", s.Node)
		}
		return do()
	}
	if err := r.run(ctx, lock); err != nil {
		return err
	}
	return pollUntilOK(ctx, gate.DefaultStallTimeout, d.Reach.AllReady)
}

// RotateCA runs one stage of a CA rotation on all nodes. It rejects a stage until every node has finished the previous
// one. Without --yes it only shows what would change.
func RotateCA(ctx context.Context, c dialog.Console, o CertificateOptions, role pki.CA, stage string) error {
	d, err := newCertDeployer(c, o)
	if err != nil {
		return err
	}
	return d.runOperation(ctx, func(ctx context.Context) (operation.Plan, error) { return d.planStage(ctx, role, stage, o.Successor) })
}

// ResumeStage returns the stage at which a CA rotation should begin or continue, based on the certificates on the
// nodes' disks. It changes nothing.
func ResumeStage(ctx context.Context, c dialog.Console, o CertificateOptions, role pki.CA) (string, error) {
	d, err := newCertDeployer(c, o)
	if err != nil {
		return "", err
	}
	rotation, err := d.dir.Rotation(role)
	if err != nil {
		return "", err
	}
	states, err := nodes.MapConcurrently(d.hosts, func(h *remote.Host) (*pki.State, error) { return readDiskCerts(ctx, h) })
	return rotation.ResumeStage(states), err
}

// planStage returns the plan for one stage of rotating the CA with the given role. successor is an existing CA to
// rotate to, or nil to create one. It fails if the stage is out of order, or would break connections.
func (d *certDeployer) planStage(ctx context.Context, role pki.CA, stage string, successor *pki.KeyPair) (operation.Plan, error) {
	signers, err := d.dir.Signers(d.Now()) // fails if one of the CAs is invalid
	if err != nil {
		return operation.Plan{}, err
	}

	rotation, err := d.dir.Rotation(role)
	if err != nil {
		return operation.Plan{}, err
	}
	if err := rotation.CheckOrder(stage); err != nil {
		return operation.Plan{}, err
	}
	if rotation, err = rotation.WithSuccessor(successor, stage, d.issuer, d.Cluster.Nodes, signers); err != nil {
		return operation.Plan{}, err
	}

	states, err := d.readStates(ctx)
	if err != nil {
		return operation.Plan{}, err
	}

	// After this stage, the nodes trust the CAs in bundle, and signer signs their certificates. Both must be compatible
	// with what the nodes trust and serve now.
	bundle, signer := rotation.TrustAfter(stage)
	if err := pki.CheckTrustOverlap(role, bundle, signer, states); err != nil {
		return operation.Plan{}, err
	}

	run := certRunResult{Authority: role.Name(), Stage: stage}

	// The first callback lists the files that the stage changes on a node. The second applies the stage to the PKI
	// directory.
	return d.planChange(ctx, run, states, func(_ int, s *pki.State) []string { return rotation.Files(stage, s) }, func() error {
		return d.dir.ApplyStage(d.issuer, d.Cluster.Nodes, rotation, stage, signers)
	})
}

// readStates reads the certificates that each node stores and serves. It returns an error if any node does not respond,
// because changing certificates could then cut that node off.
func (d *certDeployer) readStates(ctx context.Context) ([]*pki.State, error) {
	return nodes.MapConcurrently(d.hosts, func(h *remote.Host) (*pki.State, error) {
		changes, err := d.diffFiles(ctx, h)
		if err != nil {
			return nil, err
		}
		s, err := readCertState(ctx, d.Cluster, h)
		if err == nil {
			s.Changes = remote.Names(changes)
		}
		return s, err
	})
}

// diffFiles returns the files in which a node differs from the PKI directory.
func (d *certDeployer) diffFiles(ctx context.Context, h *remote.Host) ([]remote.Change, error) {
	files, err := d.dir.NodeFiles(d.Cluster.Path, h.Name)
	if err != nil {
		return nil, err
	}
	return h.Compare(ctx, files)
}

// readCertState reads the certificates on a node's disk, and those that its ports serve.
func readCertState(ctx context.Context, inv *inventory.Inventory, h *remote.Host) (*pki.State, error) {
	s, err := readDiskCerts(ctx, h)
	if err != nil {
		return nil, err
	}
	ports, err := remote.ProbePorts(ctx, inv, h.Node, h.Access())
	if err != nil {
		return nil, err
	}
	s.SetServedCerts(ports)
	return s, nil
}

func readDiskCerts(ctx context.Context, h *remote.Host) (*pki.State, error) {
	files, err := h.Read(ctx, pki.CertificateFiles()...)
	if err != nil {
		return nil, err
	}
	return pki.ReadNodeCerts(h.Name, files)
}

// nodeCertResult describes one node in the JSON output of `pki renew` and `pki rotate-ca`.
type nodeCertResult struct {
	Node        string   `json:"node"`
	Files       []string `json:"files" doc:"The files to replace under /etc/unibus."`
	Reload      bool     `json:"reload"` // nats-server reloaded its configuration, or would
	Clients     int      `json:"clients" doc:"The number of client connections in the cluster before the reload."`
	Dropped     int      `json:"dropped" doc:"The largest number of clients that were disconnected at the same time."`
	ReconnectMS int64    `json:"back_ms" doc:"How long the clients took to reconnect."`
	Done        bool     `json:"done"` // the node uses the files of the PKI directory
}

// planNodes lists, for each node, the files that would be replaced: those that would be reissued, and those that already
// differ from the PKI directory.
func (d *certDeployer) planNodes(states []*pki.State, reissuedFiles func(i int, s *pki.State) []string) []nodeCertResult {
	var results []nodeCertResult
	for i, s := range states {
		files := append(slices.Clone(s.Changes), reissuedFiles(i, s)...)
		slices.Sort(files)
		files = slices.Compact(files)
		needsReload := s.StaleServerCerts() != "" || slices.ContainsFunc(files, pki.IsReadByServer)
		results = append(results, nodeCertResult{Node: s.Node, Files: files, Reload: needsReload})
	}
	return results
}

// certRunResult is the JSON output of renew and rotate-ca.
type certRunResult struct {
	Authority     string           `json:"authority,omitempty" doc:"For rotate-ca --stage, the CA that is being rotated."`
	Stage         string           `json:"stage,omitempty"`
	Done          bool             `json:"done"` // false: only a plan
	Nodes         []nodeCertResult `json:"nodes"`
	Routes        int              `json:"routes" doc:"The number of connections between servers, counted once at each end."`
	RoutesDropped int              `json:"routes_dropped" doc:"How many of those connections were closed."`
}

// print writes the result of a certificate change, with a row for each node.
func (d *certDeployer) print(run certRunResult) error {
	if d.noResult {
		return nil
	}
	return d.Print(run, func(t table.Writer) {
		t.AppendHeader(table.Row{"node", "files", "server", "done"})
		for _, n := range run.Nodes {
			files := strings.Join(n.Files, " ")
			reloadStatus := ""
			if files == "" {
				files = "nothing differs"
			}

			switch {
			case n.Reload && !run.Done:
				reloadStatus = "to be reloaded"
			case n.Reload && n.Dropped == 0:
				reloadStatus = fmt.Sprintf("reloaded; none of %d clients was cut off", n.Clients)
			case n.Reload:
				reloadStatus = fmt.Sprintf("reloaded; %d of %d clients back after %d ms", n.Dropped, n.Clients, n.ReconnectMS)
			}

			var done any = n.Done
			if d.IsPretty() {
				done = map[bool]string{true: "yes", false: "not yet"}[n.Done]
			}
			t.AppendRow(table.Row{n.Node, files, reloadStatus, done})
		}
	})
}

// deployAndReport copies the PKI directory to the nodes, and prints the result even if a node fails. It also counts how
// many routes between the servers were dropped in the process.
func (d *certDeployer) deployAndReport(ctx context.Context, lock remote.Lock, r *presetRun, run certRunResult) error {
	before, err := d.routes(ctx)
	if err != nil {
		return err
	}
	run.Routes = len(before)

	run.Nodes, err = d.updateNodes(ctx, lock, r)
	if err == nil {
		run.RoutesDropped, err = d.countDroppedRoutes(ctx, before)
	}
	run.Done = err == nil
	printErr := d.print(run)
	if err := cmp.Or(err, printErr); err != nil {
		return err
	}
	if !d.Invoked().JSON {
		d.Infof("%d routes between the servers, %d of them dropped", run.Routes, run.RoutesDropped)
	}
	return nil
}

func (d *certDeployer) countDroppedRoutes(ctx context.Context, before map[sys.Route]bool) (dropped int, err error) {
	after, err := d.routes(ctx)
	if err != nil {
		return 0, err
	}
	for route := range before {
		if !after[route] {
			dropped++
		}
	}
	return dropped, nil
}

// routes returns the set of route connections that currently exist between the servers.
func (d *certDeployer) routes(ctx context.Context) (map[sys.Route]bool, error) {
	nc, err := d.Reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.Routes(ctx, nc, len(d.hosts))
}

// updateNodes runs the rollout, and returns a result for each node that it has reached. Running the command again
// continues where it stopped, because it compares the nodes with the PKI directory again.
func (d *certDeployer) updateNodes(ctx context.Context, lock remote.Lock, r *presetRun) (results []nodeCertResult, err error) {
	backupID := remote.BackupID(d.Now())
	r.facts.preset.around = func(ctx context.Context, s Step, reload func() error) error {
		if len(results) == len(d.hosts) { // a second round, for staged shares
			return reload()
		}
		result, err := d.updateNode(ctx, lock, r.hostOf(s), backupID, reload)
		result.Reload = s.Reload
		if s.Reload && err == nil {
			result.Clients = r.reloaded.Clients
			result.Dropped = r.reloaded.Dropped
			result.ReconnectMS = r.reloaded.ReconnectMS
		}
		results = append(results, result)
		return err
	}
	err = r.run(ctx, lock)
	return results, err
}

// updateNode installs the certificate files that differ on one node, calls reload, and waits until the node serves the
// new certificates.
func (d *certDeployer) updateNode(
	ctx context.Context, lock remote.Lock, h *remote.Host, backupID string, reload func() error,
) (result nodeCertResult, err error) {
	result = nodeCertResult{Node: h.Name, Files: []string{}}
	if err := d.Reach.AllReady(ctx); err != nil {
		return result, err
	}
	installed, err := d.installFiles(ctx, lock, h, backupID)
	result.Files = append(result.Files, installed...)
	if err != nil {
		return result, err
	}
	if err := reload(); err != nil {
		return result, err
	}

	certs, err := readDiskCerts(ctx, h)
	if err != nil {
		return result, err
	}
	err = d.waitForServedCerts(ctx, h, certs)
	result.Done = err == nil
	return result, err
}

// installFiles installs the files in which a node differs from the PKI directory, and returns their names. The old ones
// are saved in the backup backupID.
func (d *certDeployer) installFiles(ctx context.Context, lock remote.Lock, h *remote.Host, backupID string) ([]string, error) {
	changes, err := d.diffFiles(ctx, h)
	if err != nil || len(changes) == 0 {
		return nil, err
	}
	if err := lock.On(h).Send(ctx, changes); err != nil {
		return remote.Names(changes), err
	}
	_, err = lock.On(h).InstallChanges(ctx, "renew", changes, backupID) // "renew": a rollback skips this backup unless asked for it
	return remote.Names(changes), err
}

// stoppedRenewalAt wraps err to say that a change of certificates stopped at node.
func stoppedRenewalAt(node string, err error) error {
	return bus.E(bus.CodeOf(err), "%s: %w; the remaining nodes were not changed", node, err).
		WithHint("%s, then repeat the command", repairHint(node, err))
}

// waitForServedCerts waits until the node's ports use the certificates that are on its disk, and all nodes are ready.
func (d *certDeployer) waitForServedCerts(ctx context.Context, h *remote.Host, s *pki.State) error {
	return pollUntilOK(ctx, certLoadTimeout, func(ctx context.Context) error {
		if err := checkServedCerts(ctx, d.Cluster, h, s); err != nil {
			return err
		}
		return d.Reach.AllReady(ctx)
	})
}

// pollUntilOK calls check repeatedly until it succeeds. After the timeout, it returns the error of the last complete
// check, because healthy nodes also appear to be down in one that was cut short.
func pollUntilOK(ctx context.Context, timeout time.Duration, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var lastErr error
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if lastErr == nil || !nodes.IsDoneOrExpired(ctx) {
			lastErr = err
		}
		if tick.Pause(ctx, recoveryPollInterval) != nil {
			return lastErr
		}
	}
}

// checkServedCerts returns an error unless the node's ports serve the certificates on its disk, as described by s. It
// also records the served certificates in s.
func checkServedCerts(ctx context.Context, inv *inventory.Inventory, h *remote.Host, s *pki.State) error {
	ports, err := remote.ProbePorts(ctx, inv, h.Node, h.Access())
	if err != nil {
		return err
	}
	s.SetServedCerts(ports)

	// why describes a mismatch, and is a phrase about the node.
	if why := cmp.Or(s.StaleServerCerts(), s.StaleAPICert()); why != "" {
		return bus.E(bus.Unavailable, "it %s", why).WithHint("on %s: journalctl -u unibus-membership -u unibus-nats", h.Name)
	}
	return nil
}
