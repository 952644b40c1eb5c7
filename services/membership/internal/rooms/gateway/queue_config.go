package gateway

import (
	"context"
	"encoding/json"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/services/membership/internal/rooms/queues"
)

// This file completes the consumer configuration of a queue (a shared consumer). Clients are shown the configuration
// that they sent.

func (c *consumerConfig) filters() queues.Filters {
	return queues.Filters{Subject: c.FilterSubject, Subjects: c.FilterSubjects, Metadata: c.Metadata}
}

func (c *consumerConfig) setFilters(f queues.Filters) {
	c.FilterSubject = f.Subject
	c.FilterSubjects = f.Subjects
	c.Metadata = f.Metadata
}

// filtersWithoutRetries returns the filters of a consumer as its creator has set them. fullName is its name on the servers.
func (c *consumerConfig) filtersWithoutRetries(fullName string) queues.Filters {
	room, queue, isQueue := strings.Cut(fullName, "~"+protocol.SharedConsumerPrefix)
	if !isQueue {
		return c.filters()
	}
	return c.filters().WithoutRetries(bus.RoomID(room), queue)
}

// checkNewQueue rejects a new queue unless its room is a job room. Queues that an earlier release created in an ordinary
// durable room keep working, so call it only for a queue that doesn't exist.
func checkNewQueue(room bus.Room) error {
	if room.Retention.Jobs {
		return nil
	}
	return badRequest("a new queue needs a job room, because the retention limits of room %s could delete unfinished jobs. "+
		"Create one with `unibusctl room create NAME --jobs`. If room %s has only jobs, you can instead convert it permanently with `%s`",
		room.ID, room.ID, bus.ConvertToJobRoomCommand(room))
}

// checkTopicChange rejects c, an update of the queue existing, if it would remove a topic while jobs are in progress. Only
// a message that matches the queue's filters can become a dead letter, so such a job would get none if it failed.
func checkTopicChange(name consumerName, c consumerConfig, existing *consumerInfo) error {
	// A job that has run out of attempts counts as redelivered until its dead letter is stored.
	inProgress := max(existing.NumAckPending, existing.NumRedelivered)
	if inProgress == 0 || c.filters().Covers(existing.Config.filtersWithoutRetries(name.String())) {
		return nil
	}
	return badRequest("cannot remove a topic from a queue while jobs are running or awaiting a retry (%d now), because they would get "+
		"no dead letter if they failed. Let them finish first; `unibusctl queue pause` keeps further jobs from starting", inProgress)
}

// completeQueueConfig adds unibus's own settings to c, the requested configuration of a queue (a shared consumer), and
// returns the result to send to the server. existing is nil for a new queue. There are four cases:
//  1. An update with the same filters keeps the stored ones.
//  2. An ordinary new queue gets an extra filter, through which it receives retried jobs.
//  3. An update with other filters gets that filter too, and a note of when they changed.
//  4. A new queue with the deliver policy "new" gets that filter too, and a start sequence.
func (g *Gateway) completeQueueConfig(
	ctx context.Context, room bus.RoomID, name consumerName, c consumerConfig, existing *consumerInfo,
) (consumerConfig, error) {
	if existing != nil { // keep the pause, or the server would see a different configuration
		c.PauseUntil = existing.Config.PauseUntil
	}

	// Case 1. Reuse the stored filters as they are, because the server would see even another order as a change.
	keepsFilters := existing != nil && c.filters().SelectsSame(existing.Config.filtersWithoutRetries(name.String()))
	if keepsFilters {
		c.FilterSubject = existing.Config.FilterSubject
		c.FilterSubjects = existing.Config.FilterSubjects
		return c, nil
	}

	c.setFilters(c.filters().WithRetries(room, strings.TrimPrefix(name.name, protocol.SharedConsumerPrefix)))

	// Case 2.
	if existing == nil && c.DeliverPolicy != "new" {
		return c, nil
	}

	// Cases 3 and 4 need the stream's current last sequence number.
	var info jsapi.StreamInfo
	if err := g.callAPI(ctx, "STREAM.INFO."+protocol.RoomStream(room), nil, &info); err != nil {
		return c, err
	}
	if existing != nil {
		// Case 3. The messages up to here were selected by the old filters, so the new ones don't tell which of them
		// were this queue's jobs.
		c.setFilters(c.filters().ChangedAfter(info.State.LastSeq))
		return c, nil
	}

	// Case 4. The server can neither purge nor rewind a consumer whose deliver policy is "new". So start it at the
	// equivalent sequence number instead. Keep the requested start position in the metadata, to show it to clients.
	original, err := json.Marshal(c.startPosition)
	c.Metadata = cloneWithEntry(c.Metadata, startMetadata, string(original))
	c.startPosition = startPosition{DeliverPolicy: "by_start_sequence", OptStartSeq: info.State.LastSeq + 1}
	return c, err
}
