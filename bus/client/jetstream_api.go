package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

const (
	// jetStreamTimeout limits a JetStream API call, including all its retries. It is longer than a failover takes.
	jetStreamTimeout = 30 * time.Second
	// jetStreamAttemptTimeout limits one attempt of a JetStream API call.
	jetStreamAttemptTimeout = 3 * time.Second
)

// callJetStream sends a JetStream API request through the gateway, the service that authorizes users' JetStream calls,
// and decodes the reply into response. It retries while the cluster is unavailable. wasRetried reports whether it
// retried, in which case an earlier attempt may have taken effect. The error is a *jetstream.APIError or a *bus.Error.
func (c *Conn) callJetStream(ctx context.Context, subject string, request, response any) (wasRetried bool, err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return false, bus.E(bus.Invalid, "cannot encode the request: %w", err)
		}
	}

	neverGiveUp := func(context.Context) error { return nil }
	m, wasRetried, err := c.requestUntilAnswered(ctx, protocol.JetStreamPrefix(c.key)+"."+subject, body, checkJetStreamAvailable, neverGiveUp)
	if err != nil {
		return wasRetried, err
	}
	if apiErr := jetStreamErrorOf(m); apiErr != nil {
		return wasRetried, apiErr
	}

	if err := json.Unmarshal(m.Data, response); err != nil {
		return wasRetried, bus.E(bus.Internal, "the response to %s cannot be read: %w", subject, err)
	}
	return wasRetried, nil
}

// jetStreamErrorOf returns the error in a reply of the JetStream API, or nil.
func jetStreamErrorOf(reply *nats.Msg) *jetstream.APIError {
	var envelope struct {
		Error *jetstream.APIError `json:"error"`
	}
	_ = json.Unmarshal(reply.Data, &envelope) // a malformed reply is reported when its result is decoded
	return envelope.Error
}

// checkJetStreamAvailable returns an error if a reply of the JetStream API reports a temporary failure.
func checkJetStreamAvailable(reply *nats.Msg) error {
	apiErr := jetStreamErrorOf(reply)
	if apiErr != nil && (apiErr.Code == http.StatusServiceUnavailable || apiErr.Code == http.StatusTooManyRequests) {
		return errors.New(apiErr.Description)
	}
	return nil
}

// requestUntilAnswered retries a NATS request, for up to jetStreamTimeout, until it gets a response for which
// checkResponse returns nil. After each failed attempt it calls checkPermanentFailure, and gives up if that returns an
// error. wasRetried reports whether it made more than one attempt.
func (c *Conn) requestUntilAnswered(
	ctx context.Context, subject string, body []byte,
	checkResponse func(*nats.Msg) error, checkPermanentFailure func(context.Context) error,
) (_ *nats.Msg, wasRetried bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, jetStreamTimeout)
	defer cancel()

	var lastFailure error
	retry := newRetryBackoff()
	for ; ; wasRetried = true {
		switch status := c.Status(); status {
		case Closed:
			return nil, wasRetried, bus.E(bus.Unavailable, "the connection is closed")
		case Revoked:
			return nil, wasRetried, errRevoked(c.key)
		case Connected:
			m, err := c.requestOnce(ctx, subject, body, checkResponse)
			if err == nil {
				return m, wasRetried, nil
			}

			if errors.Is(err, nats.ErrMaxPayload) {
				return nil, wasRetried, bus.E(bus.Invalid, "the request is larger than the servers accept: %w", err)
			}
			if err := checkPermanentFailure(ctx); err != nil {
				return nil, wasRetried, err
			}
			if lastFailure == nil || ctx.Err() == nil { // an earlier error is more informative than the timeout
				lastFailure = err
			}
		default:
			lastFailure = errors.New("the connection is " + string(status))
		}

		if !pace.Sleep(ctx, retry.Next()) {
			return nil, wasRetried, bus.E(bus.Unavailable, "the cluster didn't respond in time: %w",
				lastFailure).WithHint("unibusctl cluster status")
		}
	}
}

// requestOnce makes one attempt at a NATS request, and returns the response if checkResponse accepts it.
func (c *Conn) requestOnce(ctx context.Context, subject string, body []byte, checkResponse func(*nats.Msg) error) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
	defer cancel()
	m, err := c.liveConn().nc.RequestWithContext(ctx, subject, body)
	if err != nil {
		return nil, err
	}
	return m, checkResponse(m)
}
