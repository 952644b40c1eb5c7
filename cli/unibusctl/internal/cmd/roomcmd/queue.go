package roomcmd

import (
	"context"
	"fmt"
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
	"unibus.internal/internal/wording"
)

// jobTimeout limits one run of a worker's command, unless --exec-timeout is set.
const jobTimeout = time.Hour

// QueueCommand returns `unibusctl queue` and its subcommands.
func QueueCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "queue", Usage: "distribute jobs to workers with work queues",
		Description: "A queue treats the messages stored in a job room as jobs, and gives each job to one worker. Failed\n" +
			"jobs are retried. A job that keeps failing is set aside as a dead letter.\n\n" +
			"Room owners create queues, and members with write access can run workers. For a guide, run `unibusctl\n" +
			"help queues`.\n\n" +
			"   unibusctl room create builds --jobs\n" +
			"   unibusctl queue create builds resize\n" +
			"   unibusctl queue work builds resize --exec ./resize.sh\n" +
			"   unibusctl pub builds cat.jpg --topic resize",
		Subcommands: []*cli.Command{
			queueCreateCommand(a), queueListCommand(a), queueInfoCommand(a), queueSetCommand(a), queueDeleteCommand(a), queueWorkCommand(a),
			queueJobsCommand(a), queuePauseCommand(a), queueResumeCommand(a), queuePurgeCommand(a),
			queueDeadCommand(a), queueRetryCommand(a), queueDiscardCommand(a),
		},
	}
}

// queueConfigFlags returns the flags that `queue create` and `queue set` share. showDefaults adds the default values to their
// help, which only create wants.
func queueConfigFlags(cfg *client.QueueConfig, showDefaults bool) []cli.Flag {
	withDefault := func(text, byDefault string) string {
		if showDefaults {
			return text + "; default: " + byDefault
		}
		return text
	}

	return []cli.Flag{
		&cli.StringSliceFlag{
			Name: "topic", Usage: withDefault("take jobs published under `TOPIC`; * and > are wildcards (repeat)", "NAME and NAME.>"),
			Action: cmdutil.ParseIntoList(&cfg.Topics, cmdutil.ParseString),
		},
		&cli.StringFlag{
			Name: "max-deliver", Usage: withDefault("give up on a job after `N|unlimited` delivery attempts", "5"),
			Action: cmdutil.ParseInto(&cfg.MaxDeliver, parseMaxDeliver),
		},
		&cli.StringFlag{
			Name: "ack-wait", Usage: withDefault("redeliver a job if its worker is unresponsive for `DURATION`", "30s"),
			Action: cmdutil.ParseInto(&cfg.AckWait, bus.ParseSeconds),
		},
		&cli.StringFlag{
			Name: "max-pending", Usage: withDefault("allow at most `N` jobs in progress; use 1 to run jobs in order", "1000"),
			Action: cmdutil.ParseInto(&cfg.MaxAckPending, cmdutil.NumberParser("--max-pending", 1, 10_000)),
		},
	}
}

func parseMaxDeliver(s string) (int, error) {
	if s == "unlimited" || s == "-1" {
		return -1, nil
	}
	return cmdutil.NumberParser("--max-deliver", 2, 1_000_000)(s)
}

// parseGrace parses the value of --grace. Unlike other durations, it may be zero.
func parseGrace(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil && d == 0 {
		return 0, nil
	}
	d, err := bus.ParseDuration(s)
	if err != nil {
		return 0, clierr.Usagef("--grace must be a duration such as 30s or 10m, not %s", wording.Quote(s))
	}
	return d, nil
}

func queueArgs(room *bus.RoomID, name *string) cli.BeforeFunc {
	return cmdutil.ParseArgs(cmdutil.ParseInto(room, bus.ParseRoomID), cmdutil.ParseInto(name, bus.ParseQueueName))
}

// withQueue opens a room, calls openQueue to get one of its queues, and calls do with the room and the queue's info.
// With --watch it calls openQueue and do repeatedly.
func withQueue(
	ctx context.Context, a *cmdutil.App, room bus.RoomID, openQueue func(context.Context, *client.Room) (*client.Queue, error),
	do func(*client.Room, client.QueueInfo) error,
) error {
	return WithMessagingSession(a, func(session *messaging.Session) error {
		return session.InRoom(ctx, room, func(ctx context.Context, r *client.Room) error {
			return a.Watch(ctx, func() error {
				ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
				defer cancel()

				queue, err := openQueue(ctx, r)
				if err != nil {
					return err
				}
				info, err := queue.Info(ctx)
				if err != nil {
					return err
				}
				return do(r, info)
			})
		})
	})
}

func queueCreateCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var cfg client.QueueConfig
	var from string
	return &cli.Command{
		Name: "create", ArgsUsage: "ROOM NAME", Usage: "create a queue in a job room that you own",
		Description: "Creates a work queue that gives each matching message in the room to one worker. By default, it takes\n" +
			"messages whose topic is NAME or matches NAME.>. It is safe to run the command again.\n\n" +
			"The room must be a job room, which never deletes unfinished jobs: see `unibusctl room create --jobs`.\n\n" +
			"Standard NATS clients can use the queue as the JetStream consumer shared-NAME.\n\n" +
			"   unibusctl queue create builds resize\n" +
			"   unibusctl queue create builds mail --topic 'mail.*' --max-deliver 10 --ack-wait 2m",
		Flags: append(queueConfigFlags(&cfg, true /* showDefaults */), &cli.StringFlag{
			Name: "from", Value: "start", Usage: "`start|now`: start includes jobs already stored in the room, and now skips them",
			Action: cmdutil.ParseInto(&from, cmdutil.OneOf("--from", "start", "now")),
		}),
		Before: queueArgs(&room, &cfg.Name),
		Action: func(c *cli.Context) error {
			cfg.DeliverNew = from == "now"
			return withQueue(c.Context, a, room,
				func(ctx context.Context, r *client.Room) (*client.Queue, error) { return r.CreateQueue(ctx, cfg) },
				func(r *client.Room, info client.QueueInfo) error { return printCreatedQueue(a, info, r.IsJobRoom()) })
		},
	}
}

func queueSetCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var cfg client.QueueConfig
	return &cli.Command{
		Name: "set", ArgsUsage: "ROOM NAME", Usage: "change the settings of a queue",
		Description: "Changes only the settings that you specify. The queue keeps its progress, and you don't need to restart\n" +
			"its workers.\n\n" +
			"   unibusctl queue set builds resize --max-deliver 10",
		Flags:  queueConfigFlags(&cfg, false /* showDefaults */),
		Before: queueArgs(&room, &cfg.Name),
		Action: func(c *cli.Context) error {
			if len(cfg.Topics) == 0 && cfg.MaxDeliver == 0 && cfg.AckWait == 0 && cfg.MaxAckPending == 0 {
				return clierr.Usagef("nothing to change: set --topic, --max-deliver, --ack-wait or --max-pending")
			}

			return withQueue(c.Context, a, room,
				func(ctx context.Context, r *client.Room) (*client.Queue, error) { return r.UpdateQueue(ctx, cfg) },
				func(_ *client.Room, info client.QueueInfo) error {
					if cfg.AckWait != 0 && info.AckWaitSeconds != cfg.AckWait.Seconds() {
						a.WarnAlways("--ack-wait has no effect, because another NATS client set a backoff on this queue's consumer. Use " +
							"that client to change the backoff")
					}
					return printQueue(a, info)
				})
		},
	}
}

func queueListCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	return &cli.Command{
		Name: "list", ArgsUsage: "[ROOM]", Usage: "list queues with their backlog",
		Description: "Lists the queues in ROOM, or in all your rooms if you omit it.\n\n" +
			"WAITING counts jobs that are waiting for a worker, and OLDEST is the age of the oldest one. ACTIVE\n" +
			"counts jobs that are running or waiting for a retry. DEAD counts jobs that failed permanently (dead\n" +
			"letters).\n\n" +
			"   unibusctl queue list builds",
		Flags:  []cli.Flag{a.WatchFlag()},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return WithMessagingSession(a, func(session *messaging.Session) error {
				return session.WatchQueues(c.Context, room, func(queues []client.QueueInfo) error {
					if len(queues) == 0 && room == "" && !a.JSON {
						defer a.Infof("This lists only the queues in rooms of which you are a member.") // deferred, so that it follows the list
					}
					return printQueues(a, queues)
				})
			})
		},
	}
}

func queueInfoCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name string
	return &cli.Command{
		Name: "info", ArgsUsage: "ROOM NAME", Usage: "show a queue's settings and backlog",
		Description: "Shows a work queue's settings, and how many jobs are waiting, running or failed. You must be a member\n" +
			"of the room.\n\n" +
			"   unibusctl queue info builds resize",
		Flags:  []cli.Flag{a.WatchFlag()},
		Before: queueArgs(&room, &name),
		Action: func(c *cli.Context) error {
			return withQueue(c.Context, a, room,
				func(ctx context.Context, r *client.Room) (*client.Queue, error) { return r.Queue(ctx, name) },
				func(_ *client.Room, info client.QueueInfo) error { return printQueue(a, info) })
		},
	}
}

func queueDeleteCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name string
	return &cli.Command{
		Name: "delete", ArgsUsage: "ROOM NAME", Usage: "delete a queue, and stop its workers",
		Description: "Deletes the queue and its record of which jobs are finished. The jobs and dead letters (permanently\n" +
			"failed jobs) stay in the room, so a new queue could run finished jobs again.\n\n" +
			"   unibusctl queue delete builds resize",
		Before: queueArgs(&room, &name),
		Action: func(c *cli.Context) error {
			return withQueue(c.Context, a, room,
				func(ctx context.Context, r *client.Room) (*client.Queue, error) { return r.Queue(ctx, name) },
				func(r *client.Room, info client.QueueInfo) error { return runQueueDelete(c.Context, a, r, info) })
		},
	}
}

// runQueueDelete asks for confirmation, and then deletes queue q.
func runQueueDelete(ctx context.Context, a *cmdutil.App, r *client.Room, q client.QueueInfo) error {
	unfinished := wording.Pluralize(q.Waiting+uint64(q.InProgress), "unfinished job")
	if err := a.Confirm(fmt.Sprintf("delete queue %s of room %s, with %s?", q.Name, q.Room, unfinished)); err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	if err := r.DeleteQueue(ctx, q.Name); err != nil {
		return err
	}
	return a.PrintResult(map[string]any{"room": q.Room, "name": q.Name, "deleted": true}, "Deleted queue %s of room %s", q.Name, q.Room)
}

func queueWorkCommand(a *cmdutil.App) *cli.Command {
	o := messaging.WorkerOptions{Command: &forward.Forwarder{Console: &a.Console, Environ: cmdutil.CommandEnviron()}}
	return &cli.Command{
		Name: "work", ArgsUsage: "ROOM NAME", Usage: "run a worker: pipe each job to a command",
		Description: "Takes jobs from a queue and runs the --exec command for each one, with the job on stdin. The environment\n" +
			"contains UNIBUS_ROOM, UNIBUS_QUEUE, UNIBUS_TOPIC, UNIBUS_SENDER, UNIBUS_SEQ, UNIBUS_TIME and\n" +
			"UNIBUS_DELIVERIES.\n\n" +
			"Exit with code 0 to finish the job, or 65 to fail it permanently (making it a dead letter). The job is\n" +
			"retried after any other exit code, or if it exceeds --exec-timeout. A job can run twice, for example\n" +
			"after a crash, so make your command safe to repeat.\n\n" +
			"On Ctrl-C or SIGTERM, the worker stops taking jobs. Running jobs that don't finish within --grace are\n" +
			"returned to the queue, but a job on its last attempt is allowed to finish. A second signal stops all\n" +
			"jobs immediately.\n\n" +
			"   unibusctl queue work builds resize --exec ./resize.sh --concurrency 4 --grace 10m",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "exec", Required: true, Usage: "shell `COMMAND` to run for each job", Destination: &o.Command.Command},
			execTimeoutFlag(&o.Command.Timeout, jobTimeout),
			&cli.StringFlag{
				Name: "concurrency", Value: "1", Usage: "run up to `N` commands at once",
				Action: cmdutil.ParseInto(&o.Concurrency, cmdutil.NumberParser("--concurrency", 1, 1000)),
			},
			&cli.StringFlag{
				Name: "grace", Value: forward.DefaultGrace.String(), Usage: "`DURATION` that running jobs have to finish after SIGTERM",
				Action: cmdutil.ParseInto(&o.Grace, parseGrace),
			},
			&cli.StringFlag{
				Name: "retry-delay", Value: "5s", Usage: "`DURATION` before a job's first retry; doubles with each retry, up to 10m",
				Action: cmdutil.ParseInto(&o.RetryDelay, bus.ParseDuration),
			},
			&cli.BoolFlag{Name: "until-empty", Usage: "exit with code 0 when the queue has no unfinished jobs", Destination: &o.UntilEmpty},
			&cli.StringFlag{
				Name: "max-jobs", Usage: "exit with code 0 after running the command `N` times, even if it failed",
				Action: cmdutil.ParseInto(&o.MaxJobs, cmdutil.NumberParser("--max-jobs", 1, 1_000_000_000)),
			},
			&cli.BoolFlag{Name: "exit-zero", Usage: "exit with code 0 instead of 130 after SIGTERM, if all " +
				"running jobs finished", Destination: &o.ExitZero},
		},
		Before: queueArgs(&o.Room, &o.Queue),
		Action: func(c *cli.Context) error {
			if strings.TrimSpace(o.Command.Command) == "" { // otherwise an unset variable in a script would make every job succeed
				return clierr.Usagef("--exec needs a command")
			}
			if err := resolveExecTimeout(a, &o.Command.Timeout, jobTimeout); err != nil {
				return err
			}
			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Work(c.Context, o) })
		},
	}
}
