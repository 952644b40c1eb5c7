package client

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// liveConn returns the live connection.
func (c *Conn) liveConn() *serverConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.live
}

// requestHandover asks for l to be replaced: the user has gained permissions, the server is about to
// stop, or nats.go has closed l permanently.
func (c *Conn) requestHandover(l *serverConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.needsHandover = true
	if c.live == l {
		notify(c.handoverSignal)
	}
}

// handleNotice handles the notices on notice.<U>.>, on every connection. They are only
// hints: a forged notice makes the client connect or ask the API once more. If the
// user may have got a room, the Conn first connects again and then asks for the rooms,
// so that OnRooms is called when the room can be used.
func (c *Conn) handleNotice(m *nats.Msg) {
	var n bus.Notice
	readable := json.Unmarshal(m.Data, &n) == nil
	c.mu.Lock()
	defer c.mu.Unlock()
	switch bus.NoticeKind(strings.TrimPrefix(m.Subject, bus.NoticeSubject(c.key, ""))) {
	case bus.NoticeRevoked:
		c.revokeNoticed.Store(true)
	case bus.NoticeRotated:
		if !readable || n.Key == nil {
			return
		}
		c.log.Warn("another key has taken over from this one", "to", *n.Key)
		queueCallbackWith(c, c.cfg.OnRotated, *n.Key)
	case bus.NoticeConnectionLimit:
		now := time.Now()
		if !readable || now.Sub(c.connLimitReportedAt) < connLimitReportInterval {
			return
		}
		c.connLimitReportedAt = now
		c.log.Warn("this user has too many connections: the oldest are closed", "most", n.Most)
		queueCallbackWith(c, c.cfg.OnCrowded, n.Most)
	case bus.NoticeAdded, bus.NoticeRole, bus.NoticeReauthenticate:
		notify(c.handoverSignal)
	case bus.NoticeRekey:
		notify(c.rekeySignal)
	default:
		notify(c.refreshSignal)
	}
}

func (c *Conn) handleDisconnect(l *serverConn) {
	l.denials.reset()
	if c.liveConn() == l {
		c.setStatus(Disconnected)
	}
}

func (c *Conn) handleReconnect(l *serverConn) {
	switch {
	case c.liveConn() != l:
	case c.isSuspended(l.nc):
		c.setStatus(Suspended)
	default:
		c.revokeNoticed.Store(false) // a revoked user would not have been let in
		c.setStatus(Connected)
		notify(c.refreshSignal)
	}
}

// handleServerError handles the errors of a server: it refuses the user, or a subscription to a
// room of which the user is no longer a member.
func (c *Conn) handleServerError(l *serverConn, err error) {
	c.log.Warn("the server refuses", "err", err)
	switch {
	case c.liveConn() != l:
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrAuthRevoked):
		c.handleAuthError(l)
	case errors.Is(err, nats.ErrPermissionViolation):
		notify(c.refreshSignal)
	}
}

// handleAuthError handles a refusal of the user. A refusal alone may be temporary, and a notice alone may be
// forged with a stolen key of the services. Only both together mean that the user is revoked
// permanently.
func (c *Conn) handleAuthError(l *serverConn) {
	if !c.revokeNoticed.Load() {
		c.setStatus(Refused)
		return
	}
	if c.setStatus(Revoked) {
		c.cancelActive()
		l.nc.Close()
	}
}

// setStatus sets the status and calls OnStatus. It reports whether the status has changed.
func (c *Conn) setStatus(s Status) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connState.status == s || c.connState.status == Closed || c.connState.status == Revoked && s != Closed {
		return false
	}
	close(c.connState.changed)
	c.connState.status, c.connState.changed = s, make(chan struct{})
	if s == Connected {
		c.connState.connects++
	}
	queueCallbackWith(c, c.cfg.OnStatus, s)
	return true
}

// queueCallbackWith queues a call of the DialConfig callback f, unless f is nil. The caller holds mu.
func queueCallbackWith[T any](c *Conn, f func(T), of T) {
	if f != nil {
		c.queueCallback(func() { f(of) })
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
