// Package quorum provides the error text for requests that fail because a majority of the nodes didn't respond.
package quorum

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
)

// TimedOut begins the message of a timeout. That proves no lack of a quorum: a slow link has the same effect.
const TimedOut = "no quorum has answered within the time limit"

// Fault returns the beginning of the message for err.
func Fault(err error) string {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nats.ErrTimeout) {
		return TimedOut
	}
	return "no quorum"
}
