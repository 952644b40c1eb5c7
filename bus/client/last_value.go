package client

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// ErrTopicChanged means that a conditional publish was rejected because the topic's newest message is not the expected
// one. It is wrapped in a bus.Conflict error. Test for it with errors.Is, then read the topic again and retry.
var ErrTopicChanged = errors.New("the topic has another newest message")

// LastMessage returns the newest stored message of a topic in a durable room, from any sender, or nil if there is none.
// It makes one request, and sees every message that was acknowledged before the call.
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

// Last returns the newest stored message of a topic, like Client.LastMessage, and decrypts it if necessary. If the
// topic has no message, found is false and m.Seq is 0, which is the value to pass to CompareAndPublish in that case.
func (r *Room) Last(ctx context.Context, topic string) (m Message, found bool, err error) {
	stored, err := r.conn.cfg.API.LastMessage(ctx, r.id, topic)
	if err != nil {
		return Message{}, false, err
	}

	if stored == nil {
		return Message{}, false, nil
	}

	messages, err := r.decryptPage(ctx, messagePage{Messages: []bus.StoredMessage{*stored}})
	if err != nil {
		return Message{}, false, err
	}
	if len(messages) == 0 {
		return Message{}, false, Gap{r.id, stored.Seq, stored.Seq, GapUndecryptable}.Err() // report the message as an undecryptable gap
	}
	return messages[0], true, nil
}

// CompareAndPublish publishes a message only if the topic's newest message, from any sender, has the sequence number
// last. A last of 0 requires that the topic has no message. If the condition fails, nothing is stored, and the error
// wraps ErrTopicChanged.
//
// Of several conditional messages that expect the same number, at most one is stored. An unconditional message that is
// published at the same instant can go unnoticed, so all writers of the topic should use conditions. The room must be
// durable, and not encrypted.
func (r *Room) CompareAndPublish(ctx context.Context, topic string, data []byte, last uint64) (seq uint64, err error) {
	return r.PublishAsync(ctx, OutgoingMessage{Topic: topic, Data: data, IfLast: &last}).Wait(ctx)
}

// addCondition adds headers to m so that it is stored only if the topic's newest message has the sequence number
// lastSeq. It returns an error if the room does not support conditions.
func (r *Room) addCondition(ctx context.Context, m *nats.Msg, topic string, lastSeq uint64) error {
	if r.encrypted { // readers would report a rejected message as withheld by the servers
		return bus.E(bus.Invalid, "room %s is encrypted, and does not support conditional messages", r.id)
	}
	if !r.durable {
		if _, _, err := r.Last(ctx, topic); err != nil { // it fails if the room still isn't durable
			return err
		}
		return bus.E(bus.Conflict, "room %s has become durable since it was opened: connect again", r.id)
	}

	m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, strconv.FormatUint(lastSeq, 10))
	m.Header.Set(jetstream.ExpectedLastSubjSeqSubjHeader, protocol.StoreTopic(r.id, topic))
	return bus.CheckHeaders(m.Header)
}

// topicChangedError returns an error that wraps ErrTopicChanged if ack reports that the condition of a conditional
// publish failed. Otherwise it returns nil.
func (r *Room) topicChangedError(ack protocol.Recorded, topic string) error {
	actualSeq, hasPrefix := strings.CutPrefix(ack.Detail, "wrong last sequence: ")
	if !hasPrefix || ack.Code != bus.Conflict {
		return nil
	}

	e := bus.E(bus.Conflict, "not stored: the newest message of topic %s in room %s is number %s", topic, r.id, actualSeq)
	if actualSeq == "0" {
		e = bus.E(bus.Conflict, "not stored: topic %s in room %s has no message", topic, r.id)
	}
	e.Err = ErrTopicChanged
	return e.WithHint("unibusctl room last %s %s", r.id, topic)
}

// lockTopic waits until no other message with the same topic is in flight, and blocks later ones until future is done. It
// is used in state rooms, which keep only the last stored message of a topic: there, a retried old value must not
// overwrite a newer one.
func (r *Room) lockTopic(ctx context.Context, future *PublishFuture) error {
	for {
		inFlight, isBusy := r.topicsInFlight.LoadOrStore(future.topic, future)
		if !isBusy {
			return nil
		}
		select {
		case <-inFlight.(*PublishFuture).done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// skipSilentlyTo advances the next expected sequence number to nextSeq, without reporting a gap. It is for messages
// that aren't lost: those that newer ones have replaced in a state room, and those on topics that the user may not
// read.
func (s *sequencer) skipSilentlyTo(nextSeq uint64) {
	for seq := range s.pending {
		if seq < nextSeq {
			s.dropPending(seq)
		}
	}
	s.nextSeq = nextSeq
}
