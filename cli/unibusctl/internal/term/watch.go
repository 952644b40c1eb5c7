package term

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/diag"
)

// watchInterval is the time between two refreshes with --watch.
const watchInterval = 2 * time.Second

// clearScreen moves the cursor home, and erases the window.
const clearScreen = "\x1b[H\x1b[2J"

// WatchFlag returns the --watch flag, which makes [Console.Watch] repeat its output.
func (c *Console) WatchFlag() cli.Flag {
	return &cli.BoolFlag{
		Name: "watch", Aliases: []string{"w"}, Usage: "refresh every 2 seconds until you press Ctrl-C",
		Action: func(_ *cli.Context, isOn bool) error {
			if isOn {
				// isStale makes the next print clear the window. Stdout and stderr share it, so whichever prints first
				// does that.
				c.Out.isStale = new(atomic.Bool)
				c.Err.isStale = c.Out.isStale
			}
			return nil
		},
	}
}

// Watch implements the --watch flag. Without the flag, it calls show once. With it, it calls show repeatedly until ctx
// is canceled. A terminal is cleared for each refresh, while a pipe gets one output after another.
//
// Two kinds of error from show are printed and don't stop the loop, because that is when people watch: an unavailable
// cluster, and a *CheckResult, the error through which a monitoring check returns its status. Any other error ends the
// loop.
func (c *Console) Watch(ctx context.Context, show func() error) error {
	if c.Out.isStale == nil { // only --watch allocates this field, so the flag wasn't given
		return show()
	}

	for {
		// Have the screen cleared when show prints its first line, if the terminal can do that.
		c.Out.isStale.Store(c.IsPretty() && c.Getenv("TERM") != "dumb")
		err := show()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		isWorthWatching := clierr.ExitCode(err) == clierr.ExitUnavailable || errors.As(err, new(*diag.CheckResult))
		if err != nil && !isWorthWatching {
			return err
		}
		c.ReportError(err) // does nothing if err is nil

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(watchInterval):
		}
	}
}
