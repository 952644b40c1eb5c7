package client

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// Request publishes a request and returns the first reply that a member sends with Reply. It returns a bus.Unavailable
// error if ctx is done first. All members receive the request and the replies, and any member can reply; Message.Sender
// says which one did. The request is a message like any other, so it reaches Subscribe, a durable room stores it, and
// an encrypted room encrypts it. For private responses and other NATS clients, use RequestOne.
func (r *Room) Request(ctx context.Context, topic string, data []byte) (Message, error) {
	if err := r.subscribeReplies(ctx); err != nil {
		return Message{}, err
	}

	id, reply, unregister := r.requests.register()
	defer unregister()
	if _, err := r.PublishAsync(ctx,
		OutgoingMessage{Topic: topic, Data: data, Header: nats.Header{requestHeader: {id}}}).Wait(ctx); err != nil {
		return Message{}, err
	}

	select {
	case m := <-reply:
		return m, nil
	case <-ctx.Done():
		return Message{}, bus.E(bus.Unavailable, "nobody in room %s has answered: %w", r.id, ctx.Err())
	}
}

// subscribeReplies subscribes to the replies to this user's calls of Request, unless a subscription exists.
func (r *Room) subscribeReplies(ctx context.Context) error {
	if r.replySub.Load() != nil {
		return nil
	}

	replyPrefix := replyTopicPrefix + "." + r.conn.key.NKey() + "."
	sub, err := r.Subscribe(ctx, SubscribeOptions{Topic: replyPrefix + "*"}, func(m Message) {
		r.requests.deliver(strings.TrimPrefix(m.Topic, replyPrefix), m)
	})
	if err != nil {
		return err
	}

	if !r.replySub.CompareAndSwap(nil, sub) { // another Request has subscribed meanwhile
		go sub.Unsubscribe()
	}
	return nil
}

// IsRequest reports whether the sender of the message is waiting for a Room.Reply. That is true of messages sent with
// Room.Request, RequestOne or RequestMany.
func (m Message) IsRequest() bool { return m.replySubject != "" || m.Header.Get(requestHeader) != "" }

// Reply responds to a request that was sent with Request, RequestOne or RequestMany. to is the received request. Reply
// returns a bus.Invalid error if that message isn't a request in this room. For other errors, see Publish. Responses to
// RequestOne and RequestMany are not acknowledged, so for those Reply does not wait for a server.
func (r *Room) Reply(ctx context.Context, to Message, data []byte) error {
	if to.replySubject != "" { // a live request, from RequestOne or RequestMany
		return r.respond(ctx, to, data, nats.Header{})
	}

	id := to.Header.Get(requestHeader)
	if to.Room != r.id || id == "" || strings.ContainsRune(id, '.') { // the id must be a single token of the reply topic
		return bus.E(bus.Invalid, "the message is not a request in room %s", r.id)
	}

	_, err := r.PublishAsync(ctx, OutgoingMessage{
		Topic: replyTopicPrefix + "." + to.Sender.NKey() + "." + id,
		Data:  data,
	}).Wait(ctx)
	return err
}
