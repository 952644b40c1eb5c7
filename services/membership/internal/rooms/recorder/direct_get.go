package recorder

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
)

// directGet sends a direct get request to a room's stream. more reports whether further messages match. It retries if
// nobody responds, because a new stream can be announced before its leader has subscribed to direct gets.
func (r *Recorder) directGet(ctx context.Context, room bus.RoomID, request any) (msgs []stream.Message, more bool, err error) {
	err = stream.RetryWithoutResponders(ctx, func() (err error) {
		msgs, more, err = stream.DirectGet(ctx, r.cfg.Conn, protocol.RoomStream(room), request)
		return err
	})
	return msgs, more, err
}
