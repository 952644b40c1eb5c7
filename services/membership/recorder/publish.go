package recorder

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

const (
	// publishTimeout limits the time of Publish. It is a little longer than storeTimeout.
	publishTimeout = storeTimeout + 500*time.Millisecond
	// newRoomTimeout is how long Publish waits for a room that this node does not record yet, because the
	// room may be new.
	newRoomTimeout = time.Second
	// maxSystemHeaderBytes is the largest size of the headers that the sender does not
	// choose, in bytes.
	maxSystemHeaderBytes = 1 << 10
)

// publishRetryTimeout is how long PublishWithRetry keeps trying. An election takes up to 9 s.
const publishRetryTimeout = 15 * time.Second

// PublishWithRetry is Publish for senders that never retry. While this node has a connection and a lease,
// it retries for publishRetryTimeout, because a room's stream has no leader for a moment after a server
// dies. The message needs an id, or it could be stored twice. A rate limited sender gets the error at
// once.
func (r *Recorder) PublishWithRetry(ctx context.Context, id bus.RoomID, m Message) bus.Recorded {
	ctx, cancel := context.WithTimeout(ctx, publishRetryTimeout)
	defer cancel()
	for {
		result := r.Publish(ctx, id, m)
		_, leased := r.cfg.View.Lease()
		if result.Code != bus.Unavailable || result.Detail == senderRateText || result.Detail == roomOverloadText ||
			!leased || !r.cfg.Conn.IsConnected() {
			return result
		}
		if stream.Pause(ctx, publishRetryInterval) != nil {
			return result
		}
	}
}

// publishRetryInterval is the time between two attempts of PublishWithRetry.
const publishRetryInterval = 250 * time.Millisecond

// Error texts for senders that must back off.
const (
	senderRateText   = "you send more into durable rooms than one sender may; try again"
	roomOverloadText = "too much is under way in this room; try again"
)

// Publish stores a message of a hook, whose sender waits for the response over HTTP. The checks, limits
// and holds are the same as for a message of a member. If there is no response in time, or if a retry can
// succeed, the code is Unavailable.
func (r *Recorder) Publish(ctx context.Context, id bus.RoomID, m Message) bus.Recorded {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	n := r.waitForRoom(ctx, id)
	if n == nil {
		return bus.Recorded{Code: bus.Unavailable, Detail: "this node does not record the room now"}
	}
	answer := make(chan bus.Recorded, 1)
	r.storeMessage(n, m, func(result bus.Recorded) { answer <- result })
	select {
	case result := <-answer:
		return result
	case <-ctx.Done():
		return bus.Recorded{Code: bus.Unavailable, Detail: "nobody knows whether it is stored"}
	}
}

// LastMessage returns the newest message of a user under a topic. If there is none, its time is zero.
func (r *Recorder) LastMessage(
	ctx context.Context, id bus.RoomID, sender bus.UserKey, topic string,
) (*jetstream.RawStreamMsg, error) {
	s, err := r.js.Stream(ctx, bus.RoomStream(id))
	if err != nil {
		return nil, historyUnavailable(id, err)
	}
	m, err := s.GetLastMsgForSubject(ctx, bus.StoreSubject(id, sender, topic))
	switch {
	case errors.Is(err, jetstream.ErrMsgNotFound):
		return new(jetstream.RawStreamMsg), nil
	case err != nil:
		return nil, historyUnavailable(id, err)
	}
	return m, nil
}

// MaxPayload returns the largest payload of a message in a room, in bytes. The servers
// accept such a message, and it takes no more than an eighth of the room's space.
func (r *Recorder) MaxPayload(retention bus.Retention) int {
	most := r.cfg.Conn.MaxPayload() - bus.MaxHeaderBytes - maxSystemHeaderBytes
	return int(max(0, min(most, retention.WithDefaults().MaxBytes/8)))
}

// waitForRoom returns a room that this node records, or nil if it does not record the
// room in time.
func (r *Recorder) waitForRoom(ctx context.Context, id bus.RoomID) *room {
	ctx, cancel := context.WithTimeout(ctx, newRoomTimeout)
	defer cancel()
	for {
		r.mu.Lock()
		n := r.rooms[id]
		r.mu.Unlock()
		if n != nil || stream.Pause(ctx, 20*time.Millisecond) != nil {
			return n
		}
	}
}
