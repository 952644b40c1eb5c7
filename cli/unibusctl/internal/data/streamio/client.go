package streamio

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

const (
	// requestTimeout is longer than the 4 s for which nats-server waits for the streams or consumers of a list.
	requestTimeout = 6 * time.Second
	// LeaderTimeout is how long a stream or consumer may fail to answer before it counts as unreachable. After a node has frozen, an
	// election takes up to 10 s.
	LeaderTimeout = 30 * time.Second
	retryInterval = 250 * time.Millisecond
)

// The errors of a stream or consumer that cannot be reached.
var (
	ErrNoResponse = errors.New("no server responds")
	ErrNoLeader   = term.Reworded("the stream or consumer has no leader; the node that stores it may be down",
		"it has no leader; its node may be down").Err()
)

// IsUnreachable reports whether err may come from a node that is lost, or has just come back.
func IsUnreachable(err error) bool {
	refusal, isRefusal := errors.AsType[*jsapi.Error](err)
	lacksQuorum := isRefusal && refusal.Code == http.StatusServiceUnavailable
	hasLostLeader := errors.Is(err, ErrNoLeader) || errors.Is(err, errNotHandedOver)
	isSilent := errors.Is(err, ErrNoResponse) || errors.Is(err, nats.ErrConnectionClosed)
	return lacksQuorum || hasLostLeader || isSilent || errors.Is(err, ErrConsumerDropped)
}

// IsRefusal reports whether JetStream would answer the same request in the same way again.
func IsRefusal(err error) bool {
	refusal, ok := errors.AsType[*jsapi.Error](err)
	return ok && refusal.Code >= 400 && refusal.Code < 500
}

// Client makes requests to JetStream in one account of any NATS cluster. It is safe for concurrent use.
type Client struct {
	dial      func(context.Context) (*nats.Conn, error)
	roundTrip atomic.Int64 // of the latest request

	mu sync.Mutex
	nc *nats.Conn

	rightsMu sync.Mutex
	rights   *rights // nil until they are known
}

// NewClient returns a client that calls dial whenever it has no connection. The connection must not reconnect by itself, because a
// chunk could get lost.
func NewClient(dial func(context.Context) (*nats.Conn, error)) *Client { return &Client{dial: dial} }

// Conn returns the present connection, or makes one.
func (c *Client) Conn(ctx context.Context) (*nats.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nc != nil && !c.nc.IsClosed() {
		return c.nc, nil
	}
	nc, err := c.dial(ctx)
	if err == nil {
		c.nc = nc
	}
	return nc, err
}

// Close closes the connection.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nc != nil {
		c.nc.Close()
	}
}

// send makes one request, and decodes the response unless into is nil.
func (c *Client) send(ctx context.Context, subject string, body []byte, into any, timeout time.Duration) error {
	nc, err := c.Conn(ctx)
	if err != nil {
		return err
	}
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var m *nats.Msg
	began := time.Now()
	// The server's response that names the subject for the chunks of an upload can arrive before its subscription to that subject.
	err = stream.RetryWithoutResponders(waiting, func() (err error) {
		m, err = nc.RequestWithContext(waiting, subject, body)
		return err
	})
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, nats.ErrNoResponders):
		return ErrNoResponse
	case err != nil:
		return err
	}
	c.roundTrip.Store(int64(time.Since(began)))
	return decodeResponse(m.Data, into)
}

// decodeResponse returns the error in a response of the JetStream API, and otherwise decodes it unless into is nil.
func decodeResponse(data []byte, into any) error {
	if len(data) == 0 && into == nil {
		return nil
	}
	var failure struct {
		Error *jsapi.Error `json:"error"`
	}
	if err := json.Unmarshal(data, &failure); err != nil {
		return fmt.Errorf("cannot decode the server's response: %w", err)
	}
	if failure.Error != nil {
		return failure.Error
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(data, into)
}

// Call makes one request to the JetStream API.
func (c *Client) Call(ctx context.Context, name string, request, into any) (err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}
	return c.send(ctx, "$JS.API."+name, body, into, requestTimeout)
}

// Query is like Call, but repeats the request until there is a leader. The request must therefore be safe to repeat.
func (c *Client) Query(ctx context.Context, name string, request, into any) error {
	return Retry(ctx, LeaderTimeout, func() error { return c.Call(ctx, name, request, into) })
}

// Retry repeats attempt until it succeeds, is refused for good, or the time is over. It returns the last error.
func Retry(ctx context.Context, timeout time.Duration, attempt func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := attempt()
		var refusal *jsapi.Error
		isRefused := errors.As(err, &refusal) && refusal.Code != http.StatusServiceUnavailable
		if err == nil || isRefused || bus.CodeOf(err) == bus.Forbidden || time.Now().After(deadline) {
			return err
		}
		if stream.Pause(ctx, retryInterval) != nil {
			return ctx.Err()
		}
	}
}

// retryEagerly is like Retry, for requests about a stream or consumer that is just electing its leader. A request that comes too
// early gets no response at all, so the first attempts have short timeouts.
func (c *Client) retryEagerly(ctx context.Context, timeout time.Duration, attempt func(context.Context) error) error {
	patience := retryInterval/2 + min(3*time.Duration(c.roundTrip.Load()), requestTimeout/2)
	return Retry(ctx, timeout, func() error {
		waiting, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		patience = min(2*patience, 2*requestTimeout)
		err := attempt(waiting)
		if err != nil && waiting.Err() != nil {
			return ErrNoResponse
		}
		return err
	})
}
