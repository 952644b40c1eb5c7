package ui

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/internal/wording"
)

const (
	noWorkerAfter  = 10 * time.Second // a lone worker has no pending request between two jobs
	behindAfter    = 15 * time.Minute
	stalledAfter   = 5 * time.Minute
	lostJobsPeriod = 7 * 24 * time.Hour // as long as unibusctl's commands warn about lost jobs

	deadLettersPerPage = 25
	maxListedPoints    = 30 // of the small graph in the list
)

// finding describes a problem with a queue, consumer or account. The zero value means that there is none.
type finding struct {
	Label  string `json:"label"` // one or two words
	Text   string `json:"text"`  // continues a sentence that begins with the name
	IsBad  bool   `json:"bad"`   // work has failed or cannot be done; otherwise it is a warning
	weight int    // for sorting; higher is worse
}

// worstQueueProblem returns the problem to show for a queue, or the zero value if it has none. The first case that
// applies wins.
//
// The weight is only for sorting different queues against each other, with the highest first.
func worstQueueProblem(q bus.QueueStatus, now time.Time) finding {
	var oldestJobAge time.Duration
	if q.OldestAt != nil {
		oldestJobAge = now.Sub(*q.OldestAt)
	}
	waiting := wording.Pluralize(int(q.Waiting), "waiting job")

	switch {
	case q.LostAt != nil && now.Sub(*q.LostAt) < lostJobsPeriod:
		return finding{Label: "lost jobs", Text: fmt.Sprintf("has lost %d of its jobs to the retention of its room", q.LostJobs), IsBad: true, weight: 5}
	case q.DeadLetters > 0:
		return finding{Label: "failed jobs", Text: "has " + wording.Pluralize(q.DeadLetters, "dead letter"), IsBad: true, weight: 4}
	// A pause is deliberate, so it weighs least. It is still checked before the next two cases, because it would
	// explain them.
	case q.Paused:
		return finding{Label: "paused", Text: "is paused, with " + waiting, weight: 1}
	case needsWorker(q, now):
		return finding{Label: "no worker", Text: "has " + waiting + ", and no worker", weight: 3}
	case oldestJobAge >= behindAfter:
		return finding{Label: "behind", Text: "is behind, with " + waiting, weight: 2}
	}
	return finding{}
}

// needsWorker reports whether jobs are waiting and no worker is taking them.
func needsWorker(q bus.QueueStatus, now time.Time) bool {
	return !q.Paused && q.IdleWorkers+q.Running == 0 && q.OldestAt != nil && now.Sub(*q.OldestAt) >= noWorkerAfter
}

// consumerProblem returns a warning if a durable consumer has a backlog that its application no longer reads.
func consumerProblem(c bus.ConsumerInfo, now time.Time) finding {
	isRead := c.LastAt != nil && now.Sub(*c.LastAt) < stalledAfter
	if c.Kind != bus.ConsumerDurable || c.Lag == 0 || isRead {
		return finding{}
	}
	return finding{"not read", "is " + wording.Pluralize(int(c.Lag), "message") + " behind, and nobody reads it", false, 1}
}

type queueRow struct {
	bus.QueueStatus
	Finding     finding       `json:"finding"`
	NeedsWorker bool          `json:"needs_worker,omitempty"`
	History     []queueSample `json:"history"`
}

type consumerRow struct {
	bus.ConsumerInfo
	Room    bus.RoomID `json:"room"`
	Finding finding    `json:"finding"`
}

// queuesPage lists all queues and consumers that the user may see, the worst first.
type queuesPage struct {
	Queues    []queueRow    `json:"queues"`
	Consumers []consumerRow `json:"consumers"`
	Unread    int           `json:"unread"` // number of rooms that haven't been polled yet
	Failed    []string      `json:"failed"` // why rooms cannot be read

	OldestRead *time.Time `json:"oldest_read,omitempty"` // when the oldest figures were read, if they are no longer current
}

// loadQueuesPage refreshes the cached queue status of those of the user's rooms that are due for it, and returns all
// known queues and consumers.
func (s *server) loadQueuesPage(ctx context.Context) (queuesPage, error) {
	grants, err := s.manager.queueRooms()
	if err != nil {
		return queuesPage{}, err
	}
	rooms := s.queues.poll(ctx, grants)
	page := buildQueuesPage(rooms, s.now())
	page.Unread = len(grants) - len(rooms) // the rooms that haven't been read yet
	return page, nil
}

// buildQueuesPage lists the queues and consumers of all rooms, worst first, along with the rooms that couldn't be read.
func buildQueuesPage(rooms map[bus.RoomID]roomQueues, now time.Time) queuesPage {
	page := queuesPage{Queues: []queueRow{}, Consumers: []consumerRow{}, Failed: []string{}}
	for id, r := range rooms {
		if r.err != nil {
			page.Failed = append(page.Failed, wording.Printable(fmt.Sprintf("%s: %v", id, r.err)))
			continue
		}
		if now.Sub(r.readAt) > currentFiguresAge && len(r.queues)+len(r.consumers) > 0 {
			page.OldestRead = earliest(page.OldestRead, r.readAt)
		}

		// Judge the figures as of when they were read. Jobs that were waiting then may be finished by now.
		for _, q := range r.queues {
			history := r.history[q.Name]
			page.Queues = append(page.Queues, queueRow{q, worstQueueProblem(q, r.readAt), needsWorker(q, r.readAt), history[max(0, len(history)-maxListedPoints):]})
		}
		for _, c := range r.consumers {
			page.Consumers = append(page.Consumers, consumerRow{c, id, consumerProblem(c, r.readAt)})
		}
	}

	slices.Sort(page.Failed)
	slices.SortFunc(page.Queues, func(a, b queueRow) int {
		return cmp.Or(cmp.Compare(b.Finding.weight, a.Finding.weight), cmp.Compare(b.DeadLetters, a.DeadLetters),
			cmp.Compare(b.Waiting, a.Waiting), cmp.Compare(a.Room, b.Room), cmp.Compare(a.Name, b.Name))
	})
	slices.SortFunc(page.Consumers, func(a, b consumerRow) int {
		return cmp.Or(cmp.Compare(b.Finding.weight, a.Finding.weight), cmp.Compare(b.Lag, a.Lag),
			cmp.Compare(a.Room, b.Room), cmp.Compare(a.Name, b.Name), cmp.Compare(a.NKey, b.NKey))
	})
	return page
}

// queuePage is one queue, with a page of its dead letters.
type queuePage struct {
	queueRow
	IsOwner bool             `json:"owner"`
	Letters []bus.DeadLetter `json:"letters"`
	Next    uint64           `json:"next"` // the cursor of the next page; 0 on the last one
}

// loadQueuePage returns one queue with a page of its dead letters. route is ROOM/NAME, optionally followed by /CURSOR
// to select the page.
func (s *server) loadQueuePage(ctx context.Context, route string) (any, error) {
	room, rest, _ := strings.Cut(route, "/")
	name, cursor, _ := strings.Cut(rest, "/")
	after, _ := strconv.ParseUint(cursor, 10, 64) // an invalid or missing cursor means the first page
	id := bus.RoomID(room)

	status, err := s.API.QueueStatus(ctx, id, name)
	if err != nil {
		return nil, err
	}

	page := queuePage{
		queueRow: queueRow{status, worstQueueProblem(status, s.now()), needsWorker(status, s.now()), s.queues.observe(status)},
		IsOwner:  s.manager.isOwner(id), Letters: []bus.DeadLetter{},
	}
	if status.DeadLetters == 0 {
		return page, nil
	}

	list, err := s.API.DeadLetters(ctx, id, name, after, deadLettersPerPage)
	page.Next = list.Next
	for _, letter := range list.DeadLetters {
		letter.Reason = wording.Printable(strings.TrimPrefix(letter.Reason, "terminated: "))
		letter.Topic = wording.Printable(letter.Topic)
		page.Letters = append(page.Letters, letter)
	}
	return page, err
}

// payloadsRequest names dead letters of a queue.
type payloadsRequest struct {
	Room  bus.RoomID `json:"room"`
	Queue string     `json:"queue"`
	Jobs  []uint64   `json:"jobs"`
}

// readPayloads returns the payloads of a queue's dead letters, as far as the room still has them. in.Jobs lists their
// sequence numbers in ascending order. It reads them through the API, because the room's subscription may still be busy
// with thousands of unread jobs.
func readPayloads(ctx context.Context, s *server, in payloadsRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	payloads := []inspectedMessage{}
	for wanted := in.Jobs[:min(len(in.Jobs), deadLettersPerPage)]; len(wanted) > 0; {
		query := client.MessageQuery{After: max(wanted[0], 1) - 1, Limit: len(wanted), Topic: bus.DeadLetterTopics(in.Queue)}
		page, _, err := s.API.Messages(ctx, in.Room, query)
		if err != nil || len(page) == 0 {
			return payloads, err
		}

		for _, m := range page {
			if slices.Contains(wanted, m.Seq) {
				payloads = append(payloads, inspect(s.manager.convertMessage(messageOf(m))))
			}
		}

		// Continue with the sequences after this page. Drop the first one in any case, so that the loop always makes
		// progress.
		wanted = slices.DeleteFunc(wanted[1:], func(seq uint64) bool { return seq <= page[len(page)-1].Seq })
	}
	return payloads, nil
}

// messageOf converts an unencrypted stored message to a client.Message.
func messageOf(stored bus.StoredMessage) client.Message {
	m := client.Message{Seq: stored.Seq, Time: stored.Time, Sender: stored.Sender, Topic: stored.Topic, Data: stored.Data, Header: nats.Header{}}
	for _, h := range stored.Headers {
		m.Header.Add(h.Name, h.Value)
	}
	return m
}

// repairTimeout limits a queue action. Retrying all dead letters takes many requests.
const repairTimeout = 10 * time.Minute

// queueRepairRequest asks for a change to a queue, or to some of its dead letters.
type queueRepairRequest struct {
	Room    bus.RoomID `json:"room"`
	Queue   string     `json:"queue"`
	Change  string     `json:"change"` // see repairQueue
	Jobs    []uint64   `json:"jobs"`
	All     bool       `json:"all"`
	Confirm bool       `json:"confirm"`
	Through uint64     `json:"through"` // see messaging.DeadLetterExtent
}

// queueRequest names a queue.
type queueRequest struct {
	Room  bus.RoomID `json:"room"`
	Queue string     `json:"queue"`
}

func measureDeadLetters(ctx context.Context, s *server, in queueRequest) (messaging.DeadLetterExtent, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return messaging.MeasureDeadLetters(ctx, s.API.Client, in.Room, in.Queue)
}

// withProgress adds to the error of a retry or discard how many dead letters it had handled by then.
func withProgress(result bus.DeadLetterResult, err error) (bus.DeadLetterResult, error) {
	if err != nil && len(result.Done) > 0 {
		err = fmt.Errorf("stopped after %s: %w", wording.Pluralize(len(result.Done), "dead letter"), err)
	}
	return result, err
}

// repairQueue performs the queue action named by in.Change. It continues even if the browser closes the request.
func repairQueue(ctx context.Context, s *server, in queueRepairRequest) (any, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), repairTimeout)
	defer cancel()
	defer context.AfterFunc(s.runCtx, cancel)() // but stop when the web UI shuts down
	defer s.queues.changed.notify()

	selection := bus.DeadLetterSelection{Jobs: in.Jobs, All: in.All, Confirm: in.Confirm, Through: in.Through}
	switch in.Change {
	case "retry":
		return withProgress(s.API.RetryDeadLetters(ctx, in.Room, in.Queue, selection))
	case "discard":
		return withProgress(s.API.DiscardDeadLetters(ctx, in.Room, in.Queue, selection))
	case "pause":
		return s.API.PauseQueue(ctx, in.Room, in.Queue)
	case "resume":
		return s.API.ResumeQueue(ctx, in.Room, in.Queue)
	case "purge":
		return s.API.PurgeQueue(ctx, in.Room, in.Queue)
	}
	return nil, bus.E(bus.Invalid, "unknown queue action %q", in.Change)
}
