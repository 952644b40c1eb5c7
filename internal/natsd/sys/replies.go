package sys

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

const (
	// responseTimeout is the longest wait for the answers of all servers.
	responseTimeout = 2 * time.Second
	// responseBufferSize is the capacity of the channels that receive server responses. Using SubscribeSync instead
	// would allocate 512 KiB on every change of access.
	responseBufferSize = 256
)

// Request is a request to the servers' system API.
type Request struct{ Subject, Body string }

// Response is the envelope of a server's response to a system request.
type Response[T any] struct {
	Server struct {
		Name     string            `json:"name"`
		ID       string            `json:"id"`
		Version  string            `json:"ver"`
		Metadata map[string]string `json:"metadata"`
	} `json:"server"`
	Data  *T           `json:"data"`
	Error *jsapi.Error `json:"error"`
}

// Replies receives the replies to requests that any number of servers may answer.
type Replies struct {
	nc           *nats.Conn
	sub          *nats.Subscription
	openRequests int // those that may still have responders
}

// Ask sends requests, and returns their replies. The caller must close them.
func Ask(nc *nats.Conn, requests ...Request) (*Replies, error) {
	sub, err := nc.ChanSubscribe(nc.NewInbox(), make(chan *nats.Msg, responseBufferSize))
	if err != nil {
		return nil, err
	}

	replies := &Replies{nc: nc, sub: sub, openRequests: len(requests)}
	for _, request := range requests {
		if err := replies.followUp(request); err != nil {
			replies.Close()
			return nil, err
		}
	}
	return replies, nil
}

// followUp sends another request, whose replies arrive together with the others.
func (r *Replies) followUp(request Request) error {
	return r.nc.PublishRequest(request.Subject, r.sub.Subject, []byte(request.Body))
}

// Next waits for the next reply until ctx is done. It returns [nats.ErrNoResponders] if none of the requests has a
// responder.
func (r *Replies) Next(ctx context.Context) ([]byte, error) {
	for {
		m, err := r.sub.NextMsgWithContext(ctx)
		if errors.Is(err, nats.ErrNoResponders) && r.openRequests > 1 { // the other requests may still be answered
			r.openRequests--
			continue
		}
		if err != nil {
			return nil, err
		}
		return m.Data, nil
	}
}

// Close stops receiving replies.
func (r *Replies) Close() { _ = r.sub.Unsubscribe() }

// askAll sends requests to all servers, and yields every readable response that arrives within responseTimeout. It
// yields an error, and then ends, if a request can't be sent or ctx is done. The timeout isn't an error.
func askAll[T any](ctx context.Context, nc *nats.Conn, requests ...Request) iter.Seq2[Response[T], error] {
	return func(yield func(Response[T], error) bool) {
		replies, err := Ask(nc, requests...)
		if err != nil {
			yield(Response[T]{}, bus.E(bus.Unavailable, "no request can be sent to the servers: %w", err))
			return
		}
		defer replies.Close()

		waitCtx, cancel := context.WithTimeout(ctx, responseTimeout)
		defer cancel()
		for {
			data, err := replies.Next(waitCtx)
			if err != nil {
				break
			}
			var resp Response[T]
			if json.Unmarshal(data, &resp) == nil && !yield(resp, nil) {
				return
			}
		}

		if err := ctx.Err(); err != nil {
			yield(Response[T]{}, err)
		}
	}
}

// askEach sends a request to all servers, and returns what convert makes of each response, by server name. It waits
// until the expected number of servers have responded, or for responseTimeout, so the result may have fewer entries.
func askEach[T, V any](ctx context.Context, nc *nats.Conn, request Request, expected int, convert func(*T) V) (map[string]V, error) {
	byServer := map[string]V{}
	for resp, err := range askAll[T](ctx, nc, request) {
		if err != nil {
			return byServer, err
		}
		if resp.Data == nil {
			continue
		}
		byServer[resp.Server.Name] = convert(resp.Data)
		if len(byServer) == expected {
			break
		}
	}
	return byServer, nil
}
