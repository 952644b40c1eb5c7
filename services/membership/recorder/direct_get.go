package recorder

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// directGet is stream.DirectGet for the stream of a room. Only the leader of a new stream serves direct gets, and the news
// that the stream exists can arrive before the leader's subscription.
func (r *Recorder) directGet(ctx context.Context, room bus.RoomID, request any) (msgs []stream.Message, more bool, err error) {
	err = stream.RetryWithoutResponders(ctx, func() (err error) {
		msgs, more, err = stream.DirectGet(ctx, r.cfg.Conn, bus.RoomStream(room), request)
		return err
	})
	return msgs, more, err
}
