package watchcmd

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// DoctorCommand returns `unibusctl doctor`.
func DoctorCommand(a *cmdutil.App) *cli.Command {
	var o doctor.Options
	var inventoryPath, sysSeed string
	return &cli.Command{
		Name: "doctor", Usage: "check access, certificates, replicas and configuration",
		Description: "Tests a running cluster and suggests a fix for each problem. You need the operator key (--ops-seed) and\n" +
			"CA certificate (--ca), which an operator's profile already provides. In a terminal, add --verbose to see\n" +
			"the checks that passed.\n\n" +
			"More checks run if the system account key (sys.nk) is in the same directory as the operator key. To also check route ports, " +
			"route certificates and monitoring ports, the command needs the cluster's nodes.env. It looks in the current directory and " +
			"the cluster directory for one that matches your profile's addresses.\n\n" +
			"The first run creates a test room and three test users, one of them revoked. Later runs reuse the room and users. The test " +
			"users' access expires a minute after each run.\n\n" +
			"Exit codes: 0 OK, 1 warnings, 2 something is broken, 3 a check got no response.\n\n   unibusctl doctor\n" +
			"   unibusctl doctor --inventory nodes.env --json",
		Flags: []cli.Flag{
			cmdutil.InventoryFlag(&inventoryPath),
			&cli.StringFlag{
				Name: "sys-seed", TakesFile: true, EnvVars: []string{"UNIBUS_SYS_SEED"},
				Usage:       "system account seed `FILE` (sys.nk), used to query every server's state, including remote ones",
				Destination: &sysSeed,
			},
			cmdutil.SSHConfigFlag(&o.Access),
			&cli.StringFlag{Name: "node", Usage: "the `NODE` whose configuration is in --etc", Destination: &o.Node},
			&cli.StringFlag{Name: "etc", Usage: "compare the configuration in `DIR` with what the node's server has loaded", Destination: &o.Etc},
			&cli.StringFlag{
				Name: "nats-server", Usage: "nats-server `BINARY` for parsing --etc; default: next to unibusctl, or on PATH",
				Destination: &o.Server,
			},
		},
		Action: func(c *cli.Context) error {
			// If an inventory is given, take the cluster's addresses and keys from it. Otherwise they come from the
			// profile.
			if inventoryPath != "" {
				if _, err := a.FindCluster(target.Request{Inventory: inventoryPath}); err != nil {
					return err
				}
			}

			o.Reach = a.Endpoints()
			o.Live = a.OpenLiveAt
			o.Now = a.Now
			o.ChecksPorts = true
			o.Reach.SysSeed = sysSeed
			return runDoctor(c.Context, a, o, inventoryPath)
		},
	}
}

// runDoctor implements `doctor`. It validates and completes the options, runs all diagnostic checks on the cluster, and
// prints the results. inventoryPath is the value of --inventory, or empty. If a check didn't pass, the returned error
// carries the exit code.
func runDoctor(ctx context.Context, a *cmdutil.App, o doctor.Options, inventoryPath string) error {
	started := a.Now()

	if err := validateDoctorOptions(o); err != nil {
		return err
	}
	if err := loadDoctorInventory(a, &o, inventoryPath); err != nil {
		return err
	}
	if o.Reach.SysSeed == "" {
		o.Reach.SysSeed = findSysSeed(o.Reach.OpsSeed)
	}

	// --timeout overrides the doctor's own time limit.
	withTimeout := o.ApplyTimeLimit
	if a.Timeout != 0 {
		withTimeout = func(ctx context.Context) (context.Context, context.CancelFunc) { return a.WithTimeout(ctx, a.Timeout) }
	}
	ctx, cancel := withTimeout(ctx)
	defer cancel()

	// The backup check gets its data through this callback, which has to fetch the nodes' reports for that. Save them
	// in nodeReports, because the output needs them too. Without a quorum, nodeReports stays empty.
	var nodeReports cmdutil.SignedReports
	o.Backups = func(ctx context.Context) *bus.BackupStatus {
		nodeReports = cmdutil.FetchReports(ctx, a, cmdutil.ClusterAndAttention)
		return nodeReports.BackupStatus()
	}

	// Run the checks. conditions are the problems that the nodes report themselves.
	diagnosis := doctor.Run(ctx, o)
	conditions := nodes.Assess(nodes.Evidence{Health: diagnosis.Health, Report: nodeReports.Cluster}, a.Now()).Conditions()

	// Print three footnotes after the results: the conditions, then problems at remote sites, then upcoming expiries.
	if !a.JSON {
		defer noteDoctorExpiries(a, nodeReports.Attention)
		defer noteSiteProblems(a, nodeReports.Attention)
		defer noteConditions(a, conditions, nodeReports.Cluster)
	}

	// A cluster on this machine needs other commands than a deployed one, so adapt those that the checks suggest.
	rewriteHints := cmdutil.NewHintRewriter(a)
	for i, c := range diagnosis.Checks {
		diagnosis.Checks[i].Detail = rewriteHints(c.Node, c.Detail)
		diagnosis.Checks[i].Hint = rewriteHints(c.Node, c.Hint)
	}
	if note := nodes.ExtraNodesNote(diagnosis.Nodes); note != "" && !a.JSON {
		a.Infof("%s", note)
	}

	// Print every check for scripts and --verbose, and otherwise a summary that names the nodes that didn't respond.
	took := a.Now().Sub(started)
	if !a.IsBrief() {
		return printAllDoctorChecks(a, diagnosis, conditions, expiriesOf(nodeReports.Attention), took)
	}
	var names map[string]string
	if diagnosis.Worst() != diag.OK {
		names = nodeNamesByAddress(context.WithoutCancel(ctx), a) // a dead node may have used up ctx's timeout
	}
	return showDoctorSummary(a, diagnosis, took, names)
}

// validateDoctorOptions returns an error if the checks can't run with these options.
func validateDoctorOptions(o doctor.Options) error {
	switch {
	case o.Reach.OpsSeed == "":
		return &clierr.UsageError{
			Problem: "doctor needs the ops seed (the operator key, ops.nk): set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	case o.Reach.CA == "":
		return cmdutil.MissingCAError()
	case (o.Etc == "") != (o.Node == ""): // --etc is the configuration directory of the node that --node names
		return clierr.Usagef("--etc and --node must be set together")
	}
	if _, err := sys.TLSConfig(o.Reach.CA); err != nil {
		return &diag.CheckResult{Code: int(diag.Unknown), Line: "DOCTOR UNKNOWN - " + err.Error()}
	}
	return nil
}

// loadDoctorInventory sets o.Inventory to the inventory at path. If path is empty, it uses the default inventory,
// provided that it matches this cluster.
func loadDoctorInventory(a *cmdutil.App, o *doctor.Options, path string) (err error) {
	if path == "" {
		o.Inventory = findMatchingInventory(a)
		o.MaySkipRoutes = true // the user didn't ask for route checks, so skip unreachable route ports
		return nil
	}

	o.Inventory, err = inventory.Read(path)
	if err != nil {
		return err
	}
	if o.Node != "" && !slices.ContainsFunc(o.Inventory.Nodes, func(n inventory.Node) bool { return n.Name == o.Node }) {
		return clierr.Usagef("there is no node %s in %s", wording.Quote(o.Node), path)
	}
	return nil
}

// findSysSeed returns the path of the system account key if it is next to the operator key at opsSeed, and otherwise "".
func findSysSeed(opsSeed string) string {
	path := filepath.Join(filepath.Dir(opsSeed), "sys.nk")
	if _, err := userfile.ReadSeed(path); err != nil {
		return ""
	}
	return path
}

// findMatchingInventory returns the default inventory (nodes.env) if it lists exactly the addresses that the command is
// configured with, and otherwise nil. They can differ because the inventory may be that of another cluster, or the
// settings may name only one node or a proxy.
func findMatchingInventory(a *cmdutil.App) *inventory.Inventory {
	inv := target.InventoryInUse(&a.Console, a.TargetSettings())
	if inv == nil {
		return nil
	}

	sortedURLs := func(r nodes.Reach) []string { return slices.Sorted(slices.Values(slices.Concat(r.NATS, r.API))) }
	if !slices.Equal(sortedURLs(a.Endpoints()), sortedURLs(a.Endpoints().ForInventory(inv))) {
		return nil
	}
	return inv
}

// printAllDoctorChecks prints the result of every check. The returned error carries the exit code of the worst result.
func printAllDoctorChecks(a *cmdutil.App, report doctor.Report, conditions []nodes.Problem, expiries []bus.UpcomingExpiry, took time.Duration) error {
	worst := report.Worst()
	failedChecks := report.Failed()

	if !a.JSON {
		statusWords := map[diag.Severity]string{diag.OK: "OK", diag.Warning: "WARN", diag.Critical: "FAIL", diag.Unknown: "UNKNOWN"}
		for _, c := range report.Checks {
			guaranteeLabel := "verified"
			if c.Status != diag.OK {
				guaranteeLabel = "not verified"
			}
			line := fmt.Sprintf("%-7s %-8s %-17s %s (%s: %s)", statusWords[c.Status], c.Node, c.Name, c.Detail, guaranteeLabel, c.Guarantee)
			if c.Hint != "" {
				line += "; next: " + c.Hint
			}
			a.Printf("%s", line)
		}

		for _, what := range report.Skipped {
			a.Infof("skipped: %s", what)
		}
		for _, what := range report.Recommended {
			a.Infof("recommended: %s", what)
		}
	}

	line := fmt.Sprintf("DOCTOR OK - %d checks on %d nodes in %s", len(report.Checks), report.Nodes, took.Round(100*time.Millisecond))
	if worst != diag.OK {
		line = fmt.Sprintf("DOCTOR %s - %d of %d checks: %s", strings.ToUpper(worst.String()), len(failedChecks), len(report.Checks),
			strings.Join(failedChecks, ", "))
	}
	return a.ReportCheck(map[string]any{
		"status": worst, "code": int(worst), "elapsed_ms": took.Milliseconds(),
		"checks": report.Checks, "unasked": report.Skipped, "recommended": report.Recommended, "expiries": expiries, "conditions": conditions,
	}, int(worst), line)
}
