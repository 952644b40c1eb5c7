package accesscmd

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// maxJoinRetryDelay bounds the growing delay between two tries of join --retry.
const maxJoinRetryDelay = 15 * time.Second

// isUnattended reports whether join runs from a script. That decides what happens to an invalid username: a person is
// asked to correct it, because they keep it permanently, but nobody reads an error while a host boots.
func isUnattended(a *cmdutil.App, c *cli.Context) bool {
	return c.IsSet("retry") || c.IsSet("invite-file") || a.Getenv(cmdutil.InviteVariable) != ""
}

// findInviteToken returns the invite token from the command's argument, the file for --invite-file, or else the
// environment. It returns "" if there is none, which means single sign-on.
func findInviteToken(a *cmdutil.App, argument, file string) (string, error) {
	switch {
	case argument != "" && file != "":
		return "", clierr.Usagef("give the invite as an argument or with --invite-file, not both")
	case file != "":
		text, err := userfile.ReadSecret(file)
		if err != nil && bus.CodeOf(err) == bus.Internal { // Internal means a plain I/O error
			err = bus.E(bus.Invalid, "the invite cannot be read from its file: %w", err)
		}
		if err != nil {
			return "", err
		}
		return parseInviteFrom(file, string(text))
	case argument == "" && a.Getenv(cmdutil.InviteVariable) != "":
		return parseInviteFrom(cmdutil.InviteVariable, a.Getenv(cmdutil.InviteVariable))
	}
	return argument, nil
}

// parseInviteFrom returns the invite token in text. source names the file or environment variable that text came from,
// for the error message.
func parseInviteFrom(source, text string) (string, error) {
	token, err := join.ParseInvite(text)
	if err != nil {
		return "", &clierr.UsageError{
			Problem: source + " holds no invite: it must contain only the token that begins with ubi_",
			Next:    "copy just that token from the join command you were sent",
		}
	}
	return token, nil
}

// retryWhileUnavailable calls try until it returns anything but a bus.Unavailable error, or limit has passed. It tells
// try whether this is the last attempt.
func retryWhileUnavailable(ctx context.Context, a *cmdutil.App, limit time.Duration, try func(isLast bool) error) error {
	deadline := a.Now().Add(limit)
	lastReported := ""
	for delay := time.Second; ; delay = min(2*delay, maxJoinRetryDelay) {
		isLast := !a.Now().Before(deadline)
		err := try(isLast)
		if isLast || bus.CodeOf(err) != bus.Unavailable || ctx.Err() != nil {
			return err
		}

		if err.Error() != lastReported {
			lastReported = err.Error()
			a.Infof("trying again for up to %s: %v", wording.FormatDuration(max(0, deadline.Sub(a.Now())).Round(time.Second)), err)
		}

		// Wait with jitter, so that the hosts of a fleet don't all retry together, but not beyond the deadline.
		if tick.Pause(ctx, min(delay/2+rand.N(delay/2), max(0, deadline.Sub(a.Now())))) != nil {
			return err
		}
	}
}
