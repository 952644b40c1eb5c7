package callout

import (
	"context"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// renewalSpacing is the average time between client reconnects after the cluster's storage format level is raised. At
// this rate, 10,000 connections take 50 s.
const renewalSpacing = 5 * time.Millisecond

// renewAtNewLevel waits until the cluster's storage format reaches level 8, then makes clients that connected earlier
// reconnect, so that they gain permission to use the gateway (the service for JetStream calls and requests in rooms).
// Raising the level changes no record, so nothing else would trigger these reconnects.
func (e *Enforcer) renewAtNewLevel(ctx context.Context) {
	for e.view.State().Level < stream.Level8 {
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(time.Now(), time.Second):
		}
	}

	e.mu.Lock()
	defer e.unlock() // releases mu, then runs the work that was queued under it

	// Check each user at a random time, so that the clients don't all reconnect at once. The period grows with the
	// number of connections (table.byID).
	spread := time.Duration(len(e.table.byID)+1) * renewalSpacing
	for _, user := range e.table.users {
		time.AfterFunc(rand.N(spread), func() {
			e.mu.Lock()
			defer e.unlock()
			// Without a lease nobody could reconnect, and the next lease checks all users anyway. Also skip a user
			// whose entry has been removed or replaced meanwhile.
			if _, hasLease := e.view.Lease(); hasLease && ctx.Err() == nil && e.table.users[user.nkey] == user {
				// This asks the clients that lack a new permission to reconnect. "narrowed" is the log label for any
				// connection that the same check finds to have too many permissions.
				e.checkUser(user, "narrowed")
			}
		})
	}
}
