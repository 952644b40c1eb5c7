package watchcmd

import (
	"context"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
)

// fetchStreamHealth returns the health of the streams. If the ops seed is not set, the error
// says so.
func fetchStreamHealth(ctx context.Context, reach nodes.Reach) ([]nodes.StreamHealth, error) {
	if reach.OpsSeed == "" {
		return nil, &clierr.UsageError{
			Problem: "--direct needs the ops seed (the operator key, ops.nk): set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	}
	return reach.Streams(ctx)
}

type clusterCheckOptions struct {
	isDeep  bool
	busSeed string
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
			"A deep check transfers about 150 bytes per message from each replica, and creates about 9 ephemeral consumers " +
			"per 15,000 messages of an application stream. It only compares counts if a stream has room for fewer than 10 more " +
			"consumers, if it limits their inactive_threshold to less than 2 seconds, or during an upgrade.\n\n" +
			"With --deep, the exit code ignores most of the nodes' own warnings, because they can outlast a repair. All\n" +
			"current conditions are listed on stderr instead, or under \"conditions\" with --json.\n\n" +
			"   unibusctl cluster check\n" +
			"   unibusctl cluster check --deep",
		Flags: []cli.Flag{
			&cli.BoolFlag{
				Name: "deep", Usage: "compare the contents of all replicas; requires the key files ops.nk and membership-bus.nk",
				Destination: &o.isDeep,
			},
			cmdutil.BusSeedFlag(&o.busSeed),
		},
		Action: func(c *cli.Context) error { return runClusterCheck(c.Context, a, o) },
	}
}

// runClusterCheck implements `cluster check`. It assesses the cluster's health, and reports it as one line with a
// Nagios exit code. With --deep, it also compares the contents of the replicas.
func runClusterCheck(ctx context.Context, a *cmdutil.App, o clusterCheckOptions) error {
	endpoints := a.Endpoints()
	health, err := fetchHealth(ctx, a)
	if err != nil {
		return &diag.CheckResult{Code: int(diag.Unknown), Line: "UNKNOWN: " + err.Error()}
	}

	// Gather the evidence. Monitoring runs this every minute, so fetch the detailed cluster report only if the nodes'
	// health responses aren't enough.
	evidence := nodes.Evidence{Health: health, IsDeep: o.isDeep}
	if evidence.NeedsReport(a.Now()) {
		evidence.Report = cmdutil.FetchReports(ctx, a, cmdutil.ClusterOnly).Cluster
		health = switchToNewAddresses(ctx, a, health) // ask again if a node's address has changed
		evidence.Health = health
	}

	// With direct access to NATS, also check the streams, and try writing to them.
	if a.Settings.Direct || o.isDeep {
		if evidence.Streams, err = fetchStreamHealth(ctx, endpoints); err != nil {
			return &diag.CheckResult{Code: int(diag.Critical), Line: "CRITICAL: " + err.Error()}
		}
		evidence.Writes = endpoints.ProbeWrites(ctx)
	}

	verdict := nodes.Assess(evidence, a.Now())
	result := verdict.Check()
	jsonDoc := map[string]any{"nodes": health, "streams": evidence.Streams, "verdict": verdict}

	// The comparison of the replicas has its own result, but only one line can be reported.
	var conditions []nodes.Problem
	if o.isDeep {
		conditions = listAllConditions(ctx, a, evidence)
		jsonDoc["conditions"] = conditions

		deepResult := checkDeep(ctx, a, endpoints, o.busSeed, jsonDoc)
		if isDeepResultPreferred(verdict, result.Code, deepResult.Code) {
			result = deepResult
		}
	}

	// A cluster on this machine needs other commands than a deployed one, so adapt those that the line suggests.
	rewriteHints := cmdutil.NewHintRewriter(a)
	result.Line = rewriteHints("" /* no particular node */, result.Line)

	// The line of a deep check may say OK although the nodes report problems, so print those afterwards.
	if !a.JSON {
		defer cmdutil.WarnOfProblems(a, conditions)
	}

	jsonDoc["code"] = result.Code
	jsonDoc["line"] = result.Line
	return a.ReportCheckResult(jsonDoc, result)
}

// isDeepResultPreferred reports whether to show the result of comparing the replicas, whose exit code is deepCode, in
// place of the result of the health check, which has the given verdict and exit code.
func isDeepResultPreferred(verdict nodes.Verdict, code, deepCode int) bool {
	switch {
	case verdict.State == nodes.Healthy:
		return true
	case deepCode == code: // the comparison says more about a mere warning or a lost room
		hasLostRoom := verdict.State == nodes.StreamsFail && verdict.Has(condition.RoomLost)
		return verdict.State == nodes.HasWarnings || hasLostRoom
	}
	return code < int(diag.Critical) && deepCode > code
}

// listAllConditions returns the problems that a check without --deep would find, including the nodes' own warnings. The
// result is never nil.
func listAllConditions(ctx context.Context, a *cmdutil.App, evidence nodes.Evidence) []nodes.Problem {
	evidence.IsDeep = false
	if evidence.NeedsReport(a.Now()) {
		evidence.Report = cmdutil.FetchReports(ctx, a, cmdutil.ClusterOnly).Cluster
	}
	return nodes.Assess(evidence, a.Now()).Conditions()
}
