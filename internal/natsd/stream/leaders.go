package stream

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/tick"
)

// electionPollInterval is the time between two requests of AwaitElections.
const electionPollInterval = 200 * time.Millisecond

// AwaitElections blocks until JetStream answers requests about the named streams, and has a meta leader, or until ctx is
// canceled. The answers may be errors, for example that a stream doesn't exist.
//
// A request sent during an election is never answered. A caller that only retries must therefore choose between a short
// timeout, which a slow server always misses, and a long one, which is wasted if the election ends just after the request.
func AwaitElections(ctx context.Context, js jetstream.JetStream, names ...string) {
	for _, name := range names {
		repeatUntilAnswered(ctx, func(ctx context.Context) error {
			_, err := js.Stream(ctx, name)
			return err
		})
	}
	repeatUntilAnswered(ctx, func(ctx context.Context) error { return askMetaLeader(ctx, js, Name(Users)) })
}

// repeatUntilAnswered makes a request at short intervals, without giving up on the earlier ones.
func repeatUntilAnswered(ctx context.Context, request func(context.Context) error) {
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	for ctx.Err() == nil {
		requests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			err := request(ctx)
			if apiErr, ok := errors.AsType[*jetstream.APIError](err); err == nil || (ok && apiErr.ErrorCode != jsapi.CodeUnavailable) {
				stop()
			}
		})
		_ = tick.Pause(ctx, electionPollInterval)
	}
}

// askMetaLeader tries to delete a consumer that doesn't exist. Only the meta leader answers this request, and every
// service's key is allowed to make it. The error says whether the stream exists.
func askMetaLeader(ctx context.Context, js jetstream.JetStream, name string) error {
	return js.DeleteConsumer(ctx, name, "unibus-nobody")
}
