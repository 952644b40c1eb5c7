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
)

const (
	// jetStreamTimeout limits a JetStream API call, including all its retries. It is longer than a failover takes.
	jetStreamTimeout = 30 * time.Second
	// jetStreamAttemptTimeout limits one attempt of a JetStream API call.
	jetStreamAttemptTimeout = 3 * time.Second
)

// callJetStream sends a JetStream API request through the gateway, the service that authorizes users' JetStream calls,
// and decodes the reply into response. It retries while the cluster is unavailable. isRepeated reports whether it
// retried, in which case an earlier attempt may have taken effect. The error is a *jetstream.APIError or a *bus.Error.
func (c *Conn) callJetStream(ctx context.Context, subject string, request, response any) (isRepeated bool, err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return false, bus.E(bus.Invalid, "cannot encode the request: %w", err)
		}
	}
	var envelope struct {
		Error *jetstream.APIError `json:"error"`
	}
	m, isRepeated, err := c.requestUntilAnswered(ctx, bus.JetStreamPrefix(c.key)+"."+subject, body, func(m *nats.Msg) error {
		envelope.Error = nil
		_ = json.Unmarshal(m.Data, &envelope) // checked below
		e := envelope.Error
		if e == nil {
			return nil
		}
		if e.Code == http.StatusServiceUnavailable || e.Code == http.StatusTooManyRequests {
			return errors.New(e.Description)
		}
		return nil
	}, func(context.Context) error { return nil })
	switch {
	case err != nil:
		return isRepeated, err
	case envelope.Error != nil:
		return isRepeated, envelope.Error
	}
	if err := json.Unmarshal(m.Data, response); err != nil {
		return isRepeated, bus.E(bus.Internal, "the response to %s cannot be read: %w", subject, err)
	}
	return isRepeated, nil
}

// requestUntilAnswered retries a NATS request, for up to jetStreamTimeout, until it gets a response for which
// checkRetry returns nil. After each failed attempt it calls diagnose, and gives up if that returns an error.
// isRepeated reports whether it retried.
func (c *Conn) requestUntilAnswered(
	ctx context.Context, subject string, body []byte, checkRetry func(*nats.Msg) error, diagnose func(context.Context) error,
) (m *nats.Msg, isRepeated bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, jetStreamTimeout)
	defer cancel()
	var cause error
	retry := newRetryBackoff()
	for ; ; isRepeated = true {
		switch status := c.Status(); status {
		case Closed:
			return nil, isRepeated, bus.E(bus.Unavailable, "the connection is closed")
		case Revoked:
			return nil, isRepeated, errRevoked(c.key)
		case Connected:
			attempt, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
			if m, err = c.liveConn().nc.RequestWithContext(attempt, subject, body); err == nil {
				err = checkRetry(m)
			}
			cancel()
			if err == nil {
				return m, isRepeated, nil
			}
			if errors.Is(err, nats.ErrMaxPayload) {
				return nil, isRepeated, bus.E(bus.Invalid, "the request is larger than the servers accept: %w", err)
			}
			if err := diagnose(ctx); err != nil {
				return nil, isRepeated, err
			}
			if cause == nil || ctx.Err() == nil { // an earlier error says more than the end of ctx
				cause = err
			}
		default:
			cause = errors.New("the connection is " + string(status))
		}
		if !sleep(ctx, retry.next()) {
			return nil, isRepeated, bus.E(bus.Unavailable, "the cluster didn't respond in time: %w",
				cause).WithHint("unibusctl cluster status")
		}
	}
}
