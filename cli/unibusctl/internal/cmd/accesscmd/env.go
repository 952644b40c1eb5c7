package accesscmd

import (
	"path/filepath"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// EnvCommand returns the "env" command.
func EnvCommand(a *cmdutil.App) *cli.Command {
	var shell bool
	return &cli.Command{
		Name: "env", Usage: "show each setting and where its value comes from",
		Description: "Use this command to find out which cluster and key you are using. It shows the paths of secret files, never " +
			"their contents.\n\n" +
			"Settings are taken from these sources, highest priority first: flags, UNIBUS_ variables, your profile or " +
			"credential, NATS_ variables, defaults. With --profile NAME, variables for addresses and keys are ignored.\n\n" +
			"To configure a standard NATS client, use --shell. It prints the addresses, the CA, your key file, and your " +
			"inbox and JetStream API prefixes. With --json, the same settings are in the \"client\" field. See `unibusctl " +
			"help clients`.\n\n" +
			"   unibusctl env --json\n" +
			"   eval \"$(unibusctl env --shell)\"",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "shell", Usage: "print shell export commands for standard NATS clients", Destination: &shell},
		},
		Action: func(*cli.Context) error { return runEnv(a, shell) },
	}
}

// runEnv prints each setting and where it comes from. With shell, it prints export commands for a standard NATS client
// instead.
func runEnv(a *cmdutil.App, shell bool) error {
	if shell && a.JSON {
		return clierr.Usagef("set --shell or --json, not both")
	}

	cmdutil.WarnIfNATSVarsSet(a)
	if shell {
		return printClientVariables(a)
	}
	if a.IsBrief() {
		return showSettings(a, a.Settings.Origins)
	}

	out := map[string]any{"settings": a.Settings.Origins}
	if a.JSON { // ignore errors, because env must also work while the settings are incomplete
		if c, err := loadClientSettings(a); err == nil {
			out["client"] = c
		}
	}
	return term.PrintRows(&a.Console, out, a.Settings.Origins, table.Row{"setting", "value", "from"}, func(o cmdutil.SettingOrigin) table.Row {
		return table.Row{o.Name, o.Value, o.From}
	})
}

// clientSettings are what a stock NATS client needs to connect as the user.
type clientSettings struct {
	URL         string `json:"nats_url"`
	CA          string `json:"ca"`
	Identity    string `json:"identity"`
	InboxPrefix string `json:"inbox_prefix"`
	JSPrefix    string `json:"js_prefix"`
	NKey        string `json:"nkey"`
}

// loadClientSettings returns the settings that a standard NATS client needs to connect as the user. It derives the subject
// prefixes from the key file, so that they stay correct after a key rotation.
func loadClientSettings(a *cmdutil.App) (c clientSettings, err error) {
	if a.Settings.CA == "" {
		return c, cmdutil.MissingCAError()
	}
	if err := cmdutil.RequireProfileFiles(a, "a stock NATS client"); err != nil {
		return c, err
	}

	c = clientSettings{URL: a.Settings.NATSURL, CA: a.Settings.CA, Identity: a.Settings.Identity}
	key, err := cmdutil.OwnKey(a)
	if err != nil {
		return c, err
	}
	if a.IsStdin(c.CA) || a.IsStdin(c.Identity) {
		return c, clierr.Usagef("a NATS client needs the paths of your key and CA files, so they can't be read from stdin (-)")
	}
	if c.CA != protocol.SystemCA { // a keyword, not a path
		c.CA, err = filepath.Abs(c.CA)
		if err != nil {
			return c, err
		}
	}
	c.Identity, err = filepath.Abs(c.Identity)
	if err != nil {
		return c, err
	}

	c.InboxPrefix = protocol.InboxPrefix(key)
	c.JSPrefix = protocol.JetStreamPrefix(key)
	c.NKey = key.NKey()
	return c, nil
}

func printClientVariables(a *cmdutil.App) error {
	c, err := loadClientSettings(a)
	if err != nil {
		return err
	}

	if c.CA == protocol.SystemCA {
		a.Infof("Note: UNIBUS_CA=system stands for the operating system's trusted CAs, but other NATS clients would take it for a " +
			"file name. Leave out their CA option.")
	}
	return a.PrintText(bus.Command("export UNIBUS_NATS_URL=%s\nexport UNIBUS_CA=%s\nexport UNIBUS_IDENTITY=%s\n"+
		"export UNIBUS_INBOX_PREFIX=%s\nexport UNIBUS_JS_PREFIX=%s\nexport ME=%s\n",
		c.URL, c.CA, c.Identity, c.InboxPrefix, c.JSPrefix, c.NKey))
}
