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
	"unibus.internal/bus/admin"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/access"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

func ApplyCommand(a *cmdutil.App) *cli.Command {
	var files []string
	var secretsOut string
	var o access.ApplyOptions
	var p pruneFlag
	return &cli.Command{
		Name: "apply", ArgsUsage: "FILE...", Usage: "make users and rooms match a file",
		Description: "Shows the changes, and makes them with --yes. Those that take access away come first. After an\n" +
			"interruption, repeat the command to continue. What the file does not name is listed, and stays\n" +
			"unless you add --prune. access export writes such a file. Several files count as one.\n\n" +
			"   unibusctl apply access.yaml\n   unibusctl apply access.yaml --yes\n   unibusctl apply access/*.yaml --check --prune --strict",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "check", Usage: "change nothing; exit code 1 if the state differs from the file", Destination: &o.Check},
			&cli.BoolFlag{
				Name: "skip-issuer-check", Usage: "do not ask a new identity provider whether issuer is right", Destination: &o.SkipIssuerCheck,
			},
			&cli.GenericFlag{
				Name: "prune", Value: &p,
				Usage: "suspend users, and remove members, hooks, queues, invites, workload logins and issuers that the file does not name; if more than a tenth of the people would lose all access, allow it with =`N`, their number",
			},
			&cli.BoolFlag{
				Name: "strict", Destination: &o.Strict,
				Usage: "refuse a file that omits a room, an account with grants or single sign-on; count the loss of a last room for the limit of --prune",
			},
			&cli.BoolFlag{Name: "prune-queues", Usage: "with --prune: also delete queues that have unfinished jobs", Destination: &o.PruneQueues},
			&cli.BoolFlag{
				Name: "prune-invites", Destination: &o.PruneInvites,
				Usage: "also withdraw reusable invites that have hosts, if --prune or a changed entry calls for it",
			},
			&cli.StringFlag{
				Name: "secrets-out", Destination: &secretsOut,
				Usage: "append new secrets to `FILE` instead of printing them; - prints them, also the tokens of reusable invites",
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&files, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			o.Prune = p.enabled
			o.MaxLosingAccess = p.maxUsers
			o.Direct = a.Settings.Direct
			if o.PruneQueues && !o.Prune {
				return term.Usagef("--prune-queues needs --prune")
			}
			if i := slices.IndexFunc(files, isStrayNumber); i >= 0 && o.Prune {
				return term.Usagef("there is no file %s: a limit is written as --prune=%s", files[i], files[i])
			}
			if c.IsSet("secrets-out") && secretsOut == "" { // an unset variable would put the secrets into the log
				return term.Usagef("--secrets-out needs a file, or -")
			}
			o.ShowTokens = secretsOut == "-"
			o.CompleteCommands = a.WithProfile
			o.HostRetry = fleetRetry
			o.PrintExposedHooks = func(c bus.Change) {
				cmdutil.PrintExposedHooks(a, c)
				if all := c.Consequences; all != nil { // the plan has already shown the other consequences
					c.Consequences = &bus.Consequences{Left: all.Left, LeftIn: all.LeftIn}
				}
				cmdutil.PrintConsequences(a, c)
			}
			o.Join = func(ctx context.Context) (func(string) string, error) {
				pin, err := cmdutil.CAPin(ctx, a)
				return func(token string) string { return cmdutil.FormatJoinCommand(a, token, pin) }, err
			}
			f, err := cmdutil.ReadAccessFiles(a, files)
			if err != nil && slices.ContainsFunc(files, isClusterFile) {
				return cmdutil.SuggestInstead(err, "apply is for users and rooms, and cluster apply for nodes.env and nats.conf", cmdutil.ApplyHint(a))
			}
			if err != nil {
				return err
			}
			if makesChanges := a.Yes && !o.Check; makesChanges && secretsOut != "" && !o.ShowTokens {
				out, err := openSecretsFile(secretsOut)
				if err != nil {
					return err
				}
				defer out.Close() //nolint:errcheck // each write is synchronous
				o.Secrets = out
				o.SecretsName = secretsOut
			}
			b, err := openBatchingBackend(c.Context, a)
			if err != nil {
				return err
			}
			defer b.Close()
			o.Accounts = ssoAdminOf(b)
			o.Grants = b
			o.Workloads = b
			o.Invites = b
			o.Queues = queuesOf(b)
			o.AfterWrite = func(ctx context.Context) string { return cmdutil.ReplicaStatusLine(ctx, b) }
			a.PrintHeading()
			return access.Apply(c.Context, &a.Console, b, f, o)
		},
	}
}

func isClusterFile(name string) bool {
	return filepath.Ext(name) == ".env" || filepath.Ext(name) == ".conf"
}

// isStrayNumber reports whether an argument is a number, and no file has that name.
func isStrayNumber(arg string) bool {
	_, err := strconv.ParseUint(arg, 10, 0)
	return err == nil && !term.Exists(arg)
}

// pruneFlag is the value of --prune and --prune=N.
type pruneFlag struct {
	enabled  bool
	maxUsers int
}

// Set reads the value after the equals sign. For --prune without a value, s is "true".
func (p *pruneFlag) Set(s string) (err error) {
	if p.enabled, err = strconv.ParseBool(s); err == nil && s != "1" && s != "0" {
		return nil
	}
	p.enabled = true
	if p.maxUsers, err = strconv.Atoi(s); err != nil || p.maxUsers < 0 {
		return fmt.Errorf("%q is not a number of people", s)
	}
	return nil
}

func (p *pruneFlag) String() string { return "" }

// IsBoolFlag tells the parser that --prune needs no value.
func (p *pruneFlag) IsBoolFlag() bool { return true }

// openSecretsFile opens the file of --secrets-out. It appends, because a run that continues an interrupted one must
// keep the secrets that are in the file.
func openSecretsFile(name string) (*os.File, error) {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND|os.O_SYNC, 0o600)
	if err != nil {
		return nil, bus.E(bus.Invalid, "nothing was changed: %w", err)
	}
	if info, err := file.Stat(); err != nil || (info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0) {
		_ = file.Close() // nothing is written
		return nil, bus.E(bus.Invalid, "nothing was changed: other users may read %s", name).WithHint("chmod 600 %s", name)
	}
	return file, nil
}

// queuesOf returns nil for --direct: the ops seed does not reach the consumers of rooms.
func queuesOf(b cmdutil.Backend) access.Queues {
	queues, _ := b.(access.Queues)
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

// openBatchingBackend opens the backend with request batching enabled, for commands that send many concurrent requests.
func openBatchingBackend(ctx context.Context, a *cmdutil.App) (cmdutil.Backend, error) {
	b, err := a.OpenBackend(ctx)
	if api, ok := b.(*client.Client); ok && err == nil {
		api.EnableBatching()
	}
	return b, err
}

func AccessCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "access", Usage: "export users, rooms and their rights as a file",
		Subcommands: []*cli.Command{{
			Name: "export", Usage: "print the current state as a file for apply",
			Description: "   unibusctl access export > access.yaml",
			Action:      func(c *cli.Context) error { return runAccessExport(c.Context, a) },
		}, {
			Name: "schema", Usage: "print the JSON Schema of that file, for editors",
			Description: "Editors with the YAML language server use it if the file begins with the line\n" +
				"# yaml-language-server: $schema=access.schema.json\n\n   unibusctl access schema > access.schema.json",
			Action: func(*cli.Context) error { return a.Out.WriteDocument(access.Schema()) },
		}},
	}
}

func runAccessExport(ctx context.Context, a *cmdutil.App) error {
	b, err := openBatchingBackend(ctx, a)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := a.WithTimeout(ctx, access.StateTimeout)
	defer cancel()
	s, err := access.ReadState(ctx, b, a.Now(), a.Settings.Direct, nil)
	if err != nil {
		return err
	}
	if err := s.ReadSSO(ctx, ssoAdminOf(b)); err != nil {
		return err
	}
	if err := s.ReadGrants(ctx, b); err != nil {
		return err
	}
	if err := s.ReadWorkloads(ctx, b); err != nil {
		return err
	}
	if err := s.ReadQueues(ctx, queuesOf(b)); err != nil {
		return err
	}
	warnOfOmittedQueues(a, s)
	if err := printExport(a, s); err != nil {
		return err
	}
	_, failure := s.DescribeUnreadQueues()
	return failure
}

func warnOfOmittedQueues(a *cmdutil.App, s access.State) {
	if note, failure := s.DescribeUnreadQueues(); note != "" && failure == nil {
		a.Infof("WARNING: the file lacks queues, because %s", note)
	}
	for _, r := range s.Rooms {
		for _, q := range s.Queues[r.Room] {
			if q.Custom {
				a.Infof("queue %s of room %s is not in the file: it has settings of another NATS client, such as a backoff", q.Name, r.Room)
			}
		}
	}
}

func printExport(a *cmdutil.App, s access.State) error {
	f := access.Export(s)
	for _, gap := range s.UnstatedGrants(f) {
		a.WarnAlways("%s", gap)
	}
	if slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool { return u.Kind().UsesSSO() && u.Status != bus.Revoked }) {
		a.Infof("users who sign in by SSO are not in the file, nor are roles and grants that somebody gave them; a backup has them")
	}
	if a.JSON {
		return a.Print(f, nil)
	}
	text, err := f.Bytes()
	if err != nil {
		return err
	}
	return a.Out.WriteDocument(text)
}
