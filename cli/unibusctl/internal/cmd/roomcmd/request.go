package roomcmd

import (
	"cmp"
	"context"
	"errors"
	"io"
	"runtime/debug"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// defaultIdle is how long a request for all responses waits for another one before it ends. It is needed because the requester
// cannot know how many responders there are.
const defaultIdle = time.Second

// RequestCommand returns `unibusctl request`, which sends a live request in a room.
func RequestCommand(a *cmdutil.App) *cli.Command {
	var o messaging.RequestOptions
	o.Header = nats.Header{}
	var textArgs []string // the optional TEXT argument
	var all bool
	var batch messaging.BatchOptions
	return &cli.Command{
		Name: "request", ArgsUsage: "ROOM TOPIC [TEXT|-]", Usage: "send a request in a room, and print the responses",
		Description: "Sends TEXT to the room's writers that are currently listening for requests on TOPIC (see `unibusctl\n" +
			"reply`). Use - to read the request from stdin. Requests are never stored, and only you receive the\n" +
			"responses.\n\n" +
			"The command waits 10 seconds by default. Use --timeout to wait up to a minute. Responders skip requests\n" +
			"that have already timed out.\n\n" +
			"To wait for all machine users in the room, use --all. To send each machine a separate request, also put\n" +
			"{handle} in TOPIC, where it is replaced by the machine's username. You can then use --batch to contact a\n" +
			"few machines at a time.\n\n" +
			"Exits with code 3 if there are no responders or too few responses, or code 1 if a response reports a\n" +
			"failure.\n\n" +
			"   unibusctl request ops status.web-1\n" +
			"   unibusctl request ops upper 'some text' --timeout 30s\n" +
			"   unibusctl request ops uptime --count 0\n" +
			"   unibusctl request fleet cmd.all.uptime --all\n" +
			"   unibusctl request fleet 'cmd.{handle}.restart' --all --batch 2 --stop-on-failure",
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "count", Value: 1, Usage: "wait for `N` responses; 0 collects responses until the --idle timeout", Destination: &o.Max},
			&cli.BoolFlag{
				Name: "all", Usage: "wait for all machine users that can read the topic, and list those that don't respond",
				Destination: &all,
			},
			&cli.StringFlag{
				Name: "batch", Usage: "with --all, send to `N` machines at a time; --timeout applies to each machine",
				Action: cmdutil.ParseInto(&batch.Size, cmdutil.NumberParser("--batch", 1, 500)),
			},
			&cli.BoolFlag{
				Name: "stop-on-failure", Usage: "with --batch, skip the remaining machines once one fails or does not respond",
				Destination: &batch.StopOnFailure,
			},
			&cli.DurationFlag{
				Name: "idle", Usage: "stop waiting after `DURATION` without a new response; with --count 0, the default is 1s",
				Destination: &o.Idle,
			},
			&cmdutil.RepeatableFlag{
				Name: "header", Aliases: []string{"H"}, Usage: "add a header, as `NAME:VALUE` (repeat)", Value: headerValue(o.Header),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.Room, bus.ParseRoomID), cmdutil.ParseInto(&o.Topic, parseRequestTopic),
			cmdutil.AppendArg(&textArgs, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			if all && c.IsSet("count") {
				return clierr.Usagef("--count can't be combined with --all, which waits for a response from every machine in the room")
			}
			if err := checkBatch(o, all, batch); err != nil {
				return err
			}
			return runRequest(c.Context, a, o, cmp.Or(textArgs...), all, batch) // cmp.Or gives TEXT, or "" if it was omitted
		},
	}
}

// parseRequestTopic parses a request's topic, which may contain bus.HandlePlaceholder in place of a username.
func parseRequestTopic(s string) (string, error) {
	if _, err := bus.ParseTopic(strings.ReplaceAll(s, bus.HandlePlaceholder, "x")); err == nil {
		return s, nil
	}
	return bus.ParseTopic(s)
}

// checkBatch validates the combination of --all, --batch, --stop-on-failure and the request's topic.
func checkBatch(o messaging.RequestOptions, all bool, batch messaging.BatchOptions) error {
	switch {
	case batch.StopOnFailure && batch.Size == 0:
		return clierr.Usagef("--stop-on-failure needs --batch N, because otherwise all machines get the request at once")
	case batch.Size > 0 && !all:
		return clierr.Usagef("--batch needs --all")
	case batch.Size > 0 && !strings.Contains(o.Topic, bus.HandlePlaceholder):
		return clierr.Usagef("topic %s reaches all machines at once. To use --batch, put {handle} in the topic as a placeholder for "+
			"each machine's username, as in 'cmd.{handle}.restart'", o.Topic)
	case !all:
		// Without --all, nothing replaces {handle}, so the topic must be valid as it is.
		_, err := bus.ParseTopic(o.Topic)
		return err
	}
	return nil
}

// headerValue collects the values of --header.
type headerValue nats.Header

func (headerValue) String() string { return "" }

func (h headerValue) Set(line string) error {
	name, value, ok := strings.Cut(line, ":")
	if !ok || name == "" {
		return errors.New("a header must be NAME:VALUE")
	}
	nats.Header(h).Add(name, strings.TrimSpace(value))
	return nil
}

// runRequest sends a request with text as its payload, or with stdin if text is "-", and prints the responses. With
// all, it waits for every machine user in the room.
func runRequest(ctx context.Context, a *cmdutil.App, o messaging.RequestOptions, text string, all bool, batch messaging.BatchOptions) (err error) {
	switch {
	case o.Max < 0 || o.Idle < 0:
		return clierr.Usagef("--count and --idle must be 0 or more")
	case a.Timeout > messaging.MaxRequestTimeout:
		return clierr.Usagef("--timeout must be at most 1m, the longest that a request can wait")
	case o.Max == 0: // --count 0 collects responses until they stop arriving
		o.Idle = cmp.Or(o.Idle, defaultIdle)
	}

	o.Data = []byte(text)
	if text == "-" {
		if o.Data, err = io.ReadAll(io.LimitReader(a.Stdin(), messaging.MaxMessageSize+1)); err != nil {
			return bus.E(bus.Invalid, "cannot read the request from stdin: %w", err)
		}
		if len(o.Data) > messaging.MaxMessageSize {
			return bus.E(bus.Invalid, "stdin exceeds the 1 MiB limit of a request")
		}
	}

	return WithMessagingSession(a, func(session *messaging.Session) error {
		if all && strings.Contains(o.Topic, bus.HandlePlaceholder) {
			return session.RequestEach(ctx, o, batch)
		}
		if all {
			debug.SetGCPercent(400) // the command is too short-lived for garbage collection to pay off
			return session.RequestAll(ctx, o)
		}
		return session.Request(ctx, o)
	})
}

// ReplyCommand returns `unibusctl reply`, which responds to live requests in a room.
func ReplyCommand(a *cmdutil.App) *cli.Command {
	var o messaging.ReplyOptions
	var textArgs []string
	forwarder := forward.Forwarder{Console: &a.Console, Environ: cmdutil.CommandEnviron()}
	return &cli.Command{
		Name: "reply", ArgsUsage: "ROOM TOPIC [TEXT]", Usage: "answer requests with fixed text or a command's output",
		Description: "Listens for requests on TOPIC and answers each with TEXT. TOPIC can contain the wildcards * and >. Any\n" +
			"member with write access to the room can send requests.\n\n" +
			"To answer with a command's stdout instead, use --exec. The command gets the request on stdin, and\n" +
			"UNIBUS_ROOM, UNIBUS_TOPIC, UNIBUS_SENDER and UNIBUS_SENDER_KEY in its environment. A non-zero exit code\n" +
			"marks the response as a failure.\n\n" +
			"By default, the --exec command is stopped after one minute, which is the longest that a requester can wait. If you raise " +
			"--exec-timeout, a slower command can finish its work, but the requester won't receive its output.\n\n" +
			"   unibusctl reply ops ping pong\n" +
			"   unibusctl reply ops uptime --exec uptime\n" +
			"   unibusctl reply ops upper --queue workers --exec 'tr a-z A-Z'",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "exec", Usage: "respond with the output of this shell `COMMAND`", Destination: &forwarder.Command},
			execTimeoutFlag(&forwarder.Timeout, messaging.MaxRequestTimeout),
			&cli.StringFlag{Name: "queue", Usage: "join queue `GROUP`, so that only one of its responders gets each request", Destination: &o.Queue},
			&cli.IntFlag{Name: "concurrency", Value: 1, Usage: "run up to `N` commands at a time", Destination: &o.Concurrency},
			&cli.IntFlag{Name: "count", Usage: "exit after `N` requests", Destination: &o.Count},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.Room, bus.ParseRoomID), cmdutil.ParseInto(&o.Topic, cmdutil.ParseString),
			cmdutil.AppendArg(&textArgs, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			switch {
			case (forwarder.Command == "") == (len(textArgs) == 0): // exactly one of the two is required
				return clierr.Usagef("after ROOM and TOPIC, give either the TEXT of the response or --exec COMMAND")
			case o.Topic == "":
				return clierr.Usagef("TOPIC is empty; to answer requests on all topics, use '>'")
			case o.Count < 0 || o.Concurrency < 1:
				return clierr.Usagef("--count must be 0 or more, and --concurrency 1 or more")
			case forwarder.Command != "":
				o.Command = &forwarder
				if err := resolveExecTimeout(a, &forwarder.Timeout, messaging.MaxRequestTimeout); err != nil {
					return err
				}
			default:
				o.Text = textArgs[0]
			}

			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Reply(c.Context, o) })
		},
	}
}
