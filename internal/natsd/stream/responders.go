package stream

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	responderAttempts = 20
	responderPause    = 50 * time.Millisecond
)

// RetryWithoutResponders calls request again while it returns nats.ErrNoResponders, for about a second. A server's response
// and its subscriptions travel on different routes, so a client can learn of a new subject before its own server does.
// Nobody has received such a request, so it is safe to repeat.
func RetryWithoutResponders(ctx context.Context, request func() error) error {
	for attempt := 1; ; attempt++ {
		err := request()
		if !errors.Is(err, nats.ErrNoResponders) || attempt == responderAttempts {
			return err
		}
		if Pause(ctx, responderPause) != nil {
			return err
		}
	}
}
