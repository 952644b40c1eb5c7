package keycmd

import (
	"context"
	"slices"

	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

// printGrantsIfRetiringOpsKey lists the access that operators have granted with --direct, which logs in with the shared ops
// key. It does so only in the rotation stage that retires that key. Such access outlives the key, so it needs a review
// when an operator leaves.
func printGrantsIfRetiringOpsKey(ctx context.Context, a *cmdutil.App, o configRotateOptions) {
	isOps := func(s nodeconf.Secret) bool { return s.Name == "ops" }
	if o.stage != pki.StageRetire || !slices.ContainsFunc(o.secrets, isOps) {
		return
	}

	notes, err := findDirectAccessGrants(ctx, a, o)
	if err != nil {
		a.WarnAlways("cannot list the access that operators granted with --direct. That access stays valid after the rotation, so run this "+
			"command again to review it: %v", err)
	}
	if len(notes) > 0 {
		a.Infof("Access that operators created with --direct stays valid after the ops key is rotated. If an operator is " +
			"leaving, review the following:")
	}
	for _, note := range notes {
		a.Infof("%s", note)
	}
}

// findDirectAccessGrants connects to the cluster and describes the access that operators have granted with --direct. If
// the invites can't be read, it returns the other notes together with the error.
func findDirectAccessGrants(ctx context.Context, a *cmdutil.App, o configRotateOptions) ([]consequence.Note, error) {
	inv, err := inventory.Read(o.inventory)
	if err != nil {
		return nil, err
	}
	reach := target.Files{Secrets: o.node.Secrets, PKI: string(o.node.PKI)}.Reach(inv)
	reach.Timeout = a.Timeout
	live, err := a.OpenLiveAt(ctx, reach)
	if err != nil {
		return nil, err
	}
	defer live.Close()

	ctx, cancel := a.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	invites, err := live.Invites(ctx)
	return consequence.DescribeDirect(live.View.State(), invites), err
}
