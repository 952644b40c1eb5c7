package opscmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func PKICommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "pki", Usage: "check and renew the certificates of the cluster",
		Description: "There are two CAs: the client CA signs the certificates that clients see (NATS, API), the cluster CA\n" +
			"those that nodes show each other on routes. Keep DIR off the nodes.\n\n" +
			"Example:\n  unibusctl pki status --live\n  unibusctl pki renew --dir pki --inventory nodes.env",
		Subcommands: []*cli.Command{
			pkiInitCommand(a), pkiIssueCommand(a), pkiVerifyCommand(a), pkiStatusCommand(a), pkiRenewCommand(a), pkiRotateCommand(a),
		},
	}
}

func pkiDirFlag(to *pki.Dir, required bool) cli.Flag {
	return &cli.StringFlag{
		Name: "dir", Required: required, Usage: "`DIR` with the CAs and the nodes' certificates",
		Destination: (*string)(to),
	}
}

func pkiInventoryFlag(to *string, required bool) cli.Flag {
	return &cli.StringFlag{
		Name: "inventory", Required: required, TakesFile: true,
		Usage: "the nodes and their addresses, `nodes.env`", Destination: to,
	}
}

func newMinter(a *cmdutil.App) pki.Issuer { return pki.Issuer{Now: a.Now(), Rand: a.Rand} }

type pkiInitOptions struct {
	dir       pki.Dir
	inventory string
	force     bool
	clientCA  externalCA
}

// externalCA names the files of a CA that unibus has not made.
type externalCA struct{ cert, key string }

func (e *externalCA) flags(usage string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "client-ca", TakesFile: true, Usage: usage, Destination: &e.cert},
		&cli.StringFlag{Name: "client-ca-key", TakesFile: true, Usage: "`FILE` of its key", Destination: &e.key},
	}
}

// read returns the CA, or nil if none is named.
func (e *externalCA) read(a *cmdutil.App) (*pki.KeyPair, error) {
	if (e.cert == "") != (e.key == "") {
		return nil, term.Usagef("--client-ca and --client-ca-key must be set together")
	}
	if e.cert == "" {
		return nil, nil
	}
	ca, err := pki.ReadExternalCA(e.cert, e.key)
	if err == nil && ca.Cert.KeyUsage == 0 {
		a.Infof("WARNING: %s names no keyUsage, and some clients demand it (keyCertSign), such as those in Python 3.13", e.cert)
	}
	return ca, err
}

func pkiInitCommand(a *cmdutil.App) *cli.Command {
	var o pkiInitOptions
	return &cli.Command{
		Name: "init", Usage: "create the two CAs, and the nodes' certificates",
		Description: "For a new cluster; pki rotate-ca replaces a CA of one that runs. The client CA can be an\n" +
			"existing one: clients of an older bus then trust this one without a change. --force keeps the\n" +
			"former CAs in DIR/replaced.\n\n" +
			"Example:\n  unibusctl pki init --dir pki --inventory nodes.env\n" +
			"  unibusctl pki init --dir pki --inventory nodes.env --client-ca ca.crt --client-ca-key ca.key",
		Flags: append([]cli.Flag{pkiDirFlag(&o.dir, true), pkiInventoryFlag(&o.inventory, false), cmdutil.ForceFlag(&o.force)},
			o.clientCA.flags("`FILE` of an existing CA to use as the client CA")...),
		Action: func(*cli.Context) error { return runPKIInit(a, o) },
	}
}

func runPKIInit(a *cmdutil.App, o pkiInitOptions) error {
	client, err := o.clientCA.read(a)
	if err != nil {
		return err
	}
	inv, err := readOptionalInventory(o.inventory)
	if err != nil {
		return err
	}
	for _, n := range inv.Nodes {
		if client == nil {
			break
		}
		if err := newMinter(a).CheckCanIssue(client, n, pki.ServerLeaf); err != nil { // check before any file is written
			return err
		}
	}
	hadCAs := term.Exists(o.dir.CAKey(pki.ClientCA))
	err = changeKeysIf(a, o.force, string(o.dir), func() error { return o.dir.Init(newMinter(a), client, o.force) })
	if err != nil {
		return err
	}
	if hadCAs {
		a.Infof("A cluster that runs does not trust the new CAs. For such a cluster, copy the former files back, and use pki rotate-ca.")
	}
	if o.inventory != "" {
		return runPKIIssue(a, o.dir, o.inventory, "", o.force)
	}
	if names := o.dir.Nodes(); len(names) > 0 {
		a.Infof("the certificates of %s are not valid any more: %s", strings.Join(names, ", "),
			bus.Command("unibusctl pki issue --dir %s --inventory nodes.env --force", o.dir))
	}
	var rows []pki.CertStatus
	for _, role := range pki.CAs() {
		rows = append(rows, pki.FileCertStatuses(o.dir.CACert(role), a.Now())...)
	}
	return printCertificates(&a.Console, term.OK, rows)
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
		Name: "issue", Usage: "make the certificates of the nodes",
		Description: "Certificates that are still right are kept; one that is not is replaced with --force only.\n\n" +
			"Example:\n  unibusctl pki issue --dir pki --inventory nodes.env\n" +
			"  unibusctl pki issue --dir pki --inventory nodes.env --node n1 --force",
		Flags: []cli.Flag{
			pkiDirFlag(&dir, true), pkiInventoryFlag(&inventory, true),
			&cli.StringFlag{Name: "node", Usage: "only this `NODE`", Destination: &only}, cmdutil.ForceFlag(&force),
		},
		Action: func(c *cli.Context) error {
			if c.IsSet("node") && only == "" { // an empty variable in a script must not mean all nodes
				return term.Usagef("--node needs the name of a node")
			}
			return runPKIIssue(a, dir, inventory, only, force)
		},
	}
}

func runPKIIssue(a *cmdutil.App, dir pki.Dir, inventoryPath, only string, force bool) error {
	inv, err := inventory.Read(inventoryPath)
	if err != nil {
		return err
	}
	chosen := inv.Nodes
	if only != "" {
		n, err := inv.Node(only)
		if err != nil {
			return err
		}
		chosen = []inventory.Node{n}
	}
	issued, warnings, err := dir.Issue(newMinter(a), inv.Path, chosen, force)
	for _, f := range warnings {
		a.Infof("%s", formatPKIFinding(f))
	}
	if err != nil {
		return err
	}
	return term.PrintRows(&a.Console, map[string]any{"certificates": issued}, issued,
		table.Row{"node", "role", "file", "expires", "state"}, func(l pki.IssueResult) table.Row {
			return table.Row{l.Node, l.Role, l.File, l.Expires.Format(time.DateOnly), l.State}
		})
}

func pkiVerifyCommand(a *cmdutil.App) *cli.Command {
	var dir pki.Dir
	var inv *inventory.Inventory
	return &cli.Command{
		Name: "verify", Usage: "check every file: CA, names, purpose, keys, dates, modes",
		Description: "DIR may also be the tls directory of a node. Exit code 0 ok, 1 warning, 2 critical.\n\n" +
			"Example:\n  unibusctl pki verify --dir pki --inventory nodes.env",
		Flags: []cli.Flag{
			pkiDirFlag(&dir, true),
			&cli.StringFlag{
				Name: "inventory", TakesFile: true, Usage: "the nodes and their addresses, `nodes.env`",
				Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&inv, inventory.Read)),
			},
		},
		Action: func(*cli.Context) error {
			report := pki.Verify(dir, inv, a.Now())
			s := report.Findings.Worst()
			summary := "all right"
			if n := len(report.Findings); n > 0 {
				summary = fmt.Sprintf("findings: %d", n)
			}
			if !a.JSON {
				for _, f := range report.Findings {
					a.Reportf("%s", formatPKIFinding(f))
				}
			}
			if s == term.OK && inv == nil && !a.JSON {
				a.Infof("Not checked: whether each node has certificates for its addresses. That needs --inventory.")
			}
			return a.ReportCheck(map[string]any{
				"status": s, "files": report.Files,
				"findings": append(term.Findings{}, report.Findings...),
			},
				int(s), fmt.Sprintf("PKI %s - %d files checked, %s", strings.ToUpper(s.String()), report.Files, summary))
		},
	}
}

// formatPKIFinding formats a finding as "FILE: PROBLEM: FIX" for the pki commands, where FIX is the next command to run.
func formatPKIFinding(f term.Finding) term.Text {
	return term.Textf("%s: %s: %s", f.File, f.ProblemText(), f.Fix)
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
		Name: "status", Usage: "list certificates and their expiry, in files and on ports",
		Description: "Exit code 0 ok, 1 for less than 30 days left, 2 for less than 7 days or worse,\n" +
			"3 if a port or a node does not answer. A route port also shows which CAs it trusts.\n\n" +
			"Example:\n  unibusctl pki status --dir pki\n  unibusctl pki status --connect host:4250 --connect host:8470\n" +
			"  unibusctl pki status --dir pki --inventory nodes.env --live --nodes",
		Flags: []cli.Flag{
			pkiDirFlag(&o.dir, false), pkiInventoryFlag(&o.inventory, false),
			&cli.StringSliceFlag{
				Name: "connect", Usage: "also ask the live `HOST:PORT` (NATS, route or API; repeat)",
				Action: cmdutil.ParseIntoList(&o.extraPorts, func(s string) (remote.Port, error) { return remote.Port{Address: s}, nil }),
			},
			&cli.BoolFlag{
				Name:        "live",
				Usage:       "also ask every port of the inventory, or without one those of --nats-url and --api-url",
				Destination: &o.probePorts,
			},
			&cli.BoolFlag{Name: "nodes", Usage: "also read the files on every node of the inventory, over ssh", Destination: &o.onNodes},
			cmdutil.SSHConfigFlag(&o.access),
			localFlag(&o.access),
		},
		Action: func(c *cli.Context) error {
			o.onNodes = o.onNodes || o.access.Local != ""
			if o.dir == "" && len(o.extraPorts) == 0 && !o.probePorts && !o.onNodes {
				return term.Usagef("pki status needs --dir, --connect, --live or --nodes")
			}
			if o.onNodes && o.inventory == "" {
				return term.Usagef("--nodes needs --inventory")
			}
			if err := resolveNamed(a, o.inventory, &o.access); err != nil {
				return err
			}
			return runPKIStatus(c.Context, a, o)
		},
	}
}

// runPKIStatus shows when certificates expire, and whether files, nodes and live ports
// agree.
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
	s := term.OK
	for _, r := range rows {
		s = s.Worse(r.Severity)
	}
	if err := printCertificates(&a.Console, s, rows); err != nil {
		return err
	}
	return new(term.NewCheckResult(s, term.Textf("PKI %s - %s", strings.ToUpper(s.String()), pki.Summary(rows, s))))
}

func printCertificates(c *term.Console, s term.Severity, rows []pki.CertStatus) error {
	header := table.Row{"certificate", "role", "subject", "signed by", "expires", "left", "status"}
	return term.PrintRows(c, map[string]any{"status": s, "certificates": rows}, rows, header, func(r pki.CertStatus) table.Row {
		state := r.Severity.String()
		if r.Note != "" {
			state += ": " + c.ForStdout(r.NoteText())
		}
		expires, left := "", ""
		if len(r.TrustedCAs) > 0 {
			state += "; trusts " + strings.Join(r.TrustedCAs, ", ")
		}
		if !r.Expires.IsZero() {
			expires = r.Expires.Format(time.DateOnly)
			left = r.TimeLeft()
		}
		return table.Row{r.Source, r.Role, r.Subject, r.Issuer, expires, left, state}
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
		pkiDirFlag(&o.Dir, false),
		cmdutil.InventoryFlag(&o.Inventory),
		cmdutil.SysSeedFlag(&o.sysSeed),
		cmdutil.SSHConfigFlag(&o.Access),
		localFlag(&o.Access),
	}
}

// runWithTimeout fills in the endpoints and seeds from the settings, and runs do for at most certRolloutTimeout.
func (o certificateOptions) runWithTimeout(
	ctx context.Context, a *cmdutil.App, do func(context.Context, rollout.CertificateOptions) error,
) (err error) {
	c, err := a.FindCluster(target.Request{Files: target.Files{Inventory: o.Inventory, PKI: string(o.Dir), LocalDir: o.Access.Local}})
	if err != nil {
		return err
	}
	if o.Endpoints, err = cmdutil.EndpointsWithSysSeed(a, o.sysSeed); err != nil {
		return err
	}
	o.Inventory = c.Inventory
	o.Dir = pki.Dir(c.PKI)
	o.Access.Local = c.LocalDir
	o.Log = newAuditLog(a, o.Endpoints)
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
		Name: "renew", Usage: "give the nodes new certificates while they run",
		Description: "Renews the certificates that expire within 30 days or are wrong, with --all every one. The nodes\n" +
			"load them one after the other, without a restart: nats-server by a reload, which closes no\n" +
			"connection, the API by itself. A node gets a certificate only after all nodes trust its CA. Without\n" +
			"--yes it only shows what it would do. After an interruption, repeat the command to continue.\n\n" +
			"   unibusctl pki renew --yes",
		Flags: append(certificateFlags(&o),
			&cli.StringSliceFlag{
				Name:   "node",
				Usage:  "new certificates for `NODE` only (repeat); what differs goes to all",
				Action: cmdutil.ParseIntoList(&only, cmdutil.ParseString),
			},
			&cli.BoolFlag{Name: "all", Usage: "also those that are good for longer", Destination: &all}),
		Action: func(c *cli.Context) error {
			return o.runWithTimeout(c.Context, a, func(ctx context.Context, o rollout.CertificateOptions) error {
				if err := rollout.Renew(ctx, &a.Console, o, only, all); err != nil {
					return err
				}
				for _, f := range pki.VerifyCAs(o.Dir, o.Inventory, a.Now()) { // no certificate outlives its CA
					a.WarnAlways("%s", formatPKIFinding(f))
				}
				return nil
			})
		},
	}
}

func pkiRotateCommand(a *cmdutil.App) *cli.Command {
	var o certificateOptions
	var role pki.CA
	var stage string
	var successor externalCA
	return &cli.Command{
		Name: "rotate-ca", Usage: "replace a CA in three stages, while everything runs",
		Description: "The stages:\n\n" +
			"  trust   make a new CA, or take that of --client-ca; every node trusts it beside the old one\n" +
			"  issue   give every node certificates of the new CA\n" +
			"  retire  stop trusting the old CA\n\n" +
			"Each stage is confirmed on all nodes before the next is allowed: by their files, by what their ports show,\n" +
			"and by the CAs that their route ports name. Nothing is restarted and no route is dropped.\n" +
			"Of the client CA: between trust and issue give DIR/client-ca.crt, which holds both, to all users and\n" +
			"load balancers; nobody can ask them whether they have it.\n" +
			"Without --yes it only shows what it would do. After an interruption, repeat the command to continue.\n\n" +
			"   unibusctl pki rotate-ca --authority cluster --stage trust --yes",
		Flags: slices.Concat(certificateFlags(&o), []cli.Flag{
			&cli.StringFlag{Name: "authority", Required: true, Usage: "`client|cluster`", Action: cmdutil.ParseInto(&role, parseCA)},
			stageFlag(&stage),
		}, successor.flags("`FILE` of an existing CA that follows the client CA")),
		Action: func(c *cli.Context) (err error) {
			if successor.cert != "" && role != pki.ClientCA {
				return term.Usagef("--client-ca needs --authority client: unibus always makes the CA of the routes itself")
			}
			if o.Successor, err = successor.read(a); err != nil {
				return err
			}
			return o.runWithTimeout(c.Context, a, func(ctx context.Context, o rollout.CertificateOptions) error {
				return runPKIRotate(ctx, a, o, role, stage)
			})
		},
	}
}

func runPKIRotate(ctx context.Context, a *cmdutil.App, o rollout.CertificateOptions, role pki.CA, stage string) error {
	rotation, err := o.Dir.Rotation(role) // RotateCA reports an error
	makesCA := err == nil && stage == pki.StageTrust && o.Successor == nil && !rotation.IsUnderWay()
	if makesCA && rotation.IsExternal() {
		a.Infof("WARNING: the client CA is your own, and one that unibus makes will follow it. " +
			"For a successor of your own, run this stage with --client-ca and --client-ca-key")
	}
	return changeKeysIf(a, a.Yes, string(o.Dir), func() error { return rollout.RotateCA(ctx, &a.Console, o, role, stage) })
}

func parseCA(s string) (pki.CA, error) {
	s, err := cmdutil.OneOf("--authority", "client", "cluster")(s)
	return pki.CA(s + "-ca"), err
}

func stageFlag(to *string) cli.Flag {
	return &cli.StringFlag{
		Name: "stage", Required: true, Usage: "`trust|issue|retire`",
		Action: cmdutil.ParseInto(to, cmdutil.OneOf("--stage", pki.StageTrust, pki.StageIssue, pki.StageRetire)),
	}
}

func localFlag(to *remote.Access) cli.Flag {
	return &cli.StringFlag{
		Name: "local", Usage: "not over ssh: the nodes' trees are `DIR`/NODE/etc on this machine",
		Destination: &to.Local,
	}
}
