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
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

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
			if inventoryPath != "" { // without one, doctor follows the profile, as status does
				if _, err := a.FindCluster(target.Request{Files: target.Files{Inventory: inventoryPath}}); err != nil {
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

func runDoctor(ctx context.Context, a *cmdutil.App, o doctor.Options, inventoryPath string) (err error) {
	started := a.Now()
	switch {
	case o.Reach.OpsSeed == "":
		return &term.UsageError{
			Problem: "doctor needs the ops seed (the operator key, ops.nk): set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	case o.Reach.CA == "":
		return cmdutil.MissingCAError()
	case (o.Etc == "") != (o.Node == ""):
		return term.Usagef("--etc and --node must be set together")
	}
	if _, err := sys.TLSConfig(o.Reach.CA); err != nil {
		return &term.CheckResult{Code: int(term.Unknown), Line: "DOCTOR UNKNOWN - " + err.Error()}
	}
	if inventoryPath != "" {
		if o.Inventory, err = inventory.Read(inventoryPath); err != nil {
			return err
		}
		if o.Node != "" && !slices.ContainsFunc(o.Inventory.Nodes, func(n inventory.Node) bool { return n.Name == o.Node }) {
			return term.Usagef("there is no node %s in %s", term.Quote(o.Node), inventoryPath)
		}
	}
	if inventoryPath == "" {
		o.Inventory = findOwnInventory(a)
		o.MaySkipRoutes = true
	}
	if beside := filepath.Join(filepath.Dir(o.Reach.OpsSeed), "sys.nk"); o.Reach.SysSeed == "" {
		if _, err := bus.ReadSeed(beside); err == nil {
			o.Reach.SysSeed = beside
		}
	}
	limit := o.WithTimeout
	if a.Timeout != 0 {
		limit = func(ctx context.Context) (context.Context, context.CancelFunc) { return a.WithTimeout(ctx, a.Timeout) }
	}
	ctx, cancel := limit(ctx)
	defer cancel()
	var reports cmdutil.SignedReports // stays empty without a quorum, when no node would answer
	o.Backups = func(ctx context.Context) *bus.BackupStatus {
		reports = cmdutil.FetchReports(ctx, a, true)
		return reports.BackupStatus()
	}
	r := doctor.Run(ctx, o)
	conditions := nodes.Assess(nodes.Evidence{Health: r.Health, Report: reports.Cluster}, a.Now()).Conditions()
	if !a.JSON {
		defer noteDoctorExpiries(a, reports.Attention)
		defer noteSiteProblems(a, reports.Attention)
		defer noteConditions(a, conditions, reports.Cluster)
	}
	rewrite := cmdutil.NewHintRewriter(a)
	for i, c := range r.Checks {
		r.Checks[i].Detail = rewrite(c.Node, c.Detail)
		r.Checks[i].Reworded = rewrite(c.Node, c.Reworded)
		r.Checks[i].Hint = rewrite(c.Node, c.Hint)
	}
	if note := nodes.ExtraNodesNote(r.Nodes); note != "" && !a.JSON {
		a.Infof("%s", note)
	}
	took := a.Now().Sub(started)
	if !a.IsBrief() {
		return printDoctorReport(a, r, conditions, expiriesOf(reports.Attention), took)
	}
	var names map[string]string
	if r.Worst() != term.OK {
		names = nodeNamesByAddress(context.WithoutCancel(ctx), a) // a dead node uses up the time of the checks
	}
	return showDoctor(a, r, took, names)
}

// findOwnInventory returns the default inventory if it has exactly the addresses of the settings, and otherwise nil. The working
// directory may be that of another cluster, and the settings may name only one node, or a proxy.
func findOwnInventory(a *cmdutil.App) *inventory.Inventory {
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

// printDoctorReport prints the result of every check. The returned error carries the exit code of the worst result.
func printDoctorReport(a *cmdutil.App, r doctor.Report, conditions []nodes.Problem, expiries []bus.UpcomingExpiry, took time.Duration) error {
	worst := r.Worst()
	bad := r.Failed()
	if !a.JSON {
		words := map[term.Severity]string{term.OK: "OK", term.Warning: "WARN", term.Critical: "FAIL", term.Unknown: "UNKNOWN"}
		for _, c := range r.Checks {
			proof := cmdutil.LabelForOutput(a, "proves", "verified")
			if c.Status != term.OK {
				proof = cmdutil.LabelForOutput(a, "not proven", "not verified")
			}
			detail := a.ForStdoutQuotingNodes(c.DetailText())
			line := fmt.Sprintf("%-7s %-8s %-17s %s (%s: %s)", words[c.Status], c.Node, c.Name, detail, proof, c.Guarantee)
			if c.Hint != "" {
				line += "; next: " + c.Hint
			}
			a.Printf("%s", line)
		}
		for _, what := range r.Skipped {
			a.Infof("skipped: %s", what)
		}
		for _, what := range r.Recommended {
			a.Infof("recommended: %s", what)
		}
	}
	line := fmt.Sprintf("DOCTOR OK - %d checks on %d nodes in %s", len(r.Checks), r.Nodes, took.Round(100*time.Millisecond))
	if worst != term.OK {
		line = fmt.Sprintf("DOCTOR %s - %d of %d checks: %s", strings.ToUpper(worst.String()), len(bad), len(r.Checks),
			strings.Join(bad, ", "))
	}
	return a.ReportCheck(map[string]any{
		"status": worst, "code": int(worst), "elapsed_ms": took.Milliseconds(),
		"checks": r.Checks, "unasked": r.Skipped, "recommended": r.Recommended, "expiries": expiries, "conditions": conditions,
	}, int(worst), line)
}
