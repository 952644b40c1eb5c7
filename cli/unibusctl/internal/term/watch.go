package term

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"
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

// Watch calls show once or, with --watch, repeatedly until ctx is canceled. A terminal is cleared for each refresh,
// while a pipe gets one output after another.
//
// An outage or a failed check is reported but doesn't stop the loop, because that is when people watch. Any other error
// does.
func (c *Console) Watch(ctx context.Context, show func() error) error {
	if c.Out.isStale == nil { // WatchFlag sets isStale only for --watch
		return show()
	}

	for {
		// On a capable terminal, mark the screen as stale, which makes the next print clear it.
		c.Out.isStale.Store(c.IsPretty() && c.Getenv("TERM") != "dumb")
		err := show()
		switch isOutage := ExitCode(err) == ExitUnavailable || errors.As(err, new(*CheckResult)); {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil && !isOutage:
			return err
		}
		c.ReportError(err)

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(watchInterval):
		}
	}
}
