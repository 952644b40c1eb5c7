package roomcmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/term"
)

// jobTimeout limits one run of a worker's command, unless --exec-timeout is set.
const jobTimeout = time.Hour

func QueueCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "queue", Usage: "share the jobs of a durable room among workers",
		Description: "A job is a message of a durable room. A queue gives each job to one worker, and retries it until it\n" +
			"succeeds or becomes a dead letter. Owners create queues, and writers work on them. The guide is unibusctl help queues.\n\n" +
			"   unibusctl room create builds --jobs\n   unibusctl queue create builds resize\n   unibusctl queue work builds resize --exec ./resize.sh\n" +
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
	usage := func(text, byDefault string) string {
		if showDefaults {
			return text + "; default: " + byDefault
		}
		return text
	}
	return []cli.Flag{
		&cli.StringSliceFlag{
			Name: "topic", Usage: usage("`TOPIC` of the jobs; * and > are wildcards (repeat)", "NAME and NAME.>"),
			Action: cmdutil.ParseIntoList(&cfg.Topics, parseQueueTopic),
		},
		&cli.StringFlag{
			Name: "max-deliver", Usage: usage("a job becomes a dead letter after `N|unlimited` deliveries", "5"),
			Action: cmdutil.ParseInto(&cfg.MaxDeliver, parseMaxDeliver),
		},
		&cli.StringFlag{
			Name: "ack-wait", Usage: usage("a job goes to another worker if its own is silent for `DURATION`", "30s"),
			Action: cmdutil.ParseInto(&cfg.AckWait, bus.ParseSeconds),
		},
		&cli.StringFlag{
			Name: "max-pending", Usage: usage("at most `N` jobs are in progress at once; 1 keeps their order", "1000"),
			Action: cmdutil.ParseInto(&cfg.MaxAckPending, cmdutil.NumberParser("--max-pending", 1, 10_000)),
		},
	}
}

func parseQueueTopic(s string) (string, error) {
	if s == "" {
		return "", term.Usagef("--topic needs a topic")
	}
	return s, nil
}

func parseMaxDeliver(s string) (int, error) {
	if s == "unlimited" || s == "-1" {
		return -1, nil
	}
	return cmdutil.NumberParser("--max-deliver", 2, 1_000_000)(s)
}

func parseGrace(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil && d == 0 {
		return 0, nil
	}
	d, err := bus.ParseDuration(s)
	if err != nil {
		return 0, term.Usagef("--grace must be a duration such as 30s or 10m, not %s", term.Quote(s))
	}
	return d, nil
}

func queueArgs(room *bus.RoomID, name *string) cli.BeforeFunc {
	return cmdutil.ParseArgs(cmdutil.ParseInto(room, bus.ParseRoomID), cmdutil.ParseInto(name, bus.ParseQueueName))
}

// withQueue opens a room, calls open to get one of its queues, and calls do with the room and the queue's info. With --watch
// it calls open and do repeatedly.
func withQueue(
	ctx context.Context, a *cmdutil.App, room bus.RoomID, open func(context.Context, *client.Room) (*client.Queue, error),
	do func(*client.Room, client.QueueInfo) error,
) error {
	return WithMessagingSession(a, func(session *messaging.Session) error {
		return session.InRoom(ctx, room, func(ctx context.Context, r *client.Room) error {
			return a.Watch(ctx, func() error {
				ctx, cancel := a.WithTimeout(ctx, term.ChangeTimeout)
				defer cancel()
				queue, err := open(ctx, r)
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
		Name: "create", ArgsUsage: "ROOM NAME", Usage: "create a queue in a durable room that you own",
		Description: "Repeating the command changes nothing. Other NATS clients know the queue as the consumer shared-NAME.\n\n" +
			"   unibusctl queue create builds resize\n   unibusctl queue create builds mail --topic 'mail.*' --max-deliver 10 --ack-wait 2m",
		Flags: append(queueConfigFlags(&cfg, true), &cli.StringFlag{
			Name: "from", Value: "start", Usage: "`start|now`: now skips the jobs that the room has already stored",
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
		Description: "The queue keeps its position, and its workers go on.\n\n   unibusctl queue set builds resize --max-deliver 10",
		Flags:       queueConfigFlags(&cfg, false),
		Before:      queueArgs(&room, &cfg.Name),
		Action: func(c *cli.Context) error {
			if len(cfg.Topics) == 0 && cfg.MaxDeliver == 0 && cfg.AckWait == 0 && cfg.MaxAckPending == 0 {
				return term.Usagef("nothing to change: set --topic, --max-deliver, --ack-wait or --max-pending")
			}
			return withQueue(c.Context, a, room,
				func(ctx context.Context, r *client.Room) (*client.Queue, error) { return r.UpdateQueue(ctx, cfg) },
				func(_ *client.Room, info client.QueueInfo) error {
					if cfg.AckWait != 0 && info.AckWaitSeconds != cfg.AckWait.Seconds() {
						a.WarnAlways("--ack-wait has no effect, because another NATS client has given the queue a backoff; change that there")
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
		Description: "Without ROOM, those of all your rooms. WAITING jobs need a worker, and OLDEST is the age of the first of\n" +
			"them. ACTIVE jobs are running, or delayed until their next attempt. DEAD counts the dead letters.\n\n" +
			"   unibusctl queue list builds",
		Flags:  []cli.Flag{a.WatchFlag()},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return WithMessagingSession(a, func(session *messaging.Session) error {
				return session.WatchQueues(c.Context, room, func(all []client.QueueInfo) error {
					if len(all) == 0 && room == "" && !a.JSON {
						defer a.Infof("This lists only the rooms of which you are a member.")
					}
					return printQueues(a, all)
				})
			})
		},
	}
}

func queueInfoCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name string
	return &cli.Command{
		Name: "info", ArgsUsage: "ROOM NAME", Usage: "show the settings and the backlog of a queue",
		Description: "Every member of the room may see them.\n\n   unibusctl queue info builds resize",
		Flags:       []cli.Flag{a.WatchFlag()},
		Before:      queueArgs(&room, &name),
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
		Description: "Its jobs and dead letters stay in the room, but nothing remembers which jobs are done.\n\n" +
			"   unibusctl queue delete builds resize",
		Before: queueArgs(&room, &name),
		Action: func(c *cli.Context) error {
			return withQueue(c.Context, a, room,
				func(ctx context.Context, r *client.Room) (*client.Queue, error) { return r.Queue(ctx, name) },
				func(r *client.Room, info client.QueueInfo) error { return runQueueDelete(c.Context, a, r, info) })
		},
	}
}

func runQueueDelete(ctx context.Context, a *cmdutil.App, r *client.Room, q client.QueueInfo) error {
	unfinished := countOf(q.Waiting+uint64(q.InProgress), "unfinished job")
	if err := a.Confirm(fmt.Sprintf("delete queue %s of room %s, with %s?", q.Name, q.Room, unfinished)); err != nil {
		return err
	}
	ctx, cancel := a.WithTimeout(ctx, term.ChangeTimeout)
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
		Description: "The command gets the job on stdin, and UNIBUS_ROOM, _QUEUE, _TOPIC, _SENDER, _SEQ, _TIME and _DELIVERIES in the\n" +
			"environment. Exit code 0 finishes the job, and 65 makes it a dead letter at once. After any other code, or\n" +
			"after --exec-timeout, it is retried. A job may run twice, as after a crash.\n\n" +
			"On Ctrl-C or SIGTERM the worker takes no more jobs, and running ones have --grace to finish; then they are\n" +
			"handed back. A job in its last delivery may always finish. A second signal ends everything at once.\n\n" +
			"   unibusctl queue work builds resize --exec ./resize.sh --concurrency 4 --grace 10m",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "exec", Required: true, Usage: "shell `COMMAND` that does one job", Destination: &o.Command.Command},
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
				Name: "retry-delay", Value: "5s", Usage: "`DURATION` before the first retry of a job; it doubles up to 10m",
				Action: cmdutil.ParseInto(&o.RetryDelay, bus.ParseDuration),
			},
			&cli.BoolFlag{Name: "until-empty", Usage: "end with exit code 0 when the queue has no unfinished job", Destination: &o.UntilEmpty},
			&cli.StringFlag{
				Name: "max-jobs", Usage: "end with exit code 0 after `N` runs of the command, whatever their results",
				Action: cmdutil.ParseInto(&o.MaxJobs, cmdutil.NumberParser("--max-jobs", 1, 1_000_000_000)),
			},
			&cli.BoolFlag{Name: "exit-zero", Usage: "exit with 0 instead of 130 after SIGTERM, if all running jobs were done", Destination: &o.ExitZero},
		},
		Before: queueArgs(&o.Room, &o.Queue),
		Action: func(c *cli.Context) error {
			if strings.TrimSpace(o.Command.Command) == "" { // an unset variable in a script would finish every job
				return term.Usagef("--exec needs a command")
			}
			if err := resolveExecTimeout(a, &o.Command.Timeout, jobTimeout); err != nil {
				return err
			}
			return WithMessagingSession(a, func(session *messaging.Session) error { return session.Work(c.Context, o) })
		},
	}
}
