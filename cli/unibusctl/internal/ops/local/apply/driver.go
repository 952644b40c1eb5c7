package apply

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// driver is the rollout.Driver for the processes of a local cluster. The wanted files are those that the cluster's
// inventory generates.
type driver struct {
	*local.Cluster
	console dialog.Console // for the rollout's own messages
	changes []applied.Change

	isInventoryOnly bool               // restart no service for a changed binary or setting
	keptNATSConfs   map[string]*string // by node, the text that it keeps for good instead of an edited nats.conf

	withheld  rollout.Withheld
	toRestart []string                   // the keys of the services that have to restart
	pickingUp map[string][]local.Service // by node, the up-to-date services that pick up its new files without a restart
}

const unitPrefix = "unibus-"

// generate returns the wanted files by node, without what is withheld.
func (d *driver) generate(ctx context.Context, w rollout.Withheld) (map[string][]remote.File, error) {
	inv := *d.Inventory
	inv.Shares = inventory.SharesNotIn(w.Shares, inv.Shares)

	natsConfs := map[string]*string{}
	maps.Copy(natsConfs, d.keptNATSConfs)
	maps.Copy(natsConfs, w.NATSConf)
	return d.Generate(ctx, &inv, natsConfs)
}

// withNATSConfOn returns what stays withheld once the named node gets the edited nats.conf.
func (d *driver) withNATSConfOn(node string) rollout.Withheld {
	w := rollout.Withheld{Shares: d.withheld.Shares, NATSConf: maps.Clone(d.withheld.NATSConf)}
	delete(w.NATSConf, node)
	return w
}

func (d *driver) Withhold(ctx context.Context, w rollout.Withheld) (states []deploy.NodeState, err error) {
	d.withheld = w
	err = d.WithLock(ctx, func() error {
		states, err = d.compare(ctx, w)
		return err
	})
	if err != nil {
		return nil, err
	}

	for _, state := range states {
		if state.Trial.Invalid != "" {
			return nil, bus.E(bus.Invalid, "nothing was changed: your nats.conf edit is applied last, and your other changes don't work "+
				"with the current nats.conf on node %s: %s", state.Host.Name, state.Trial.Invalid).
				WithHint("apply the nats.conf edit on its own first, or first run: %s", d.WithDir("unibusctl local down"))
		}
	}
	return states, nil
}

// Install also has the services that are going to restart check their new settings.
func (d *driver) Install(ctx context.Context) error {
	if err := d.install(ctx, d.withheld, nodeNames(d.LocalNodes())...); err != nil {
		return err
	}
	return d.Settings().CheckSettings(d.toRestart)
}

func (d *driver) TryNATSConf(context.Context, string) (deploy.Trial, error) {
	return deploy.Trial{WhyRestart: whyNATSConfRestarts}, nil // Facts has tested the file
}

func (d *driver) InstallNATSConf(ctx context.Context, node string) error {
	return d.install(ctx, d.withNATSConfOn(node), node)
}

func (d *driver) RestoreNATSConf(ctx context.Context, node string) error {
	return d.install(ctx, d.withheld, node)
}

// install gives the named nodes the wanted files, without what is withheld. It generates them under the cluster's lock,
// so that it can't undo an edit of the inventory that another command has made meanwhile.
func (d *driver) install(ctx context.Context, w rollout.Withheld, names ...string) error {
	return d.WithLock(ctx, func() error {
		files, err := d.generate(ctx, w)
		if err != nil {
			return err
		}
		for _, node := range names {
			if err := d.Cluster.Install(node, files[node]); err != nil {
				return err
			}
		}
		return nil
	})
}

func (d *driver) Reload(ctx context.Context, node string) (rollout.Loading, error) {
	if err := d.WithLock(ctx, func() error { return d.ReloadServer(node) }); err != nil {
		return rollout.Loading{}, err
	}
	digest, err := d.digestOnDisk(ctx, node)
	return rollout.Loading{Digest: digest}, err
}

func (d *driver) Restart(ctx context.Context, node string, units []string) (rollout.Loading, error) {
	services := slices.DeleteFunc(local.Services(), func(s local.Service) bool { return !slices.Contains(units, unitPrefix+string(s)) })
	if err := d.RestartServices(ctx, node, services); err != nil {
		return rollout.Loading{}, err
	}
	digest, err := d.digestOnDisk(ctx, node)
	return rollout.Loading{Digest: digest}, err
}

// digestOnDisk returns the digest of the configuration that a node's server has been told to load.
func (d *driver) digestOnDisk(ctx context.Context, node string) (string, error) {
	digest, testErr := lint.Digest(ctx, d.Program(local.NATSServer), d.Path(node, "etc"))
	if testErr == nil {
		return digest, nil
	}

	// nats-server -t also fails on an outdated syntax that the server itself accepts. So take the digest from the
	// server, once it shows the metadata of the files on disk.
	n, err := d.Inventory.Node(node)
	if err != nil {
		return "", err
	}
	want := nodeconf.DeclaredMetadata(d.RenderedLists(n))
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(d.Invoked().Timeout, time.Minute))
	defer cancel()
	err = local.Poll(ctx, func() error {
		varz, err := local.ReadVarz(ctx, n)
		if err != nil || !maps.Equal(varz.Metadata, want) {
			return testErr
		}
		digest = strings.TrimPrefix(varz.ConfigDigest, "sha256:")
		return nil
	})
	return digest, err
}

func (d *driver) Process(_ context.Context, node string) (rollout.Process, error) {
	if err := d.LoadState(); err != nil {
		return rollout.Process{}, err
	}

	result := rollout.Process{LogEnd: strconv.FormatInt(proc.LogSize(d.LogFile(node, local.NATSServer)), 10)}
	if server := d.Cluster.Process(node, local.NATSServer); server.IsAlive() {
		result.ID = fmt.Sprint(server.PID, server.Start)
	}
	return result, nil
}

func (d *driver) ServerErrors(_ context.Context, node string, since rollout.Process) []string {
	size, _ := strconv.ParseInt(since.LogEnd, 10, 64) // Process has formatted it
	return proc.LinesSince(d.LogFile(node, local.NATSServer), size)
}

// markUpToDate records that the services which weren't restarted have picked up the nodes' new files.
func (d *driver) markUpToDate() error {
	for node, services := range d.pickingUp {
		for _, s := range services {
			if err := d.MarkUpToDate(node, s); err != nil {
				return err
			}
		}
	}
	return nil
}
