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

// This file has what the gateway adds to the configuration of a queue. Clients see the configuration that they have sent.

func (c *consumerConfig) filters() queues.Filters {
	return queues.Filters{Subject: c.FilterSubject, Subjects: c.FilterSubjects, Metadata: c.Metadata}
}

func (c *consumerConfig) setFilters(f queues.Filters) {
	c.FilterSubject = f.Subject
	c.FilterSubjects = f.Subjects
	c.Metadata = f.Metadata
}

// ownFilters returns the filters of a consumer as its creator has set them. fullName is its name on the servers.
func (c *consumerConfig) ownFilters(fullName string) queues.Filters {
	room, queue, isQueue := strings.Cut(fullName, "~"+bus.SharedConsumerPrefix)
	if !isQueue {
		return c.filters()
	}
	return c.filters().WithoutRetries(bus.RoomID(room), queue)
}

// completeQueueConfig returns the configuration of a queue for the server. existing is nil for a new queue.
func (g *Gateway) completeQueueConfig(
	ctx context.Context, room bus.RoomID, name consumerName, c consumerConfig, existing *consumerInfo,
) (consumerConfig, error) {
	if existing != nil { // keep the pause, or the server would see a different configuration
		c.PauseUntil = existing.Config.PauseUntil
	}
	keepsFilters := existing != nil && c.filters().SelectsSame(existing.Config.ownFilters(name.String()))
	if keepsFilters { // keep the order of the filters, or the server would see a change
		c.FilterSubject = existing.Config.FilterSubject
		c.FilterSubjects = existing.Config.FilterSubjects
		return c, nil
	}
	if g.cfg.View.Level() < stream.Level9 {
		return c, nil
	}
	c.setFilters(c.filters().WithRetries(room, strings.TrimPrefix(name.name, bus.SharedConsumerPrefix)))
	if existing == nil && c.DeliverPolicy != "new" {
		return c, nil
	}
	var info jsapi.StreamInfo
	if err := g.callAPI(ctx, "STREAM.INFO."+bus.RoomStream(room), nil, &info); err != nil {
		return c, err
	}
	if existing != nil {
		c.setFilters(c.filters().ChangedAfter(info.State.LastSeq))
		return c, nil
	}
	// The server can neither purge nor rewind a consumer whose deliver policy is "new". So start it at a sequence number instead.
	original, err := json.Marshal(c.startPosition)
	c.Metadata = cloneWithEntry(c.Metadata, startMetadata, string(original))
	c.startPosition = startPosition{DeliverPolicy: "by_start_sequence", OptStartSeq: info.State.LastSeq + 1}
	return c, err
}
