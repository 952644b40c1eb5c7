package history

import (
	"context"
	"time"
)

// resendInterval is how long a request about a stream may go unanswered before it is sent again.
const resendInterval = time.Second

// resendIfUnanswered calls request, and calls it again every resendInterval until one of the calls returns. It returns
// that result. request must be idempotent, and must return when its context is canceled.
//
// nats-server drops a request about a stream that has no leader yet. That happens to a new room, whose stream all nodes
// create at the same time. Earlier calls keep waiting, because their server may only be slow.
func resendIfUnanswered[T any](ctx context.Context, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		value T
		err   error
	}
	firstResult := make(chan result, 1)
	send := func() {
		value, err := request(ctx)
		select {
		case firstResult <- result{value, err}:
		default:
		}
	}

	resend := time.NewTicker(resendInterval)
	defer resend.Stop()
	for {
		go send()
		select {
		case r := <-firstResult:
			return r.value, r.err
		case <-resend.C:
		}
	}
}
