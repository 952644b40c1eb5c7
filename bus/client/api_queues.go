package client

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
)

// Any member with access to all topics of a room may read its queues. Only owners may change them; others get a
// bus.Forbidden error. If a queue does not exist, these methods return a bus.NotFound error.

func queuePath(room bus.RoomID, queue string) apiPath {
	base := roomPath(room)
	queue, err := bus.ParseQueueName(queue)
	return apiPath{base.path + "/queues/" + queue, cmp.Or(base.err, err)}
}

// QueueStatus returns the backlog of a work queue. Queue.Info also returns its settings.
func (c *Client) QueueStatus(ctx context.Context, room bus.RoomID, queue string) (bus.QueueStatus, error) {
	return getJSON[bus.QueueStatus](ctx, c, queuePath(room, queue))
}

// QueueStatuses returns the backlog of each work queue of a room, sorted by name, with one request.
func (c *Client) QueueStatuses(ctx context.Context, room bus.RoomID) ([]bus.QueueStatus, error) {
	out, err := getJSON[struct{ Queues []bus.QueueStatus }](ctx, c, roomPath(room).join("/queues"))
	return out.Queues, err
}

// Jobs returns up to limit unfinished jobs from a queue, starting with the oldest. The maximum limit is 1,000, and 0
// means 100.
func (c *Client) Jobs(ctx context.Context, room bus.RoomID, queue string, limit int) (bus.JobList, error) {
	return getJSON[bus.JobList](ctx, c, queuePath(room, queue).join("/jobs").withQuery("limit", limit))
}

// DeadLetters returns one page of a queue's failed jobs, excluding those that were retried or discarded. Set after to 0
// for the first page, and then to the previous page's Next. The maximum limit is 1,000, and 0 means 100.
func (c *Client) DeadLetters(ctx context.Context, room bus.RoomID, queue string, after uint64, limit int) (bus.DeadLetterList, error) {
	return getJSON[bus.DeadLetterList](ctx, c, queuePath(room, queue).join("/dead-letters").withQuery("after", after, "limit", limit))
}

// PauseQueue stops a queue from delivering jobs until you call ResumeQueue. Running jobs continue, and new jobs are
// still stored. already is true if the queue was paused before the call.
func (c *Client) PauseQueue(ctx context.Context, room bus.RoomID, queue string) (already bool, err error) {
	out, err := sendIdempotent[struct{ Already bool }](ctx, c, http.MethodPost, queuePath(room, queue).join("/pause"), nil)
	return out.Already, err
}

// ResumeQueue undoes PauseQueue. already is true if the queue was not paused.
func (c *Client) ResumeQueue(ctx context.Context, room bus.RoomID, queue string) (already bool, err error) {
	out, err := sendIdempotent[struct{ Already bool }](ctx, c, http.MethodPost, queuePath(room, queue).join("/resume"), nil)
	return out.Already, err
}

// PurgeQueue discards a queue's unfinished jobs and returns how many there were. Other queues and dead letters are
// unaffected. Running jobs continue, but won't be retried.
//
// The request is not retried if its response is lost, because that could discard newly arrived jobs.
func (c *Client) PurgeQueue(ctx context.Context, room bus.RoomID, queue string) (purged uint64, err error) {
	out, err := postOnce[struct{ Purged uint64 }](ctx, c, queuePath(room, queue).join("/purge"), nil)
	return out.Purged, err
}

// RetryDeadLetters runs failed jobs again, only in the queue where they failed. Queue.Consume and Queue.Next deliver
// each job with its original topic, headers, sender and sequence number. If you specify a job that is still waiting for
// its next attempt, it runs immediately.
//
// The call may make several requests. If one fails, it returns the progress so far along with the error, and is safe to
// call again.
func (c *Client) RetryDeadLetters(ctx context.Context, room bus.RoomID, queue string, which bus.DeadLetterSelection) (bus.DeadLetterResult, error) {
	return c.resolveDeadLetters(ctx, queuePath(room, queue).join("/dead-letters/retry"), which)
}

// DiscardDeadLetters is like RetryDeadLetters, but discards the failed jobs instead of running them again.
func (c *Client) DiscardDeadLetters(ctx context.Context, room bus.RoomID, queue string, which bus.DeadLetterSelection) (bus.DeadLetterResult, error) {
	return c.resolveDeadLetters(ctx, queuePath(room, queue).join("/dead-letters/discard"), which)
}

// resolveDeadLetters retries or discards the selected dead letters (failed jobs), depending on path. That can take
// several requests, whose results it combines. On error, it returns the results so far.
//
// The requests work through a range of sequence numbers. Through is the end of the range. The first response sets it,
// and all later requests pass it on. After is how far the server has got with one list of jobs, so it starts afresh for
// each list.
func (c *Client) resolveDeadLetters(ctx context.Context, path apiPath, selection bus.DeadLetterSelection) (bus.DeadLetterResult, error) {
	total := bus.DeadLetterResult{Done: []uint64{}, Unconfirmed: []bus.SkippedJob{}, Refused: []bus.SkippedJob{}, Through: selection.Through}

	// One request can name only so many jobs. A selection that names none, such as "all", still needs one request.
	jobChunks := slices.Collect(slices.Chunk(selection.Jobs, bus.MaxSelectedJobs))
	if len(jobChunks) == 0 {
		jobChunks = [][]uint64{nil}
	}

	for _, jobs := range jobChunks {
		request := selection
		request.Jobs = jobs

		// Send the request at least once. If the node runs out of time, its response has a nonzero After, from which
		// the next request continues.
		for more := true; more; more = request.After != 0 {
			request.Through = total.Through
			out, err := sendIdempotent[bus.DeadLetterResult](ctx, c, http.MethodPost, path, request)
			if err != nil {
				return total, err
			}

			total.Done = append(total.Done, out.Done...)
			total.Undelayed = append(total.Undelayed, out.Undelayed...)
			total.Unconfirmed = append(total.Unconfirmed, out.Unconfirmed...)
			total.Refused = append(total.Refused, out.Refused...)
			total.Through = out.Through
			request.After = out.After
		}
	}
	return total, nil
}

// Consumers returns the queues of a room and the JetStream consumers of its members. Only owners may call it.
func (c *Client) Consumers(ctx context.Context, room bus.RoomID) ([]bus.ConsumerInfo, error) {
	out, err := getJSON[struct{ Consumers []bus.ConsumerInfo }](ctx, c, roomPath(room).join("/consumers"))
	return out.Consumers, err
}

// DeleteConsumer deletes a member's JetStream consumer, including its read position. user is a username or key. To
// delete a work queue's consumer, leave user empty and start name with protocol.SharedConsumerPrefix. Only room owners may
// call it.
func (c *Client) DeleteConsumer(ctx context.Context, room bus.RoomID, user, name string) error {
	name, err := bus.ParseConsumerName(name)
	if err != nil {
		return err
	}

	to := roomPath(room).join("/consumers/"+name).withQuery("user", user)
	_, err = requestJSON[struct{}](ctx, c, to, apiconn.Request{Method: http.MethodDelete}, nil)
	return err
}
