package clustercmd

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/monitoring"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

func MonitoringCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "monitoring", Usage: "set up Prometheus and Grafana",
		Description: "Sets up monitoring with Prometheus and Grafana. Prometheus can scrape each node's API port, using a\n" +
			"secret that only gives access to metrics. This is off by default. To turn it on, run\n" +
			"`unibusctl monitoring config`. For the setup guide, see `unibusctl help monitoring`.",
		Subcommands: []*cli.Command{monitoringConfigCommand(a), monitoringOffCommand(a)},
	}
}

type monitoringOptions struct {
	cmdutil.ClusterFiles
	out                  string
	manual               monitoring.ManualURL
	newSecret, addSecret bool
}

// secretChange returns what --new-secret or --add-secret asks to do with the existing scrape secrets.
func (o *monitoringOptions) secretChange() (monitoring.SecretChange, error) {
	switch {
	case o.newSecret && o.addSecret:
		return 0, clierr.Usagef("--new-secret revokes the existing secrets, and --add-secret keeps them: choose one")
	case o.newSecret:
		return monitoring.ReplaceSecrets, nil
	case o.addSecret:
		return monitoring.AddSecret, nil
	}
	return monitoring.KeepSecrets, nil
}

func monitoringConfigCommand(a *cmdutil.App) *cli.Command {
	var o monitoringOptions
	return &cli.Command{
		Name: "config", Usage: "enable scraping and generate Prometheus and Grafana files",
		Description: "Generates a secret for scraping metrics, adds its hash to nodes.env and applies the change without\n" +
			"restarting the nodes. It then writes a Prometheus scrape configuration, alert rules and Grafana\n" +
			"dashboards, and tests each scrape target.\n\n" +
			"Run it again after you upgrade, add a node or replace a CA. Your secret and prometheus.yml are kept.\n\n" +
			"   unibusctl monitoring config\n" +
			"   unibusctl monitoring config --new-secret",
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "out", Usage: "write the files to `DIR`; default: monitoring, next to nodes.env", Destination: &o.out},
			&cli.BoolFlag{Name: "new-secret", Usage: "generate a new secret and revoke all existing ones", Destination: &o.newSecret},
			&cli.BoolFlag{Name: "add-secret", Usage: "generate a new secret and keep the existing ones valid", Destination: &o.addSecret},
			&cli.StringFlag{
				Name: "runbook-url", Usage: "`URL` of your copy of the manual, for the links in alerts",
				Action: cmdutil.ParseInto(&o.manual, monitoring.ParseManualURL),
			},
		}, o.Flags()...),
		Action: func(c *cli.Context) error { return runMonitoringConfig(c.Context, a, &o) },
	}
}

// runMonitoringConfig implements `monitoring config`. It makes the nodes accept a scrape secret, writes the Prometheus
// and Grafana files, and tests scraping if the secret is known.
func runMonitoringConfig(ctx context.Context, a *cmdutil.App, o *monitoringOptions) error {
	change, err := o.secretChange()
	if err != nil {
		return err
	}
	cluster, err := OpenCluster(a, &o.ClusterFiles)
	if err != nil {
		return err
	}
	inv, err := inventory.Read(o.Inventory)
	if err != nil {
		return err
	}
	ca, err := userfile.ReadText(pki.Dir(o.PKI).CACert(pki.ClientCA))
	if err != nil {
		return bus.E(bus.NotFound, "cannot read the client CA: %w", err).WithHint("specify the certificate directory with --pki DIR")
	}

	dir := monitoring.Dir(cmp.Or(o.out, filepath.Join(o.Dir(), "monitoring")))
	secret, err := dir.ApplySecret(ctx, cluster, change, a.Rand)
	if err != nil {
		return err
	}

	// Write the files that have changed. The alerts link to --runbook-url, or else to the URL that the directory's
	// files already use.
	written, err := remote.Install(monitoring.Files(inv, ca, cmp.Or(o.manual, dir.ManualURL())), string(dir))
	if err != nil {
		return err
	}

	result := monitoringResult{Dir: dir, Changed: remote.Names(written), Targets: []monitoring.Target{}}
	if secret.IsNew {
		result.Changed = append(result.Changed, monitoring.SecretFile)
	}
	if secret.Value != "" {
		result.HasSecret = true
		result.Targets = monitoring.TryTargets(ctx, inv, ca, secret.Value)
	}
	return printMonitoringResult(a, result)
}

// monitoringResult is the JSON of monitoring config.
type monitoringResult struct {
	Dir       monitoring.Dir      `json:"dir"`
	Changed   []string            `json:"changed" doc:"The files that were written."`
	HasSecret bool                `json:"has_secret" doc:"True if your workstation has the secret that Prometheus uses, so the targets could be tested."`
	Targets   []monitoring.Target `json:"targets"`
}

// printMonitoringResult prints the result of `monitoring config`, a warning for each node that can't be scraped, and
// the next steps. It returns an error if a node rejected the secret.
func printMonitoringResult(a *cmdutil.App, result monitoringResult) error {
	headline := "Wrote the files for Prometheus to %s."
	if len(result.Changed) == 0 {
		headline = "The files in %s are up to date."
	}
	if err := a.PrintResult(result, headline, result.Dir); err != nil {
		return err
	}

	if !result.HasSecret {
		a.Warn(bus.E(bus.NotFound, "the cluster already has a secret for its metrics, but file %s doesn't contain that secret, so "+
			"scraping can't be tested", result.Dir.Path(monitoring.SecretFile)).
			WithHint("copy the secret file from your Prometheus server, or run this command again with --add-secret or --new-secret"))
		return nil
	}

	failed := slices.DeleteFunc(slices.Clone(result.Targets), func(t monitoring.Target) bool { return t.Error == "" })
	a.Infof("%d of %d targets answer from this machine.", len(result.Targets)-len(failed), len(result.Targets))
	isAnyRejected := false

	// Warn only once for each node. A node's targets are next to each other in the list.
	for _, t := range slices.CompactFunc(failed, func(x, y monitoring.Target) bool { return x.Node == y.Node }) {
		a.Warn(bus.E(bus.Unavailable, "cannot scrape node %s: %s", t.Node, t.Error))
		isAnyRejected = isAnyRejected || t.IsRefused
	}
	if isAnyRejected {
		return bus.E(bus.Unavailable, "Prometheus cannot scrape every node yet: at least one node "+
			"rejected a test scrape").WithHint("unibusctl help monitoring")
	}

	printMonitoringSteps(a, result)
	return nil
}

// printMonitoringSteps tells the operator what to do next in Prometheus and Grafana, depending on which files have
// changed.
func printMonitoringSteps(a *cmdutil.App, result monitoringResult) {
	config := result.Dir.Path(monitoring.ConfigFile)
	switch {
	case !result.Dir.HasJobs(): // the operator's own configuration doesn't scrape the cluster yet
		a.Infof("Next: add the scrape jobs from %s and the rule file %s to your %s.", monitoring.JobsFile, monitoring.RulesFile, config)
	case slices.Contains(result.Changed, monitoring.ConfigFile): // the configuration was just created
		a.Infof("Next: add your Alertmanager to %s, import %s/ into Grafana, and run:", monitoring.ConfigFile, monitoring.DashboardsDir)
		a.Infof("%s", bus.Command("prometheus --config.file %s", config))
	case slices.Contains(result.Changed, monitoring.RulesFile):
		a.Infof("Next: copy these files to Prometheus and reload it, then import %s/ into Grafana again.", monitoring.DashboardsDir)
	case len(result.Changed) > 0:
		a.Infof("Next: if Prometheus uses a copy of these files, update %s there.", wording.JoinFirst(result.Changed, 3, len(result.Changed)))
	}
}

func monitoringOffCommand(a *cmdutil.App) *cli.Command {
	return withInventory(a, cli.Command{
		Name: "off", Usage: "turn off remote scraping of metrics",
		Description: "Revokes all scrape secrets by removing their hashes from nodes.env and applying the change. Monitoring\n" +
			"agents that run on the nodes don't need a secret, so they keep working.\n\n" +
			"   unibusctl monitoring off",
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		revokedCount := 0
		err := cluster.Change(c.Context, func(d *inventoryedit.Draft) error {
			revokedCount = len(d.Before.MetricsHashes)
			d.File.Delete(inventory.MetricsHashesKey)
			return nil
		})
		if err != nil {
			return err
		}
		return a.PrintResult(map[string]int{"ended_secrets": revokedCount}, "The nodes serve their metrics only on loopback.")
	})
}
