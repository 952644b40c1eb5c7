package streamcopy

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file keeps two runs from copying into one account at once, also from two machines. Each would take the other's uploads for
// failed ones. The lock is a subscription in the account, so it ends with its process.

const (
	lockSubject = "$UNIBUS.migrate.lock"
	lockTaken   = "migrate copy is running"
	// lockDelay is how long a subscription may take to reach the other nodes.
	lockDelay = 500 * time.Millisecond
	// lockTimeout limits the wait for a subscriber that is no run, such as a program with a wildcard.
	lockTimeout = 3 * time.Second
)

// Lock returns a bus.Conflict error while another run has the account's lock. Otherwise nc has it until it is closed. nc should have
// the option NoEcho, which saves waiting for its own subscription.
func Lock(ctx context.Context, nc *nats.Conn, account bus.AppAccount) error {
	isTaken, err := tryLock(ctx, nc)
	switch {
	case err != nil:
		return bus.E(bus.Unavailable, "cannot find out whether another migrate copy is running: %w", err).WithHint("repeat the command")
	case isTaken:
		return bus.E(bus.Conflict, "only one copy into an account can run at a time, and another migrate copy into account %s is running",
			account).
			WithHint("wait for that run to finish. To see who started it: unibusctl conn list")
	}
	return nil
}

func tryLock(ctx context.Context, nc *nats.Conn) (isTaken bool, err error) {
	inbox := nc.NewInbox()
	var isHeld atomic.Bool
	_, err = nc.Subscribe(lockSubject, func(m *nats.Msg) {
		if isHeld.Load() && m.Reply != inbox {
			_ = m.Respond([]byte(lockTaken)) // only fails on a closed connection
		}
	})
	if err != nil {
		return false, err
	}
	responses, err := nc.SubscribeSync(inbox)
	if err != nil {
		return false, err
	}
	if err := cmp.Or(nc.Flush(), stream.Pause(ctx, lockDelay)); err != nil {
		return false, err
	}
	isHeld.Store(true) // before the request: two runs in the same instant are both refused
	if err := nc.PublishRequest(lockSubject, inbox, nil); err != nil {
		return false, err
	}
	waiting, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for {
		m, err := responses.NextMsgWithContext(waiting)
		switch {
		case errors.Is(err, nats.ErrNoResponders), errors.Is(err, context.DeadlineExceeded):
			return false, ctx.Err()
		case err != nil:
			return false, err
		case string(m.Data) == lockTaken:
			return true, nil
		}
	}
}
