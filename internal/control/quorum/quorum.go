// Package quorum provides the error text for requests that fail because a majority of the nodes didn't respond.
package quorum

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
)

// TimedOut begins the error message for a timeout. It doesn't claim that the quorum is lost, because a slow link has
// the same effect.
const TimedOut = "no quorum has answered within the time limit"

// Fault returns the text with which to begin the error message for err, a failed request that needed a quorum.
func Fault(err error) string {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nats.ErrTimeout) {
		return TimedOut
	}
	return "no quorum"
}
