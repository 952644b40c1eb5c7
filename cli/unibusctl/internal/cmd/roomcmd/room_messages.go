package roomcmd

import (
	"cmp"
	"context"
	"io"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

const fromUsage = "`now|start|SEQUENCE|TIME|DURATION`: where to start, such as 42, 2027-01-31T12:00Z, or 10m for ten minutes ago"

func topicFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "topic", Usage: "only messages with this `TOPIC`; * and > are wildcards, as in NATS", Destination: to}
}

type roomPubOptions struct {
	room     bus.RoomID
	words    []string // the message text, or - for stdin
	lines    string
	hasTopic bool // --topic is set
	client.OutgoingMessage
}

func roomPubCommand(a *cmdutil.App) *cli.Command {
	var o roomPubOptions
	return &cli.Command{
		Name: "pub", ArgsUsage: "ROOM [TEXT|-]", Usage: "publish messages to a room",
		Description: "Publishes TEXT and waits until a server has received it. In a durable room, it waits until a majority of\n" +
			"nodes has stored the message, and prints its sequence number. If the cluster has lost quorum, it waits\n" +
			"up to 20 seconds to look up the room and 40 seconds to publish, unless you set --timeout.\n\n" +
			"To publish from stdin, omit TEXT or use -. Each non-blank line becomes a message. To send all of stdin\n" +
			"as one message, add --lines all.\n\n" +
			"With --lines json, each line is an object with \"text\" or \"data\" (base64), and optionally \"topic\".\n" +
			"You can also pipe in the output of `unibusctl history ROOM --json`. A dead letter (failed queue job) in\n" +
			"that output is published as the original job.\n\n" +
			"   unibusctl room pub ops 'deploy begins' --topic deploy\n" +
			"   journalctl -f | unibusctl room pub ops --topic log.n1\n" +
			"   df -h | unibusctl room pub ops - --lines all\n" +
			"   unibusctl room history ops --limit 0 --json | unibusctl room pub archive --lines json",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "topic", Value: "text", Usage: "`TOPIC` of the messages", Action: cmdutil.ParseInto(&o.Topic, bus.ParseTopic)},
			&cli.StringFlag{
				Name:  "id",
				Usage: "deduplication `ID` for a single message; a repeat within two minutes is not stored again", Destination: &o.ID,
			},
			ifLastFlag(&o.IfLast),
			&cli.StringFlag{
				Name: "lines", Value: "text", Usage: "`text|json|all`: read stdin as lines of text, lines of JSON, or one message",
				Action: cmdutil.ParseInto(&o.lines, cmdutil.OneOf("--lines", "text", "json", "all")),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.AppendArg(&o.words, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			o.hasTopic = c.IsSet("topic")
			return runRoomPub(c.Context, a, o)
		},
	}
}

// runRoomPub publishes the TEXT argument or stdin to a room. Stdin is sent as one message per line, unless --lines is
// "all".
func runRoomPub(ctx context.Context, a *cmdutil.App, o roomPubOptions) (err error) {
	fromStdin := len(o.words) == 0 || o.words[0] == "-"
	switch {
	case fromStdin && o.lines != "all":
		if o.IfLast != nil {
			return clierr.Usagef("--if-last applies to a single message, but each line of stdin is sent separately. Pass the message as an " +
				"argument, or add --lines all to send all of stdin as one message")
		}
		if o.ID != "" {
			return clierr.Usagef("--id applies to a single message, but each line of stdin is sent separately. Pass the message as an " +
				"argument, or add --lines all to send all of stdin as one message")
		}
		lines := messaging.LineOptions{Topic: o.Topic, AsJSON: o.lines == "json", ReplacesExportedTopic: o.hasTopic}
		return WithMessagingSession(a, func(session *messaging.Session) error { return session.PublishLines(ctx, o.room, lines) })
	case fromStdin:
		if o.Data, err = io.ReadAll(io.LimitReader(a.Stdin(), messaging.MaxMessageSize+1)); err != nil {
			return bus.E(bus.Invalid, "cannot read the message from stdin: %w", err)
		}
		if len(o.Data) > messaging.MaxMessageSize {
			return bus.E(bus.Invalid, "stdin exceeds the 1 MiB limit of a message: upload the data to the room as a file instead").
				WithHint("unibusctl room put %s - --name NAME", o.room)
		}
	default:
		o.Data = []byte(o.words[0])
	}

	if len(o.Data) == 0 {
		return &clierr.UsageError{
			Problem: "the message is empty, so it was not sent",
			Next:    bus.Command(`echo '{"text":""}' | unibusctl room pub %s --lines json, if you meant to send an empty message`, o.room),
		}
	}
	return WithMessagingSession(a, func(session *messaging.Session) error { return session.Publish(ctx, o.room, o.OutgoingMessage) })
}

// execTimeout limits one run of the --exec command.
const execTimeout = 5 * time.Minute

func roomSubCommand(a *cmdutil.App) *cli.Command {
	var opts messaging.SubscribeOptions
	forwarder := forward.Forwarder{Console: &a.Console, Environ: cmdutil.CommandEnviron()}
	return &cli.Command{
		Name: "sub", ArgsUsage: "ROOM", Usage: "subscribe to a room, and print its messages",
		Description: "Prints new messages as they arrive, or one JSON object per line with --json. In a durable room, it\n" +
			"reports any messages that you miss.\n\n" +
			"To print stored messages and exit, use --from. Add --follow to keep waiting for new ones.\n\n" +
			"To run a command for each message, use --exec. It gets the text on stdin, and UNIBUS_ROOM, UNIBUS_TOPIC,\n" +
			"UNIBUS_SENDER, UNIBUS_SENDER_KEY, UNIBUS_SEQ and UNIBUS_TIME in its environment. The command must\n" +
			"succeed before the next message is processed. In a durable room, add --state FILE to resume after a\n" +
			"restart, so that every message is processed at least once. If FILE has no position yet and the room\n" +
			"already has messages, you must choose where to start with --from.\n\n" +
			"Exits with code 1 if you are no longer a member, or code 3 if messages were dropped because the output\n" +
			"was read too slowly.\n\n" +
			"   unibusctl room sub ops\n" +
			"   unibusctl room sub ops --from 10m --follow --topic 'log.>'\n" +
			"   unibusctl room sub ops --state ops.cursor --from now --exec 'curl -fsS --data-binary @- https://example.org/inbox'",
		Flags: []cli.Flag{
			topicFlag(&opts.Topic),
			&cli.StringFlag{Name: "from", Value: "now", Usage: fromUsage, Action: cmdutil.ParseInto(&opts.From, a.ParseFrom)},
			&cli.BoolFlag{Name: "follow", Aliases: []string{"f"}, Usage: "keep waiting for new messages after " +
				"printing the stored ones", Destination: &opts.Follow},
			&cli.IntFlag{Name: "count", Usage: "exit after `N` messages", Destination: &opts.Count},
			&cli.StringFlag{
				Name:  "exec",
				Usage: "pipe each message to this shell `COMMAND`, and retry until it succeeds", Destination: &forwarder.Command,
			},
			execTimeoutFlag(&forwarder.Timeout, execTimeout),
			&cli.StringFlag{
				Name: "state", TakesFile: true,
				Usage: "with --exec in a durable room, save progress in `FILE` to resume after a restart", Destination: &forwarder.CursorFile,
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&opts.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) (err error) {
			switch {
			case opts.Count < 0:
				return clierr.Usagef("--count must be 0 or more")
			case forwarder.Command != "":
				opts.Forwarder = &forwarder
				if !c.IsSet("from") { // with --state, the default must not skip a backlog
					opts.From = messaging.From{}
				}
				if opts.WorkerID, err = newWorkerID(a); err != nil {
					return err
				}
				if err := resolveExecTimeout(a, &forwarder.Timeout, execTimeout); err != nil {
					return err
				}
			case forwarder.CursorFile != "":
				return clierr.Usagef("--state needs --exec COMMAND")
			}

			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Subscribe(c.Context, opts) })
		},
	}
}

func roomPipeCommand(a *cmdutil.App) *cli.Command {
	var rooms []messaging.PipeRoom
	var responder client.ResponderOptions
	return &cli.Command{
		Name: "pipe", ArgsUsage: "[ROOM[@FROM]...]", Usage: "send and receive room messages as JSON lines",
		Description: "Use this command to connect a script to unibus through stdin and stdout. It runs until stdin is closed.\n\n" +
			"To send a message, write one line of JSON to stdin. The command prints an acknowledgement containing\n" +
			"that line's number. Incoming messages are printed to stdout, one per line. If you don't specify a ROOM,\n" +
			"you receive from all your rooms.\n\n" +
			"To start from an earlier message, add a sequence number, time or duration, as in ops@4711. To resume\n" +
			"where you left off, use ROOM@NEXT with the \"next\" field of the last message you received.\n\n" +
			"For request-reply, see `unibusctl help requests`.\n\n" +
			"   echo '{\"room\":\"ops\",\"text\":\"hi\"}' | unibusctl room pipe --json\n" +
			"   unibusctl room pipe --json ops@4711 dev",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "requests", Usage: "also receive the requests with this `TOPIC`; '>' for all", Destination: &responder.Topic},
			&cli.StringFlag{Name: "queue", Usage: "join queue `GROUP`, so that only one of its " +
				"responders gets each request", Destination: &responder.Queue},
		},
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&rooms, func(s string) (messaging.PipeRoom, error) { return parsePipeRoom(a, s) })),
		Action: func(c *cli.Context) error {
			if !a.JSON {
				return &clierr.UsageError{
					Problem: "room pipe is meant for scripts, and needs --json",
					Next:    "unibusctl room pipe --json; for human-readable output, use unibusctl room sub ROOM",
				}
			}

			if responder.Queue != "" && responder.Topic == "" {
				return clierr.Usagef("--queue needs --requests TOPIC")
			}
			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Pipe(c.Context, rooms, responder) })
		},
	}
}

// parsePipeRoom parses an argument of the form ROOM or ROOM@FROM.
func parsePipeRoom(a *cmdutil.App, arg string) (messaging.PipeRoom, error) {
	name, fromText, _ := strings.Cut(arg, "@")
	room, err := bus.ParseRoomID(name)
	if err != nil {
		return messaging.PipeRoom{}, err
	}
	from, err := a.ParseFrom(cmp.Or(fromText, "now"))
	return messaging.PipeRoom{Room: room, From: from}, err
}

func roomHistoryCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var filter messaging.Filter
	var from *messaging.From
	var limit int
	return &cli.Command{
		Name: "history", ArgsUsage: "ROOM", Usage: "print the stored messages of a durable room",
		Description: "Prints the most recent messages, up to --limit. To read forward from a sequence number or time instead,\n" +
			"use --from. To search, use --grep, --by, --since and --until.\n\n" +
			"   unibusctl room history ops --limit 20\n" +
			"   unibusctl room history ops --from 1h --json\n" +
			"   unibusctl room history ops --grep 'certificate n2' --since 14d --until 7d --by carol",
		Flags: []cli.Flag{
			topicFlag(&filter.Topic),
			&cli.StringFlag{Name: "grep", Usage: "only messages containing all these `WORDS`, ignoring case; also " +
				"searches alert details", Destination: &filter.Words},
			&cli.StringFlag{Name: "by", Usage: "only messages sent by `HANDLE`, a username or hook name", Destination: &filter.Sender},
			&cli.StringFlag{
				Name: "since", Usage: "only messages since this `TIME`, or this long ago",
				Action: cmdutil.ParseInto(&filter.Since, a.ParsePastTime),
			},
			&cli.StringFlag{
				Name: "until", Usage: "only messages before this `TIME`, or this long ago",
				Action: cmdutil.ParseInto(&filter.Until, a.ParsePastTime),
			},
			&cli.StringFlag{Name: "from", Usage: fromUsage, Action: cmdutil.ParseIntoNew(&from, a.ParseFrom)},
			&cli.IntFlag{Name: "limit", Value: 100, Usage: "print at most `N` messages; 0 prints all", Destination: &limit},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if limit < 0 {
				return clierr.Usagef("--limit must be 0 or more")
			}
			return WithMessagingSession(a, func(session *messaging.Session) error {
				printed, err := session.History(c.Context, id, from, filter, limit)
				if printed == limit && !c.IsSet("limit") {
					a.Infof("the limit of %d was reached, and there may be more messages: --limit 0 prints all", limit)
				}
				return err
			})
		},
	}
}

// WithMessagingSession runs do with a messaging session of the --identity user.
func WithMessagingSession(a *cmdutil.App, do func(session *messaging.Session) error) error {
	return cmdutil.WithMemberClient(a, "only room members can send and read messages", func(m cmdutil.MemberClient) error {
		return do(cmdutil.NewMessagingSession(a, m, dialog.Program))
	})
}
