package watchcmd

import (
	"context"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// checkDeep compares the contents of all streams' replicas, and returns the result of that check. It prints the
// differences and the streams that couldn't be fully compared, and adds the details to doc, the command's JSON output.
func checkDeep(ctx context.Context, a *cmdutil.App, reach nodes.Reach, busSeed string, doc map[string]any) diag.CheckResult {
	// The comparison reads the rooms' streams, which needs the seed of their NATS account (BUS). By default it is
	// beside the operator's seed.
	seed, err := cmdutil.FindBusSeed(busSeed, reach.OpsSeed, "")
	if err != nil {
		return compare.EvaluateReplicas(nil, err)
	}

	// There is no default timeout, because the time grows with the data, and a read that stops advancing fails by
	// itself.
	if a.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.Timeout)
		defer cancel()
	}

	progress := a.Progress("messages compared")
	reach.OnCompared = progress.Add
	compared, err := compare.Replicas(ctx, reach, seed)
	appResults := []compare.AppComparison{}
	if err == nil {
		appResults = compare.AppReplicas(ctx, reach)
	}
	progress.Clear()

	printDifferences(a, compared)
	printAppDifferences(a, appResults)

	// unread are the streams that couldn't be read. unverified are those whose comparison had no clear result.
	unread := append(compare.UnreadStreams(compared, err), compare.UnreadAppStreams(appResults)...)
	unverified := []string{}
	for _, s := range compare.Unverified(appResults) {
		unverified = append(unverified, s.Stream)
	}
	doc["replicas"] = append([]replica.Comparison{}, compared...)
	doc["app_replicas"] = appResults
	doc["not_judged"] = unverified
	doc["unread"] = unread

	// Tell the user if --timeout cut the comparison short.
	expiredTimeout := ""
	if deadline, isLimited := ctx.Deadline(); isLimited && !time.Now().Before(deadline) {
		expiredTimeout = a.Timeout.String()
	}
	verdict := compare.WithAppReplicas(compare.EvaluateReplicas(compared, err), len(compared), appResults)
	return compare.WithUnread(verdict, unread, expiredTimeout)
}

// printDifferences prints how the replicas of unibus's own streams differ, and any known loss of messages.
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

// printAppDifferences prints the findings from comparing the replicas of streams in application accounts. apps has one
// result per stream.
func printAppDifferences(a *cmdutil.App, apps []compare.AppComparison) {
	for _, result := range apps {
		for _, diff := range result.Differences {
			a.Infof("%s: %s", diff.Stream, diff.Found) // Found describes the difference

			// Explain how to rescue messages that exist on just one node.
			if diff.Holder != "" && // only the node Holder has them
				diff.Node == "" && // no single replica is known to be at fault
				!diff.Lags && // the other replicas aren't just behind
				result.Replicas >= stream.Replicas { // the stream is fully replicated
				a.Infof("%s", compare.DescribeRescue(diff))
			}
		}

		// SplitIdentity is set if the replicas have different creation times, so that nats-server takes them for
		// different streams.
		if result.SplitIdentity != nil {
			a.Infof("%s", compare.DescribeSplitIdentity(*result.SplitIdentity))
		}

		// Why is set if the comparison was incomplete. Compared says how far it got: "messages", "counts" or "nothing".
		if result.Why != "" {
			a.Infof("%s: compared %s: %s", result.Stream, result.Compared, result.Why)
		}
	}
}
