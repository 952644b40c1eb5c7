package gate

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
)

// WarnOfDuplicates warns about streams that would receive all messages of their source stream again after a restart,
// because that source's replicas have different creation times. It is best effort, and ignores errors.
func (g *Gate) WarnOfDuplicates(ctx context.Context, running bus.AppAccountList) {
	// It takes at least two streams for one to source from another.
	accounts := slices.DeleteFunc(slices.Clone(running.Accounts), func(a bus.AppAccountInfo) bool { return len(a.Streams) < 2 })
	if len(accounts) == 0 {
		return
	}

	nc, err := g.Reach.DialSys(ctx)
	if err != nil { // the readiness check reports the problem
		return
	}
	defer nc.Close()

	for _, a := range accounts {
		// A "split" is a stream whose replicas disagree on its creation time. Endangered lists the streams that source
		// from it.
		splits, _ := appstream.SplitIdentities(ctx, sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: g.NodeNames()}, a.Name)
		for _, s := range splits {
			if len(s.Endangered) > 0 {
				g.WarnAlways("%s", compare.DescribeSplitIdentity(s))
			}
		}
	}
}
