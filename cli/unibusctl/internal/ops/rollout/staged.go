package rollout

import (
	"context"
	"errors"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// stagedFiles implements [Files] for the nats-server configuration that is already on the nodes' disks, for example from
// `deploy stage`. It writes to a node only to hold back a share, or to take back an edit of nats.conf.
type stagedFiles struct {
	sshServices
	nodes    []NodeFacts
	backupID string

	shares    []bus.AppShare // withheld
	restored  []string       // the nodes that have their previous nats.conf again
	rewritten []string       // the nodes that were written to
}

func (f *stagedFiles) Withhold(_ context.Context, w Withheld) ([]deploy.NodeState, error) {
	f.shares = w.Shares
	return nil, nil
}

func (f *stagedFiles) Install(ctx context.Context) error {
	for _, n := range f.nodes {
		if err := f.installOn(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

func (*stagedFiles) TryNATSConf(context.Context, string) (deploy.Trial, error) {
	return deploy.Trial{}, nil
}

// InstallNATSConf has nothing to do, because the edit is on the node's disk.
func (*stagedFiles) InstallNATSConf(context.Context, string) error { return nil }

func (f *stagedFiles) RestoreNATSConf(ctx context.Context, node string) error {
	f.restored = append(f.restored, node)
	return f.Install(ctx)
}

// checkCanWithhold returns an error unless the shares can be taken out of every node's files.
func (f *stagedFiles) checkCanWithhold(shares []bus.AppShare) error {
	for _, n := range f.nodes {
		if _, err := n.conf.Files().Without(nodeconf.Omission{Shares: shares}); err != nil {
			return bus.E(bus.Conflict, "the share %q must wait until every server has its accounts, but can't be held back on %s: %w",
				shares[0], n.Host.Name, err).WithHint(applyAccountFirst)
		}
	}
	return nil
}

// installOn gives a node the files that it had, without what is withheld or taken back.
func (f *stagedFiles) installOn(ctx context.Context, n NodeFacts) error {
	h := n.Host
	omission := nodeconf.Omission{Shares: f.shares}
	if slices.Contains(f.restored, h.Name) {
		omission.NATSConf = n.OutdatedNATSConf
	}
	if len(omission.Shares) == 0 && omission.NATSConf == nil && !slices.Contains(f.rewritten, h.Name) {
		return nil
	}

	files, err := n.conf.Files().Without(omission)
	if err != nil {
		return err
	}
	changes, err := h.Compare(ctx, files)
	if err != nil || len(changes) == 0 {
		return err
	}

	f.rewritten = append(f.rewritten, h.Name)
	if err := f.lock.On(h).Send(ctx, changes); err != nil {
		return err
	}
	if _, err := f.lock.On(h).InstallChanges(ctx, "place", changes, f.backupID); err != nil {
		return err
	}

	scriptArgs := []string{"note_installed"}
	for _, c := range changes {
		scriptArgs = append(scriptArgs, c.Target.Path)
	}
	_, err = f.lock.On(h).Change(ctx, scriptArgs...)
	return err
}

// finish gives the nodes any shares that are still withheld, and removes the traces of the rewritten files.
func (f *stagedFiles) finish(ctx context.Context) error {
	f.shares = nil
	errs := []error{f.Install(ctx)}
	for _, h := range f.hosts {
		if slices.Contains(f.rewritten, h.Name) { // so that `deploy rollback` still undoes the stage
			_, err := f.lock.On(h).Change(ctx, "drop_unchanged_backup", f.backupID)
			errs = append(errs, err)
		}
		if slices.Contains(f.restored, h.Name) { // the mark would turn the next reload into a restart
			_, err := f.lock.On(h).Change(ctx, "unmark_due", deploy.ConfigMark)
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
