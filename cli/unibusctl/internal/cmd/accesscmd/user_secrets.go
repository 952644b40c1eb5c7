package accesscmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
)

// userSecretsCommand returns the "user secrets" command.
func userSecretsCommand(a *cmdutil.App) *cli.Command {
	var user string
	var end, keep bool
	return &cli.Command{
		Name: "secrets", ArgsUsage: "[USER]", Usage: "list, end or keep secrets known to people who have left",
		Description: "Lists the application keys, tokens, webhook secrets and invites that still work, and that a revoked, suspended or " +
			"expired user created or saw. It also lists the workload logins and issuers that they set up. It prints no secret itself. " +
			"You must be an admin or auditor.\n\n" +
			"With USER, it also shows which connections use that user's secrets, and how to replace each without an outage. " +
			"`unibusctl status` warns until you have replaced them all, or have used --end or --keep.\n\n" +
			"   unibusctl user secrets\n" +
			"   unibusctl user secrets alice\n" +
			"   unibusctl user secrets alice --keep",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "end", Usage: "end the secrets that USER knows, which stops the applications that use them", Destination: &end},
			&cli.BoolFlag{Name: "keep", Usage: "keep the secrets that USER knows, and stop warning about them", Destination: &keep},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			switch {
			case end && keep:
				return clierr.Usagef("--end and --keep can't be combined")
			case (end || keep) && user == "":
				return clierr.MissingError("USER")
			case keep:
				return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) { return offboard.Keep(ctx, b, user) })
			case end:
				return runEndSecrets(c.Context, a, user)
			}
			return runUserSecrets(c.Context, a, user)
		},
	}
}

// readDeparted returns the users who have left and may know a working credential, or at most user if that isn't empty.
func readDeparted(ctx context.Context, a *cmdutil.App, user string) (departed []bus.DepartedUser, err error) {
	err = a.WithBackend(ctx, cmdutil.DepartedTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		if err := requireAdminOrAuditor(ctx, a, b); err != nil {
			return err
		}
		departed, err = offboard.FindDeparted(ctx, b, user, cmdutil.ClusterNow(a))
		return err
	})

	if err == nil && user != "" && len(departed) == 0 {
		return nil, bus.E(bus.Conflict, "%s isn't revoked, suspended or expired", user).
			WithHint("to see which secrets they know: unibusctl user revoke %s --dry-run", user)
	}
	return departed, err
}

// runUserSecrets lists the secrets of all users who have left, or those of user with their connections and replacement.
func runUserSecrets(ctx context.Context, a *cmdutil.App, user string) error {
	departed, err := readDeparted(ctx, a, user)
	if err != nil {
		return err
	}
	if err := printUserSecrets(a, departed); err != nil || a.JSON {
		return err
	}
	if user == "" {
		adviseOnDeparted(a, departed)
		return nil
	}

	left := departed[0].Left
	cmdutil.PrintNotes(a, bus.Consequences{Left: left})
	if record.CountSecrets(left) == 0 {
		a.Infof("unibus knows of no working secret that %s created or saw.", user)
		return nil
	}
	cmdutil.PrintSecretsInUse(ctx, a, left)
	a.Infof("To end them now: %s", bus.Command("unibusctl user secrets %s --end", user))
	if record.CountSecrets(departed[0].Undecided) > 0 {
		a.Infof("To accept that %s can still use them: %s", user, bus.Command("unibusctl user secrets %s --keep", user))
	}
	return nil
}

// runEndSecrets asks for confirmation, and ends the secrets that user knows, including those that were kept.
func runEndSecrets(ctx context.Context, a *cmdutil.App, user string) error {
	departed, err := readDeparted(ctx, a, user)
	if err != nil {
		return err
	}
	if record.CountSecrets(departed[0].Left) == 0 {
		return a.PrintResult(map[string]any{"departed": departed}, "%s knows no working secret", user)
	}

	if !a.Yes && a.CanConfirm() {
		cmdutil.PrintSecretsInUse(ctx, a, departed[0].Left)
	}
	if err := a.Confirm(fmt.Sprintf("end the secrets that %s knows permanently?", user)); err != nil {
		return err
	}

	b, err := a.OpenBackend(ctx)
	if err != nil {
		return err
	}
	defer b.Close()
	ended, err := cmdutil.DecideSecrets(ctx, a, b, user, cmdutil.EndSecrets, cmdutil.AllSecrets)
	cmdutil.PrintSecretChanges(a, ended.Changes)
	if err != nil {
		return err
	}
	return a.PrintResult(map[string]any{"departed": []bus.DepartedUser{*ended.After}}, "%s knows no working secret", user)
}

// printUserSecrets prints a row for each credential that a departed user knows.
func printUserSecrets(a *cmdutil.App, departed []bus.DepartedUser) error {
	var rows []table.Row
	for _, d := range departed {
		undecided := map[credentialName]bool{}
		for _, name := range nameCredentials(d.Undecided) {
			undecided[name] = true
		}

		secretCount := record.CountSecrets(d.Left)
		for i, name := range nameCredentials(d.Left) {
			decision := "kept"
			if undecided[name] {
				decision = "undecided"
			} else if i >= secretCount {
				decision = "review"
			}
			rows = append(rows, table.Row{d.User.Handle, effectiveStatus(a, d.User), name.kind, name.text, decision})
		}
	}

	header := table.Row{"known to", "status", "kind", "secret", "decision"}
	return term.PrintRows(&a.Console, map[string]any{"departed": departed}, rows, header, func(r table.Row) table.Row { return r })
}

// adviseOnDeparted says what to do about the list of all users who have left.
func adviseOnDeparted(a *cmdutil.App, departed []bus.DepartedUser) {
	if slices.ContainsFunc(departed, func(d bus.DepartedUser) bool { return len(nameCredentials(d.Left)) > 0 }) {
		a.Infof("To replace, end or keep someone's secrets, run: unibusctl user secrets USER")
	} else {
		a.Infof("unibus knows of no working secret that a revoked, suspended or expired user created or saw.")
	}

	for _, d := range departed {
		for _, note := range consequence.DescribeUnmarkedUsers(string(d.User.Handle), d.Left.UnmarkedUsers) {
			a.Infof("%s", note)
		}
	}
}

type credentialName struct{ kind, text string }

// nameCredentials identifies each credential in c. Those with a secret come first.
func nameCredentials(c bus.Credentials) (names []credentialName) {
	add := func(kind, format string, args ...any) {
		names = append(names, credentialName{kind, fmt.Sprintf(format, args...)})
	}

	for _, t := range c.Tokens {
		add("token", "%s of %s", t.ID, t.Handle)
	}
	for _, u := range c.Keys {
		add("key", "%s", u.Handle)
	}
	for _, h := range c.Hooks {
		add("hook", "%s of room %s", h.Name, h.Room)
	}
	for _, i := range c.Invites {
		add("invite", "%s", i.ID)
	}
	for _, w := range c.Workloads {
		add("workload", "%s of %s", w.Name, w.Handle)
	}
	for _, name := range c.Issuers {
		add("issuer", "%s", name)
	}
	return names
}
