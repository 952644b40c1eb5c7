package recorder

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/tick"
)

const (
	// publishTimeout limits the time of Publish. It is a little longer than storeTimeout.
	publishTimeout = storeTimeout + 500*time.Millisecond
	// newRoomTimeout is how long Publish waits for a room that this node does not record yet, because the
	// room may be new.
	newRoomTimeout      = time.Second
	newRoomPollInterval = 20 * time.Millisecond
	// maxSystemHeaderBytes is the space, in bytes, reserved for the message headers that the recorder and the server
	// add.
	maxSystemHeaderBytes = 1 << 10
)

// publishRetryTimeout is how long PublishWithRetry keeps trying. An election takes up to 9 s.
const publishRetryTimeout = 15 * time.Second

// PublishWithRetry is like Publish but retries temporary failures, for senders that never retry themselves. A room's
// stream has no leader for a moment after a server dies, so it keeps trying for up to publishRetryTimeout. It gives up
// early if this node loses its connection or its lease, or if the sender is rate limited. The message must have an ID,
// or it could be stored twice.
func (r *Recorder) PublishWithRetry(ctx context.Context, id bus.RoomID, m Message) protocol.Recorded {
	ctx, cancel := context.WithTimeout(ctx, publishRetryTimeout)
	defer cancel()
	for {
		result := r.Publish(ctx, id, m)
		_, leased := r.cfg.View.Lease()
		isRateLimited := result.Reason == reasonRateLimited
		if result.Code != bus.Unavailable || isRateLimited || !leased || !r.cfg.Conn.IsConnected() {
			return result
		}
		if tick.Pause(ctx, publishRetryInterval) != nil {
			return result
		}
	}
}

// publishRetryInterval is the time between two attempts of PublishWithRetry.
const publishRetryInterval = 250 * time.Millisecond

// Error texts for senders that must back off.
const (
	senderRateText   = "you have exceeded the rate limit per sender for durable rooms; try again"
	roomOverloadText = "the room is overloaded; try again"
)

// Publish stores a message in a durable room and waits for the result. It is used for webhooks, whose senders wait over
// HTTP. The message passes the same authorization and limits as one that a member publishes over NATS. The result's
// code is bus.Unavailable if JetStream does not respond in time or if a retry may succeed.
func (r *Recorder) Publish(ctx context.Context, id bus.RoomID, m Message) protocol.Recorded {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()

	room := r.waitForRoom(ctx, id)
	if room == nil {
		return protocol.Recorded{Code: bus.Unavailable, Detail: "this node cannot store messages for the room right now"}
	}

	done := make(chan protocol.Recorded, 1)
	r.storeMessage(room, m, func(result protocol.Recorded) { done <- result })
	select {
	case result := <-done:
		return result
	case <-ctx.Done():
		return protocol.Recorded{Code: bus.Unavailable, Detail: "timed out; the message may or may not be stored"}
	}
}

// LastMessage returns the newest message that sender published on topic in a room. If there is none, it returns an
// empty message with a zero Time.
func (r *Recorder) LastMessage(
	ctx context.Context, id bus.RoomID, sender bus.UserKey, topic string,
) (*jetstream.RawStreamMsg, error) {
	s, err := r.js.Stream(ctx, protocol.RoomStream(id))
	if err != nil {
		return nil, historyUnavailable(id, err)
	}

	m, err := s.GetLastMsgForSubject(ctx, protocol.StoreSubject(id, sender, topic))
	switch {
	case errors.Is(err, jetstream.ErrMsgNotFound):
		return new(jetstream.RawStreamMsg), nil
	case err != nil:
		return nil, historyUnavailable(id, err)
	}
	return m, nil
}

// MaxPayload returns the maximum payload size, in bytes, for a room with the given retention. A message of that size
// fits the servers' limit and takes at most an eighth of the room's space.
func (r *Recorder) MaxPayload(retention bus.Retention) int {
	serverLimit := r.cfg.Conn.MaxPayload() - bus.MaxHeaderBytes - maxSystemHeaderBytes
	return int(max(0, min(serverLimit, retention.WithDefaults().MaxBytes/8)))
}

// waitForRoom waits until this node is recording the room with the given ID, and returns the room. It returns nil after
// newRoomTimeout.
func (r *Recorder) waitForRoom(ctx context.Context, id bus.RoomID) *room {
	ctx, cancel := context.WithTimeout(ctx, newRoomTimeout)
	defer cancel()

	for {
		r.mu.Lock()
		room := r.rooms[id]
		r.mu.Unlock()
		if room != nil || tick.Pause(ctx, newRoomPollInterval) != nil {
			return room
		}
	}
}
