package accesscmd

import (
	"context"
	"fmt"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

type userVerifyOptions struct {
	user                 string
	accept, trustAsAdmin bool
}

// userVerifyCommand returns the "user verify" command, with which two users compare their keys.
func userVerifyCommand(a *cmdutil.App) *cli.Command {
	var o userVerifyOptions
	return &cli.Command{
		Name: "verify", ArgsUsage: "USER", Usage: "compare key fingerprints with another user",
		Description: "Use this command to make sure that nobody is impersonating another user. Each of you runs it with the other's " +
			"username, then you compare fingerprints by phone or in person. If they match, run it again with --yes to record " +
			"that.\n\n" +
			"If a user's key has changed since you last saw it, your client rejects it until you verify the new key with " +
			"--accept.\n\n" +
			"   unibusctl user verify alice",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "accept", Usage: "trust the user's new key from now on", Destination: &o.accept},
			&cli.BoolFlag{Name: "admin", Usage: "also trust this user to appoint room owners", Destination: &o.trustAsAdmin},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
				return verifyUser(ctx, a, k, o)
			})
		},
	}
}

// verifyUser implements "user verify". It prints a fingerprint that the caller and the user o.user compare, for example
// by phone. If both see the same one, each has the other's real key.
//
// By default it only prints. With --yes, --accept or --admin, it goes on to record the key as verified on this host. If
// the user's key has changed, that is an error unless --accept is given.
func verifyUser(ctx context.Context, a *cmdutil.App, keys *client.Keys, o userVerifyOptions) error {
	peer, err := keys.Fingerprint(ctx, o.user)
	if err != nil {
		return err
	}
	if err := a.Print(peer, func(t table.Writer) {
		t.AppendRows([]table.Row{
			{"user", o.user},
			{"key", peer.NKey},
			{cmdutil.LabelForOutput(a, "number", "fingerprint"), peer.Number}, // the fingerprint; scripts expect the label "number"
			{"compared", cmdutil.FormatVerifiedAt(peer.Verified)},             // when the caller last verified this key, if ever
			{"trusted admin", peer.Admin},                                     // whether the caller trusts this user to appoint room owners
		})
		if peer.Was != nil { // the username had another key before
			t.AppendRow(table.Row{"was", peer.Was.NKey()})
		}
	}); err != nil {
		return err
	}

	switch {
	case peer.Was != nil && !o.accept:
		return bus.E(bus.Forbidden, "the key has changed: user %s had another key before. Either they replaced it, or someone is impersonating them",
			o.user).
			WithHint("compare the fingerprint, then: unibusctl user verify %s --accept --yes", o.user)
	case !a.Yes && !o.accept && !o.trustAsAdmin:
		a.Infof("if the other user sees the same fingerprint, you both have the right keys. To record that, run this command again with --yes")
		return nil
	}

	// Ask the caller whether the fingerprints match. --yes answers that in advance.
	if err := a.Confirm(fmt.Sprintf("does %s see the fingerprint %s?", o.user, peer.Number)); err != nil {
		return err
	}

	// Store the user's key as verified, and with --admin as a trusted admin's.
	return keys.Confirm(o.user, peer.User, o.trustAsAdmin)
}
