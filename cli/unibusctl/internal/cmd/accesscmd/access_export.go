package accesscmd

import (
	"context"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessapply"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// AccessCommand returns the "access" command.
func AccessCommand(a *cmdutil.App) *cli.Command {
	var account bus.AppAccount
	return &cli.Command{
		Name: "access", Usage: "export users, rooms and permissions as a file",
		Subcommands: []*cli.Command{{
			Name: "export", Usage: "print the current users, rooms and permissions as YAML",
			Description: "Prints an access file that you can keep in version control, edit, and pass to `unibusctl apply`.\n\n" +
				"The file omits the users, invites and grants that the owners of application accounts control. To export those of one " +
				"account instead, as its owners can, add --account.\n\n" +
				"   unibusctl access export > access.yaml\n   unibusctl access export --account shop > shop.yaml",
			Flags: []cli.Flag{&cli.StringFlag{
				Name: "account", Usage: "export only what the owners of the application account `ACCOUNT` control",
				Action: cmdutil.ParseInto(&account, bus.ParseAppAccount),
			}},
			Action: func(c *cli.Context) error { return runAccessExport(c.Context, a, account) },
		}, {
			Name: "schema", Usage: "print the JSON Schema for access files",
			Description: "The schema lets your editor validate and complete the access files that `unibusctl apply` reads. If your editor " +
				"uses the YAML language server, save the schema and start your access file with this line:\n\n" +
				"# yaml-language-server: $schema=access.schema.json\n\n" +
				"   unibusctl access schema > access.schema.json",
			Action: func(*cli.Context) error { return a.Out.WriteDocument(accessfile.Schema()) },
		}},
	}
}

// runAccessExport prints the cluster's users, rooms and permissions as an access file, or only those of account if that
// is set. If the cluster fails to report some queues, it prints the file without them and then returns an error.
func runAccessExport(ctx context.Context, a *cmdutil.App, account bus.AppAccount) error {
	o := accessapply.ApplyOptions{Account: account}
	b, err := connectAccessFile(ctx, a, &o)
	if err != nil {
		return err
	}
	defer b.Close()

	ctx, cancel := a.WithTimeout(ctx, accessapply.StateTimeout)
	defer cancel()
	state, err := accessapply.ReadForExport(ctx, b, o, a.Now())
	if err != nil {
		return err
	}

	warnOfOmittedQueues(a, state)
	if err := printExport(a, state); err != nil {
		return err
	}
	_, failure := state.DescribeUnreadQueues()
	return failure
}

// warnOfOmittedQueues tells the user about the work queues that an export leaves out: those that couldn't be read, and
// those with custom settings.
func warnOfOmittedQueues(a *cmdutil.App, s accessplan.State) {
	if note, failure := s.DescribeUnreadQueues(); note != "" && failure == nil { // a failure isn't printed here, because the caller returns it as its error
		a.Infof("WARNING: the export is incomplete: the file lacks queues that may exist in the cluster, because %s", note)
	}
	for _, r := range s.Rooms {
		for _, q := range s.Queues[r.Room] {
			if q.Custom {
				a.Infof("queue %s of room %s is not in the file, because another NATS client gave it settings that can't be exported, such "+
					"as a backoff", q.Name, r.Room)
			}
		}
	}
}

// noteOmittedUsers says whose access the exported file f leaves to single sign-on, the owners or the admins.
func noteOmittedUsers(a *cmdutil.App, s accessplan.State, f accessfile.File) {
	if s.Account != "" {
		if usernames := s.UsersManagedByAdmins(); len(usernames) > 0 {
			a.Infof("the export omits the owners, and the users whose access comes from an admin or a group: %s", accessplan.FormatNameList(usernames))
		}
		return
	}

	if slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool { return u.Kind().UsesSSO() && u.Status != bus.Revoked }) {
		a.Infof("the export omits users who sign in by SSO, including any roles and grants given to them manually. Backups do include them")
	}
	if owned := s.DescribeOwned(f); owned != "" {
		a.Infof("the export omits what account owners control: %s. To export that, add --account ACCOUNT", owned)
	}
}

// printExport prints s as an access file, in YAML or JSON, after warning about what the file can't express.
func printExport(a *cmdutil.App, s accessplan.State) error {
	f := accessplan.Export(s)
	for _, warning := range s.UnstatedGrants(f) {
		a.WarnAlways("%s", warning)
	}
	noteOmittedUsers(a, s, f)

	if a.JSON {
		return a.Print(f, nil)
	}
	text, err := f.Bytes()
	if err != nil {
		return err
	}
	return a.Out.WriteDocument(text)
}
