package roomcmd

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/internal/wording"
)

// maxPageSize is the largest number of jobs or dead letters that the API returns in one page.
const maxPageSize = 1000

func queueJobsCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name string
	limit := 100
	return &cli.Command{
		Name: "jobs", ArgsUsage: "ROOM NAME", Usage: "list the unfinished jobs of a queue, oldest first",
		Description: "Shows whether each job is waiting for a worker, running, or delayed until its next retry.\n\n" +
			"   unibusctl queue jobs builds resize --watch",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "limit", Value: "100", Usage: "list at most `N` jobs", Action: cmdutil.ParseInto(&limit, cmdutil.NumberParser("--limit", 1, maxPageSize))},
			a.WatchFlag(),
		},
		Before: queueArgs(&room, &name),
		Action: func(c *cli.Context) error {
			return cmdutil.WatchAPI(c.Context, a, func(ctx context.Context, api *client.Client) error {
				list, err := api.Jobs(ctx, room, name, limit)
				if err != nil {
					return err
				}
				return printJobs(a, list, limit)
			})
		},
	}
}

func queueDeadCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name string
	limit := 100
	return &cli.Command{
		Name: "dead", ArgsUsage: "ROOM NAME", Usage: "list the jobs that have failed permanently, and why",
		Description: "Lists the queue's permanently failed jobs (dead letters), oldest first. They stay on the list until a\n" +
			"room owner retries or discards them.\n\n" +
			"For a failed command's output, check the worker's log. To see the job payloads, run\n" +
			"`unibusctl history ROOM --topic 'unibus.dead.NAME.*'`.\n\n" +
			"   unibusctl queue dead builds resize\n" +
			"   unibusctl history builds --topic 'unibus.dead.resize.*'",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "limit", Value: "100", Usage: "list at most `N` dead " +
					"letters; 0 lists all", Action: cmdutil.ParseInto(&limit, cmdutil.NumberParser("--limit", 0, 1_000_000)),
			},
			a.WatchFlag(),
		},
		Before: queueArgs(&room, &name),
		Action: func(c *cli.Context) error {
			return cmdutil.WatchAPI(c.Context, a, func(ctx context.Context, api *client.Client) error {
				list, err := readDeadLetters(ctx, api, room, name, limit)
				if err != nil {
					return err
				}
				return printDeadLetters(a, list)
			})
		},
	}
}

// readDeadLetters returns up to limit of a queue's dead letters (permanently failed jobs), or all if limit is 0. It
// reads them page by page. The result is the last page, which has the latest cursor and totals, extended with the
// entries of all earlier pages.
func readDeadLetters(ctx context.Context, api *client.Client, room bus.RoomID, name string, limit int) (bus.DeadLetterList, error) {
	var result bus.DeadLetterList
	for {
		pageSize := maxPageSize
		if limit > 0 {
			pageSize = min(pageSize, limit-len(result.DeadLetters))
		}

		page, err := api.DeadLetters(ctx, room, name, result.Next, pageSize) // result.Next is the cursor, 0 at first

		// Put the entries that were read so far in front of this page's.
		if len(result.DeadLetters) > 0 {
			page.DeadLetters = append(result.DeadLetters, page.DeadLetters...)
		}

		result = page
		if err != nil {
			return result, err
		}

		isLastPage := result.Next == 0
		if isLastPage || len(result.DeadLetters) == limit { // a limit of 0 matches only while the result is empty
			return result, nil
		}
	}
}

// deadLetterOptions holds the arguments of `queue retry` and `queue discard`.
type deadLetterOptions struct {
	room      bus.RoomID
	name      string
	selection bus.DeadLetterSelection
}

// command adds the arguments and flags that `queue retry` and `queue discard` share to c, and makes run its action.
func (o *deadLetterOptions) command(c *cli.Command, run func(context.Context) error) *cli.Command {
	c.ArgsUsage = "ROOM NAME [JOB...]"
	c.Flags = []cli.Flag{&cli.BoolFlag{Name: "all", Usage: "select all of the queue's dead letters", Destination: &o.selection.All}}
	c.Before = cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.ParseInto(&o.name, bus.ParseQueueName),
		cmdutil.AppendArg(&o.selection.Jobs, parseJobNumber))
	c.Action = func(c *cli.Context) error {
		if o.selection.All == (len(o.selection.Jobs) > 0) { // exactly one of the two is required
			return &clierr.UsageError{Problem: "specify the job numbers, or use --all for all dead letters", Next: o.listCommand()}
		}
		return run(c.Context)
	}
	return c
}

func (o *deadLetterOptions) listCommand() string {
	return bus.Command("unibusctl queue dead %s %s", o.room, o.name)
}

// parseJobNumber parses a job's sequence number, with an optional leading #.
func parseJobNumber(s string) (uint64, error) {
	n, err := strconv.ParseUint(strings.TrimPrefix(s, "#"), 10, 53)
	if err != nil || n == 0 {
		return 0, clierr.Usagef("%s is not a valid job number", wording.Quote(s))
	}
	return n, nil
}

func queueRetryCommand(a *cmdutil.App) *cli.Command {
	var o deadLetterOptions
	return o.command(&cli.Command{
		Name: "retry", Usage: "retry failed jobs, or run a delayed job now",
		Description: "Runs permanently failed jobs (dead letters) of the queue NAME again, or skips a job's retry delay.\n" +
			"You must own the room.\n\n" +
			"Get the JOB numbers from `unibusctl queue dead` or `unibusctl queue jobs`. --all selects only dead\n" +
			"letters.\n\n" +
			"The job keeps its original topic, sender and sequence number, and is not delivered to other queues. If its\n" +
			"sender has been revoked, you must confirm the retry or pass --yes. It is safe to run the command again.\n\n" +
			"   unibusctl queue retry builds resize 17\n" +
			"   unibusctl queue retry builds resize --all",
	}, func(ctx context.Context) error {
		return cmdutil.WithQueueAPI(a, func(api *client.Client) error { return runQueueRetry(ctx, a, api, o) })
	})
}

// runQueueRetry retries the selected dead letters (permanently failed jobs) and prints the result. It returns an error
// if any of them weren't retried because they need confirmation or their data is gone.
func runQueueRetry(ctx context.Context, a *cmdutil.App, api *client.Client, o deadLetterOptions) error {
	result, err := api.RetryDeadLetters(ctx, o.room, o.name, o.selection)

	// Jobs whose sender was revoked or whose headers were lost are retried only in a second, confirmed request.
	if err == nil && len(result.Unconfirmed) > 0 {
		for _, job := range result.Unconfirmed[:min(len(result.Unconfirmed), maxNamedJobs)] {
			a.WarnAlways("job %d: %s", job.Job, job.Why)
		}
		if a.Confirm(fmt.Sprintf("retry %s anyway?", wording.Pluralize(len(result.Unconfirmed), "such job"))) == nil {
			var more bus.DeadLetterResult

			// Through limits the second request to the dead letters that the first one covered.
			confirmed := bus.DeadLetterSelection{Jobs: jobNumbers(result.Unconfirmed), Confirm: true, Through: result.Through}
			more, err = api.RetryDeadLetters(ctx, o.room, o.name, confirmed)
			result.Done = append(result.Done, more.Done...)
			result.Unconfirmed = more.Unconfirmed
		}
	}

	if err := printDeadLetterResult(a, o, "Retried", result, err); err != nil {
		return err
	}

	switch {
	case len(result.Unconfirmed) > 0:
		return bus.E(bus.Conflict, "%s not retried, because you must confirm the retry of a job whose sender has been revoked or whose "+
			"headers were lost",
			wording.CountWere(len(result.Unconfirmed), "job")).
			WithHint("add --yes to retry anyway, or drop the jobs with `unibusctl queue discard`")
	case len(result.Refused) > 0:
		return bus.E(bus.Conflict, "%s refused, and cannot be retried, because the job data was "+
			"lost or deleted", wording.CountWere(len(result.Refused), "job")).
			WithHint("unibusctl queue discard %s %s %d", o.room, o.name, result.Refused[0].Job)
	}
	return nil
}

func jobNumbers(jobs []bus.SkippedJob) (numbers []uint64) {
	for _, job := range jobs {
		numbers = append(numbers, job.Job)
	}
	return numbers
}

// jobsWithoutDeadLetter returns the requested jobs that result doesn't mention.
func jobsWithoutDeadLetter(requested []uint64, result bus.DeadLetterResult) []uint64 {
	found := slices.Concat(result.Done, result.Undelayed, jobNumbers(result.Unconfirmed), jobNumbers(result.Refused))
	return slices.DeleteFunc(slices.Clone(requested), func(job uint64) bool { return slices.Contains(found, job) })
}

func queueDiscardCommand(a *cmdutil.App) *cli.Command {
	var o deadLetterOptions
	return o.command(&cli.Command{
		Name: "discard", Usage: "discard failed jobs without retrying them",
		Description: "Removes permanently failed jobs (dead letters) from the queue. You must own the room. Get the JOB\n" +
			"numbers from `unibusctl queue dead`. It is safe to run the command again.\n\n" +
			"In a room set up with --jobs, the dead letters are deleted. In other rooms, they stay in the message\n" +
			"history.\n\n" +
			"   unibusctl queue discard builds resize 17 --yes",
	}, func(ctx context.Context) error {
		return cmdutil.WithQueueAPI(a, func(api *client.Client) error { return runQueueDiscard(ctx, a, api, o) })
	})
}

// runQueueDiscard asks for confirmation, and then discards the selected dead letters (permanently failed jobs).
func runQueueDiscard(ctx context.Context, a *cmdutil.App, api *client.Client, o deadLetterOptions) error {
	measureCtx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	extent, err := messaging.MeasureDeadLetters(measureCtx, api, o.room, o.name)
	if err != nil {
		return err
	}

	count := len(o.selection.Jobs)
	if o.selection.All {
		count = extent.Count
		o.selection.Through = extent.Through
	}
	if count > 0 {
		if err := a.Confirm(fmt.Sprintf("discard %s of queue %s permanently?", wording.Pluralize(count, "dead letter"), o.name)); err != nil {
			return err
		}
	}

	result, err := api.DiscardDeadLetters(ctx, o.room, o.name, o.selection)
	return printDeadLetterResult(a, o, "Discarded", result, err)
}

func fetchQueueStatus(ctx context.Context, a *cmdutil.App, api *client.Client, room bus.RoomID, name string) (bus.QueueStatus, error) {
	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	return api.QueueStatus(ctx, room, name)
}

func queuePauseCommand(a *cmdutil.App) *cli.Command {
	return pauseCommand(a, true /* pause */, &cli.Command{
		Name: "pause", Usage: "stop delivering jobs until the queue is resumed",
		Description: "Pauses a queue. Running jobs continue and new jobs are stored, but workers get no more until you run\n" +
			"`unibusctl queue resume`. You must own the room.\n\n" +
			"   unibusctl queue pause builds resize",
	})
}

func queueResumeCommand(a *cmdutil.App) *cli.Command {
	return pauseCommand(a, false /* pause */, &cli.Command{
		Name: "resume", Usage: "resume delivering jobs from a paused queue",
		Description: "Resumes a paused queue. Waiting workers start taking jobs again automatically. You must own the room.\n\n" +
			"   unibusctl queue resume builds resize",
	})
}

// pauseCommand completes c as the command that pauses a queue or, if pause is false, resumes it.
func pauseCommand(a *cmdutil.App, pause bool, c *cli.Command) *cli.Command {
	var room bus.RoomID
	var name string
	c.ArgsUsage = "ROOM NAME"
	c.Before = queueArgs(&room, &name)
	c.Action = func(c *cli.Context) error {
		return cmdutil.WithQueueAPI(a, func(api *client.Client) error {
			ctx, cancel := a.WithTimeout(c.Context, dialog.ChangeTimeout)
			defer cancel()

			setPaused := api.ResumeQueue
			if pause {
				setPaused = api.PauseQueue
			}
			wasUnchanged, err := setPaused(ctx, room, name)
			if err != nil {
				return err
			}
			return printPaused(a, room, name, pause, wasUnchanged)
		})
	}
	return c
}

func queuePurgeCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name string
	return &cli.Command{
		Name: "purge", ArgsUsage: "ROOM NAME", Usage: "drop all unfinished jobs from a queue",
		Description: "Permanently drops the queue's backlog. Running jobs continue, but aren't retried if they fail. You must\n" +
			"own the room.\n\n" +
			"Other queues that take the same jobs are not affected. Jobs that already failed permanently (dead\n" +
			"letters) are kept.\n\n" +
			"   unibusctl queue purge builds resize --yes",
		Before: queueArgs(&room, &name),
		Action: func(c *cli.Context) error {
			return cmdutil.WithQueueAPI(a, func(api *client.Client) error { return runQueuePurge(c.Context, a, api, room, name) })
		},
	}
}

// runQueuePurge asks for confirmation, and then drops all unfinished jobs of a queue.
func runQueuePurge(ctx context.Context, a *cmdutil.App, api *client.Client, room bus.RoomID, name string) error {
	status, err := fetchQueueStatus(ctx, a, api, room, name)
	if err != nil {
		return err
	}
	if cmdutil.IsAttended(a) {
		a.Infof("Jobs that arrive before you answer are dropped too.")
	}
	if err := a.Confirm(fmt.Sprintf("drop %s of queue %s permanently?", wording.Pluralize(unfinishedJobs(status), "unfinished job"), name)); err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	purged, err := api.PurgeQueue(ctx, room, name)
	if err != nil {
		return err
	}
	return a.PrintResult(map[string]any{"room": room, "name": name, "purged": purged},
		"Purged %s from queue %s of room %s", wording.Pluralize(purged, "job"), name, room)
}
