package accesscmd

import (
	"context"
	"fmt"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/consequence"
	"unibus.internal/cli/unibusctl/internal/term"
)

// userSecretsTimeout allows for one request for each user who has left.
const userSecretsTimeout = 5 * time.Minute

// userSecretsCommand returns the "user secrets" command.
func userSecretsCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "secrets", Usage: "list working secrets known to people who have left",
		Description: "Lists the application keys, tokens, webhook secrets and invites that still work, and that a revoked, suspended or " +
			"expired user created or saw. It also lists the workload logins and issuers that they set up. It prints no secret itself. " +
			"You must be an admin or auditor.\n\n" +
			"For the steps that replace someone's secrets without an outage, run `unibusctl user revoke USER --dry-run`.\n\n" +
			"   unibusctl user secrets",
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, userSecretsTimeout, func(ctx context.Context, b cmdutil.Backend) error {
				if err := requireAdminOrAuditor(ctx, a, b); err != nil {
					return err
				}
				departed, err := consequence.FindDepartedUsers(ctx, b, cmdutil.ClusterNow(a))
				if err != nil {
					return err
				}
				return printUserSecrets(a, departed)
			})
		},
	}
}

// printUserSecrets prints a row for each secret that a departed user knows, followed by what to do about them.
func printUserSecrets(a *cmdutil.App, departed []consequence.DepartedUser) error {
	var rows []table.Row
	for _, d := range departed {
		rows = append(rows, secretRows(a, d)...)
	}
	header := table.Row{"known to", "status", "kind", "secret"}
	err := term.PrintRows(&a.Console, map[string]any{"departed": departed}, rows, header, func(r table.Row) table.Row { return r })
	if err != nil || a.JSON {
		return err
	}

	if len(rows) == 0 {
		a.Infof("unibus knows of no working secret that a revoked, suspended or expired user created or saw.")
	} else {
		a.Infof("For the steps to replace them, run: unibusctl user revoke USER --dry-run")
	}
	for _, d := range departed {
		for _, note := range consequence.DescribeUnmarkedUsers(string(d.User.Handle), d.Left.UnmarkedUsers) {
			a.Infof("%s", note)
		}
	}
	return nil
}

func secretRows(a *cmdutil.App, d consequence.DepartedUser) (rows []table.Row) {
	add := func(kind, format string, args ...any) {
		rows = append(rows, table.Row{d.User.Handle, effectiveStatus(a, d.User), kind, fmt.Sprintf(format, args...)})
	}

	for _, t := range d.Left.Tokens {
		add("token", "%s of %s", t.ID, t.Handle)
	}
	for _, u := range d.Left.Keys {
		add("key", "%s", u.Handle)
	}
	for _, h := range d.Left.Hooks {
		add("hook", "%s of room %s", h.Name, h.Room)
	}
	for _, i := range d.Left.Invites {
		add("invite", "%s", i.ID)
	}
	for _, w := range d.Left.Workloads {
		add("workload", "%s of %s", w.Name, w.Handle)
	}
	for _, name := range d.Left.Issuers {
		add("issuer", "%s", name)
	}
	return rows
}
