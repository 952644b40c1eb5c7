package callout

import (
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
)

// This file asks servers to close connections, and waits until they have.

const (
	// kickTimeout is how long a server that has kicks to handle may confirm none. It bounds how long an unresponsive server
	// can delay the acknowledgement of a change. A server that is only slow gets up to a lease: see expireKick.
	kickTimeout = time.Second
	// remoteKickWindow is how many kicks may be on their way to the server of another node. That node's own auth service sends all
	// at once, before the clients that reconnect can slow the server down. So most of the others need never be sent.
	remoteKickWindow = 128
)

// kickQueue has the state of the kicks for one server.
type kickQueue struct {
	waiting    []*kick   // not yet sent, oldest first; some may have ended
	sent       int       // sent, and not ended
	progressAt time.Time // when the server last confirmed one
}

// kick is a running attempt to close one connection.
type kick struct {
	id        uint64
	conn      *connection
	reason    string
	startedAt time.Time
	isSent    bool
	timer     *time.Timer
	waiters   []*kickWaiter
}

// kickWaiter waits for a group of attempts to close connections. When the last attempt ends, done is called without
// Enforcer.mu held.
type kickWaiter struct {
	remaining int
	done      func(lease.EnforcementResult)
	lease.EnforcementResult
}

// kick asks the connection's server to close it. While an earlier kick of the
// connection is running, it does nothing.
func (e *Enforcer) kick(c *connection, reason string) {
	if c.kick != nil {
		return
	}
	now := e.cfg.Now()
	e.lastKickID++
	k := &kick{id: e.lastKickID, conn: c, reason: reason, startedAt: now}
	c.kick = k
	e.kicks[k.id] = k
	e.cfg.Metrics.kicks.WithLabelValues(reason).Inc()
	e.reportClosing(c, reason)
	k.timer = time.AfterFunc(kickTimeout, func() { e.expireKick(k) })
	if e.delayedKicks != nil {
		*e.delayedKicks = append(*e.delayedKicks, k)
		return
	}
	e.enqueueKick(k)
}

func (e *Enforcer) enqueueKick(k *kick) {
	s := k.conn.id.server
	s.kicks.waiting = append(s.kicks.waiting, k)
	e.sendKicks(s)
}

// sendKicks sends as many of a server's waiting kicks as it may have.
func (e *Enforcer) sendKicks(s *server) {
	q := &s.kicks
	for len(q.waiting) > 0 && (s.node == e.cfg.Node || q.sent < remoteKickWindow) {
		k := q.waiting[0]
		q.waiting[0] = nil
		q.waiting = q.waiting[1:]
		if e.kicks[k.id] == nil {
			continue
		}
		k.isSent = true
		q.sent++
		e.afterUnlock = append(e.afterUnlock, func() {
			if k.conn.isLeaf {
				go e.kickLink(k)
				return
			}
			subject, body := sys.KickRequest(s.id, k.conn.id.cid)
			reply := e.inbox + "." + strconv.FormatUint(k.id, 10)
			if err := e.send(subject, reply, body); err != nil {
				e.finishKickByID(k.id, sys.Unreachable)
			}
		})
	}
}

// expireKick gives a kick up, unless its server is still working through others. No writer waits for longer than a lease, and
// by then the kick itself has probably been lost.
func (e *Enforcer) expireKick(k *kick) {
	e.mu.Lock()
	defer e.unlock()
	now := e.cfg.Now()
	left := k.conn.id.server.kicks.progressAt.Add(kickTimeout).Sub(now)
	switch {
	case e.kicks[k.id] == nil:
	case left > 0 && now.Sub(k.startedAt) < lease.MaxLease:
		k.timer.Reset(left)
	default:
		e.finishKick(k, sys.Silent)
	}
}

// handleKickResponse handles a server's response to a request to close a connection.
func (e *Enforcer) handleKickResponse(m *nats.Msg) {
	number, err := strconv.ParseUint(m.Subject[strings.LastIndexByte(m.Subject, '.')+1:], 10, 64)
	if err != nil {
		return
	}
	e.finishKickByID(number, sys.OutcomeOf(m))
}

func (e *Enforcer) finishKickByID(number uint64, result sys.Outcome) {
	e.mu.Lock()
	defer e.unlock()
	if k := e.kicks[number]; k != nil {
		e.finishKick(k, result)
	}
}

// finishKick records the result of an attempt to close a connection. It completes each waiter that has no other attempt
// outstanding.
func (e *Enforcer) finishKick(k *kick, result sys.Outcome) {
	k.timer.Stop()
	delete(e.kicks, k.id)
	c := k.conn
	c.kick = nil
	if k.isSent {
		c.id.server.kicks.sent--
		e.sendKicks(c.id.server)
	}
	e.cfg.Metrics.duration.Observe(e.cfg.Now().Sub(k.startedAt).Seconds())
	args := []any{
		"why", k.reason, "result", result, "key", truncateForLog(c.owner.nkey), "server", c.id.server.node,
		"client", c.id.cid, "host", c.host,
	}
	if result.IsConfirmed() {
		c.id.server.kicks.progressAt = e.cfg.Now()
		e.handleDisconnect(c.id)
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Info("connection closed", args...) })
	} else {
		c.closeUnconfirmed = true
		c.id.server.unresponsive = true
		e.cfg.Metrics.unconfirmed.WithLabelValues(string(result)).Inc()
		e.noteUnconfirmedKick(c)
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Warn("closing a connection is not confirmed", args...) })
	}
	for _, s := range k.waiters {
		s.Unproven = s.Unproven || !result.IsConfirmed()
		if result.IsConfirmed() {
			if s.Closed == nil {
				s.Closed = map[string]int{}
			}
			s.Closed[c.id.server.node]++
		}
		if s.remaining--; s.remaining == 0 {
			e.afterUnlock = append(e.afterUnlock, func() { s.done(s.EnforcementResult) })
		}
	}
}

// afterKicks arranges for done to be called once all the given attempts to close connections have ended.
func (e *Enforcer) afterKicks(kicks []*kick, done func(lease.EnforcementResult)) {
	if len(kicks) == 0 {
		e.afterUnlock = append(e.afterUnlock, func() { done(lease.EnforcementResult{}) })
		return
	}
	s := &kickWaiter{remaining: len(kicks), done: done}
	for _, k := range kicks {
		k.waiters = append(k.waiters, s)
	}
}

// pendingKicks returns the pending kicks of the connections that match the filter.
func (e *Enforcer) pendingKicks(match func(*connection) bool) (out []*kick) {
	for _, k := range e.kicks {
		if match(k.conn) {
			out = append(out, k)
		}
	}
	return out
}

func matchAll(*connection) bool { return true }

// delayKicksUntilFlush holds back requests to close connections (kicks) until the caller calls end and the pending
// notices to users are flushed. Kicks and notices take the same route through the cluster, so the notices arrive first.
func (e *Enforcer) delayKicksUntilFlush() (end func()) {
	var kicks []*kick
	e.delayedKicks = &kicks
	return func() {
		e.delayedKicks = nil
		e.afterUnlock = append(e.afterUnlock, func() {
			go func() {
				e.flush()
				e.mu.Lock()
				defer e.unlock()
				for _, k := range kicks {
					e.enqueueKick(k)
				}
			}()
		})
	}
}
