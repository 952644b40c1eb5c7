package gateway

import (
	"context"
	"encoding/json"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/jsapi"
	"unibus.internal/services/membership/internal/queues"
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

// creatorFilters returns the filters of a consumer as its creator has set them. fullName is its name on the servers.
func (c *consumerConfig) creatorFilters(fullName string) queues.Filters {
	room, queue, isQueue := strings.Cut(fullName, "~"+bus.SharedConsumerPrefix)
	if !isQueue {
		return c.filters()
	}
	return c.filters().WithoutRetries(bus.RoomID(room), queue)
}

// completeQueueConfig adds unibus's own settings to c, the requested configuration of a queue (a shared consumer), and
// returns the result to send to the server. It adds the filter for retried jobs, and replaces a new queue's deliver
// policy "new" with a start sequence. existing is nil for a new queue.
func (g *Gateway) completeQueueConfig(
	ctx context.Context, room bus.RoomID, name consumerName, c consumerConfig, existing *consumerInfo,
) (consumerConfig, error) {
	if existing != nil { // keep the pause, or the server would see a different configuration
		c.PauseUntil = existing.Config.PauseUntil
	}

	keepsFilters := existing != nil && c.filters().SelectsSame(existing.Config.creatorFilters(name.String()))
	if keepsFilters { // keep the order of the filters, or the server would see a change
		c.FilterSubject = existing.Config.FilterSubject
		c.FilterSubjects = existing.Config.FilterSubjects
		return c, nil
	}

	// Retry filters require storage format level 9.
	if g.cfg.View.Level() < stream.Level9 {
		return c, nil
	}
	c.setFilters(c.filters().WithRetries(room, strings.TrimPrefix(name.name, bus.SharedConsumerPrefix)))

	// A new queue needs nothing more, unless its deliver policy is "new".
	if existing == nil && c.DeliverPolicy != "new" {
		return c, nil
	}

	// The remaining cases need the stream's current last sequence number.
	var info jsapi.StreamInfo
	if err := g.callAPI(ctx, "STREAM.INFO."+bus.RoomStream(room), nil, &info); err != nil {
		return c, err
	}
	if existing != nil {
		// Record where in the stream the filters changed.
		c.setFilters(c.filters().ChangedAfter(info.State.LastSeq))
		return c, nil
	}

	// The server can neither purge nor rewind a consumer whose deliver policy is "new". So start it at a sequence
	// number instead, and keep the requested start position in the metadata, to show it to clients.
	original, err := json.Marshal(c.startPosition)
	c.Metadata = cloneWithEntry(c.Metadata, startMetadata, string(original))
	c.startPosition = startPosition{DeliverPolicy: "by_start_sequence", OptStartSeq: info.State.LastSeq + 1}
	return c, err
}
