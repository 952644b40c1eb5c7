package rollout

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/internal/appstream"
)

// warnOfDuplicates names the streams that would copy an origin again because of a restart.
func (g *healthGate) warnOfDuplicates(ctx context.Context, running bus.AppAccountList) {
	accounts := slices.DeleteFunc(slices.Clone(running.Accounts), func(a bus.AppAccountInfo) bool { return len(a.Streams) < 2 })
	if len(accounts) == 0 {
		return
	}
	nc, err := g.endpoints.DialSys(ctx)
	if err != nil { // the gate says what is wrong
		return
	}
	defer nc.Close()
	for _, a := range accounts {
		found, _ := appstream.SplitIdentities(ctx, sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: g.nodeNames()}, a.Name)
		for _, s := range found {
			if len(s.Endangered) > 0 {
				g.WarnAlways("%s", compare.DescribeSplitIdentity(s))
			}
		}
	}
}
