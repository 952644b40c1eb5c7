package client

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

const (
	// maxQueueNameLength is the maximum length of a queue group name. It leaves room for a name that begins with an
	// nkey.
	maxQueueNameLength = 128
	// maxErrorDescription is the maximum length of the description in Room.ReplyError. It keeps the response's headers
	// below the size that the nodes accept.
	maxErrorDescription = 1000
)

// ResponderOptions controls which requests Room.SubscribeRequests receives.
type ResponderOptions struct {
	// Topic selects topics like SubscribeOptions.Topic. Empty selects all.
	Topic string
	// Queue is the name of a queue group. Only one subscription of a group receives each request, even if they belong to
	// different users. Without a group, the subscription receives every request.
	Queue string
}

// SubscribeRequests calls handler for each request sent to the room with RequestOne or RequestMany. To receive
// requests, you need write access to the room and must be connected when they are sent.
//
// The handler receives one request at a time. Answer within one minute by calling Reply or ReplyError, from any
// goroutine. Expired requests (see CheckRequest) are reported to DialConfig.OnMissed instead.
//
// To stop, call Unsubscribe. Canceling ctx has no effect once SubscribeRequests has returned. For possible errors, see
// RequestMany.
func (r *Room) SubscribeRequests(ctx context.Context, opts ResponderOptions, handler func(Message)) (*Subscription, error) {
	if r.encrypted {
		return nil, errEncryptedRequests(r.id)
	}
	if err := validateTopicFilter(opts.Topic); err != nil {
		return nil, err
	}
	if len(opts.Queue) > maxQueueNameLength || strings.ContainsFunc(opts.Queue, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return nil, bus.E(bus.Invalid, "the name of a queue group must have at most %d ASCII characters, and no spaces", maxQueueNameLength)
	}

	topic := cmp.Or(opts.Topic, ">")
	if err := r.awaitResponderPermission(ctx, topic); err != nil {
		return nil, err
	}

	// Start watching for pauses of this process, such as a suspended virtual machine, during which a request may have
	// waited in the socket.
	r.conn.pauses.start(r.conn.openCtx)
	handleUnlessExpired := func(m Message) {
		if err := r.CheckRequest(r.conn.openCtx, m); err != nil {
			r.conn.reportMissed(r.id, err)
			return
		}
		handler(m)
	}

	sub, err := r.conn.subscribe(&Subscription{
		conn: r.conn, subject: protocol.RequestTopicSubscribe(r.id, topic), topic: topic, queue: opts.Queue, room: r.id,
		isResponder: true, hadAccess: true, handler: handleUnlessExpired,
	})
	if err != nil {
		return nil, err
	}

	// Make sure that the server has the subscription before returning.
	if err := r.conn.Flush(ctx); err != nil {
		sub.Unsubscribe()
		return nil, err
	}
	return sub, nil
}

// awaitResponderPermission waits until the connection has permission to subscribe to the room's requests. A user who has
// just become a writer gets that permission only after the Conn has reconnected.
func (r *Room) awaitResponderPermission(ctx context.Context, topic string) error {
	started := time.Now()
	retry := newRetryBackoff()
	for {
		if err := r.conn.checkSubscribeTopic(ctx, r.id, topic); err != nil {
			return err
		}

		// Test the permission by subscribing to a subject on which no real request arrives. A request's subject is
		// PREFIX.SENDER.TOPIC, so use PREFIX._probe. (RequestSubscribe returns "PREFIX.>".)
		probeSubject := strings.TrimSuffix(protocol.RequestSubscribe(r.id), ">") + "_probe"

		// A member who is restricted to some topics may subscribe only to those, so add one: PREFIX._probe.TOPIC.
		if filters := r.conn.topicPermissions(r.id).Readable(topic); len(filters) > 0 {
			probeSubject += "." + filters[0]
		}
		if isDenied, err := r.conn.isSubscriptionDenied(ctx, probeSubject); err != nil || !isDenied {
			return err
		}

		// The subscription was denied. Give up if the user really isn't a writer. A new permission is given a grace
		// period, counted from started.
		if err := r.conn.checkWriteDenied(r.id, started, errDenied); err != nil {
			return err
		}
		if !pace.Sleep(ctx, retry.Next()) {
			return bus.E(bus.Unavailable, "not subscribed: %w", ctx.Err())
		}
	}
}

// isSubscriptionDenied reports whether the server denies permission to subscribe to subject. It finds out by
// subscribing briefly, and waits for a connection if necessary.
func (c *Conn) isSubscriptionDenied(ctx context.Context, subject string) (denied bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, receiptTimeout)
	defer cancel()

	err = c.retryWhileDisconnected(ctx, func() error {
		nc := c.liveConn().nc
		probe, err := nc.SubscribeSync(subject)
		if err != nil {
			return nats.ErrDisconnected // the connection is closed or draining, so retry on the next one
		}
		defer func() { _ = probe.Unsubscribe() }()

		// After the flush, any permission error has arrived, so NextMsg doesn't need to wait. A timeout means that the
		// subscription was accepted.
		if err := nc.FlushWithContext(ctx); err != nil {
			return err
		}
		_, err = probe.NextMsg(time.Nanosecond)
		denied = errors.Is(err, nats.ErrPermissionViolation)
		if !denied && !errors.Is(err, nats.ErrTimeout) {
			return nats.ErrDisconnected
		}
		return nil
	})
	return denied, err
}

// ReplyError answers a request with an error, in the format that NATS micro services use. code is similar to an HTTP
// status, and data may be nil. It returns a bus.Invalid error unless the message is a live request (see RequestMany) in
// this room.
func (r *Room) ReplyError(ctx context.Context, to Message, code int, description string, data []byte) error {
	// The description goes into a header, which can't contain control characters.
	description = strings.Map(func(c rune) rune {
		if unicode.IsControl(c) {
			return ' '
		}
		return c
	}, bus.Truncate(description, maxErrorDescription))

	return r.respond(ctx, to, data, nats.Header{
		protocol.ServiceErrorHeader:     {cmp.Or(strings.TrimSpace(description), "failed")},
		protocol.ServiceErrorCodeHeader: {strconv.Itoa(code)},
	})
}

// respond publishes a response to a live request, on a subject that identifies this user as the responder.
func (r *Room) respond(ctx context.Context, request Message, data []byte, header nats.Header) error {
	subject, ok := protocol.ResponseSubject(r.id, r.conn.key, request.replySubject)
	if !ok {
		return bus.E(bus.Invalid, "the message is not a live request of room %s", r.id)
	}

	header.Set(messageIDHeader, nuid.Next())
	_, err := r.conn.publishLive(ctx, &nats.Msg{Subject: subject, Header: header, Data: data})
	if errors.Is(err, errDenied) {
		return bus.E(bus.Forbidden, "you may not write into room %s", r.id).
			WithRoomReason(bus.ReasonNoRoom, r.id).WithHint("unibusctl room show %s", r.id)
	}
	return err
}
