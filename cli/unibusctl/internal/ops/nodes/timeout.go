package nodes

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// stepsPerTimeout keeps one frozen node from using up a command's whole --timeout.
	stepsPerTimeout = 5
	// maxStepTimeout is also the time that a server allows for a TLS handshake.
	maxStepTimeout = 10 * time.Second
	// RoundTripsPerStep is the most that one step of a command needs, such as a login with a few requests, or a confirmed change.
	RoundTripsPerStep = 12

	// SlowLinkHint follows the hint of an error for which IsTimeout is true.
	SlowLinkHint = "on a slow link, a longer --timeout"
)

// StepTimeout returns the time limit of one connection or request: byDefault, unless r.Timeout extends it.
func (r Reach) StepTimeout(byDefault time.Duration) time.Duration {
	return max(byDefault, min(r.Timeout/stepsPerTimeout, maxStepTimeout))
}

// TravelTime measures how much longer a step takes because of the distance to the server. A default limit that grows by it
// works from far away, and still reports a lost quorum quickly from nearby.
func TravelTime(nc *nats.Conn) time.Duration {
	began := time.Now()
	if nc.FlushTimeout(dialTimeout) != nil {
		return 0
	}
	return RoundTripsPerStep * time.Since(began)
}

// IsTimeout reports whether err means that a time limit has run out.
func IsTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, nats.ErrTimeout)
}

// HasEnded reports whether ctx is done or past its deadline. A connection with that deadline can fail just before ctx is done.
func HasEnded(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	return ctx.Err() != nil || (hasDeadline && time.Until(deadline) <= 0)
}
