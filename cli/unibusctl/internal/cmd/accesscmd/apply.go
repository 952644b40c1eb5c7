package accesscmd

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/access/accessapply"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/control/admin"
)

// ApplyCommand returns the "apply" command, which makes the cluster match one or more access files.
func ApplyCommand(a *cmdutil.App) *cli.Command {
	var files []string
	var secretsOut, secretsDecision string
	var o accessapply.ApplyOptions
	var prune pruneFlag
	return &cli.Command{
		Name: "apply", ArgsUsage: "FILE...", Usage: "update users, rooms and permissions from an access file",
		Description: "An access file describes users, rooms and permissions in YAML. This command shows how the cluster differs from the " +
			"file. To make the changes, add --yes. If you give several files, they are combined. To create your first file, run " +
			"`unibusctl access export`.\n\n" +
			"Anything that exists in the cluster but not in the file is listed and left alone, unless you add --prune. Even --prune " +
			"doesn't touch rooms or accounts that the file omits.\n\n" +
			"A user's entry in a room or account describes all their access to it. With --prune, temporary promotions and on-call " +
			"shifts that aren't in the file end too.\n\n" +
			"New invites and webhooks have secrets, which are printed only in a terminal. In a script or CI job, a plan that " +
			"creates one needs --secrets-out.\n\n" +
			"If a user that the file revokes, or that --prune suspends, knows working secrets of applications, the command makes all its " +
			"changes and then exits with code 4. Replace those secrets, or add --known-secrets end or --known-secrets keep.\n\n" +
			"The owners of an application account can keep its users in a file of their own, and apply it with --account. Without that " +
			"flag, --prune spares the users, invites and grants that owners control. With it, --prune removes only those.\n\n" +
			"Changes that remove access are made first. If the command is interrupted, run it again to continue.\n\n" +
			"   unibusctl apply access.yaml\n   unibusctl apply access.yaml --yes\n   unibusctl apply access/*.yaml --check --prune --strict\n" +
			"   unibusctl apply shop.yaml --account shop --prune --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "account", Usage: "apply a file that describes only the application account `ACCOUNT`, as its owners can",
				Action: cmdutil.ParseInto(&o.Account, bus.ParseAppAccount),
			},
			&cli.BoolFlag{Name: "check", Usage: "only compare, and exit with code 1 if the cluster differs from the file", Destination: &o.Check},
			&cli.BoolFlag{
				Name: "skip-issuer-check", Usage: "don't contact a new identity provider to verify sso.issuer", Destination: &o.SkipIssuerCheck,
			},
			&cli.GenericFlag{
				Name: "prune", Value: &prune,
				Usage: "suspend users and remove room members, hooks, queues, invites, workload logins and issuers that aren't in the " +
					"file. If over 10 percent of people would lose all access, confirm how many with --prune=`N`",
			},
			&cli.BoolFlag{
				Name: "strict", Destination: &o.Strict,
				Usage: "reject a file that omits an existing room, an account with grants, or single sign-on; also count people who " +
					"lose their last room towards the --prune limit",
			},
			cmdutil.SecretsFlag(&secretsDecision),
			&cli.BoolFlag{Name: "prune-queues", Usage: "with --prune: also delete queues that have unfinished jobs", Destination: &o.PruneQueues},
			&cli.BoolFlag{
				Name: "prune-invites", Destination: &o.PruneInvites,
				Usage: "allow --prune or a changed entry to withdraw reusable invites that hosts have already used",
			},
			&cli.StringFlag{
				Name: "secrets-out", Destination: &secretsOut,
				Usage: "append new secrets to `FILE` instead of printing them; use - to print them all, including reusable invite tokens",
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&files, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			// Check the flags.
			o.Prune = prune.enabled
			o.MaxLosingAccess = prune.maxUsers
			o.Direct = a.Settings.Direct

			if o.Account != "" && secretsDecision != "" {
				return clierr.Usagef("--known-secrets can't be used with --account, which suspends and revokes no users")
			}
			if o.PruneQueues && !o.Prune {
				return clierr.Usagef("--prune-queues needs --prune")
			}
			if i := slices.IndexFunc(files, isStrayNumber); i >= 0 && o.Prune { // as in "--prune 5", where 5 is parsed as a file name
				return clierr.Usagef("there is no file %s. If you meant this number as the value of --prune, use an equals sign: --prune=%s",
					files[i], files[i])
			}

			// Tell package accessapply how to print secrets, notes and commands.
			o.ShowTokens = secretsOut == "-"
			o.HostRetry = fleetRetry // how long the join command that is printed for hosts keeps retrying

			// After a step that takes access from a user, warn of what still works: webhooks whose secret they know,
			// other credentials that they have seen (Left), and accounts in which things they set up keep running
			// (LeftIn). The plan has already shown the step's other consequences.
			secrets := appliedSecrets{decision: secretsDecision}
			o.PrintExposedHooks = func(c bus.Change) {
				secrets.note(c)
				cmdutil.PrintExposedHooks(a, c)
				if all := c.Consequences; all != nil {
					c.Consequences = &bus.Consequences{Left: all.Left, LeftIn: all.LeftIn}
				}
				cmdutil.PrintConsequences(a, c)
			}

			// Join prepares a function that turns an invite's token into a "unibusctl join" command, with the
			// fingerprint of the cluster's CA.
			o.Join = func(ctx context.Context) (func(string) string, error) {
				pin, err := cmdutil.CAPin(ctx, a)
				return func(token string) string { return cmdutil.FormatJoinCommand(a, token, pin) }, err
			}

			// Read the access files.
			accessFile, err := cmdutil.ReadAccessFiles(a, files)
			if err != nil && slices.ContainsFunc(files, isClusterFile) {
				return cmdutil.SuggestInstead(err, "'apply' reads an access file of users and rooms; to apply nodes.env or nats.conf, use "+
					"'cluster apply'", cmdutil.ApplyHint(a))
			}
			if err != nil {
				return err
			}

			// Open the file for new secrets, if this run can create any.
			if makesChanges := a.Yes && !o.Check; makesChanges && secretsOut != "" && !o.ShowTokens {
				out, err := openSecretsFile(secretsOut)
				if err != nil {
					return err
				}
				defer out.Close() //nolint:errcheck // each write is synchronous
				o.Secrets = out
				o.SecretsName = secretsOut
			}

			// Connect to the cluster, and give package accessapply the parts of the API that it needs.
			b, err := connectAccessFile(c.Context, a, &o)
			if err != nil {
				return err
			}
			defer b.Close()
			o.ReadStreams = func(ctx context.Context, account bus.AppAccountInfo, hasAllNodes bool, subjects ...string) grantcheck.Streams {
				return readStreams(ctx, a, b, account, hasAllNodes, subjects...)
			}
			o.AfterWrite = func(ctx context.Context) string {
				if o.Account != "" { // an owner may not ask about the nodes
					return ""
				}
				return cmdutil.ReplicaStatusLine(ctx, b)
			}

			a.PrintHeading()
			err = accessapply.Apply(c.Context, &a.Console, b, accessFile, o)
			return secrets.settle(c.Context, a, b, accessFile, o, err)
		},
	}
}

func isClusterFile(name string) bool {
	return filepath.Ext(name) == ".env" || filepath.Ext(name) == ".conf"
}

// isStrayNumber reports whether an argument is a number, and no file has that name.
func isStrayNumber(arg string) bool {
	_, err := strconv.ParseUint(arg, 10, 0)
	return err == nil && !localfile.Exists(arg)
}

// pruneFlag is the value of --prune and --prune=N.
type pruneFlag struct {
	enabled  bool
	maxUsers int
}

// Set reads the value of --prune=VALUE, which is a boolean or the number of users who may lose access. For --prune
// without a value, s is "true". "0" and "1" count as numbers, not as booleans.
func (p *pruneFlag) Set(s string) (err error) {
	if p.enabled, err = strconv.ParseBool(s); err == nil && s != "1" && s != "0" {
		return nil
	}
	p.enabled = true
	if p.maxUsers, err = strconv.Atoi(s); err != nil || p.maxUsers < 0 {
		return fmt.Errorf("%q is not a number of users: expected the maximum number of people who may lose access", s)
	}
	return nil
}

func (p *pruneFlag) String() string { return "" }

// IsBoolFlag tells the parser that --prune needs no value.
func (p *pruneFlag) IsBoolFlag() bool { return true }

// openSecretsFile opens the file for --secrets-out, and rejects it if other users have access to it. It appends,
// because a run that continues an interrupted one must keep the secrets that are already in the file.
func openSecretsFile(name string) (*os.File, error) {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND|os.O_SYNC, 0o600)
	if err != nil {
		return nil, bus.E(bus.Invalid, "nothing was changed: %w", err)
	}
	if info, err := file.Stat(); err != nil || (info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0) {
		_ = file.Close() // nothing is written
		return nil, bus.E(bus.Invalid, "nothing was changed: other users may read %s, so it isn't safe to write secrets to that file",
			name).WithHint("chmod 600 %s", name)
	}
	return file, nil
}

// queuesOf returns the interface through which b reads and changes work queues. It returns nil for --direct, because
// the operator's key has no access to the consumers of rooms.
func queuesOf(b cmdutil.Backend) accessplan.Queues {
	queues, _ := b.(accessplan.Queues)
	return queues
}

// ssoAdminOf returns the interface through which b reads and changes the single sign-on settings.
func ssoAdminOf(b cmdutil.Backend) admin.Accounts {
	if d, ok := b.(*cmdutil.DirectBackend); ok {
		return admin.LiveAccounts{Live: d.Live}
	}
	api, _ := b.(*client.Client) // the only other kind of backend
	return api
}

// connectAccessFile opens the backend for applying or exporting an access file, and puts the parts of its API into o.
func connectAccessFile(ctx context.Context, a *cmdutil.App, o *accessapply.ApplyOptions) (cmdutil.Backend, error) {
	if o.Account != "" && a.Settings.Direct {
		return nil, clierr.Usagef("--account can't be used with --direct")
	}
	b, err := a.OpenBackend(ctx)
	if err != nil {
		return nil, err
	}

	o.Accounts = ssoAdminOf(b) // reads and changes the single sign-on settings
	o.Grants = b
	o.Workloads = b
	o.Invites = b
	o.Users = b
	o.Queues = queuesOf(b)

	switch api, isAPI := b.(*client.Client); {
	case !isAPI:
	case o.Account != "": // an owner may not send batches
		o.AccountAPI = api
		o.Services = api
	default:
		api.EnableBatching()
	}
	return b, nil
}
