package watchcmd

import (
	"context"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ui"
)

// readCursorsSuffix is appended to the identity path to name the file with the web UI's read cursors.
const readCursorsSuffix = ".read"

// UICommand returns `unibusctl ui`, which serves the web UI.
func UICommand(a *cmdutil.App) *cli.Command {
	var listen string
	var noOpen bool
	return &cli.Command{
		Name: "ui", Usage: "open the web UI in your browser",
		Description: "Serves a web interface for accounts, rooms, queues, users and cluster health until you stop the command.\n" +
			"It is only reachable from this machine. The web UI has the same permissions as you, but your key is never sent to " +
			"the browser.\n\n" +
			"The first line on stdout is a sign-in link, which works once and expires after a minute. On a remote\n" +
			"host, use --no-open and forward the port over ssh.\n\n" +
			"   unibusctl ui\n" +
			"   unibusctl ui --no-open --listen 127.0.0.1:8499      # behind ssh -L 8499:127.0.0.1:8499",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "listen", Value: "127.0.0.1:0",
				Usage: "local `ADDRESS:PORT` to listen on; port 0 picks a free port", Destination: &listen,
			},
			&cli.BoolFlag{Name: "no-open", Usage: "print the link without opening a browser", Destination: &noOpen},
		},
		Action: func(c *cli.Context) error { return runUI(c.Context, a, listen, !noOpen) },
	}
}

// runUI serves the web UI at the address listen until ctx is canceled. If openBrowser is set, it opens the UI in a
// browser.
func runUI(ctx context.Context, a *cmdutil.App, listen string, openBrowser bool) error {
	if a.UsesCredentialKey() {
		return &clierr.UsageError{Problem: "the web UI needs a key file, because it records which messages you have read next to that " +
			"file. Log in with a personal profile instead of a credential", Next: "unibusctl help ci"}
	}

	return cmdutil.WithMemberClient(a, "the web UI needs a user's identity", func(m cmdutil.MemberClient) error {
		// If the user's key was rotated, take over the encrypted rooms of the old key.
		startupCtx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
		cmdutil.InheritRooms(startupCtx, a, m)
		cancel()

		// Check that the cluster accepts the user.
		startupCtx, cancel = a.WithTimeout(ctx, dialog.ReadTimeout)
		_, err := m.API.Me(startupCtx)
		cancel()
		if err != nil && bus.CodeOf(err) != bus.Unavailable { // without a quorum the web UI still starts, and shows the problem
			return err
		}

		return ui.Run(ctx, &a.Console, ui.Options{
			Listen: listen, Open: openBrowser, Client: m.API, Reach: a.Endpoints(), PrefsFile: a.Settings.Identity + readCursorsSuffix, Rand: a.Rand,
			Bus: client.DialConfig{
				URLs: strings.Split(a.Settings.NATSURL, ","), CAFile: a.Settings.CA, Identity: m.Id,
				Name: dialog.Program + " ui", API: m.API, Keys: m.Keys,
			},
			JoinCommand: func(ctx context.Context, token string) (string, error) {
				pin, err := cmdutil.CAPin(ctx, a)
				return cmdutil.FormatJoinCommand(a, token, pin), err
			},
			HookExample: func(created bus.HookCreated) (url, curl string) {
				return cmdutil.HookURLAndCurl(a, created, cmdutil.BearerHeaderPrefix+created.Secret)
			},
			RewriteHints:   cmdutil.NewHintRewriter(a).ApplyToReport,
			RotateCommands: func(user bus.Handle) []string { return keyRotationCommands(a, user) },
		})
	})
}

// keyRotationCommands returns the shell commands with which a user rotates their own key. The new seed replaces the identity
// file, next to its trust file, only if the rotation succeeds.
func keyRotationCommands(a *cmdutil.App, user bus.Handle) []string {
	file := string(user) + "-new.nk"
	return []string{
		bus.Command("unibusctl identity new --out %s", file),
		bus.Command("unibusctl user rotate %s --sign-pub U... && mv %s %s", user, file, a.Settings.Identity),
	}
}
