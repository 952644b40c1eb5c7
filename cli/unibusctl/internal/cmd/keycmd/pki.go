package keycmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func PKICommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "pki", Usage: "check and renew the cluster's TLS certificates",
		Description: "Creates, checks and renews the cluster's TLS certificates.\n\n" +
			"A cluster has two certificate authorities (CAs). The client CA signs the certificates that nodes present\n" +
			"to NATS and API clients. The cluster CA signs those that nodes present to each other on routes.\n\n" +
			"Both CAs' private keys are stored in the pki directory (--dir), so keep that directory off the nodes.\n\n" +
			"Example:\n" +
			"  unibusctl pki status --live\n" +
			"  unibusctl pki renew",
		Subcommands: []*cli.Command{
			pkiInitCommand(a), pkiIssueCommand(a), pkiVerifyCommand(a), pkiStatusCommand(a), pkiRenewCommand(a), pkiRotateCommand(a),
		},
	}
}

func pkiDirFlag(to *pki.Dir) *cli.StringFlag {
	return &cli.StringFlag{Name: "dir", Usage: "`DIR` with the CAs and the nodes' certificates", Destination: (*string)(to)}
}

func requiredPKIDirFlag(to *pki.Dir) *cli.StringFlag {
	flag := pkiDirFlag(to)
	flag.Required = true
	return flag
}

func pkiInventoryFlag(to *string) cli.Flag {
	return &cli.StringFlag{
		Name: "inventory", TakesFile: true,
		Usage: "inventory file that lists the nodes and their addresses (`nodes.env`)", Destination: to,
	}
}

// findPKIFiles fills in the defaults for a pki command's flags: dir (--dir, the certificates' directory) and
// inventoryPath (--inventory). The defaults come from the operator's cluster directory.
func findPKIFiles(a *cmdutil.App, dir *pki.Dir, inventoryPath *string) error {
	// An explicit --dir may belong to a node or to another cluster, which the default inventory wouldn't match. So use
	// only what the operator has given.
	if *dir != "" {
		return nil
	}

	files, err := cmdutil.FindClusterFiles(a, target.Files{Inventory: *inventoryPath})
	*dir = pki.Dir(files.PKI)
	*inventoryPath = files.Inventory
	return err
}

type pkiInitOptions struct {
	dir       pki.Dir
	inventory string
	force     bool
	clientCA  externalCA
}

// externalCA holds the flags that name the files of an existing CA, which unibus didn't create.
type externalCA struct{ cert, key string }

func (e *externalCA) flags(usage string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "client-ca", TakesFile: true, Usage: usage, Destination: &e.cert},
		&cli.StringFlag{Name: "client-ca-key", TakesFile: true, Usage: "private key `FILE` for --client-ca", Destination: &e.key},
	}
}

// read loads the CA from --client-ca and --client-ca-key. It returns nil if neither flag is set.
func (e *externalCA) read(a *cmdutil.App) (*pki.KeyPair, error) {
	if (e.cert == "") != (e.key == "") {
		return nil, clierr.Usagef("--client-ca and --client-ca-key must be set together: to use an existing CA, provide both its certificate and its private key")
	}
	if e.cert == "" {
		return nil, nil
	}

	ca, err := pki.ReadExternalCA(e.cert, e.key)
	if err == nil && ca.Cert.KeyUsage == 0 {
		a.Infof("WARNING: CA certificate %s has no keyUsage extension. Some clients, such as Python 3.13, reject a CA without keyCertSign.", e.cert)
	}
	return ca, err
}

func pkiInitCommand(a *cmdutil.App) *cli.Command {
	var o pkiInitOptions
	return &cli.Command{
		Name: "init", Usage: "create the CAs and node certificates for a new cluster",
		Description: "Creates one CA for client connections and another for routes between nodes. With --inventory, it also\n" +
			"issues the nodes' certificates.\n\n" +
			"To use a CA that your clients already trust, pass it with --client-ca and --client-ca-key.\n\n" +
			"--force replaces existing CAs, and saves the old ones in DIR/replaced. To replace a CA on a running\n" +
			"cluster, use `unibusctl pki rotate-ca` instead.\n\n" +
			"Example:\n" +
			"  unibusctl pki init --dir pki --inventory nodes.env\n" +
			"  unibusctl pki init --dir pki --inventory nodes.env --client-ca ca.crt --client-ca-key ca.key",
		Flags: append([]cli.Flag{requiredPKIDirFlag(&o.dir), pkiInventoryFlag(&o.inventory), cmdutil.ForceFlag(&o.force)},
			o.clientCA.flags("use the existing CA certificate in `FILE` as the client CA")...),
		Action: func(*cli.Context) error { return runPKIInit(a, o) },
	}
}

// runPKIInit implements `pki init`. It creates the client CA, or imports it, and the cluster CA. With --inventory it
// also issues the nodes' certificates.
func runPKIInit(a *cmdutil.App, o pkiInitOptions) error {
	importedCA, err := o.clientCA.read(a)
	if err != nil {
		return err
	}
	inv, err := readOptionalInventory(o.inventory)
	if err != nil {
		return err
	}

	// Before writing any file, check that an imported CA can issue each node's certificate.
	for _, n := range inv.Nodes {
		if importedCA == nil {
			break
		}
		if err := cmdutil.NewIssuer(a).CheckCanIssue(importedCA, n, pki.ServerLeaf); err != nil {
			return err
		}
	}

	hadCAs := localfile.Exists(o.dir.CAKey(pki.ClientCA))

	// With --force, existing CAs are replaced, and copies of their keys are kept.
	err = cmdutil.ChangeKeysIf(a, o.force, string(o.dir), func() error { return o.dir.Init(cmdutil.NewIssuer(a), importedCA, o.force) })
	if err != nil {
		return err
	}
	if hadCAs {
		a.Infof("A running cluster does not trust the new CAs. If yours is already running, copy the old files back and " +
			"use `unibusctl pki rotate-ca` instead.")
	}

	if o.inventory != "" {
		return runPKIIssue(a, o.dir, o.inventory, "" /* all nodes */, o.force)
	}

	// Any node certificates in the directory were signed by the previous CAs.
	if names := o.dir.Nodes(); len(names) > 0 {
		a.Infof("the certificates of nodes %s are no longer valid. To reissue them: %s", strings.Join(names, ", "),
			bus.Command("unibusctl pki issue --dir %s --inventory nodes.env --force", o.dir))
	}

	var rows []pki.CertStatus
	for _, role := range pki.CAs() {
		rows = append(rows, pki.FileCertStatuses(o.dir.CACert(role), a.Now())...)
	}
	return printCertificates(&a.Console, diag.OK, rows)
}

// readOptionalInventory reads the inventory in file, or returns an empty inventory if file is "".
func readOptionalInventory(file string) (*inventory.Inventory, error) {
	if file == "" {
		return &inventory.Inventory{}, nil
	}
	return inventory.Read(file)
}

func pkiIssueCommand(a *cmdutil.App) *cli.Command {
	var dir pki.Dir
	var inventory, only string
	var force bool
	return &cli.Command{
		Name: "issue", Usage: "issue TLS certificates for the nodes",
		Description: "Creates any missing node certificates and keeps the valid ones. If an existing certificate is invalid,\n" +
			"the command fails without changing anything. It uses the cluster directory, unless you set --dir and\n" +
			"--inventory.\n\n" +
			"Use --force to replace the existing certificates and their keys, including valid ones. To limit this to\n" +
			"one node, add --node.\n\n" +
			"This command only writes local files. To renew certificates on a running cluster, use\n" +
			"`unibusctl pki renew`.\n\n" +
			"Example:\n" +
			"  unibusctl pki issue\n" +
			"  unibusctl pki issue --node n1 --force",
		Flags: []cli.Flag{
			pkiDirFlag(&dir), pkiInventoryFlag(&inventory),
			&cli.StringFlag{
				Name:        "node",
				Usage:       "issue certificates only for `NODE`",
				Destination: &only,
			}, &cli.BoolFlag{
				Name:        "force",
				Usage:       "replace existing certificates, including valid ones",
				Destination: &force,
			},
		},
		Action: func(c *cli.Context) error {
			if dir != "" && inventory == "" {
				return clierr.Usagef("--inventory is missing: set it together with --dir, or omit both to use the cluster directory")
			}

			if err := findPKIFiles(a, &dir, &inventory); err != nil {
				return err
			}
			if a.Cluster != nil { // name the cluster, because the profile may have selected it
				a.PrintHeading()
			}
			return runPKIIssue(a, dir, inventory, only, force)
		},
	}
}

// runPKIIssue issues certificates in dir for the nodes of an inventory, or just for onlyNode if that is set, and lists
// them. Existing certificates are replaced only with force.
func runPKIIssue(a *cmdutil.App, dir pki.Dir, inventoryPath, onlyNode string, force bool) error {
	inv, err := inventory.Read(inventoryPath)
	if err != nil {
		return err
	}

	chosen := inv.Nodes
	if onlyNode != "" {
		n, err := inv.Node(onlyNode)
		if err != nil {
			return err
		}
		chosen = []inventory.Node{n}
	}

	issued, warnings, err := dir.Issue(cmdutil.NewIssuer(a), inv.Path, chosen, force)
	for _, f := range warnings {
		a.Infof("%s", formatPKIFinding(f))
	}
	if err != nil {
		return err
	}

	return term.PrintRows(&a.Console, map[string]any{"certificates": issued}, issued,
		table.Row{"node", "role", "file", "expires", "state"}, func(cert pki.IssueResult) table.Row {
			return table.Row{cert.Node, cert.Role, cert.File, cert.Expires.Format(time.DateOnly), cert.State}
		})
}

func pkiVerifyCommand(a *cmdutil.App) *cli.Command {
	var dir pki.Dir
	var inventoryPath string
	return &cli.Command{
		Name: "verify", Usage: "check certificate and key files for problems",
		Description: "Checks each certificate's issuer, host names, purpose, private key, validity dates and file permissions.\n" +
			"By default, it checks the cluster directory, including whether the certificates cover the addresses in\n" +
			"nodes.env.\n\n" +
			"To check another pki directory or a node's tls directory, use --dir. The addresses are then only checked\n" +
			"if you add --inventory.\n\n" +
			"Exit codes: 0 OK, 1 warning, 2 critical.\n\n" +
			"Example:\n" +
			"  unibusctl pki verify\n" +
			"  unibusctl pki verify --dir /etc/unibus/tls",
		Flags: []cli.Flag{pkiDirFlag(&dir), pkiInventoryFlag(&inventoryPath)},
		Action: func(*cli.Context) (err error) {
			if err := findPKIFiles(a, &dir, &inventoryPath); err != nil {
				return err
			}
			var inv *inventory.Inventory
			if inventoryPath != "" {
				if inv, err = inventory.Read(inventoryPath); err != nil {
					return err
				}
			}

			report := pki.Verify(dir, inv, a.Now())
			severity := report.Findings.Worst()
			summary := "all right"
			if n := len(report.Findings); n > 0 {
				summary = fmt.Sprintf("findings: %d", n)
			}

			if !a.JSON {
				for _, f := range report.Findings {
					a.Printf("%s", formatPKIFinding(f))
				}
			}
			if severity == diag.OK && inv == nil && !a.JSON {
				a.Infof("Not checked: whether each node has certificates for its addresses. That needs --inventory.")
			}

			return a.ReportCheck(map[string]any{
				"status": severity, "files": report.Files,
				"findings": append(diag.Findings{}, report.Findings...),
			},
				int(severity), fmt.Sprintf("PKI %s - %d files checked, %s", strings.ToUpper(severity.String()), report.Files, summary))
		},
	}
}

// formatPKIFinding formats a finding as "FILE: PROBLEM: FIX" for the pki commands, where FIX is the next command to run.
func formatPKIFinding(f diag.Finding) string {
	return fmt.Sprintf("%s: %s: %s", f.File, f.Problem, f.Fix)
}

type pkiStatusOptions struct {
	dir        pki.Dir
	inventory  string
	extraPorts []remote.Port
	probePorts bool
	onNodes    bool
	access     remote.Access
}

func pkiStatusCommand(a *cmdutil.App) *cli.Command {
	var o pkiStatusOptions
	return &cli.Command{
		Name: "status", Usage: "show when certificates expire",
		Description: "Lists certificates with their expiry dates. Use --dir for local files, --nodes for the files on the\n" +
			"nodes, and --live or --connect for the certificates that running servers present. For route ports, it\n" +
			"also shows which CAs they trust.\n\n" +
			"Exit codes: 0 OK, 1 a certificate expires within 30 days, 2 one expires within 7 days or is invalid, 3 a\n" +
			"port or node didn't respond.\n\n" +
			"Example:\n" +
			"  unibusctl pki status --dir pki\n" +
			"  unibusctl pki status --connect host:4250 --connect host:8470\n" +
			"  unibusctl pki status --dir pki --inventory nodes.env --live --nodes",
		Flags: []cli.Flag{
			pkiDirFlag(&o.dir), pkiInventoryFlag(&o.inventory),
			&cli.StringSliceFlag{
				Name: "connect", Usage: "check the certificate served at `HOST:PORT`, a NATS, route or API port (repeat)",
				Action: cmdutil.ParseIntoList(&o.extraPorts, func(s string) (remote.Port, error) { return remote.Port{Address: s}, nil }),
			},
			&cli.BoolFlag{
				Name:        "live",
				Usage:       "check every TLS port in --inventory, or else those in --nats-url and --api-url",
				Destination: &o.probePorts,
			},
			&cli.BoolFlag{Name: "nodes", Usage: "check the files on every node in --inventory, over ssh", Destination: &o.onNodes},
			cmdutil.SSHConfigFlag(&o.access),
			localFlag(&o.access),
		},
		Action: func(c *cli.Context) error {
			o.onNodes = o.onNodes || o.access.Local != "" // --local implies --nodes
			if o.dir == "" && len(o.extraPorts) == 0 && !o.probePorts && !o.onNodes {
				return clierr.Usagef("pki status needs --dir, --connect, --live or --nodes to select which certificates to check")
			}
			if o.onNodes && o.inventory == "" {
				return clierr.Usagef("--nodes needs --inventory FILE, which lists the nodes to check")
			}
			if err := cmdutil.ResolveGivenInventory(a, o.inventory, &o.access); err != nil {
				return err
			}
			return runPKIStatus(c.Context, a, o)
		},
	}
}

// runPKIStatus shows when certificates expire, and whether the local files, the nodes' files and the live ports agree.
// It always returns an error value, which on success is a check result that sets the exit code.
func runPKIStatus(ctx context.Context, a *cmdutil.App, o pkiStatusOptions) error {
	inv, err := readOptionalInventory(o.inventory)
	if err != nil {
		return err
	}

	var rows []pki.CertStatus
	if o.dir != "" {
		rows = pki.CertStatuses(o.dir, inv.Nodes, a.Now())
	}
	if o.onNodes {
		hosts, err := remote.Hosts(inv, o.access)
		if err != nil {
			return err
		}
		rows = append(rows, rollout.DiskCertificates(ctx, inv, hosts, o.dir, o.probePorts, a.Now())...)
	}

	ports := o.extraPorts
	switch {
	case o.probePorts && o.inventory != "":
		for _, n := range inv.Nodes {
			ports = append(ports, remote.TLSPorts(inv, n, o.access)...)
		}
	case o.probePorts:
		ports = append(ports, remote.EndpointPorts(a.Endpoints())...)
	}
	rows = append(rows, rollout.PortCertificates(ctx, ports, o.dir, a.Timeout, a.Now())...)

	severity := diag.OK
	for _, r := range rows {
		severity = severity.Worse(r.Severity)
	}
	if err := printCertificates(&a.Console, severity, rows); err != nil {
		return err
	}
	return new(diag.NewCheckResult(severity, fmt.Sprintf("PKI %s - %s", strings.ToUpper(severity.String()), pki.Summary(rows, severity))))
}

// printCertificates prints a table of certificates. severity is the overall status, for the JSON output.
func printCertificates(c *term.Console, severity diag.Severity, rows []pki.CertStatus) error {
	header := table.Row{"certificate", "role", "subject", "signed by", "expires", "left", "status"}
	return term.PrintRows(c, map[string]any{"status": severity, "certificates": rows}, rows, header, func(cert pki.CertStatus) table.Row {
		state := cert.Severity.String()
		if cert.Note != "" {
			state += ": " + cert.Note
		}
		expires, timeLeft := "", ""
		if len(cert.TrustedCAs) > 0 {
			state += "; trusts " + strings.Join(cert.TrustedCAs, ", ")
		}
		if !cert.Expires.IsZero() {
			expires = cert.Expires.Format(time.DateOnly)
			timeLeft = cert.TimeLeft()
		}

		return table.Row{cert.Source, cert.Role, cert.Subject, cert.Issuer, expires, timeLeft, state}
	})
}

// certRolloutTimeout bounds the rollout of new certificates to all nodes.
const certRolloutTimeout = 20 * time.Minute

// certificateOptions holds the flags of pki renew and pki rotate-ca.
type certificateOptions struct {
	rollout.CertificateOptions
	sysSeed string
}

func certificateFlags(o *certificateOptions) []cli.Flag {
	return []cli.Flag{
		pkiDirFlag(&o.Dir),
		cmdutil.InventoryFlag(&o.Inventory),
		cmdutil.SysSeedFlag(&o.sysSeed),
		cmdutil.SSHConfigFlag(&o.Access),
		localFlag(&o.Access),
		cmdutil.IgnoreIncompleteFlag(&o.IgnoresIncomplete),
	}
}

// runWithTimeout finds the cluster, completes the options from it and from the global settings, and calls do with a
// default timeout of certRolloutTimeout.
func (o certificateOptions) runWithTimeout(
	ctx context.Context, a *cmdutil.App, do func(context.Context, rollout.CertificateOptions) error,
) (err error) {
	cluster, err := a.FindCluster(target.Request{Inventory: o.Inventory, PKI: string(o.Dir), LocalDir: o.Access.Local})
	if err != nil {
		return err
	}
	if cluster.Local != nil { // a reload for new certificates would load an edited local.conf unchecked
		if err := cluster.Local.ServerConfs().CheckNoLocalConfEdit(); err != nil {
			return err
		}
	}
	if o.Endpoints, err = cmdutil.EndpointsWithSysSeed(a, o.sysSeed); err != nil {
		return err
	}

	o.Inventory = cluster.Inventory
	o.Dir = pki.Dir(cluster.PKI)
	o.Access.Local = cluster.LocalDir
	o.Log = cmdutil.NewAuditLog(a, o.Endpoints)
	o.Live = a.OpenLiveAt
	o.Rand = a.Rand

	ctx, cancel := a.WithTimeout(ctx, certRolloutTimeout)
	defer cancel()
	return do(ctx, o.CertificateOptions)
}

func pkiRenewCommand(a *cmdutil.App) *cli.Command {
	var o certificateOptions
	var only []string
	var all bool
	return &cli.Command{
		Name: "renew", Usage: "renew node certificates without downtime",
		Description: "Renews certificates that are invalid or expire within 30 days. To renew all of them, add --all.\n\n" +
			"The nodes load their new certificates one at a time, without restarting or closing connections:\n" +
			"nats-server is reloaded, and the API picks them up automatically. A certificate is only installed once\n" +
			"every node trusts its CA.\n\n" +
			"Without --yes, the command only shows the plan. If it is interrupted, run it again to continue.\n\n" +
			"   unibusctl pki renew --yes",
		Flags: append(certificateFlags(&o),
			&cli.StringSliceFlag{
				Name:   "node",
				Usage:  "renew only for `NODE` (repeat); outdated certificate files are still updated on all nodes",
				Action: cmdutil.ParseIntoList(&only, cmdutil.ParseString),
			},
			&cli.BoolFlag{Name: "all", Usage: "renew even certificates that aren't about to expire", Destination: &all}),
		Action: func(c *cli.Context) error {
			return o.runWithTimeout(c.Context, a, func(ctx context.Context, o rollout.CertificateOptions) error {
				if err := rollout.Renew(ctx, &a.Console, o, only, all); err != nil {
					return err
				}
				for _, f := range pki.VerifyCAs(o.Dir, o.Inventory, a.Now()) { // renewing doesn't help if the CA itself expires soon
					a.WarnAlways("%s", formatPKIFinding(f))
				}
				return nil
			})
		},
	}
}

func localFlag(to *remote.Access) cli.Flag {
	return &cli.StringFlag{
		Name: "local", Usage: "use a local cluster's files in `DIR`/NODE/etc instead of ssh",
		Destination: &to.Local,
	}
}
