package recorder

import (
	"context"

	"unibus.internal/bus"
)

// PublishSystem is Publish for a message of the nodes themselves, such as a dead letter. It sets the sender to
// bus.SystemKey. Callers use a RateKey of their own, so that their messages cannot crowd out the security notices.
func (r *Recorder) PublishSystem(ctx context.Context, id bus.RoomID, m Message) bus.Recorded {
	m.Sender, m.fromSystem = bus.SystemKey(), true
	return r.Publish(ctx, id, m)
}
