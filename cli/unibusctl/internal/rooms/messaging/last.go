package messaging

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// Last prints the newest message of a topic. With raw, it prints only the payload.
func (s *Session) Last(ctx context.Context, id bus.RoomID, topic string, raw bool) error {
	return s.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
		defer cancel()

		m, found, err := r.Last(ctx, topic)
		switch {
		case err != nil:
			return err
		case !found:
			return bus.E(bus.NotFound, "topic %s in room %s has no message", topic, id).WithHint("unibusctl room history %s", id)
		case raw:
			// A webhook's message may have the posted document appended to its text. Print only the text.
			text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
			return s.printRaw(text)
		}

		names := &memberCache{Session: s, room: r}
		return s.printMessage(m, names.lookupSender(ctx, m.Sender))
	})
}

// printRaw writes data to stdout unchanged. If stdout is a terminal, it prints data as text instead.
func (s *Session) printRaw(data []byte) error {
	w, err := s.Stdout()
	if err != nil {
		return s.PrintDataLine(string(data))
	}
	_, err = w.Write(data)
	return err
}
