package migratecmd

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/migrate/tokens"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

type migrateTokensOptions struct {
	files   []string
	out     string
	expires cmdutil.Deadline

	hasExpires bool
}

func migrateTokensCommand(a *cmdutil.App) *cli.Command {
	var o migrateTokensOptions
	return &cli.Command{
		Name: "tokens", ArgsUsage: "FILE...", Usage: "create login tokens for migrated applications",
		Description: "Creates the tokens that your migrated applications use to log in to unibus. FILE is the access.yaml\n" +
			"written by `unibusctl migrate plan`. Apply that file first with `unibusctl apply`.\n\n" +
			"Each machine user (an application's identity) with the generate_key setting in FILE gets a token, saved\n" +
			"in a file that only you can read. The command then shows the connection settings for each application.\n" +
			"Running it again only creates the missing tokens.\n\n" +
			"   unibusctl migrate tokens move/access.yaml --out tokens",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "out", Required: true, Usage: "write the tokens into `DIR`", Destination: &o.out},
			&cli.StringFlag{
				Name: "expires", Usage: "`TIME` or duration after which new tokens expire; default: never",
				Action: cmdutil.ParseInto(&o.expires, a.ParseDeadlineOrNever),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&o.files, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			o.hasExpires = c.IsSet("expires")
			return runMigrateTokens(c.Context, a, o)
		},
	}
}

// runMigrateTokens creates the missing login tokens for the machine users in the access files, and prints how each
// application logs in.
func runMigrateTokens(ctx context.Context, a *cmdutil.App, o migrateTokensOptions) error {
	f, err := cmdutil.ReadAccessFiles(a, o.files)
	if err != nil {
		return err
	}

	b, err := a.OpenBackend(ctx)
	if err != nil {
		return err
	}
	defer b.Close()

	options := tokens.Options{Dir: o.out, Timeout: cmp.Or(a.Timeout, dialog.ChangeTimeout)}
	if options.TTL, err = o.expires.Remaining(ctx, a, b); err != nil {
		return err
	}
	logins, err := tokens.Issue(ctx, b, f, options)
	if err != nil {
		return err
	}

	err = printProgramLogins(a, logins)
	printTokenExpiry(a, logins, o.hasExpires)
	return err
}

// printTokenExpiry says when the first token expires. If --expires was given (hasExpires), it also warns about the
// existing tokens, which that flag doesn't change.
func printTokenExpiry(a *cmdutil.App, logins []tokens.Login, hasExpires bool) {
	var earliest *time.Time
	var withOldTokens []string
	for _, l := range logins {
		if l.ExpiresAt != nil && (earliest == nil || l.ExpiresAt.Before(*earliest)) {
			earliest = l.ExpiresAt
		}
		if l.NKey == "" && !l.IsNew { // the user logs in with a token from an earlier run
			withOldTokens = append(withOldTokens, string(l.Handle))
		}
	}

	if earliest != nil {
		a.Infof("The first token expires at %s. To see all expiry dates: unibusctl token list", wording.FormatTime(earliest))
	}
	if hasExpires && len(withOldTokens) > 0 {
		a.WarnAlways("--expires applies only to new tokens. The existing tokens of these users keep the expiry that they had: %s", strings.Join(withOldTokens, ", "))
	}
}

// printProgramLogins prints the cluster's addresses and CA, a table of each application's key or token, and advice on
// using them.
func printProgramLogins(a *cmdutil.App, logins []tokens.Login) error {
	url := cmp.Or(a.Settings.NATSURL, "tls://HOST:4250 of each node")
	ca := a.Settings.CA
	if ca == "" || ca == protocol.SystemCA {
		ca = "that of the system"
	}
	if !a.JSON {
		if err := a.PrintText("Addresses: " + wording.OneLine(url) + "\nCA:        " + wording.OneLine(ca) + "\n\n"); err != nil {
			return err
		}
	}

	result := map[string]any{"nats_url": a.Settings.NATSURL, "ca": a.Settings.CA, "logins": logins}
	err := term.PrintRows(&a.Console, result, logins, table.Row{"program", "account", "logs in with"}, func(l tokens.Login) table.Row {
		switch {
		case l.NKey != "":
			return table.Row{l.Handle, l.Account, "its key " + l.NKey}
		case l.File == "": // the token already existed, so no file was written
			return table.Row{l.Handle, l.Account, "token " + l.TokenID + ", of an earlier run"}
		}
		return table.Row{l.Handle, l.Account, "the token in " + l.File}
	})

	if slices.ContainsFunc(logins, func(l tokens.Login) bool { return l.NKey != "" }) {
		a.Infof("An application that uses a creds file must include its public key in each server address, as KEY@HOST:PORT")
	}
	if slices.ContainsFunc(logins, func(l tokens.Login) bool { return l.NKey == "" && l.File == "" }) {
		a.Infof("If you have lost a token file from an earlier run, revoke that token and run this command again.")
	}
	if i := slices.IndexFunc(logins, func(l tokens.Login) bool { return l.File != "" }); i >= 0 {
		a.Infof("If an application can't use TLS or log in, give it its own proxy. For example: %s",
			bus.Command("unibusctl proxy --account %s --token-file %s --nats-url ADDRESSES --ca CA --replicas 3", logins[i].Account, logins[i].File))
	}
	return err
}
