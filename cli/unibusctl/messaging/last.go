package messaging

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

// Last prints the newest message of a topic, or with raw only its payload.
func (t *Session) Last(ctx context.Context, id bus.RoomID, topic string, raw bool) error {
	return t.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		ctx, cancel := t.WithTimeout(ctx, term.ReadTimeout)
		defer cancel()
		m, found, err := r.Last(ctx, topic)
		switch {
		case err != nil:
			return err
		case !found:
			return bus.E(bus.NotFound, "topic %s in room %s has no message", topic, id).WithHint("unibusctl room history %s", id)
		case raw:
			text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
			return t.printRaw(text)
		}
		names := &memberCache{Session: t, room: r}
		return t.printMessage(m, names.lookupSender(ctx, m.Sender))
	})
}

// printRaw writes bytes unchanged, except to a terminal.
func (t *Session) printRaw(data []byte) error {
	w, err := t.Stdout()
	if err != nil {
		return t.Printf("%s", data)
	}
	_, err = w.Write(data)
	return err
}
