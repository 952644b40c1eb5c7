package migratecmd

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/join"
)

// MigrateCommand returns the "migrate" command and its subcommands.
func MigrateCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "migrate", Usage: "move a plain NATS installation to unibus",
		Description: "Turns your existing NATS accounts into unibus application accounts, with their users, permissions and\n" +
			"streams. The old cluster isn't changed.\n\n" +
			"Start with `unibusctl migrate plan`. For all the steps, see `unibusctl help moving-an-application`.\n\n" +
			"   unibusctl migrate plan nats-server.conf --from nats://sys:PASSWORD@old:4222",
		Subcommands: []*cli.Command{
			migratePlanCommand(a),
			migrateTokensCommand(a),
			migrateCopyCommand(a),
			migrateCheckCommand(a),
		},
	}
}

// oldClusterFlags holds the flags that specify logins to the old cluster. Each login is for one of its accounts.
type oldClusterFlags struct {
	from  cmdutil.WholeValues
	creds string
	ca    string
}

func (o *oldClusterFlags) flags() []cli.Flag {
	return []cli.Flag{
		&wholeValuesFlag{cli.GenericFlag{
			Name: "from", Usage: "`LOGIN` for the old cluster: a URL that includes a password or token, or a nats CLI context name", Value: &o.from,
		}},
		&cli.StringFlag{Name: "from-creds", TakesFile: true, Usage: "creds `FILE` or nkey seed for --from", Destination: &o.creds},
		&cli.StringFlag{Name: "from-ca", TakesFile: true, Usage: "CA certificate `FILE` for the old cluster", Destination: &o.ca},
	}
}

// logins returns one login for each --from.
func (o *oldClusterFlags) logins(a *cmdutil.App) (logins []oldcluster.Login, err error) {
	if len(o.from) == 0 && o.creds+o.ca != "" { // either flag is set
		return nil, clierr.Usagef("--from-creds and --from-ca need --from, which specifies the old cluster to connect to")
	}

	contexts, _ := join.ContextDir(a.Getenv) // without a home directory there are no contexts, but a URL still works
	for _, from := range o.from {
		login, err := oldcluster.Source{From: from, Creds: o.creds, CA: o.ca}.Resolve(contexts)
		if err != nil {
			return nil, err
		}
		logins = append(logins, login)
	}
	return logins, nil
}

// login returns the login for a command that needs exactly one --from.
func (o *oldClusterFlags) login(a *cmdutil.App) (oldcluster.Login, error) {
	if len(o.from) != 1 {
		return oldcluster.Login{}, clierr.Usagef("this command needs one --from flag, set to a URL or nats CLI context that logs in " +
			"to the account in the old cluster")
	}
	logins, err := o.logins(a)
	if err != nil {
		return oldcluster.Login{}, err
	}
	return logins[0], nil
}

// wholeValuesFlag is a flag that can be repeated. A cli.StringSliceFlag would split a list of servers, or a password,
// at its commas.
type wholeValuesFlag struct{ cli.GenericFlag }

func (*wholeValuesFlag) IsSliceFlag() bool { return true }
