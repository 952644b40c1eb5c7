package migratecmd

import (
	"cmp"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/importer"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ImportCommand returns the "import" command, which loads users, rooms and memberships from a file.
func ImportCommand(a *cmdutil.App) *cli.Command {
	var o importer.Options
	var dryRun bool
	var secrets string
	return &cli.Command{
		Name: "import", Usage: "import users, rooms and members from another system", ArgsUsage: "FILE",
		Description: "Creates users, rooms and memberships from FILE, or from stdin if FILE is -. You must use --direct, which\n" +
			"logs in with the operator key (ops.nk). To export the records from another system with sqlite3, nats and\n" +
			"jq, see `unibusctl help database-import`.\n\n" +
			"Each line must be a JSON object with exactly the fields of one of these forms:\n\n" +
			"   {\"kind\":\"user\",\"sign_pub\":KEY,\"handle\":NAME,\"role\":\"member|admin\",\n" +
			"    \"status\":\"active|suspended|revoked\",\"expires_at\":TIME or null}\n" +
			"   {\"kind\":\"room\",\"room\":ID,\"creator\":KEY,\"status\":\"active|archived\",\n" +
			"    \"durable\":BOOL,\"encrypted\":BOOL,\"description\":TEXT}\n" +
			"   {\"kind\":\"member\",\"room\":ID,\"sign_pub\":KEY,\"role\":\"reader|writer|owner\",\n" +
			"    \"status\":\"present|removed\"}\n\n" +
			"A room may also have \"restrict_queues\":BOOL.\n\n" +
			"Without --yes, the command only reports which records are new, already exist or conflict. It never brings\n" +
			"back revoked users, archived rooms or removed members. Only the users that you list in --admins become\n" +
			"admins. If the import is interrupted, run it again to continue.\n\n" +
			"   unibusctl --direct import old.ndjson --expect users=41,rooms=12,members=63\n" +
			"   unibusctl --direct import old.ndjson --expect users=41,rooms=12,members=63 --admins alice --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:   "expect",
				Usage:  "reject the file unless it has these record `COUNTS`, such as users=41,rooms=12,members=63",
				Action: cmdutil.ParseInto(&o.Expect, parseCounts),
			},
			&cli.StringSliceFlag{
				Name: "admins", Usage: "let `USER`, an admin in the old system, become an admin in unibus (repeat)",
				Action: cmdutil.ParseIntoList(&o.Admins, cmdutil.ParseString),
			},
			&cli.BoolFlag{
				Name: "partial", Usage: "with --yes: skip conflicting records and import the rest",
				Destination: &o.Partial,
			},
			cmdutil.SecretsFlag(&secrets),
			term.DryRunFlag(&dryRun),
		},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&o.File)),
		Action: func(c *cli.Context) error {
			o.Write = a.Yes && !dryRun
			o.Timeout = cmp.Or(a.Timeout, dialog.ChangeTimeout)

			docs, err := importer.Read(&a.Console, o)
			if err != nil && filepath.Ext(o.File) == ".conf" {
				return cmdutil.SuggestInstead(err, "the import command only loads users and rooms. To convert a nats-server "+
					"configuration, use the migrate command",
					bus.Command("unibusctl migrate plan %s", o.File))
			}
			if err != nil {
				return err
			}

			d, err := a.OpenDirect(c.Context)
			if err != nil {
				return err
			}
			defer d.Close()
			if err := importer.Run(c.Context, &a.Console, d.Live, docs, o); err != nil || !o.Write {
				return err
			}
			return cmdutil.SettleDeparted(c.Context, a, d, secrets, docs.Revokes)
		},
	}
}

func parseCounts(s string) (importer.Counts, error) {
	counts, err := importer.ParseCounts(s)
	if err != nil {
		err = clierr.Usagef("--expect: %v", err)
	}
	return counts, err
}
