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

// StepTimeout returns the time limit for one connection or request. That is defaultTimeout, unless the command's
// --timeout is long enough to allow more.
func (r Reach) StepTimeout(defaultTimeout time.Duration) time.Duration {
	return max(defaultTimeout, min(r.Timeout/stepsPerTimeout, maxStepTimeout))
}

// TravelTime estimates how much time one step of a command spends on network round trips to the server, or returns 0 if
// the server doesn't respond. Adding it to a default timeout makes the command work from far away, and still report a
// lost quorum quickly from nearby.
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

// IsDoneOrExpired reports whether ctx is done or past its deadline. Checking ctx.Err isn't enough, because a connection
// with the same deadline can fail just before ctx is done.
func IsDoneOrExpired(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	return ctx.Err() != nil || (hasDeadline && time.Until(deadline) <= 0)
}
