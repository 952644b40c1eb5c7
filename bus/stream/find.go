package stream

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

const (
	// notFoundConfirmations is how many "not found" responses Find needs to conclude that a stream does not exist.
	notFoundConfirmations = 3
	notFoundRetryInterval = 200 * time.Millisecond
)

// nonexistentConsumer is a consumer name that is never used. Find tries to delete it to get an answer from the JetStream
// meta leader.
const nonexistentConsumer = "unibus-nobody"

// Find looks up a stream by name. It returns jetstream.ErrStreamNotFound only after confirming that the stream does not
// exist. A server that is still starting also reports existing streams as not found. So Find also asks the JetStream meta
// leader, which alone knows all streams, and retries.
func Find(ctx context.Context, js jetstream.JetStream, name string) (jetstream.Stream, error) {
	s, err := js.Stream(ctx, name)
	for try := 1; errors.Is(err, jetstream.ErrStreamNotFound); try++ {
		// Only the leader of JetStream answers this request, and every key of a service may
		// make it. It deletes nothing.
		switch known := js.DeleteConsumer(ctx, name, nonexistentConsumer); {
		case errors.Is(known, jetstream.ErrStreamNotFound):
		case errors.Is(known, jetstream.ErrConsumerNotFound):
			return nil, bus.E(bus.Unavailable, "stream %s exists, and its servers are still starting",
				name).WithHint("unibusctl cluster wait")
		default:
			return nil, bus.E(bus.Unavailable, "cannot determine whether stream %s exists: the servers have no leader: %w",
				name, known).WithHint("unibusctl cluster status")
		}
		if try == notFoundConfirmations {
			return nil, err
		}
		if late := Pause(ctx, notFoundRetryInterval); late != nil {
			return nil, late
		}
		s, err = js.Stream(ctx, name)
	}
	return s, err
}
