package recorder

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

const (
	// responderAttempts and responderPause make a read wait a second for a replica that serves direct gets.
	responderAttempts = 20
	responderPause    = 50 * time.Millisecond
)

// directGet is stream.DirectGet for the stream of a room.
func (r *Recorder) directGet(ctx context.Context, room bus.RoomID, request any) (msgs []stream.Message, more bool, err error) {
	err = retryWithoutResponders(ctx, func() (err error) {
		msgs, more, err = stream.DirectGet(ctx, r.cfg.Conn, bus.RoomStream(room), request)
		return err
	})
	return msgs, more, err
}

// retryWithoutResponders calls get again while it finds no responders, for a short time. At first only the leader of a
// new stream serves direct gets, and the news that the stream exists can reach a node before the leader's subscription.
func retryWithoutResponders(ctx context.Context, get func() error) error {
	for attempt := 1; ; attempt++ {
		err := get()
		if !errors.Is(err, nats.ErrNoResponders) || attempt == responderAttempts {
			return err
		}
		if stream.Pause(ctx, responderPause) != nil {
			return err
		}
	}
}
