package main

import (
	"context"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
	"unibus.internal/cli/unibusctl/ui"
)

// placesSuffix makes the name of the file that records which messages a user has read
// in the browser.
const placesSuffix = ".read"

func uiCommand(a *app) *cli.Command {
	var listen string
	var noOpen bool
	return &cli.Command{
		Name: "ui", Usage: "open the web UI in your browser",
		Description: "Rooms, the cluster, users and the audit log, served to this machine only. The web UI uses your identity, which stays in this\n" +
			"process; it shows and does what you may. The first line on stdout is its address, good once and for a\n" +
			"minute. It ends with this command.\n\n" +
			"   unibusctl ui\n   unibusctl ui --no-open --listen 127.0.0.1:8499      # behind ssh -L 8499:127.0.0.1:8499",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "listen", Value: "127.0.0.1:0", Usage: "`ADDRESS:PORT` on this machine; port 0: a free one", Destination: &listen},
			&cli.BoolFlag{Name: "no-open", Usage: "start no browser", Destination: &noOpen},
		},
		Action: func(c *cli.Context) error { return runUI(c.Context, a, listen, !noOpen) },
	}
}

func runUI(ctx context.Context, a *app, listen string, open bool) error {
	return asMember(a, "the page needs a user's identity", func(m member) error {
		starting, cancel := a.Within(ctx, term.ChangeWithin)
		inheritRooms(starting, a, m)
		cancel()
		starting, cancel = a.Within(ctx, term.ReadWithin)
		_, err := m.api.Me(starting)
		cancel()
		if err != nil && bus.CodeOf(err) != bus.Unavailable { // without a quorum the page still starts, and shows what is wrong
			return err
		}
		return ui.Run(ctx, &a.Console, ui.Options{
			Listen: listen, Open: open, API: m.api, Reach: a.reach(), PrefsFile: a.set.identity + placesSuffix, Rand: a.rand,
			Bus: client.DialConfig{URLs: strings.Split(a.set.natsURL, ","), CAFile: a.set.ca, Identity: m.id, Name: term.Program + " ui", API: m.api, Keys: m.keys},
			JoinCommand: func(ctx context.Context, token string) (string, error) {
				pin, err := caPin(ctx, a)
				return joinLine(a, token, pin), err
			},
			HookExample:    func(made bus.HookCreated) (url, curl string) { return hookLines(a, made, bearer+made.Secret) },
			RotateCommands: func(of bus.Handle) []string { return rekeyLines(a, of) },
		})
	})
}

// rekeyLines returns the commands with which a person replaces their own key. The new key
// takes the place of the old one, beside the file of whom they trust, but only if the
// rotation has succeeded.
func rekeyLines(a *app, of bus.Handle) []string {
	file := string(of) + "-new.nk"
	return []string{
		bus.Command("unibusctl identity new --out %s", file),
		bus.Command("unibusctl user rotate %s --sign-pub U... && mv %s %s", of, file, a.set.identity),
	}
}
