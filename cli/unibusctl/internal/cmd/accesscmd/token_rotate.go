package accesscmd

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/siteconf"
	"unibus.internal/internal/wording"
)

type tokenRotateOptions struct {
	id       string
	rotation bus.TokenRotation
	expires  *cmdutil.Deadline
	out      string
}

func (o tokenRotateOptions) hasOutPath() bool { return o.out != "" && o.out != "-" }

// tokenRotateCommand returns the "token rotate" command.
func tokenRotateCommand(a *cmdutil.App) *cli.Command {
	var o tokenRotateOptions
	return &cli.Command{
		Name: "rotate", ArgsUsage: "ID", Usage: "replace a login token; the old one works for a day",
		Description: "Creates a successor with the same user, account, name and lifetime, and prints it once. Give it to the application " +
			"before the overlap ends. The old token then expires, and its connections are closed. `unibusctl token list` shows how " +
			"many connections still use it.\n\n" +
			"A token gets only one successor. If the command is interrupted, run it again: with --out FILE, it finishes with the same " +
			"successor.\n\n" +
			"For the token of a leaf node, --out is a new directory for the leaf node's configuration.\n\n" +
			"   unibusctl token rotate 9f86d081884c7d65 --out billing-new.token\n" +
			"   unibusctl token rotate 9f86d081884c7d65 --overlap 7d",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "overlap", Usage: "`DURATION` for which the old token keeps working, or 0s to end it now; default: 24h",
				Action: cmdutil.ParseIntoNew(&o.rotation.Overlap, parseOverlap),
			},
			&cli.StringFlag{
				Name: "expires", Usage: "`TIME` or duration after which the successor expires, or never; default: the old token's lifetime",
				Action: cmdutil.ParseIntoNew(&o.expires, a.ParseDeadlineOrNever),
			},
			&cli.StringFlag{Name: "out", TakesFile: true, Usage: "write the successor to a new `FILE` instead of printing it", Destination: &o.out},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.id, tokenIDParser("rotate"))),
		Action: func(c *cli.Context) error {
			if err := confirmRotation(c.Context, a, o); err != nil {
				return err
			}
			return a.RunWithInterruptGrace(c.Context, "run the same command again", func(ctx context.Context, b cmdutil.Backend) error {
				return runTokenRotate(ctx, a, b, o)
			})
		},
	}
}

func parseOverlap(s string) (time.Duration, error) {
	if s == "0" || s == "0s" {
		return 0, nil
	}
	return bus.ParseDuration(s)
}

// runTokenRotate creates a token's successor, and prints or saves it.
func runTokenRotate(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenRotateOptions) (err error) {
	if o.expires != nil {
		if o.rotation.TTL, err = o.expires.Remaining(ctx, a, b); err != nil {
			return err
		}
		o.rotation.Permanent = o.rotation.TTL == 0 // --expires never
	}
	if err := o.rotation.Validate(o.id); err != nil {
		return err
	}

	old, err := findToken(ctx, b, o.id)
	if err != nil {
		return err
	}

	var rotated bus.RotatedToken
	switch {
	case old.Leaf:
		rotated, err = rotateLeafToken(ctx, a, b, o, old.Account)
	case o.hasOutPath():
		rotated, err = rotateIntoFile(ctx, a, b, o)
	default:
		rotated, err = rotateAndPrint(ctx, a, b, o)
	}
	if err != nil {
		return err
	}

	reportOldToken(a, rotated.Old)
	hint := "the successor works on every node in a moment"
	if rotated.Old.Ended != "" {
		hint = bus.Command("to confirm that the old token's connections are closed: unibusctl token revoke %s", o.id)
	}
	return cmdutil.CheckConfirmed(rotated.Change, hint)
}

// requestRotation asks the cluster to rotate the token, and explains the response of a node that can't do that yet.
func requestRotation(ctx context.Context, b cmdutil.Backend, o tokenRotateOptions) (bus.RotatedToken, error) {
	rotated, err := b.RotateLoginToken(ctx, o.id, o.rotation)
	if clierr.IsUnknownRoute(err) {
		return rotated, bus.E(bus.Conflict, "the token wasn't rotated, because the node runs an older release").
			WithHint("upgrade all nodes first, or create a second token with unibusctl token create and revoke the old one")
	}
	return rotated, err
}

func rotateAndPrint(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenRotateOptions) (bus.RotatedToken, error) {
	rotated, err := requestRotation(ctx, b, o)
	if err != nil {
		return rotated, err
	}
	if err := printNewToken(a, rotated.Token); err != nil {
		return rotated, withdrawLostSuccessor(ctx, a, b, rotated, err)
	}
	return rotated, nil
}

// rotateIntoFile saves the successor's secret before it asks the cluster to accept it. No interruption can therefore lose
// the secret, and a repeated command finds it in the file.
func rotateIntoFile(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenRotateOptions) (bus.RotatedToken, error) {
	isRepeated := localfile.Exists(o.out)
	if isRepeated {
		saved, _ := userfile.ReadSecret(o.out) // an unreadable file is rejected like any other
		o.rotation.Secret = strings.TrimSpace(string(saved))
		if !bus.IsSuccessorToken(o.rotation.Secret, o.id) {
			return bus.RotatedToken{}, bus.E(bus.Conflict, "file %s already exists, and won't be overwritten because it may hold another token", o.out).
				WithHint("choose another path for --out, and move the new file into place afterwards")
		}
	} else {
		o.rotation.Secret = bus.NewSuccessorToken(o.id)
		if err := saveToken(o.out, o.rotation.Secret); err != nil {
			return bus.RotatedToken{}, err
		}
	}

	rotated, err := requestRotation(ctx, b, o)
	if err != nil {
		isRejected := slices.Contains([]bus.Code{bus.Conflict, bus.Forbidden, bus.Invalid, bus.NotFound}, bus.CodeOf(err))
		if isRejected && !isRepeated {
			_ = os.Remove(o.out) // if this fails, the file only has a secret that never worked
		}
		return rotated, err
	}
	return rotated, reportSavedToken(a, rotated.Token, o.out)
}

// rotateLeafToken rotates the token of a leaf node, and writes its new configuration to the directory o.out.
func rotateLeafToken(
	ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenRotateOptions, account bus.AppAccount,
) (rotated bus.RotatedToken, err error) {
	if !o.hasOutPath() || localfile.Exists(o.out) {
		return rotated, clierr.Usagef("token %s is for a leaf node, so it needs --out DIR, a new directory for the leaf node's configuration", o.id)
	}

	var site siteconf.Site
	if site.Cluster, err = readLeafSettings(ctx, b, account); err != nil {
		return rotated, err
	}
	if site.CA, err = siteconf.ReadCA(site.Cluster, a.Settings.CA); err != nil {
		return rotated, err
	}
	if rotated, err = requestRotation(ctx, b, o); err != nil {
		return rotated, err
	}

	site.Token = rotated.Token
	if err := site.Write(o.out); err != nil {
		return rotated, withdrawLostSuccessor(ctx, a, b, rotated, err)
	}
	return rotated, reportSite(a, site, o.out)
}

// withdrawLostSuccessor revokes a successor whose secret could not be delivered, so that the command can be repeated.
func withdrawLostSuccessor(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, rotated bus.RotatedToken, cause error) error {
	a.WarnAlways("token %s now ends at %s, so rotate it again", rotated.Old.ID, wording.FormatTime(rotated.Old.End()))
	return withdrawLostToken(ctx, b, rotated.Token.ID, cause)
}

func reportOldToken(a *cmdutil.App, old bus.LoginTokenInfo) {
	if old.Ended != "" {
		a.Infof("The old token %s no longer works.", old.ID)
		return
	}
	a.Infof("The old token %s works until %s. Its connections are closed then, so give the application the new token first.", old.ID,
		wording.FormatTime(old.End()))
}
