package clustercmd

import (
	"context"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/internal/control/access"
)

// warnOfImportersOwners names the owners of the account that imports a share, because they decide who can use it.
func warnOfImportersOwners(ctx context.Context, a *cmdutil.App, cluster inventoryedit.Cluster, share bus.AppShare) {
	ctx, cancel := a.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	live, err := cluster.OpenRecords(ctx)
	if err != nil {
		a.Infof("If account %s has owners, they decide who can use this share. They couldn't be looked up: %v", share.To, err)
		return
	}
	defer live.Close()

	if owners := access.OwnerNames(live.View.State(), share.To); len(owners) > 0 {
		a.WarnAlways("the owners of account %s can let anybody use this share: %s", share.To, strings.Join(owners, ", "))
	}
}
