package stream

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/tick"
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
		if tick.Pause(ctx, responderPause) != nil {
			return err
		}
	}
}

// Request sends a request, with [RetryWithoutResponders], and returns the response's data. It returns
// [jsapi.ErrNoResponse] if no server responds within timeout.
func Request(ctx context.Context, nc *nats.Conn, subject string, body []byte, timeout time.Duration) ([]byte, error) {
	requestCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var response *nats.Msg
	err := RetryWithoutResponders(requestCtx, func() (err error) {
		response, err = nc.RequestWithContext(requestCtx, subject, body)
		return err
	})
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, nats.ErrNoResponders):
		return nil, jsapi.ErrNoResponse
	case err != nil:
		return nil, err
	}
	return response.Data, nil
}
