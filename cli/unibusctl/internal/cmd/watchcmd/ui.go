package watchcmd

import (
	"context"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/cli/unibusctl/internal/ui"
)

// readCursorsSuffix is appended to the identity path to name the file with the web UI's read cursors.
const readCursorsSuffix = ".read"

func UICommand(a *cmdutil.App) *cli.Command {
	var listen string
	var noOpen bool
	return &cli.Command{
		Name: "ui", Usage: "open the web UI in your browser",
		Description: "Rooms, queues, accounts, the cluster and its users, served to this machine only. It uses your identity, which stays in this\n" +
			"process; it shows and does what you may. The first line on stdout is its address, good once and for a\n" +
			"minute. It ends with this command.\n\n" +
			"   unibusctl ui\n   unibusctl ui --no-open --listen 127.0.0.1:8499      # behind ssh -L 8499:127.0.0.1:8499",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "listen", Value: "127.0.0.1:0",
				Usage: "`ADDRESS:PORT` on this machine; port 0: a free one", Destination: &listen,
			},
			&cli.BoolFlag{Name: "no-open", Usage: "start no browser", Destination: &noOpen},
		},
		Action: func(c *cli.Context) error { return runUI(c.Context, a, listen, !noOpen) },
	}
}

func runUI(ctx context.Context, a *cmdutil.App, listen string, open bool) error {
	if a.UsesCredentialKey() {
		return &term.UsageError{Problem: "the web UI keeps what you have read beside your key file, and a credential has none", Next: "unibusctl help ci"}
	}
	return cmdutil.WithMemberClient(a, "the page needs a user's identity", func(m cmdutil.MemberClient) error {
		starting, cancel := a.WithTimeout(ctx, term.ChangeTimeout)
		cmdutil.InheritRooms(starting, a, m)
		cancel()
		starting, cancel = a.WithTimeout(ctx, term.ReadTimeout)
		_, err := m.API.Me(starting)
		cancel()
		if err != nil && bus.CodeOf(err) != bus.Unavailable { // without a quorum the web UI still starts, and shows the problem
			return err
		}
		return ui.Run(ctx, &a.Console, ui.Options{
			Listen: listen, Open: open, API: m.API, Reach: a.Endpoints(), PrefsFile: a.Settings.Identity + readCursorsSuffix, Rand: a.Rand,
			Bus: client.DialConfig{
				URLs: strings.Split(a.Settings.NATSURL, ","), CAFile: a.Settings.CA, Identity: m.Id,
				Name: term.Program + " ui", API: m.API, Keys: m.Keys,
			},
			JoinCommand: func(ctx context.Context, token string) (string, error) {
				pin, err := cmdutil.CAPin(ctx, a)
				return cmdutil.FormatJoinCommand(a, token, pin), err
			},
			HookExample: func(made bus.HookCreated) (url, curl string) {
				return cmdutil.HookURLAndCurl(a, made, cmdutil.BearerHeaderPrefix+made.Secret)
			},
			RewriteHints:   cmdutil.NewHintRewriter(a).ApplyToReport,
			RotateCommands: func(of bus.Handle) []string { return keyRotationCommands(a, of) },
		})
	})
}

// keyRotationCommands returns the shell commands with which a user rotates their own key. The new seed replaces the identity
// file, next to its trust file, only if the rotation succeeds.
func keyRotationCommands(a *cmdutil.App, of bus.Handle) []string {
	file := string(of) + "-new.nk"
	return []string{
		bus.Command("unibusctl identity new --out %s", file),
		bus.Command("unibusctl user rotate %s --sign-pub U... && mv %s %s", of, file, a.Settings.Identity),
	}
}
