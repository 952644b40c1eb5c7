package roomcmd

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// forwarderFlags returns the flags that room forward and room pager share. defaultFrom may be empty.
func forwarderFlags(a *cmdutil.App, opts *messaging.ForwarderOptions, defaultName, defaultFrom string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "name", Value: defaultName, Usage: "`NAME` to save progress under; use different names to run several independently in one room",
			Action: cmdutil.ParseInto(&opts.Name, bus.ParseHookName),
		},
		&cli.StringFlag{
			Name: "from", Value: defaultFrom, Usage: fromUsage + "; ignored once a position is saved",
			Action: cmdutil.ParseInto(&opts.From, a.ParseFrom),
		},
	}
}

// initWorker gives opts a unique worker ID, and sets the timeout of its forwarder's command.
func initWorker(a *cmdutil.App, opts *messaging.ForwarderOptions, defaultTimeout time.Duration) (err error) {
	if opts.WorkerID, err = newWorkerID(a); err != nil {
		return err
	}
	return resolveExecTimeout(a, &opts.Forwarder.Timeout, defaultTimeout)
}

// newWorkerID returns a name for this process, as MACHINE/PROCESS.
func newWorkerID(a *cmdutil.App) (string, error) {
	var random [4]byte
	if _, err := io.ReadFull(a.Rand, random[:]); err != nil {
		return "", bus.E(bus.Internal, "cannot read random bytes: %w", err)
	}

	const maxHostBytes = 80 // the API accepts 100 bytes of a worker ID
	host, _ := os.Hostname()
	return bus.Truncate(cmp.Or(host, "unknown"), maxHostBytes) + "/" + hex.EncodeToString(random[:]), nil
}

func roomForwardCommand(a *cmdutil.App) *cli.Command {
	opts := messaging.ForwarderOptions{Forwarder: &forward.Forwarder{Console: &a.Console, Environ: cmdutil.CommandEnviron()}}
	return &cli.Command{
		Name: "forward", ArgsUsage: "ROOM", Usage: "run a forwarder: pipe each message to a command",
		Description: "Runs the --exec command at least once for each message in a durable room. It works like `unibusctl room\n" +
			"sub --exec`, but saves its position in the cluster.\n\n" +
			"If no position is saved and the room already has messages, you must choose where to start with --from.\n\n" +
			"For failover, run the same command as the same user on two hosts. One is active, and the other takes\n" +
			"over if it stops.\n\n" +
			"   unibusctl room forward ops --from now --exec 'curl -fsS --data-binary @- https://example.org/inbox'",
		Flags: append(forwarderFlags(a, &opts, "forward", "" /* defaultFrom */), topicFlag(&opts.Topic),
			&cli.StringFlag{
				Name: "exec", Required: true,
				Usage: "shell `COMMAND` that gets each message on stdin; retried until it succeeds", Destination: &opts.Forwarder.Command,
			},
			execTimeoutFlag(&opts.Forwarder.Timeout, execTimeout),
			&cli.StringFlag{
				Name: "state", TakesFile: true,
				Usage:       "start a new forwarder at the position that room sub --state saved in `FILE`",
				Destination: &opts.Forwarder.CursorFile,
			}),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&opts.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if err := initWorker(a, &opts, execTimeout); err != nil {
				return err
			}
			return WithMessagingSession(a, func(session *messaging.Session) error { return session.RunForwarder(c.Context, opts) })
		},
	}
}

func roomForwardersCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var nameToRemove bus.HookName
	return &cli.Command{
		Name: "forwarders", ArgsUsage: "[ROOM]", Usage: "list forwarders with their status and position",
		Description: "A forwarder passes a room's messages to a command (see `unibusctl room forward`).\n\n" +
			"You can use the exit code for monitoring. Code 1 means that a forwarder is stalled because its command keeps failing. Code " +
			"2 means that a forwarder isn't running on any host.\n\n" +
			"   unibusctl room forwarders alerts\n" +
			"   unibusctl room forwarders alerts --remove forward",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:   "remove",
				Usage:  "delete your forwarder `NAME` in ROOM and its saved position; stop its processes first",
				Action: cmdutil.ParseInto(&nameToRemove, bus.ParseHookName),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if nameToRemove != "" && room == "" {
				return clierr.Usagef("--remove needs the ROOM argument, to identify which room's forwarder to delete")
			}

			return cmdutil.WithMemberClient(a, "forwarders belong to users", func(m cmdutil.MemberClient) error {
				ctx, cancel := a.WithTimeout(c.Context, dialog.ReadTimeout)
				defer cancel()
				if nameToRemove != "" {
					return removeForwarder(ctx, m, room, nameToRemove)
				}

				forwarders, err := m.API.Forwarders(ctx, room)
				if err != nil {
					return err
				}
				return printForwarders(a, forwarders)
			})
		},
	}
}

// removeForwarder marks the user's forwarder as removed. It fails if a process is still running that forwarder.
func removeForwarder(ctx context.Context, m cmdutil.MemberClient, room bus.RoomID, name bus.HookName) error {
	record, _, err := m.API.Forwarder(ctx, room, name)
	switch {
	case err != nil:
		return err
	case record.Revision == 0 || record.Ended: // never stored, or already removed
		return bus.E(bus.NotFound, "you have no forwarder %s in room %s", name, room).WithHint("unibusctl room forwarders %s", room)
	case record.Is != bus.ForwarderNoWorker:
		return bus.E(bus.Conflict, "process %s is running forwarder %s, and would recreate it after removal: stop that process first", record.Holder, name)
	}

	record.Ended = true
	record.Holder = ""
	_, _, err = m.API.UpdateForwarder(ctx, room, name, record.Forward, record.Revision)
	return err
}

// printForwarders prints the status of the forwarders, followed by a summary line for monitoring systems. The returned
// error carries the Nagios exit code.
func printForwarders(a *cmdutil.App, forwarders []bus.ForwardInfo) error {
	if a.IsPretty() {
		return showForwarders(a, forwarders)
	}

	var stalled, withoutWorker int
	for _, f := range forwarders {
		switch f.Is { // Is holds the status
		case bus.ForwarderStalled:
			stalled++
		case bus.ForwarderNoWorker:
			withoutWorker++
		}
	}

	doc := map[string]any{"forwards": forwarders}
	if !a.JSON && len(forwarders) > 0 {
		if err := term.PrintRows(&a.Console, doc, forwarders,
			table.Row{"room", "name", "user", "is", "since", "next", "machine", "why"}, func(f bus.ForwardInfo) table.Row {
				// Show since when the forwarder has had its status: when its worker took over, when delivery began to
				// fail, or when a worker was last seen.
				since := map[string]*time.Time{bus.ForwarderActive: &f.Since, bus.ForwarderStalled: f.Stuck, bus.ForwarderNoWorker: &f.Seen}[f.Is]

				// Next is the next sequence to deliver, Holder the active worker, and Why the last error.
				return table.Row{f.Room, f.Name, f.Handle, f.Is, wording.FormatTime(since), f.Next, f.Holder, f.Why}
			}); err != nil {
			return err
		}
	}

	switch {
	case withoutWorker > 0:
		return a.ReportCheck(doc, int(diag.Critical), fmt.Sprintf("FORWARDS CRITICAL - no machine works on %d of %d", withoutWorker, len(forwarders)))
	case stalled > 0:
		return a.ReportCheck(doc, int(diag.Warning), fmt.Sprintf("FORWARDS WARNING - the target of %d of %d refuses", stalled, len(forwarders)))
	}
	return a.ReportCheck(doc, int(diag.OK), fmt.Sprintf("FORWARDS OK - %d", len(forwarders)))
}
