package keycmd

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func ConfigCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "config", Usage: "generate and check node configuration, and rotate keys",
		Description: "Generates and checks the nodes' configuration files, and manages the cluster's keys. You rarely need\n" +
			"these commands, because `unibusctl cluster init` and `unibusctl cluster apply` generate the configuration\n" +
			"for you. To change a setting, edit nodes.env or nats.conf and run `unibusctl cluster apply`.\n\n" +
			"For a manual installation, create the keys once on the operator's computer. Then render each node's\n" +
			"configuration from the keys, nodes.env and the certificates. The same inputs always produce the same\n" +
			"files.\n\n" +
			"   unibusctl config init --dir secrets\n" +
			"   unibusctl config render --node n1 --out n1 --etc /etc/unibus",
		Subcommands: []*cli.Command{
			configInitCommand(a), configRecoverCommand(a), configRenderCommand(a),
			configCheckCommand(a), configRotateCommand(a),
		},
	}
}

func configInitCommand(a *cmdutil.App) *cli.Command {
	var dir string
	var force bool
	return &cli.Command{
		Name: "init", Usage: "generate the keys and route password for a new cluster",
		Description: "Writes the service keys, operator keys and route password to --dir, one per file with mode 0600. Apart\n" +
			"from the two CAs, these are all of the cluster's secrets. Back them up and keep the directory off the\n" +
			"nodes. Anyone who has issuer.nk has full control of the cluster.\n\n" +
			"--force replaces existing keys, and saves the old ones in DIR/replaced. If you have lost the keys of a\n" +
			"running cluster, use `unibusctl config recover` instead.\n\n" +
			"   unibusctl config init --dir secrets",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "dir", Required: true, Usage: "directory for the keys", Destination: &dir},
			cmdutil.ForceFlag(&force),
		},
		Action: func(*cli.Context) error {
			var publicKeys map[string]string

			// With --force, existing keys are replaced, and copies of them are kept.
			err := cmdutil.ChangeKeysIf(a, force, dir, func() (err error) {
				publicKeys, err = nodeconf.Init(dir, a.Rand, force)
				return err
			})
			if err != nil {
				return err
			}

			a.Infof("The cluster's private keys are in directory %s and nowhere else: back them up, and keep them off the nodes.", dir)
			a.Infof("Next: unibusctl pki init --dir pki --inventory nodes.env")
			return term.PrintRows(&a.Console, map[string]any{"dir": dir, "public_keys": publicKeys}, nodeconf.Keys(),
				table.Row{"key", "public"}, func(k nodeconf.Key) table.Row {
					return table.Row{k.File(), publicKeys[k.Name]}
				})
		},
	}
}

// configRecoverCommand returns `config recover`, which rebuilds a lost secrets directory from the keys on a running
// node, and prints what it did with each key.
func configRecoverCommand(a *cmdutil.App) *cli.Command {
	var secrets, inventoryPath, node string
	var access remote.Access
	var force bool
	return &cli.Command{
		Name: "recover", Usage: "recover lost keys and the route password from a node",
		Description: "Connects to a running node and downloads any cluster keys that are missing from your secrets directory.\n\n" +
			"The operator key (ops.nk) and system account key (sys.nk) aren't stored on the nodes. If they are\n" +
			"missing, new ones are generated. They work once you have deployed the configuration and restarted the\n" +
			"servers.\n\n" +
			"   unibusctl config recover --node n1",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "secrets", Usage: "`DIR` in which to save the recovered keys; default: secrets, next to nodes.env", Destination: &secrets},
			cmdutil.InventoryFlag(&inventoryPath),
			&cli.StringFlag{Name: "node", Required: true, Usage: "running `NODE` to copy the keys from", Destination: &node},
			&cli.BoolFlag{Name: "force", Usage: "also replace local keys that don't match the node's", Destination: &force},
			cmdutil.SSHConfigFlag(&access),
			localFlag(&access),
		},
		Action: func(c *cli.Context) error {
			paths, err := cmdutil.FindClusterFiles(a, target.Files{Inventory: inventoryPath, Secrets: secrets, LocalDir: access.Local})
			if err != nil {
				return err
			}
			access.Local = paths.LocalDir

			files, err := downloadSecrets(c.Context, paths.Inventory, access, node)
			if err != nil {
				return err
			}
			return recoverSecrets(a, paths.Secrets, node, files, force)
		},
	}
}

// downloadSecrets returns a node's secret files, and its accounts.conf to check the operator keys against.
func downloadSecrets(ctx context.Context, inventoryPath string, access remote.Access, node string) (map[string][]byte, error) {
	inv, err := inventory.Read(inventoryPath)
	if err != nil {
		return nil, err
	}
	if _, err := inv.Node(node); err != nil {
		return nil, err
	}
	hosts, err := remote.Hosts(inv, access)
	if err != nil {
		return nil, err
	}

	i := slices.IndexFunc(hosts, func(h *remote.Host) bool { return h.Name == node })
	return hosts[i].Read(ctx, append(nodeconf.NodeSecretFiles(), nodeconf.AccountsConf)...)
}

// recoverSecrets writes the keys that the directory secrets lacks, from the files of a node, and prints what it did with
// each key. With force, it also replaces keys that differ.
func recoverSecrets(a *cmdutil.App, secrets, node string, files map[string][]byte, force bool) error {
	var recovered []nodeconf.Recovered
	var unfinishedRotations []string

	// Recover writes the missing keys into the secrets directory. PreserveKeys keeps a copy of any key that
	// this overwrites. Its bool result, whether any key changed, isn't needed, because recovered has the
	// details.
	_, err := cmdutil.PreserveKeys(a, secrets, func() (err error) {
		recovered, unfinishedRotations, err = nodeconf.ParseNodeSecrets(files).Recover(secrets, a.Rand, force)
		return err
	})
	if err != nil {
		return err
	}

	// bus.Command expands the list into one quoted shell word for each secret.
	if len(unfinishedRotations) > 0 {
		a.Infof("the rotation of %s was interrupted at an unknown stage. To finish it, run: %s. If the old secret was "+
			"stolen, rotate it again afterwards.",
			strings.Join(unfinishedRotations, ", "),
			bus.Command("unibusctl config rotate %s --stage retire ...", unfinishedRotations))
	}

	// Each key's State is "kept", "taken" (from the node) or "new" (generated, because nodes don't store it). A
	// new key has yet to be deployed, and makes the operator's recovery file, a saved copy of all keys,
	// outdated.
	if slices.ContainsFunc(recovered, func(r nodeconf.Recovered) bool { return r.State == "new" }) {
		cmdutil.WarnRecoveryOutdated(a)
		a.Infof("The servers do not know the new keys yet. Install them with `unibusctl deploy stage ... --yes`. Then, one " +
			"node at a time, run `systemctl restart unibus-nats unibus-authcallout` followed by " +
			"`unibusctl cluster wait`.")
	} else {
		warnOfUnknownOperatorKeys(a, secrets, files[nodeconf.AccountsConf])
	}

	return term.PrintRows(&a.Console, map[string]any{"dir": secrets, "node": node, "secrets": recovered}, recovered,
		table.Row{"secret", "state"}, func(r nodeconf.Recovered) table.Row {
			return table.Row{r.Secret, r.State}
		})
}

// warnOfUnknownOperatorKeys warns if the ops or sys key in secretsDir isn't listed in a node's accounts.conf. These
// keys can't be recovered from a node, and deploying the wrong ones would lock out all other operators.
func warnOfUnknownOperatorKeys(a *cmdutil.App, secretsDir string, accountsConf []byte) {
	for _, name := range []string{"ops.nk", "sys.nk"} {
		path := filepath.Join(secretsDir, name)
		if key, err := cmdutil.ReadKey(path); err == nil && !strings.Contains(string(accountsConf), key.NKey()) {
			a.WarnAlways("the node's configuration does not know %s: the key in that file on your computer isn't the one that the cluster "+
				"uses. Deploying it would lock out the other operators. Unless you intend to replace the key, first overwrite the file with "+
				"the cluster's current key from your directory %s, or get that key with unibusctl recovery use FILE", path, filepath.Join(secretsDir, "replaced"))
		}
	}
}

func configRenderCommand(a *cmdutil.App) *cli.Command {
	var node nodeconf.Node
	var files target.Files
	var o renderOptions
	return &cli.Command{
		Name: "render", Usage: "generate the configuration files for one node",
		Description: "Generates the contents of a node's /etc/unibus in the --out directory: nats/, tls/, creds/ and the\n" +
			"services' environment files.\n\n" +
			"Only files that have changed are written and listed. Your own settings in nats/conf.d/local.conf are\n" +
			"never overwritten.\n\n" +
			"If the inventory has an account that the files in --out lack, the command asks the cluster whether old\n" +
			"credentials would open it. For a cluster that doesn't run yet, name each account with --keep-access.\n\n" +
			"   unibusctl config render --node n1 --out n1 --etc /etc/unibus",
		Flags: []cli.Flag{
			cmdutil.InventoryFlag(&files.Inventory), cmdutil.SecretsDirFlag(&files.Secrets), cmdutil.PKISourceFlag(&files.PKI),
			&cli.StringFlag{Name: "node", Required: true, Usage: "name of the `NODE`", Destination: &node.Name},
			&cli.StringFlag{Name: "out", Required: true, Usage: "directory in which to write the files", Destination: &o.outDir},
			&cli.StringFlag{
				Name:  "etc",
				Usage: "path at which the files will be installed on the node (default: --out)", Destination: &node.Etc,
			},
			&cli.StringFlag{Name: "state", Value: "/var/lib/unibus", Usage: "where the node keeps its data", Destination: &node.State},
			&cli.BoolFlag{Name: "dry-run", Usage: "list the files that would change, without writing them", Destination: &o.dryRun},
			&cli.StringFlag{
				Name: "level", Usage: "the cluster's storage format `VERSION` (default: that of the files in --out, or else the newest)",
				Action: cmdutil.ParseInto(&o.level, parseRenderLevel),
			},
			&cli.StringSliceFlag{
				Name: clustercmd.KeepAccessFlag, Usage: "let the access that is stored for the name `ACCOUNT` open the added account (repeat)",
				Action: cmdutil.ParseIntoList(&o.keepsAccessOf, bus.ParseAppAccount),
			},
		},
		Action: func(c *cli.Context) (err error) {
			if files.Inventory == "" || files.Secrets == "" || files.PKI == "" { // with all three, the profile doesn't matter
				if files, err = cmdutil.FindClusterFiles(a, files); err != nil {
					return err
				}
			}

			if node.Inventory, err = inventory.Read(files.Inventory); err != nil {
				return err
			}
			node.Secrets = files.Secrets
			node.PKI = pki.Dir(files.PKI)
			node.Etc = cmp.Or(node.Etc, o.outDir)
			if node, err = o.followEarlierFiles(c.Context, a, node, files); err != nil {
				return err
			}
			return runConfigRender(a, node, o.outDir, o.dryRun)
		},
	}
}

// runConfigRender generates a node's configuration files, writes those that have changed to outDir, and lists them.
func runConfigRender(a *cmdutil.App, node nodeconf.Node, outDir string, dryRun bool) error {
	files, err := node.Files()
	if err != nil {
		return err
	}
	install := remote.Install
	if dryRun {
		install = remote.PlanInstall
	}
	changes, err := install(files, outDir)
	if err != nil {
		return err
	}

	changed := remote.Names(changes)
	verb := "wrote"
	if dryRun {
		verb = "would write"
	}
	for _, name := range changed {
		a.Infof("%s %s", verb, filepath.Join(outDir, name))
	}
	if len(changed) == 0 {
		a.Infof("nothing changed in %s", outDir)
	} else if !dryRun {
		a.Infof("Next: %s", bus.Command("unibusctl config check --dir %s", outDir))
	}

	// Warn of shares that pass messages on to a third account, treating all of them as new.
	inventory.WarnOfIndirectShares(&a.Console, nil, node.Inventory.Shares)
	if note := nodes.ExtraNodesNote(len(node.Inventory.Nodes)); note != "" { // for a cluster with more than three nodes
		a.Infof("%s", note)
	}

	if !a.JSON {
		return nil
	}
	return a.Print(map[string]any{"node": node.Name, "dir": outDir, "dry_run": dryRun, "files": len(files), "changed": changed}, nil)
}

func configCheckCommand(a *cmdutil.App) *cli.Command {
	var o lint.Options
	return &cli.Command{
		Name: "check", Usage: "check a node's configuration before a server loads it",
		Description: "Runs `nats-server -t`, then looks for mistakes that nats-server doesn't detect: settings that prevent " +
			"startup, let clients\n" +
			"bypass the auth callout, risk data loss, or don't match the keys and certificates. Each problem is\n" +
			"printed with its file, line and fix.\n\n" +
			"To check a change, pass the running configuration with --against. The command then also reports changes\n" +
			"that can't be reloaded, would cut the node off from the cluster, or would disconnect clients.\n\n" +
			"Exit codes: 0 OK, 1 warning, 2 critical, 3 some checks couldn't run.\n\n" +
			"   unibusctl config check --dir /etc/unibus\n" +
			"   unibusctl config check --dir n1 --inventory nodes.env --against n1.old",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "dir", Required: true, Usage: "configuration `DIR` to check, as written by config render", Destination: &o.Dir},
			&cli.StringFlag{
				Name: "inventory", TakesFile: true,
				Usage:  "compare names, ports and addresses with `nodes.env`",
				Action: cmdutil.ParseInto(&o.Inventory, inventory.Read),
			},
			&cli.StringFlag{Name: "against", Usage: "compare with the currently running configuration in `DIR`", Destination: &o.RunningDir},
			&cli.StringFlag{
				Name: "nats-server", TakesFile: true,
				Usage: "nats-server `BINARY` (default: beside unibusctl, or on PATH)", Destination: &o.Server,
			},
		},
		Action: func(c *cli.Context) error {
			o.Now = a.Now()
			findings := lint.Check(c.Context, o)
			dir := filepath.Clean(o.Dir)
			severity := findings.Worst()

			if !a.JSON {
				for _, f := range findings {
					a.Printf("%s", f)
				}
			}
			if severity == diag.OK && o.Inventory == nil && !a.JSON {
				a.Infof("Not checked: whether the names, ports and addresses match your nodes.env. That needs --inventory.")
			}

			return a.ReportCheck(map[string]any{"dir": dir, "status": severity, "findings": append(diag.Findings{}, findings...)},
				int(severity), fmt.Sprintf("CONFIG %s - %s: %s", strings.ToUpper(severity.String()), dir, findings.Summary()))
		},
	}
}
