package client

import (
	"iter"

	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/wire/protocol"
)

// InOrder reorders the stored messages of a durable room, so that each sender's messages appear once and in the order
// in which they were sent. The stored order can differ, because each of a sender's in-flight messages goes to whichever
// node is fastest. Subscriptions restore the order themselves, but Room.History returns the stored order.
//
// messages must have ascending sequence numbers. The returned iterator reads ahead only as far as necessary. If
// messages yields an error, the iterator yields the messages read so far and then the error, and stops.
func InOrder(messages iter.Seq2[Message, error]) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		r := ordering.NewReader[Message]()
		var readErr error
		for m, err := range messages {
			if err != nil {
				readErr = err
				break
			}

			r.Add(m, m.label(), len(m.Data))
			if !yieldReady(r, yield) {
				return
			}
		}

		r.End()
		if yieldReady(r, yield) && readErr != nil {
			yield(Message{}, readErr)
		}
	}
}

// Ordered returns the stored messages of a durable room with each sender's messages once and in the order in which they
// were sent. It is InOrder for a slice.
func Ordered(messages []Message) []Message {
	r := ordering.NewReader[Message]()
	out := make([]Message, 0, len(messages))
	keep := func(m Message, _ error) bool { out = append(out, m); return true }

	for _, m := range messages {
		r.Add(m, m.label(), len(m.Data))
		yieldReady(r, keep)
	}
	r.End()
	yieldReady(r, keep)
	return out
}

// yieldReady yields the messages that r no longer holds back. It returns false if yield returns false.
func yieldReady(r *ordering.Reader[Message], yield func(Message, error) bool) bool {
	for {
		m, resumeSeq, ok := r.Next()
		if !ok {
			return true
		}
		m.Next = resumeSeq
		if !yield(m, nil) {
			return false
		}
	}
}

// label returns what package ordering needs to know about a stored message.
func (m Message) label() ordering.Label {
	return ordering.Label{Sender: m.Sender, Seq: m.Seq, Order: m.Header.Get(protocol.OrderHeader)}
}
