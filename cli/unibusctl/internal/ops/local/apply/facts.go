package apply

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/internal/natsd/natsversion"
	"unibus.internal/internal/wording"
)

// whyNATSConfRestarts is the reason given for loading an edited nats.conf by a restart. A local cluster never tries a
// reload, because `local up` has no flag with which to ask for a restart after a rejected one.
const whyNATSConfRestarts = "nats.conf was edited"

func (d *driver) Facts(ctx context.Context) (facts rollout.Facts, err error) {
	facts = rollout.Facts{Changes: d.changes, ReachesStopped: true, TracksCertificates: true, KeptAccess: d.LeftoversCheck().Kept}
	if err := d.FindPrograms(); err != nil {
		return facts, err
	}
	if err := d.review(ctx); err != nil {
		return facts, err
	}
	states, err := d.compare(ctx, rollout.Withheld{})
	if err != nil {
		return facts, err
	}

	d.pickingUp = map[string][]local.Service{}
	version := natsversion.OfBinary(ctx, d.Program(local.NATSServer))
	for _, state := range states {
		state.ServerVersion = version
		state.NextServerVersion = version
		n, err := d.examine(ctx, state)
		if err != nil {
			return facts, err
		}
		facts.Nodes = append(facts.Nodes, n)
	}
	return facts, nil
}

// isAnythingDue reports whether a node lacks a wanted file, or runs an outdated process. It needs no connection.
func (d *driver) isAnythingDue(ctx context.Context) (bool, error) {
	files, err := d.generate(ctx, rollout.Withheld{})
	if err != nil {
		return false, err
	}

	for _, n := range d.LocalNodes() {
		changes, err := remote.PlanInstall(files[n.Name], d.Path(n.Name, "etc"))
		if err != nil || len(changes) > 0 {
			return true, err
		}
		for _, s := range local.Services() {
			if isOutdated, err := d.IsOutdated(n.Name, s); err != nil || isOutdated {
				return true, err
			}
		}
	}
	return false, nil
}

// review returns an error if a server must not load the wanted files, and prints any warnings about them.
func (d *driver) review(ctx context.Context) error {
	files, err := d.generate(ctx, rollout.Withheld{})
	if err != nil {
		return err
	}
	for _, n := range d.LocalNodes() {
		if _, err := d.ServerConfs().ReviewFiles(ctx, n.Name, files[n.Name]); err != nil {
			return err
		}
	}
	return nil
}

// compare returns how each local node differs from the wanted files, without what is withheld.
func (d *driver) compare(ctx context.Context, w rollout.Withheld) ([]deploy.NodeState, error) {
	files, err := d.generate(ctx, w)
	if err != nil {
		return nil, err
	}
	hosts, err := remote.Hosts(overLoopback(d.Inventory), remote.Access{Local: d.Dir})
	if err != nil {
		return nil, err
	}
	hosts = slices.DeleteFunc(hosts, func(h *remote.Host) bool { return !local.IsLocal(h.Node) })

	getsEdit := d.nodesWithOutdatedNATSConf()
	maps.DeleteFunc(getsEdit, func(node string, _ *string) bool { return w.NATSConf[node] != nil })

	return nodes.MapConcurrently(hosts, func(h *remote.Host) (deploy.NodeState, error) {
		state, err := d.compareNode(ctx, h, files[h.Name])
		if getsEdit[h.Name] != nil {
			state.Trial.WhyRestart = whyNATSConfRestarts
		}
		if state.Trial.WhyRestart != "" && d.IsRunning(h.Name, local.NATSServer) {
			state.Restarts = []string{deploy.ConfigMark}
		}
		return state, err
	})
}

// nodesWithOutdatedNATSConf returns, by node, the nats.conf that a running server has instead of the wanted one.
func (d *driver) nodesWithOutdatedNATSConf() map[string]*string {
	outdated := d.ServerConfs().LastGoodNATSConfsIfEdited()
	maps.DeleteFunc(outdated, func(node string, _ *string) bool { return d.isInventoryOnly || !d.IsRunning(node, local.NATSServer) })
	return outdated
}

// compareNode finds which of files a node lacks, and tests them with nats-server against what its server has loaded.
func (d *driver) compareNode(ctx context.Context, h *remote.Host, files []remote.File) (deploy.NodeState, error) {
	changes, err := h.Compare(ctx, files)
	if err != nil {
		return deploy.NodeState{}, err
	}
	state := deploy.NodeState{Host: h, IsDeployed: true, Files: remote.Names(changes)}
	state.Streams, _ = remote.StoredAppStreams(d.StoreDir(h.Name)) // an unreadable store exempts no account from a check

	err = d.WithStaged(h.Name, files, func(dir string) error {
		state.Trial = testConfig(ctx, d.Program(local.NATSServer), d.ServerConfs().LoadedDir(h.Name), dir)
		return nil
	})
	return state, err
}

// testConfig has the nats-server binary test the configuration in nextDir, for a server that runs that in LoadedDir.
func testConfig(ctx context.Context, server, loadedDir, nextDir string) deploy.Trial {
	trial := deploy.Trial{Effects: lint.EffectsOf(loadedDir, nextDir)}
	digest, err := lint.Digest(ctx, server, nextDir)
	if err != nil {
		// The test also fails on an outdated syntax, which is tolerated if the server runs with it.
		if _, loadedErr := lint.Digest(ctx, server, loadedDir); loadedErr == nil {
			trial.Invalid = wording.OneLine(err.Error())
		}
		return trial
	}

	trial.Digest = digest
	trial.WhyRestart = cmp.Or(trial.ReloadRisk, lint.WhyRestart(ctx, server, loadedDir, nextDir))
	return trial
}

// examine adds what a node is running to the state of its files. It notes which services have to restart, and which
// pick up the new files by themselves.
func (d *driver) examine(ctx context.Context, state deploy.NodeState) (rollout.NodeFacts, error) {
	node := state.Host.Name
	n := rollout.NodeFacts{NodeState: state}
	if !d.IsRunning(node, local.NATSServer) {
		n.DownReason = "its server is stopped"
		return n, nil // without units, the plan starts nothing: the node may be halted for its disk or clock
	}

	n.Running, _ = local.ReadVarz(ctx, state.Host.Node) // without it, the node counts as down
	n.OutdatedNATSConf = d.nodesWithOutdatedNATSConf()[node]
	n.IsLocalConfEdited = d.ServerConfs().HasEditedLocalConf(node)

	for _, s := range local.Services() {
		unit := remote.Unit{Name: unitPrefix + string(s), State: "active"}
		if !d.IsRunning(node, s) {
			unit.State = "inactive"
		}

		needsRestart, err := d.noteService(node, s, state.Files)
		if err != nil {
			return n, err
		}
		if needsRestart {
			unit.StaleReason = "environment"
		}
		n.Units = append(n.Units, unit)
	}
	return n, nil
}

// noteService reports whether a service has to restart, given the names of its node's changed files. It adds the service
// to d.toRestart or d.pickingUp, unless the change doesn't concern it.
func (d *driver) noteService(node string, s local.Service, changedFiles []string) (needsRestart bool, err error) {
	isAffected := slices.ContainsFunc(changedFiles, func(name string) bool { return s == local.NATSServer || !strings.HasPrefix(name, "nats/") })
	if d.isInventoryOnly && !isAffected {
		return false, nil // spare the time that it takes to hash the binary
	}
	isOutdated, err := d.IsOutdated(node, s)
	if err != nil {
		return false, err
	}

	// The server reloads its configuration and certificates, and the membership service notices new certificates.
	isReadAtStart := func(name string) bool {
		return s != local.NATSServer && (name == string(s)+".env" || strings.HasPrefix(name, "creds/"))
	}
	switch {
	case !d.isInventoryOnly && (isOutdated || slices.ContainsFunc(changedFiles, isReadAtStart)):
		d.toRestart = append(d.toRestart, local.ProcessKey(node, s))
		return true, nil
	case isAffected && !isOutdated:
		d.pickingUp[node] = append(d.pickingUp[node], s)
	}
	return false, nil
}
