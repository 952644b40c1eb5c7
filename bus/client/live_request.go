package client

import (
	"context"
	"errors"
	"iter"
	"maps"
	"net/http"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

// maxRequestTimeout is the longest that a live request can last. After that, the nodes stop forwarding its responses.
const maxRequestTimeout = time.Minute

// ErrNoResponders means that a live request (see Room.RequestMany) failed immediately because nobody subscribes to its
// topic. It is wrapped in a bus.Unavailable error. Test for it with errors.Is.
var ErrNoResponders = errors.New("no responders")

// ResponseError is a failure that a responder has reported, with Room.ReplyError or as a NATS micro service.
type ResponseError struct {
	Code        int // like an HTTP status; 0 if the responder sent no number
	Description string
}

func (e *ResponseError) Error() string { return e.Description + " (" + strconv.Itoa(e.Code) + ")" }

// Err returns the failure that a responder reported in this response, or nil. The error is a *bus.Error that wraps a
// *ResponseError. Its code is bus.Invalid for response codes 400 to 499, and bus.Internal otherwise.
func (m Message) Err() error {
	description := m.Header.Get(protocol.ServiceErrorHeader)
	codeText := m.Header.Get(protocol.ServiceErrorCodeHeader)
	if description == "" && codeText == "" {
		return nil
	}

	failure := &ResponseError{Description: description}
	failure.Code, _ = strconv.Atoi(codeText)
	code := bus.Internal
	if failure.Code >= http.StatusBadRequest && failure.Code < http.StatusInternalServerError {
		code = bus.Invalid
	}
	return bus.E(code, "the responder reports a failure: %w", failure)
}

// RequestOptions configures Room.RequestMany.
type RequestOptions struct {
	// Header holds the request's headers. The nodes drop those whose names begin with Nats-.
	Header nats.Header
	// Max ends the request after this many responses. 0 means no limit.
	Max int
	// Idle ends the request if no further response arrives for this long. It does not limit the wait for the first
	// one. 0 means no limit.
	Idle time.Duration
}

// RequestOne sends a live request, which is not stored and reaches only current responders, and returns the first
// response. If the response reports a failure, RequestOne also returns the response's Err. See RequestMany for details
// and other errors.
func (r *Room) RequestOne(ctx context.Context, topic string, data []byte) (response Message, err error) {
	// With Max set to 1, the iterator yields exactly one response or error.
	for response, err = range r.RequestMany(ctx, topic, data, RequestOptions{Max: 1}) {
		if err == nil {
			err = response.Err()
		}
	}
	return response, err
}

// RequestMany returns an iterator that sends a live request and yields the responses as they arrive. The request is
// sent when iteration begins. Iteration ends when a limit in opts is reached, at the deadline of ctx, or after a
// minute. An error is always the last value.
//
// A live request goes to the room's writers who subscribe to its topic at that moment, with SubscribeRequests or any
// NATS client. It is delivered at most once, and never stored. Only the requester receives the responses. A response's
// Sender is authentic, or zero if the responder did not identify itself, as is usual for other NATS clients. The
// request carries an expiry, which responders can test with CheckRequest. That is the deadline of ctx, or one second
// from now if that is later.
//
// The iterator yields a bus.Unavailable error if no response arrives in time, or immediately if there are no responders
// (see ErrNoResponders). It yields bus.Forbidden if the user may not write to the room, and bus.Invalid in an
// encrypted room, where you must use the Request method instead.
func (r *Room) RequestMany(ctx context.Context, topic string, data []byte, opts RequestOptions) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		ctx, cancel := context.WithTimeout(ctx, maxRequestTimeout)
		defer cancel()

		request, err := r.newLiveRequest(topic, data, opts)
		if err != nil {
			yield(Message{}, err)
			return
		}
		defer request.responses.close()

		deadline, _ := ctx.Deadline()
		request.message.Header.Set(protocol.ExpiresHeader, r.conn.formatExpiry(deadline))

		// Send the request, and wait for the first response.
		response, err := request.sendUntilDelivered(ctx)
		for count := 1; ; count++ {
			wantsMore := yield(response, err)
			if !wantsMore || err != nil || count == opts.Max { // a Max of 0 is never reached
				return
			}

			response, err = request.nextResponse(ctx, opts.Idle)
			if errors.Is(err, context.DeadlineExceeded) {
				return // after the first response, a timeout is the normal end
			}
		}
	}
}

// liveRequest is one run of RequestMany.
type liveRequest struct {
	room      *Room
	topic     string
	message   *nats.Msg
	responses *responseQueue
}

// newLiveRequest validates and builds a live request (see RequestMany), without sending it. The caller must close its
// response queue.
func (r *Room) newLiveRequest(topic string, data []byte, opts RequestOptions) (*liveRequest, error) {
	if r.encrypted {
		return nil, errEncryptedRequests(r.id)
	}
	if _, err := bus.ParseTopic(topic); err != nil {
		return nil, err
	}
	if opts.Max < 0 || opts.Idle < 0 {
		return nil, bus.E(bus.Invalid, "RequestOptions.Max and RequestOptions.Idle must not be negative")
	}

	responses, err := r.conn.responses.open(r.conn)
	if err != nil {
		return nil, err
	}

	m := &nats.Msg{
		Subject: protocol.RequestSubject(r.id, r.conn.key, topic), Reply: responses.subject, Header: nats.Header{}, Data: data,
	}
	maps.Copy(m.Header, opts.Header)
	m.Header.Set(protocol.ErrorsHeader, "true") // ask for an error response, instead of a timeout, if the request can't be delivered
	return &liveRequest{room: r, topic: topic, message: m, responses: responses}, nil
}

func errEncryptedRequests(room bus.RoomID) error {
	return bus.E(bus.Invalid, "room %s is encrypted, and live requests are not: use another room, or Room.Request of the Go SDK", room)
}

// sendUntilDelivered sends the request and returns the first response. It resends only if the request certainly reached
// no responder, for example while the node service that forwards requests is restarting.
func (r *liveRequest) sendUntilDelivered(ctx context.Context) (Message, error) {
	c := r.room.conn
	started := time.Now()
	retry := newRetryBackoff()

	for {
		response, canRetry, err := r.attempt(ctx)

		// A denial may be temporary, if the user has only just been allowed to write.
		if errors.Is(err, errDenied) {
			if err := c.checkWriteDenied(r.room.id, started, errDenied); err != nil {
				return Message{}, err
			}
			canRetry = true
			err = bus.E(bus.Unavailable, "not sent: %w", err)
		}

		if !canRetry || !pace.Sleep(ctx, retry.Next()) {
			return response, err
		}
	}
}

// attempt sends the request once and waits for the first response. canRetry reports that the request was not delivered,
// and that a later attempt may succeed.
func (r *liveRequest) attempt(ctx context.Context) (response Message, canRetry bool, err error) {
	c := r.room.conn
	denied, err := c.publishLive(ctx, r.message)
	if err != nil {
		return Message{}, false, err
	}

	m, err := r.responses.next(ctx, c, denied)
	switch {
	case errors.Is(err, ctx.Err()) && err != nil:
		return Message{}, false, bus.E(bus.Unavailable, "nobody in room %s has responded to %s in time: %w", r.room.id, r.topic, err)
	case err != nil:
		return Message{}, false, err
	case m.Header.Get("Status") != "": // the NATS server's "no responders" status, which clients can't forge
		return Message{}, true, bus.E(bus.Unavailable, "not sent: no node passes on requests now").WithHint("unibusctl cluster status")
	}

	// The node that forwards requests sets this header if it couldn't deliver the request.
	switch code := bus.Code(m.Header.Get(protocol.RefusedHeader)); code {
	case "":
		return r.toMessage(m), false, nil
	case bus.NotFound:
		return Message{}, false, bus.E(bus.Unavailable, "topic %s of room %s has %w", r.topic, r.room.id, ErrNoResponders)
	default:
		rejection := bus.E(code, "%s", m.Header.Get(protocol.ServiceErrorHeader))
		return Message{}, code == bus.Unavailable, rejection.WithRoomReason(bus.ErrorReason(m.Header.Get(protocol.ReasonHeader)), r.room.id)
	}
}

// nextResponse waits for the next response, for at most idle if idle is positive. On a timeout, the error wraps
// context.DeadlineExceeded.
func (r *liveRequest) nextResponse(ctx context.Context, idle time.Duration) (Message, error) {
	if idle > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, idle)
		defer cancel()
	}

	for {
		m, err := r.responses.next(ctx, r.room.conn, nil /* no denial to watch for */)
		switch {
		case errors.Is(err, ctx.Err()) && err != nil: // ctx has expired or was canceled
			return Message{}, bus.E(bus.Unavailable, "more responses may follow: %w", err)
		case err != nil:
			return Message{}, err
		case m.Header.Get(protocol.RefusedHeader) == "": // skip a node's delivery errors, which aren't responses
			return r.toMessage(m), nil
		}
	}
}

// toMessage converts a NATS response to a Message. Its Sender is zero unless the responder identified itself.
func (r *liveRequest) toMessage(m *nats.Msg) Message {
	response := Message{Room: r.room.id, Topic: r.topic, Data: m.Data, Header: m.Header}
	if name := m.Header.Get(protocol.ResponderHeader); name != "" {
		// The node that forwarded the response has validated the key. Doing so again would be most of the cost of a
		// response.
		if key, err := nkey.DecodeUser(name); err == nil {
			response.Sender = bus.UserKey(key)
		}
	}
	return response
}

// publishLive publishes a live request or response, after waiting for a connection if necessary. The returned channel
// is closed if the server denies this connection permission to send requests. The error is errDenied if the connection
// is read-only.
func (c *Conn) publishLive(ctx context.Context, m *nats.Msg) (denied <-chan struct{}, err error) {
	var server *serverConn
	err = c.retryWhileDisconnected(ctx, func() error {
		if err := c.lockForPublish(ctx); err != nil {
			return err
		}
		defer c.publishMu.RUnlock()
		server = c.liveConn()
		denied = server.denials.requestsDenied()
		return server.nc.PublishMsg(m)
	})

	switch {
	case server != nil && server.isReadOnlyError(err):
		return nil, errDenied
	case errors.Is(err, nats.ErrBadHeaderMsg):
		return nil, bus.E(bus.Invalid, "the name of a header has a character that NATS does not allow")
	}
	return denied, err
}
