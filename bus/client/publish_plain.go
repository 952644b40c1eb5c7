package client

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
)

// checkWriteDenied returns a bus.Forbidden error if the user may not write in room id. It returns nil if the user may
// write, or if that is not known yet. It is called after a failed publish that began at started. refused is true if a
// server denied the message, and false if nobody responded.
func (c *Conn) checkWriteDenied(id bus.RoomID, started time.Time, refused bool) error {
	notify(c.refreshSignal)
	c.mu.Lock()
	known := c.roomsFetchedAt.After(started) // the API was asked since
	may := slices.ContainsFunc(c.rooms, func(g bus.RoomGrant) bool { return g.Room == id && g.Role.MayPublish() })
	c.mu.Unlock()
	switch {
	case refused && c.Status() != Connected: // the servers refuse each message of a suspended user
		return nil
	case known && may:
		if refused {
			notify(c.handoverSignal) // the hint to reconnect was lost
		}
		return nil
	case !known && (!refused || time.Since(started) < permissionGracePeriod):
		return nil
	}
	return bus.E(bus.Forbidden, "you may not write into room %s", id).WithHint("unibusctl room show %s", id)
}

// lockForPublish read-locks publishMu, or returns the error of ctx if ctx ends first. The wait can take many seconds
// while the Conn is moving away from an unresponsive server.
func (c *Conn) lockForPublish(ctx context.Context) error {
	for !c.publishMu.TryRLock() {
		if !sleep(ctx, 5*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

// publishPlain publishes a message to a room that is not durable, and first waits for a connection if necessary. On
// success the caller must call waitReceipt, which blocks until the server has received the message. Until then, the
// Conn cannot switch to a new NATS connection.
func (c *Conn) publishPlain(ctx context.Context, id bus.RoomID, m *nats.Msg) (waitReceipt func(context.Context) error, err error) {
	var l *serverConn
	var before uint64
	err = c.retryWhileDisconnected(ctx, func() error {
		if err := c.lockForPublish(ctx); err != nil {
			return err
		}
		l = c.liveConn()
		before = l.nc.Stats().Reconnects
		err := l.nc.PublishMsg(m)
		if err != nil {
			c.publishMu.RUnlock()
		}
		return err
	})
	if l.isReadOnlyError(err) {
		return func(context.Context) error { return errDenied }, nil
	}
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		defer c.publishMu.RUnlock()
		err := l.flusher.wait(ctx, l.nc)
		switch {
		case err != nil, l.nc.Stats().Reconnects != before:
			return errNotReceived(id, cmp.Or(err, nats.ErrDisconnected))
		case l.denials.waitForReports(ctx, l.nc, id):
			return errDenied
		}
		return nil
	}, nil
}

// errNotReceived returns the error for a message whose receipt no server has confirmed, in a room that is not durable.
func errNotReceived(id bus.RoomID, why error) error {
	return bus.E(bus.Unavailable, "the members of room %s may or may not have received the message: no server has confirmed it: %w",
		id,
		why).
		WithHint("send it again if twice is better than never")
}

// awaitReceipt waits until a server has received m, a message to a room that is not durable. It resends m only if the
// server denied it, because such a room must deliver each message at most once.
func (c *Conn) awaitReceipt(ctx context.Context, id bus.RoomID, m *nats.Msg, waitReceipt func(context.Context) error) error {
	wait, started := minRetryDelay, time.Now()
	for {
		err := waitReceipt(ctx)
		if !errors.Is(err, errDenied) {
			return err
		}
		if err := c.checkWriteDenied(id, started, true); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return bus.E(bus.Unavailable, "not sent: %w", errors.Join(ctx.Err(), err))
		case <-c.openCtx.Done():
			return bus.E(bus.Unavailable, "not sent: the connection is closed")
		case <-time.After(wait/2 + rand.N(wait)):
		}
		wait = min(2*wait, maxRetryDelay)
		if waitReceipt, err = c.publishPlain(ctx, id, m); err != nil {
			return err
		}
	}
}

// Publish sends a message to a room that is neither durable nor encrypted, and returns when a server has received it.
// While no server can be reached, Publish waits. If ctx ends during that wait, nothing was sent, and Publish returns a
// bus.Unavailable error.
//
// Publish returns a bus.Forbidden error if the user may not write in the room. It returns a bus.Unavailable error if
// the connection breaks before the server has confirmed the message. The room may then have received the message, and
// Publish does not resend it. To publish without waiting for the server, use Room.PublishAsync.
func (c *Conn) Publish(ctx context.Context, room bus.RoomID, topic string, data []byte) error {
	topic, err := bus.ParseTopic(topic)
	if err == nil {
		room, err = bus.ParseRoomID(string(room))
	}
	if err != nil {
		return err
	}
	if slices.ContainsFunc(c.Rooms(), func(g bus.RoomGrant) bool { return g.Room == room && g.Encrypted }) {
		return bus.E(bus.Invalid, "room %s is encrypted: publish by Conn.Room", room)
	}
	if err := c.checkPlaintextAllowed(room); err != nil {
		return err
	}
	m := nats.NewMsg(bus.RoomSubject(room, c.key, topic))
	m.Data = data
	m.Header.Set(messageIDHeader, nuid.Next())
	waitReceipt, err := c.publishPlain(ctx, room, m)
	if err != nil {
		return err
	}
	return c.awaitReceipt(ctx, room, m, waitReceipt)
}

// checkPlaintextAllowed returns an error if the trust store knows room as encrypted, whatever the servers now claim. A
// successful check is cached.
func (c *Conn) checkPlaintextAllowed(room bus.RoomID) error {
	if _, looked := c.plaintextRooms.Load(room); looked {
		return nil
	}
	_, err := c.cfg.Keys.checkEncrypted(room, false)
	if err == nil {
		c.plaintextRooms.Store(room, nil)
	}
	return err
}
