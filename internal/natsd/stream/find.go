package stream

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/tick"
)

const (
	// notFoundConfirmations is how many "not found" responses Find needs to conclude that a stream does not exist.
	notFoundConfirmations = 3
	notFoundRetryInterval = 200 * time.Millisecond
)

// Find looks up a stream by name. It returns jetstream.ErrStreamNotFound only after confirming that the stream doesn't
// exist, because a server that is still starting also reports existing streams as not found. To confirm it, Find asks
// the JetStream meta leader, which alone knows all streams, and retries.
func Find(ctx context.Context, js jetstream.JetStream, name string) (jetstream.Stream, error) {
	s, err := js.Stream(ctx, name)
	for attempt := 1; errors.Is(err, jetstream.ErrStreamNotFound); attempt++ {
		switch leaderErr := askMetaLeader(ctx, js, name); {
		case errors.Is(leaderErr, jetstream.ErrStreamNotFound): // the leader agrees
		case errors.Is(leaderErr, jetstream.ErrConsumerNotFound):
			return nil, bus.E(bus.Unavailable, "stream %s exists, and its servers are still starting",
				name).WithHint("unibusctl cluster wait")
		default:
			return nil, bus.E(bus.Unavailable, "cannot determine whether stream %s exists: the servers have no leader: %w",
				name, leaderErr).WithHint("unibusctl cluster status")
		}

		if attempt == notFoundConfirmations {
			return nil, err
		}
		if ctxErr := tick.Pause(ctx, notFoundRetryInterval); ctxErr != nil {
			return nil, ctxErr
		}
		s, err = js.Stream(ctx, name)
	}
	return s, err
}
