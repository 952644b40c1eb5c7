package client

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// ErrTopicChanged is the cause of the Conflict with which a room refuses a conditional message, because the newest
// message of its topic is not the expected one. Test for it with errors.Is, read the topic again, and retry.
var ErrTopicChanged = errors.New("the topic has another newest message")

// LastMessage returns the newest stored message of a topic in a durable room, from any sender, or nil if there is
// none. It needs one request, and sees every message that was confirmed before. It needs a cluster of level 8.
func (c *Client) LastMessage(ctx context.Context, id bus.RoomID, topic string) (*bus.StoredMessage, error) {
	topic, err := bus.ParseTopic(topic)
	if err != nil {
		return nil, err
	}
	out, err := getJSON[struct{ Messages []bus.StoredMessage }](ctx, c, roomPath(id).join("/last").withQuery("topic", topic))
	if err != nil || len(out.Messages) == 0 {
		return nil, err
	}
	return &out.Messages[0], nil
}

// Last is Client.LastMessage, and decrypts the message. If the topic has no message, found is false and m.Seq is 0,
// which is what CompareAndPublish expects then.
func (r *Room) Last(ctx context.Context, topic string) (m Message, found bool, err error) {
	stored, err := r.conn.cfg.API.LastMessage(ctx, r.id, topic)
	if err != nil {
		return Message{}, false, err
	}
	r.honorsConditions.Store(true)
	if stored == nil {
		return Message{}, false, nil
	}
	messages, err := r.decryptPage(ctx, messagePage{Messages: []bus.StoredMessage{*stored}})
	if err != nil {
		return Message{}, false, err
	}
	if len(messages) == 0 {
		return Message{}, false, Gap{r.id, stored.Seq, stored.Seq, GapUndecryptable}.Err()
	}
	return messages[0], true, nil
}

// CompareAndPublish is Publish on condition that the newest message of the topic, from any sender, has the sequence
// number last. 0 means that the topic has no message. Otherwise nothing is stored, and the error is ErrTopicChanged.
//
// Of several conditional messages that expect the same number, at most one is stored. An unconditional message that is
// published at the same instant can go unnoticed, so let all writers of the topic use conditions. The room must be
// durable, and not encrypted.
func (r *Room) CompareAndPublish(ctx context.Context, topic string, data []byte, last uint64) (seq uint64, err error) {
	return r.PublishAsync(ctx, OutgoingMessage{Topic: topic, Data: data, IfLast: &last}).Wait(ctx)
}

// addCondition makes m a conditional message.
func (r *Room) addCondition(ctx context.Context, m *nats.Msg, topic string, last uint64) error {
	if r.encrypted { // readers would report the refused message as suppressed
		return bus.E(bus.Invalid, "room %s is encrypted, and takes no conditional messages", r.id)
	}
	// Recorders before level 8 would ignore the condition. Last succeeds only from that level on, in durable rooms.
	if !r.honorsConditions.Load() {
		if _, _, err := r.Last(ctx, topic); err != nil {
			return err
		}
	}
	if !r.durable {
		return bus.E(bus.Conflict, "room %s has become durable since it was opened: connect again", r.id)
	}
	m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, strconv.FormatUint(last, 10))
	m.Header.Set(jetstream.ExpectedLastSubjSeqSubjHeader, bus.StoreTopic(r.id, topic))
	return bus.CheckHeaders(m.Header)
}

// topicChangedError returns the error for an acknowledgement that says that a condition has failed, or nil.
func (r *Room) topicChangedError(ack bus.Recorded, topic string) error {
	last, failed := strings.CutPrefix(ack.Detail, "wrong last sequence: ")
	if !failed || ack.Code != bus.Conflict {
		return nil
	}
	e := bus.E(bus.Conflict, "not stored: the newest message of topic %s in room %s is number %s", topic, r.id, last)
	if last == "0" {
		e = bus.E(bus.Conflict, "not stored: topic %s in room %s has no message", topic, r.id)
	}
	e.Err = ErrTopicChanged
	return e.WithHint("unibusctl room last %s %s", r.id, topic)
}

// lockTopic waits until no other message of a topic is in flight, and blocks later ones until s is
// complete. In a state room the last stored message wins, so a retry must not overtake a newer
// value.
func (r *Room) lockTopic(ctx context.Context, s *PublishFuture) error {
	for {
		other, busy := r.topicsInFlight.LoadOrStore(s.topic, s)
		if !busy {
			return nil
		}
		select {
		case <-other.(*PublishFuture).done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// skipSuperseded advances to a message of a state room. Absent messages before it were replaced,
// and do not count as lost.
func (a *sequencer) skipSuperseded(to uint64) {
	for seq := range a.pending {
		if seq < to {
			a.dropPending(seq)
		}
	}
	a.nextSeq = to
}
