package streamcopy

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/tick"
)

// This file keeps two runs from copying into one account at once, even from different hosts. Each would mistake the
// other's uploads for failed ones. The lock is a subscription in the account, so it is released when its process exits.

const (
	lockSubject = "$UNIBUS.migrate.lock"
	lockTaken   = "migrate copy is running"
	// lockDelay is how long a subscription may take to reach the other nodes.
	lockDelay = 500 * time.Millisecond
	// lockTimeout limits the wait for a subscriber that isn't another run, such as an application with a wildcard
	// subscription.
	lockTimeout = 3 * time.Second
)

// Lock takes the account's migration lock, which is then held until nc is closed. It returns a bus.Conflict error if
// another run holds it. nc should have the NoEcho option, which avoids waiting for its own subscription to respond.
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

// tryLock takes the migration lock by subscribing to lockSubject, and then sends a request there to see whether another
// run answers. isTaken is true if one does.
func tryLock(ctx context.Context, nc *nats.Conn) (isTaken bool, err error) {
	inbox := nc.NewInbox()
	var isHeld atomic.Bool
	_, err = nc.Subscribe(lockSubject, func(m *nats.Msg) {
		if isHeld.Load() && m.Reply != inbox { // answer other runs, but not this run's own request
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

	// Give the subscriptions time to reach the other nodes.
	if err := nc.Flush(); err != nil {
		return false, err
	}
	if err := tick.Pause(ctx, lockDelay); err != nil {
		return false, err
	}

	// Claim the lock before asking, so that two runs that start at the same instant are both rejected.
	isHeld.Store(true)
	if err := nc.PublishRequest(lockSubject, inbox, nil); err != nil {
		return false, err
	}

	waitCtx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for {
		m, err := responses.NextMsgWithContext(waitCtx)
		switch {
		case errors.Is(err, nats.ErrNoResponders), errors.Is(err, context.DeadlineExceeded): // nobody else holds the lock
			return false, ctx.Err()
		case err != nil:
			return false, err
		case string(m.Data) == lockTaken:
			return true, nil
		}
	}
}
