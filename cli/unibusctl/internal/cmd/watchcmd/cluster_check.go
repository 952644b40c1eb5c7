package watchcmd

import (
	"context"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/condition"
)

// fetchStreamHealth returns the health of the streams. If the ops seed is not set, the error
// says so.
func fetchStreamHealth(ctx context.Context, reach nodes.Reach) ([]nodes.StreamHealth, error) {
	if reach.OpsSeed == "" {
		return nil, &term.UsageError{
			Problem: "--direct needs the ops seed (the operator key, ops.nk): set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	}
	return reach.Streams(ctx)
}

type clusterCheckOptions struct {
	deepResult bool
	busSeed    string
}

// ClusterCheckCommand returns `unibusctl cluster check`, which reports the cluster's health to monitoring systems.
func ClusterCheckCommand(a *cmdutil.App) *cli.Command {
	var o clusterCheckOptions
	return &cli.Command{
		Name: "check", Usage: "report cluster health in one line, for monitoring systems",
		Description: "Checks all nodes, even if you only give the address of one. To also test writes to every stream, add\n" +
			"--direct. The exit codes are:\n\n" +
			"  0 OK\n" +
			"  1 WARNING   a node or replica is missing, a link is down or congested,\n" +
			"              or a node is copying data or reports a problem\n" +
			"  2 CRITICAL  no quorum, no auth service, or a broken stream\n" +
			"  3 UNKNOWN   no node responded\n\n" +
			"To find a node with corrupted data, use --deep, which compares all replicas message by message. For\n" +
			"work-queue and interest streams in application accounts, it only compares message counts, and tells you\n" +
			"so. If a replica can't be read, it reports the stream and exits with code 3. It runs for as long as it\n" +
			"makes progress, unless you set --timeout.\n\n" +
			"   unibusctl cluster check\n" +
			"   unibusctl cluster check --deep",
		Flags: []cli.Flag{
			&cli.BoolFlag{
				Name: "deep", Usage: "compare the contents of all replicas; requires the key files ops.nk and membership-bus.nk",
				Destination: &o.deepResult,
			},
			cmdutil.BusSeedFlag(&o.busSeed),
		},
		Action: func(c *cli.Context) error { return runClusterCheck(c.Context, a, o) },
	}
}

// runClusterCheck assesses the cluster's health, and reports it as one line with a Nagios exit code.
func runClusterCheck(ctx context.Context, a *cmdutil.App, o clusterCheckOptions) error {
	reach := a.Endpoints()
	health, err := fetchHealth(ctx, a)
	if err != nil {
		return &term.CheckResult{Code: int(term.Unknown), Line: "UNKNOWN: " + err.Error()}
	}

	// Monitoring runs this every minute, so make the signed request for the cluster report only if it is needed.
	evidence := nodes.Evidence{Health: health, IsDeep: o.deepResult}
	if evidence.NeedsReport(a.Now()) {
		evidence.Report = cmdutil.FetchReports(ctx, a, false /* withAttention */).Cluster
		health = followMovedNodes(ctx, a, health)
		evidence.Health = health
	}

	if a.Settings.Direct || o.deepResult {
		if evidence.Streams, err = fetchStreamHealth(ctx, reach); err != nil {
			return &term.CheckResult{Code: 2, Line: "CRITICAL: " + err.Error()} // Nagios's code for CRITICAL
		}
		evidence.Writes = reach.ProbeWrites(ctx)
	}

	verdict := nodes.Assess(evidence, a.Now())
	result := verdict.Check()
	doc := map[string]any{"nodes": health, "streams": evidence.Streams, "verdict": verdict}

	// With --deep, also compare the replicas. Their result replaces the one above if the cluster is otherwise healthy,
	// if it is worse than a result below CRITICAL, or if it is equally bad and says more than a warning or a lost room
	// does.
	if o.deepResult {
		deep := checkDeep(ctx, a, reach, o.busSeed, doc)
		isWorse := result.Code < int(term.Critical) && deep.Code > result.Code
		hasLostRoom := verdict.State == nodes.StreamsFail && verdict.Has(condition.RoomLost)
		isMoreSpecific := (verdict.State == nodes.HasWarnings || hasLostRoom) && deep.Code == result.Code
		if verdict.State == nodes.Healthy || isWorse || isMoreSpecific {
			result = deep
		}
	}

	// Adapt the suggested commands to the cluster in use, in both wordings of the line: Line for scripts, and Reworded
	// for terminals.
	rewriteHints := cmdutil.NewHintRewriter(a)
	result.Line = rewriteHints("", result.Line)
	result.Reworded = rewriteHints("", result.Reworded)
	if o.deepResult && !a.JSON { // the comparison's line may replace the one that lists these warnings
		defer cmdutil.WarnOfProblems(a, verdict.Advisories)
	}
	doc["code"] = result.Code
	doc["line"] = result.Line
	return a.ReportCheckResult(doc, result)
}
