package recorder

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// PublishSystem is like Publish for a message that the cluster itself sends, such as a dead letter. It sets the sender
// to bus.SystemKey. Each caller should set its own m.RateKey, so that its messages cannot use up the rate limit of
// security notices.
func (r *Recorder) PublishSystem(ctx context.Context, id bus.RoomID, m Message) protocol.Recorded {
	m.Sender = bus.SystemKey()
	m.fromSystem = true
	return r.Publish(ctx, id, m)
}
