package roomcmd

import (
	"cmp"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// maxNamedJobs limits the jobs that a message names one by one.
const maxNamedJobs = 10

func senderOf(job bus.JobInfo) string { return cmp.Or(string(job.Handle), job.NKey) }

func unfinishedJobs(q bus.QueueStatus) uint64 {
	return q.Waiting + uint64(q.Running+q.Delayed)
}

// printJobs prints a queue's unfinished jobs. limit is the number of jobs that were requested. The output has these
// parts, as far as they apply:
//   - the table of jobs and their totals, or a line saying that there are none;
//   - why some jobs aren't listed;
//   - how to see the failed jobs (dead letters);
//   - that the queue has reached its limit of pending jobs, or is paused.
func printJobs(a *cmdutil.App, list bus.JobList, limit int) error {
	if a.JSON {
		return a.Print(list, nil)
	}

	// Deferred calls run last to first, so this function lists the parts from the bottom up.
	defer noteIfPaused(a, list.Paused, list.Room, list.Name)
	defer noteIfAtMaxPending(a, list.AtMaxPending, list.Room, list.Name)
	if list.DeadLetters > 0 {
		defer a.Infof("To see the %s: %s", wording.Pluralize(list.DeadLetters, "failed job"),
			bus.Command("unibusctl queue dead %s %s", list.Room, list.Name))
	}
	if unfinishedJobs(list.QueueStatus) == 0 {
		a.Infof("Queue %s has no unfinished jobs.", list.Name)
		return nil
	}

	// Some jobs are left out although the limit had room for them.
	if len(list.Jobs) < limit && uint64(len(list.Jobs)) < unfinishedJobs(list.QueueStatus) {
		defer a.Infof("Not listed: jobs that a worker has taken but hasn't reported progress on yet.")
	}
	defer a.Infof("%d waiting, %d running, %d delayed.", list.Waiting, list.Running, list.Delayed)
	return cmdutil.ShowList(a, list.Jobs, table.Row{"job", "state", "age", "topic", "sender", "size"}, func(j bus.UnfinishedJob) table.Row {
		return table.Row{j.Job, j.State, cmdutil.AgeOf(a, j.Time), j.Topic, senderOf(j.JobInfo), wording.FormatSize(int64(j.Size))}
	})
}

func noteIfPaused(a *cmdutil.App, isPaused bool, room bus.RoomID, name string) {
	if isPaused {
		a.Infof("Queue %s is paused. To resume it: %s", name, bus.Command("unibusctl queue resume %s %s", room, name))
	}
}

func noteIfAtMaxPending(a *cmdutil.App, isReached bool, room bus.RoomID, name string) {
	if isReached {
		a.Infof("New jobs are waiting because the queue has reached its limit of running and delayed jobs. To raise the limit: %s",
			bus.Command("unibusctl queue set %s %s --max-pending N", room, name))
	}
}

// printDeadLetters prints a queue's dead letters (permanently failed jobs), with hints on how to see more and retry
// them.
func printDeadLetters(a *cmdutil.App, list bus.DeadLetterList) error {
	switch {
	case a.JSON:
		return a.Print(list, nil)
	case len(list.DeadLetters) == 0:
		a.Infof("Queue %s has no dead letters.", list.Queue)
		return nil
	}

	header := table.Row{"job", "age", "attempts", "topic", "sender", "reason"}
	err := cmdutil.ShowList(a, list.DeadLetters, header, func(letter bus.DeadLetter) table.Row {
		return table.Row{letter.Job, cmdutil.AgeOf(a, letter.Time), letter.Deliveries, letter.Topic, senderOf(letter.JobInfo), strings.TrimPrefix(letter.Reason, "terminated: ")}
	})

	if list.Next != 0 {
		a.Infof("These are the oldest %d of %d failed jobs; --limit 0 lists all.", len(list.DeadLetters), list.Total)
	}
	if a.IsPretty() {
		a.Infof("To retry a job: %s", bus.Command("unibusctl queue retry %s %s %d", list.Room, list.Queue, list.DeadLetters[0].Job))
	}
	return err
}

// printDeadLetterResult prints the result of retrying or discarding dead letters, and warns about the jobs that were
// skipped. verb is "Retried" or "Discarded". If the request ended with failure, it prints the partial progress and
// returns that error.
func printDeadLetterResult(a *cmdutil.App, o deadLetterOptions, verb string, result bus.DeadLetterResult, failure error) error {
	if failure != nil {
		if len(result.Done) > 0 {
			a.Infof("%s %s. Run the command again to continue.", verb, wording.Pluralize(len(result.Done), "dead letter"))
		}
		return failure
	}

	for _, job := range result.Refused[:min(len(result.Refused), maxNamedJobs)] {
		a.WarnAlways("job %d: %s", job.Job, job.Why)
	}
	withoutLetter := jobsWithoutDeadLetter(o.selection.Jobs, result)
	for _, job := range withoutLetter[:min(len(withoutLetter), maxNamedJobs)] {
		a.WarnAlways("job %d has no dead letter (a record of permanent failure). Either the job hasn't failed permanently, or it was "+
			"already retried or discarded; see %s", job, o.listCommand())
	}

	doc := map[string]any{"room": o.room, "name": o.name, "done": result.Done, "unconfirmed": result.Unconfirmed, "refused": result.Refused}

	// Build a summary such as "Retried 2 dead letters and 1 delayed job of queue mail". Undelayed lists the jobs that
	// hadn't failed permanently, and whose next attempt the retry has made due.
	var counts []string
	if len(result.Done) > 0 || len(result.Undelayed) == 0 {
		counts = append(counts, wording.Pluralize(len(result.Done), "dead letter"))
	}
	if len(result.Undelayed) > 0 {
		doc["undelayed"] = result.Undelayed
		counts = append(counts, wording.Pluralize(len(result.Undelayed), "delayed job"))
	}
	return a.PrintResult(doc, "%s %s of queue %s", verb, strings.Join(counts, " and "), o.name)
}

// printPaused prints the result of pausing or resuming a queue. already means that the queue was in that state before.
func printPaused(a *cmdutil.App, room bus.RoomID, name string, isPaused, already bool) error {
	doc := map[string]any{"room": room, "name": name, "paused": isPaused, "already": already}
	switch {
	case isPaused && already:
		return a.PrintResult(doc, "Queue %s of room %s is paused already", name, room)
	case isPaused:
		return a.PrintResult(doc, "Paused queue %s of room %s; running jobs go on", name, room)
	case already:
		return a.PrintResult(doc, "Queue %s of room %s is not paused", name, room)
	}
	return a.PrintResult(doc, "Resumed queue %s of room %s", name, room)
}
