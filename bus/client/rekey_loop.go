package client

import (
	"context"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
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

// rekeyLoop publishes the user's encryption key, and makes new keys for the encrypted
// rooms that the user owns.
func (c *Conn) rekeyLoop(ctx context.Context) {
	_, publishErr := c.cfg.Keys.PublishEncryptionKey(ctx)
	for {
		wait := jitter(rekeyCheckInterval)
		if publishErr != nil { // without the encryption key, no owner can give the user a room's key
			c.log.Warn("cannot publish the encryption key", "err", publishErr)
			wait = maxReconnectDelay
		}
		for _, g := range c.Rooms() {
			if g.Encrypted && g.Role == bus.Owner && publishErr == nil {
				c.rekeyIfNeeded(ctx, g.Room)
			}
		}
		select {
		case <-ctx.Done():
		case <-c.rekeySignal:
		case <-time.After(wait):
		}
		if !sleep(ctx, rand.N(rekeyCheckJitter)) {
			return
		}
		if publishErr != nil {
			_, publishErr = c.cfg.Keys.PublishEncryptionKey(ctx)
		}
	}
}

func (c *Conn) rekeyIfNeeded(ctx context.Context, room bus.RoomID) {
	ctx, cancel := context.WithTimeout(ctx, rekeyTimeout)
	defer cancel()
	err := c.cfg.Keys.RekeyIfNeeded(ctx, room)
	if err != nil && ctx.Err() == nil {
		c.log.Warn("cannot make a new key for a room that may need one", "room", room, "err", err)
	}
	if bus.CodeOf(err) == bus.Unavailable { // if an epoch was interrupted, owners cannot write until the next one
		time.AfterFunc(maxReconnectDelay, func() { notify(c.rekeySignal) })
	}
}
