package client

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
)

// liveConn returns the NATS connection that the Conn currently uses.
func (c *Conn) liveConn() *serverConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.live
}

// requestHandover marks a NATS connection for replacement by a new one (a handover). It is called when the user has
// gained permissions, the server is unresponsive or about to stop, or nats.go has closed the connection permanently.
func (c *Conn) requestHandover(server *serverConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	server.needsHandover = true
	if c.live == server {
		notify(c.handoverSignal)
	}
}

// handleNotice handles a notice, which the services publish on notice.<user>.> when something about the user has
// changed. Notices are only hints: a forged one merely causes an extra reconnect or API request.
func (c *Conn) handleNotice(m *nats.Msg) {
	var notice protocol.Notice
	isParsed := json.Unmarshal(m.Data, &notice) == nil

	c.mu.Lock()
	defer c.mu.Unlock()
	switch protocol.NoticeKind(strings.TrimPrefix(m.Subject, protocol.NoticeSubject(c.key, ""))) {
	case protocol.NoticeRevoked:
		c.hasRevocationNotice.Store(true)
	case protocol.NoticeRotated:
		if !isParsed || notice.Key == nil {
			return
		}

		// The old key is about to be revoked, and the connection may be closed before the notice about that arrives.
		c.hasRevocationNotice.Store(true)
		c.log.Warn("another key has taken over from this one", "to", *notice.Key)
		queueCallbackWith(c, c.cfg.OnRotated, *notice.Key)
	case protocol.NoticeConnectionLimit:
		now := time.Now()
		if !isParsed || now.Sub(c.connLimitReportedAt) < connLimitReportInterval {
			return
		}
		c.connLimitReportedAt = now
		c.log.Warn("this user has too many connections: the oldest are closed", "most", notice.Most) // Most is the limit
		queueCallbackWith(c, c.cfg.OnCrowded, notice.Most)
	case protocol.NoticeAdded, protocol.NoticeRole, protocol.NoticeReauthenticate:
		// The user may have gained a room. Reconnect to get the new permissions first, and fetch the room list
		// afterwards, so that the room is usable when OnRooms is called.
		notify(c.handoverSignal)
	case protocol.NoticeRekey: // an encrypted room needs a new key
		notify(c.rekeySignal)
	default:
		notify(c.refreshRoomsSignal)
	}
}

func (c *Conn) handleDisconnect(server *serverConn) {
	server.denials.reset()
	if c.liveConn() == server {
		c.setStatus(Disconnected)
	}
}

// handleReconnect updates the Conn's status after nats.go has reconnected server.
func (c *Conn) handleReconnect(server *serverConn) {
	switch {
	case c.liveConn() != server: // the Conn isn't using this connection
	case c.isSuspended(server.nc):
		c.setStatus(Suspended)
	default:
		c.hasRevocationNotice.Store(false) // a revoked user would not have been let in
		c.setStatus(Connected)
		notify(c.refreshRoomsSignal)
	}
}

// handleServerError handles an asynchronous error from a server. An authorization error changes the Conn's
// status. A permission violation triggers a refresh of the room list, because the user may have been removed from a
// room.
func (c *Conn) handleServerError(server *serverConn, err error) {
	c.log.Warn("the server refuses", "err", err)
	switch {
	case c.liveConn() != server: // the Conn isn't using this connection
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrAuthRevoked):
		c.handleAuthError(server)
	case errors.Is(err, nats.ErrPermissionViolation):
		notify(c.refreshRoomsSignal)
	}
}

// handleAuthError handles a server's rejection of the user's login. If a revocation notice has also arrived, it sets
// the status to Revoked and closes the connection. Otherwise it sets the status to Refused. Both signs are needed: a
// rejection alone may be temporary, and a notice alone may be forged with a stolen service key.
func (c *Conn) handleAuthError(server *serverConn) {
	if !c.hasRevocationNotice.Load() {
		c.setStatus(Refused)
		return
	}

	if c.setStatus(Revoked) {
		c.cancelActive() // stop everything that is waiting on this Conn
		server.nc.Close()
	}
}

// setStatus sets the status, wakes the goroutines that wait for a change, and queues a call of OnStatus. It reports
// whether the status has changed. Closed is final, and Revoked can only be followed by Closed.
func (c *Conn) setStatus(s Status) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	current := c.connState.status
	staysRevoked := current == Revoked && s != Closed
	if current == s || current == Closed || staysRevoked {
		return false
	}

	close(c.connState.changed)
	c.connState.status = s
	c.connState.changed = make(chan struct{})
	if s == Connected {
		c.connState.connectCount++
	}
	queueCallbackWith(c, c.cfg.OnStatus, s)
	return true
}

// queueCallbackWith queues a call of the DialConfig callback f, unless f is nil. The caller holds mu.
func queueCallbackWith[T any](c *Conn, f func(T), arg T) {
	if f != nil {
		c.queueCallback(func() { f(arg) })
	}
}

// queueCallback queues a call of a DialConfig callback. If the queue is full, it drops the oldest
// call.
func (c *Conn) queueCallback(f func()) {
	for {
		select {
		case c.callbacks <- f:
			return
		default:
		}

		// The queue is full, so drop the oldest call and try again.
		select {
		case <-c.callbacks:
		default:
		}
	}
}

// callbackLoop runs the queued callbacks in order. After Close it still runs those that were queued
// before.
func (c *Conn) callbackLoop(ctx context.Context) {
	for ctx.Err() == nil || len(c.callbacks) > 0 {
		select {
		case f := <-c.callbacks:
			f()
		case <-ctx.Done():
		}
	}
}
