package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

// checkWriteDenied decides whether to give up after a failed attempt to publish in room id. It returns a bus.Forbidden
// error to give up, and nil to retry. started is when the publish began. cause is errDenied if a server denied the
// message. Any other cause means that nobody responded.
//
// Neither failure proves that the user may not write, because a connection keeps the permissions that it got at login.
// So it consults the cached list of the user's rooms:
//
//   - If that was fetched since the publish began, it decides.
//   - If it is older, retry. Only denials that go on for permissionGracePeriod are final.
func (c *Conn) checkWriteDenied(id bus.RoomID, started time.Time, cause error) error {
	// Start refreshing the cache in the background, so that it is fresh if the next attempt fails too.
	notify(c.refreshRoomsSignal)
	c.mu.Lock()
	isCacheFresh := c.roomsFetchedAt.After(started)
	cacheSaysWriter := slices.ContainsFunc(c.rooms, func(g bus.RoomGrant) bool { return g.Room == id && g.Role.MayPublish() })
	c.mu.Unlock()

	wasDenied := errors.Is(cause, errDenied)
	switch {
	// A denial means nothing unless the Conn is properly connected. For example, a suspended user's connection is
	// denied everything.
	case wasDenied && c.Status() != Connected:
		return nil
	case isCacheFresh && cacheSaysWriter:
		// The user may write, so a denial means that this connection's permissions are out of date. The services
		// normally tell the client to reconnect, but that notice must have been lost.
		if wasDenied {
			notify(c.handoverSignal) // open a new connection
		}
		return nil
	case !isCacheFresh && !wasDenied:
		return nil
	case !isCacheFresh && time.Since(started) < permissionGracePeriod: // allow time for a new permission to take effect
		return nil
	}
	return bus.E(bus.Forbidden, "you may not write into room %s", id).
		WithRoomReason(bus.ReasonNoRoom, id).WithHint("unibusctl room show %s", id)
}

// publishLockInterval is how often lockForPublish tries the lock, because waiting for a mutex cannot be canceled.
const publishLockInterval = 5 * time.Millisecond

// lockForPublish read-locks publishMu, or returns the error of ctx if ctx is canceled first. The wait can take many
// seconds while the Conn is moving away from an unresponsive server.
func (c *Conn) lockForPublish(ctx context.Context) error {
	for !c.publishMu.TryRLock() {
		if !pace.Sleep(ctx, publishLockInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// receipt lets a publisher wait until a server has received a message to a room that is not durable. The zero value
// stands for a message that was denied without being sent.
type receipt struct {
	server     *serverConn
	reconnects uint64 // the connection's reconnect count before the message was sent
	overflows  uint64 // the overflow count of its denials at that time
	flush      *pendingFlush
}

// publishNonDurable publishes a message to a room that is not durable, and first waits for a connection if necessary.
// On success the caller must call wait or release on the receipt. Until then, publishMu stays read-locked, so the Conn
// cannot switch to a new NATS connection.
func (c *Conn) publishNonDurable(ctx context.Context, m *nats.Msg) (receipt, error) {
	var r receipt
	err := c.retryWhileDisconnected(ctx, func() error {
		if err := c.lockForPublish(ctx); err != nil {
			return err
		}
		r.server = c.liveConn()

		// Note both counters, so that wait can tell whether the connection was re-established in the meantime, or the
		// bounded set of denied subjects overflowed and forgot some.
		r.reconnects = r.server.nc.Stats().Reconnects
		r.overflows = r.server.denials.overflows.Load()
		err := r.server.nc.PublishMsg(m)
		if err != nil {
			c.publishMu.RUnlock()
		}
		return err
	})

	// A user who may publish in no room has a read-only connection, which rejects the message before it is sent.
	if r.server.isReadOnlyError(err) {
		return receipt{}, nil // the zero receipt reports the message as denied
	}
	if err != nil {
		return receipt{}, err
	}

	r.flush = r.server.flusher.nextFlush(ctx, r.server.nc)
	return r, nil
}

// release lets c switch to a new NATS connection again.
func (r receipt) release(c *Conn) {
	if r.server != nil {
		c.publishMu.RUnlock()
	}
}

// wait blocks until the server has received or denied the receipt's messages to room id, and then releases the receipt.
func (r receipt) wait(ctx context.Context, c *Conn, id bus.RoomID) confirmation {
	// The zero receipt stands for a message that was denied without being sent.
	if r.server == nil {
		return confirmation{err: errDenied}
	}
	defer r.release(c)

	// If the connection was re-established in between, the flush says nothing about the messages.
	if err := r.flush.wait(ctx); err != nil || r.server.nc.Stats().Reconnects != r.reconnects {
		return confirmation{err: errNotReceived(id, cmp.Or(err, nats.ErrDisconnected))}
	}

	// The server has processed the messages. Collect the subjects for which it reported a permission error.
	denied, err := r.server.denials.awaitDeniedSubjects(ctx, r.server.nc, r.overflows)
	if err != nil {
		err = errNotReceived(id, err)
	}
	return confirmation{denials: &r.server.denials, denied: denied, err: err}
}

// errNotReceived returns the error for a message whose receipt no server has confirmed, in a room that is not durable.
func errNotReceived(id bus.RoomID, why error) error {
	return bus.E(bus.Unavailable, "the members of room %s may or may not have received the message: no server has confirmed it: %w",
		id, why).WithHint("send it again if a duplicate is acceptable")
}

// retryDenied resends m, a message to a room that is not durable, until a server has received it or the denial is
// certain. A denial can be temporary if the user has only just been allowed to write. Only a denied message may be
// resent, because such a room must deliver each message at most once.
func (c *Conn) retryDenied(ctx context.Context, id bus.RoomID, m *nats.Msg) error {
	retry := newRetryBackoff()
	started := time.Now()
	for {
		if err := c.checkWriteDenied(id, started, errDenied); err != nil {
			return err
		}
		if err := c.checkDeniedTopic(id, m); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return bus.E(bus.Unavailable, "not sent: %w", errors.Join(ctx.Err(), errDenied))
		case <-c.openCtx.Done():
			return bus.E(bus.Unavailable, "not sent: the connection is closed")
		case <-time.After(pace.Jitter(retry.Next())):
		}

		if err := c.publishAndWait(ctx, id, m); !errors.Is(err, errDenied) {
			return err
		}
	}
}

// publishAndWait makes one attempt to send m to a room that is not durable.
func (c *Conn) publishAndWait(ctx context.Context, id bus.RoomID, m *nats.Msg) error {
	sent, err := c.publishNonDurable(ctx, m)
	if err != nil {
		return err
	}
	return sent.wait(ctx, c, id).resultOf(m.Subject)
}

// Publish sends a message to a room that is neither durable nor encrypted, and returns when a server has received it.
// While no server can be reached, Publish waits. If ctx is done during that wait, nothing was sent, and Publish returns
// a bus.Unavailable error.
//
// Publish returns a bus.Forbidden error if the user may not write to the room. It returns a bus.Unavailable error if
// the connection breaks before the server has confirmed the message. The room may then have received the message, and
// Publish does not resend it. To publish without waiting for the server, use Room.PublishAsync.
func (c *Conn) Publish(ctx context.Context, room bus.RoomID, topic string, data []byte) error {
	topic, err := bus.ParseTopic(topic)
	if err != nil {
		return err
	}
	room, err = bus.ParseRoomID(string(room))
	if err != nil {
		return err
	}

	if slices.ContainsFunc(c.Rooms(), func(g bus.RoomGrant) bool { return g.Room == room && g.Encrypted }) {
		return bus.E(bus.Invalid, "room %s is encrypted: use Conn.Room to publish to it", room)
	}
	if err := c.checkPlaintextAllowed(room); err != nil {
		return err
	}
	if err := c.checkPublishTopic(ctx, room, topic); err != nil {
		return err
	}

	m := nats.NewMsg(protocol.RoomSubject(room, c.key, topic))
	m.Data = data
	m.Header.Set(messageIDHeader, nuid.Next())
	if err := c.publishAndWait(ctx, room, m); !errors.Is(err, errDenied) {
		return err
	}
	return c.retryDenied(ctx, room, m)
}

// checkPlaintextAllowed returns an error if the trust store knows room as encrypted, whatever the servers now claim. A
// successful check is cached.
func (c *Conn) checkPlaintextAllowed(room bus.RoomID) error {
	if _, checked := c.plaintextRooms.Load(room); checked {
		return nil
	}
	_, err := c.cfg.Keys.checkEncrypted(room, false /* serversSayEncrypted */)
	if err == nil {
		c.plaintextRooms.Store(room, nil)
	}
	return err
}
