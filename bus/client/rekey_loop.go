package client

import (
	"context"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
)

const (
	// rekeyCheckInterval is the average interval at which an owner checks whether a room needs a new
	// key, because notices can be lost.
	rekeyCheckInterval = 2 * time.Minute
	// rekeyCheckJitter is the maximum random delay before an owner checks whether a room needs a new key. It staggers
	// the room's owners, so that the first creates the key and the others find nothing to do.
	rekeyCheckJitter = 2 * time.Second
	rekeyTimeout     = time.Minute
)

// rekeyLoop does a client's background work for encrypted rooms, until ctx is canceled. It has two jobs, and starts the
// second only once the first has succeeded:
//
//  1. Publish the user's encryption key. Without it, no owner can give them a room's key.
//  2. Create a new key for each encrypted room that the user owns, whenever it needs one. This is checked periodically,
//     and when rekeySignal fires.
func (c *Conn) rekeyLoop(ctx context.Context) {
	_, publishErr := c.cfg.Keys.PublishEncryptionKey(ctx)
	for {
		wait := pace.Jitter(rekeyCheckInterval)

		// While job 1 is failing, retry soon.
		if publishErr != nil {
			c.log.Warn("cannot publish the encryption key", "err", publishErr)
			wait = maxReconnectDelay
		}

		// Job 2.
		for _, g := range c.Rooms() {
			if g.Encrypted && g.Role == bus.Owner && publishErr == nil {
				c.rekeyIfNeeded(ctx, g.Room)
			}
		}

		select {
		case <-ctx.Done(): // the sleep below then returns false
		case <-c.rekeySignal:
		case <-time.After(wait):
		}

		// Wait a random time, so that a room's owners don't all create a key at once.
		if !pace.Sleep(ctx, rand.N(rekeyCheckJitter)) {
			return
		}

		// Retry job 1.
		if publishErr != nil {
			_, publishErr = c.cfg.Keys.PublishEncryptionKey(ctx)
		}
	}
}

// rekeyIfNeeded creates a new key for room if it needs one. It logs a failure, and schedules another check if the
// failure may be temporary.
func (c *Conn) rekeyIfNeeded(ctx context.Context, room bus.RoomID) {
	ctx, cancel := context.WithTimeout(ctx, rekeyTimeout)
	defer cancel()
	err := c.cfg.Keys.RekeyIfNeeded(ctx, room)
	if err != nil && ctx.Err() == nil {
		c.log.Warn("cannot make a new key for a room that may need one", "room", room, "err", err)
	}

	// Retry soon, because if the upload of a key was interrupted, owners cannot write until there is a new one.
	if bus.CodeOf(err) == bus.Unavailable {
		time.AfterFunc(maxReconnectDelay, func() { notify(c.rekeySignal) })
	}
}
