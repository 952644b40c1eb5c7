package migratecmd

import (
	"cmp"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/importer"
	"unibus.internal/cli/unibusctl/internal/term"
)

func ImportCommand(a *cmdutil.App) *cli.Command {
	var o importer.Options
	var dryRun bool
	return &cli.Command{
		Name: "import", Usage: "import users, rooms and members from another system", ArgsUsage: "FILE",
		Description: "FILE has one JSON object a line, with all of these fields and no other; - is standard input. Recipes in\n" +
			"unibusctl help database-import write it with sqlite3, nats and jq:\n\n" +
			"   {\"kind\":\"user\",\"sign_pub\":KEY,\"handle\":NAME,\"role\":\"member|admin\",\n" +
			"    \"status\":\"active|suspended|revoked\",\"expires_at\":TIME or null}\n" +
			"   {\"kind\":\"room\",\"room\":ID,\"creator\":KEY,\"status\":\"active|archived\",\n" +
			"    \"durable\":BOOL,\"encrypted\":BOOL,\"description\":TEXT}\n" +
			"   {\"kind\":\"member\",\"room\":ID,\"sign_pub\":KEY,\"role\":\"reader|writer|owner\",\n" +
			"    \"status\":\"present|removed\"}\n\n" +
			"A room may also have \"restrict_queues\":BOOL.\n\n" +
			"Without --yes it only reports which records it would create, which exist already, and which are in\n" +
			"conflict. Users, rooms and memberships that have ended here are not restored, and only users named\n" +
			"by --admins become admins. After an interruption, repeat the command to continue.\n\n" +
			"   unibusctl --direct import old.ndjson --expect users=41,rooms=12,members=63\n" +
			"   unibusctl --direct import old.ndjson --expect users=41,rooms=12,members=63 --admins alice --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:   "expect",
				Usage:  "`COUNTS` of the other system, users=41,rooms=12,members=63: another file is refused",
				Action: cmdutil.ParseInto(&o.Expect, parseCounts),
			},
			&cli.StringSliceFlag{
				Name: "admins", Usage: "`USER` who is an admin there and may be one here (repeat)",
				Action: cmdutil.ParseIntoList(&o.Admins, cmdutil.ParseString),
			},
			&cli.BoolFlag{
				Name: "partial", Usage: "with --yes: write the rest, although some documents are in conflict",
				Destination: &o.Partial,
			},
			term.DryRunFlag(&dryRun),
		},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&o.File)),
		Action: func(c *cli.Context) error {
			o.Write = a.Yes && !dryRun
			o.Timeout = cmp.Or(a.Timeout, term.ChangeTimeout)
			docs, err := importer.Read(&a.Console, o)
			if err != nil && filepath.Ext(o.File) == ".conf" {
				return cmdutil.SuggestInstead(err, "import is for users and rooms, and migrate for a configuration of nats-server",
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
			return importer.Run(c.Context, &a.Console, d.Live, docs, o)
		},
	}
}

func parseCounts(s string) (importer.Counts, error) {
	counts, err := importer.ParseCounts(s)
	if err != nil {
		err = term.Usagef("--expect: %v", err)
	}
	return counts, err
}
