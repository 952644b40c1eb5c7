package roomcmd

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// printCreatedQueue confirms that a queue exists, and says how to use it. For a queue that an earlier release
// created outside a job room, it warns that retention can drop unfinished jobs.
func printCreatedQueue(a *cmdutil.App, q client.QueueInfo, isJobRoom bool) error {
	err := a.PrintResult(q, "Queue %s of room %s is ready, with %s", q.Name, q.Room, wording.Pluralize(q.Waiting, "waiting job"))
	if err == nil && a.IsPretty() {
		a.Infof("To add a job, publish a message with the topic %s.", strings.Join(q.Topics, " or "))
		a.Infof("Next: %s", bus.Command("unibusctl queue work %s %s --exec COMMAND", q.Room, q.Name))
	}
	if err == nil && !isJobRoom {
		a.Infof("The retention of room %s can drop unfinished jobs. To keep them: %s", q.Room, bus.Command("unibusctl room set %s --jobs", q.Room))
	}
	return err
}

// printQueues prints a table of queues, followed by notes on those that are paused or have lost or failed jobs.
func printQueues(a *cmdutil.App, queues []client.QueueInfo) error {
	if len(queues) == 0 && !a.JSON {
		a.Infof("No queues. The owner of a job room can create one: unibusctl queue create ROOM NAME")
		return nil
	}

	err := term.PrintRows(&a.Console, map[string]any{"queues": queues}, queues,
		table.Row{"room", "name", "waiting", "oldest", "active", "dead", "lost"}, func(q client.QueueInfo) table.Row {
			return table.Row{q.Room, q.Name, q.Waiting, cmdutil.AgeOrDash(a, q.OldestAt), q.InProgress, q.DeadLetters, q.LostJobs}
		})

	for _, q := range queues {
		noteIfPaused(a, q.Paused, q.Room, q.Name)
		warnOfLostJobs(a, q)
	}
	if i := slices.IndexFunc(queues, func(q client.QueueInfo) bool { return q.DeadLetters > 0 }); i >= 0 && a.IsPretty() {
		a.Infof("To see why jobs have failed: %s", bus.Command("unibusctl queue dead %s %s", queues[i].Room, queues[i].Name))
	}
	return err
}

// printQueue prints a queue's settings and backlog, followed by warnings about its state.
func printQueue(a *cmdutil.App, q client.QueueInfo) error {
	// The notes are deferred so that they follow the queue's details in both output formats. They print in reverse
	// order.
	defer warnOfLostJobs(a, q)
	defer noteIfPaused(a, q.Paused, q.Room, q.Name)
	if a.JSON {
		return a.Print(q, nil)
	}

	// Add a note if jobs are waiting because the limit on unacknowledged jobs has been reached.
	defer noteIfAtMaxPending(a, q.Waiting > 0 && q.MaxAckPending > 0 && q.InProgress >= q.MaxAckPending, q.Room, q.Name)
	waiting := fmt.Sprint(q.Waiting)
	deliveryLimit := "none"
	if q.OldestAt != nil {
		waiting += ", the oldest for " + cmdutil.AgeOf(a, *q.OldestAt)
	}
	if q.MaxDeliver > 0 {
		deliveryLimit = fmt.Sprint(q.MaxDeliver)
	}

	var fields cmdutil.FieldList
	fields.Add("Queue", fmt.Sprintf("%s in room %s", q.Name, q.Room))
	fields.Add("Topics", strings.Join(q.Topics, ", "))
	fields.Add("Waiting", waiting)
	fields.Add("Active", fmt.Sprintf("%d of at most %d", q.InProgress, q.MaxAckPending))
	if a.IsPretty() { // scripts rely on the columns of piped output
		fields.Add("Running", q.Running) // the active jobs that a worker currently has
	}
	fields.Add("Idle workers", q.IdleWorkers)
	fields.Add("Dead letters", fmt.Sprintf("%d, under the topic %s", q.DeadLetters, bus.DeadLetterTopics(q.Name)))
	fields.Add("Lost jobs", q.LostJobs)
	fields.Add("Delivery limit", deliveryLimit)
	fields.Add("Ack wait", wording.FormatDuration(time.Duration(q.AckWaitSeconds*float64(time.Second))))
	fields.Add("Consumer", fmt.Sprintf("%s%s of stream %s", protocol.SharedConsumerPrefix, q.Name, protocol.RoomStream(q.Room)))
	return a.PrintFields(fields)
}

// lostJobsWarningPeriod is how long after a queue has lost jobs the commands keep warning about it. The count of lost jobs is
// kept beyond that.
const lostJobsWarningPeriod = 7 * 24 * time.Hour

func warnOfLostJobs(a *cmdutil.App, q client.QueueInfo) {
	if q.LostAt != nil && cmdutil.ClusterNow(a).Sub(*q.LostAt) < lostJobsWarningPeriod {
		a.Warn(bus.E(bus.Conflict, "room %s reached its retention limit and has removed %s of queue %s. The last removal was %s ago. To "+
			"keep unfinished jobs, set --jobs on the room",
			q.Room, wording.Pluralize(q.LostJobs, "unfinished job"), q.Name, cmdutil.AgeOf(a, *q.LostAt)).WithHint("unibusctl room set %s --help", q.Room))
	}
}
