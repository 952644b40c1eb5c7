package watchcmd

import (
	"context"
	"time"

	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// checkDeep compares the replicas of all streams, prints the differences and what it could not judge, and adds them to doc. Only
// --timeout limits its time, because it grows with the data, and a read that stops advancing fails by itself.
func checkDeep(ctx context.Context, a *cmdutil.App, reach nodes.Reach, busSeed string, doc map[string]any) term.CheckResult {
	seed, err := cmdutil.FindBusSeed(busSeed, reach.OpsSeed, "")
	if err != nil {
		return compare.EvaluateReplicas(nil, err)
	}
	if a.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.Timeout)
		defer cancel()
	}
	progress := a.Progress("messages compared")
	reach.OnCompared = progress.Add
	compared, err := compare.Replicas(ctx, reach, seed)
	apps := []compare.AppComparison{}
	if err == nil {
		apps = compare.AppReplicas(ctx, reach)
	}
	progress.Clear()

	printDifferences(a, compared)
	printAppDifferences(a, apps)
	unread := append(compare.UnreadStreams(compared, err), compare.UnreadAppStreams(apps)...)
	unjudged := []string{}
	for _, s := range compare.Unjudged(apps) {
		unjudged = append(unjudged, s.Stream)
	}
	doc["replicas"] = append([]replica.Comparison{}, compared...)
	doc["app_replicas"] = apps
	doc["not_judged"] = unjudged
	doc["unread"] = unread

	passed := ""
	if deadline, isLimited := ctx.Deadline(); isLimited && !time.Now().Before(deadline) {
		passed = a.Timeout.String()
	}
	verdict := compare.WithAppReplicas(compare.EvaluateReplicas(compared, err), len(compared), apps)
	return compare.WithUnread(verdict, unread, passed)
}

func printDifferences(a *cmdutil.App, compared []replica.Comparison) {
	for _, s := range compared {
		for _, d := range s.Differences {
			a.Infof("%s: %s", d.Stream, d.Found)
		}
		if s.Lost != "" {
			a.Infof("%s", s.Lost)
		}
	}
}

func printAppDifferences(a *cmdutil.App, apps []compare.AppComparison) {
	for _, s := range apps {
		for _, d := range s.Differences {
			a.Infof("%s: %s", d.Stream, d.Found)
			if d.Holder != "" && d.Node == "" && !d.Lags && s.Replicas >= stream.Replicas {
				a.Infof("%s", compare.DescribeRescue(d))
			}
		}
		if s.SplitIdentity != nil {
			a.Infof("%s", compare.DescribeSplitIdentity(*s.SplitIdentity))
		}
		if s.Why != "" {
			a.Infof("%s: compared %s: %s", s.Stream, s.Compared, s.Why)
		}
	}
}
