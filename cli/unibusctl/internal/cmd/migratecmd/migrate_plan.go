package migratecmd

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/data/migrate/plan"
	"unibus.internal/internal/wording"
)

type migratePlanOptions struct {
	files   []string
	old     oldClusterFlags
	renames cmdutil.WholeValues
	merges  []bus.AppAccount
	out     string
	force   bool
}

func migratePlanCommand(a *cmdutil.App) *cli.Command {
	var o migratePlanOptions
	return &cli.Command{
		Name: "plan", ArgsUsage: "FILE...", Usage: "plan a migration from an existing NATS configuration",
		Description: "Shows what can be migrated to unibus and what can't. FILE can be a nats-server.conf (at most 8 MiB with\n" +
			"its includes), a JWT, a creds file or an nsc directory. You don't need a unibus cluster or your users'\n" +
			"passwords, and nothing is changed. To write the files for the next steps, add --out.\n\n" +
			"To base the account limits on actual usage, connect to the old cluster with --from. Give --from a login for the system " +
			"account, or repeat --from with one login for each account.\n\n" +
			"   unibusctl migrate plan nats-server.conf --from nats://sys:PASSWORD@old:4222 --out move\n" +
			"   unibusctl migrate plan ~/.local/share/nats/nsc/stores/acme --from old-sys",
		Flags: append(o.old.flags(),
			&cli.StringFlag{Name: "out", Usage: "write accounts.env, access.yaml and nats.conf into `DIR`", Destination: &o.out},
			&cli.BoolFlag{Name: "force", Usage: "replace the files of an earlier plan", Destination: &o.force},
			&wholeValuesFlag{cli.GenericFlag{
				Name: "rename", Value: &o.renames, Usage: "rename an account or user, as `OLD=NEW`; OLD can also be a public key or ACCOUNT/USER",
			}},
			&cli.StringSliceFlag{
				Name: "merge", Usage: "share the unibus account `NAME`, and its data, with those who already use it (repeat)",
				Action: cmdutil.ParseIntoList(&o.merges, bus.ParseAppAccount),
			},
		),
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&o.files, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			if o.out == "" && (o.force || c.IsSet("out")) {
				return clierr.Usagef("specify a directory for the generated files: --out DIR")
			}
			return runMigratePlan(c.Context, a, o)
		},
	}
}

// runMigratePlan makes a migration plan, writes its files if --out is set, and prints the plan and the next steps.
func runMigratePlan(ctx context.Context, a *cmdutil.App, o migratePlanOptions) error {
	p, err := makePlanUntilInterrupt(ctx, a, o)
	if err != nil {
		return err
	}

	written := []string{}
	if o.out != "" {
		if written, err = p.Write(o.out, o.force); err != nil {
			return err
		}
	}

	if a.JSON {
		return a.Print(map[string]any{"plan": p, "files": written}, nil)
	}
	if err := p.Print(&a.Console); err != nil {
		return err
	}
	printMigrationSteps(a, p, o.out, written)
	return nil
}

// makePlanUntilInterrupt makes the plan in a goroutine, and abandons it if ctx is canceled, because the nats-server
// configuration parser can't be stopped. That is safe, because making a plan writes no files.
func makePlanUntilInterrupt(ctx context.Context, a *cmdutil.App, o migratePlanOptions) (*plan.Plan, error) {
	var p *plan.Plan
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		p, err = makeMigrationPlan(ctx, a, o)
	}()

	select {
	case <-done:
		return p, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// makeMigrationPlan reads the old configuration files, and the streams and connections that each --from login can see,
// and plans their migration.
func makeMigrationPlan(ctx context.Context, a *cmdutil.App, o migratePlanOptions) (*plan.Plan, error) {
	options := plan.Options{Names: map[string]string{}, Merges: o.merges, Dir: o.out}
	for _, rename := range o.renames {
		oldName, newName, found := strings.CutLast(rename, "=") // the last one, because a certificate user's name also contains "="
		if !found || oldName == "" || newName == "" {
			return nil, clierr.Usagef("--rename must have the form OLD=NEW, but got %s", wording.Quote(rename))
		}
		options.Names[oldName] = newName
	}

	logins, err := o.old.logins(a)
	if err != nil {
		return nil, err
	}
	old, err := oldconf.Read(a.Now(), o.files...)
	if err != nil {
		return nil, err
	}

	for _, login := range logins {
		usage, err := login.ReadUsage(ctx)
		if err != nil {
			return nil, err
		}
		options.Usage = append(options.Usage, usage)
	}
	return plan.Make(old, options)
}

// printMigrationSteps lists the files that were written to dir, and the commands that apply them. dir is "" if --out
// wasn't given.
func printMigrationSteps(a *cmdutil.App, p *plan.Plan, dir string, written []string) {
	if dir == "" {
		a.Infof("Nothing was changed. To write the files, add --out DIR.")
		return
	}

	a.Infof("Wrote %s.", strings.Join(written, ", "))
	if len(p.ServerSettings) > 0 {
		a.Infof("First add the settings in %s to your cluster's nats.conf. See: unibusctl help maintenance", filepath.Join(dir, plan.ServerFile))
	}

	accessPath := filepath.Join(dir, plan.AccessFile)
	a.Infof("Next: %s", bus.Command("unibusctl account import %s", filepath.Join(dir, plan.AccountsFile)))
	a.Infof("Next: %s", bus.Command("unibusctl apply %s --yes", accessPath))
	a.Infof("Next: %s", bus.Command("unibusctl migrate tokens %s --out tokens", accessPath))
}
