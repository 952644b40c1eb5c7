package callout

import (
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

// This file asks servers to close connections, and waits until they have.

const (
	// kickTimeout is how long a server with pending kicks may go without confirming any. It bounds how long an
	// unresponsive server can delay the acknowledgement of a change. A server that is only slow gets up to the length
	// of a lease: see expireKick.
	kickTimeout = time.Second
	// maxRemoteKicksInFlight is how many kicks may be on their way to the server of another node. That node's own auth
	// service sends all its kicks at once, before the clients that reconnect can slow the server down. So most kicks
	// from other nodes need never be sent.
	maxRemoteKicksInFlight = 128
)

// kickQueue has the state of the kicks for one server.
type kickQueue struct {
	waiting         []*kick   // not yet sent, oldest first; some may have finished
	inFlight        int       // sent, and not finished
	lastConfirmedAt time.Time // when the server last confirmed one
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

// kick starts closing a connection, by asking its server. reason is a label for logs and metrics. While an earlier kick
// of the connection is running, it does nothing. The caller must hold mu.
func (e *Enforcer) kick(conn *connection, reason string) {
	if conn.kick != nil {
		return
	}

	now := e.cfg.Now()
	e.lastKickID++
	k := &kick{id: e.lastKickID, conn: conn, reason: reason, startedAt: now}
	conn.kick = k
	e.kicks[k.id] = k

	e.cfg.Metrics.kicks.WithLabelValues(reason).Inc()
	e.reportClosing(conn, reason)
	k.timer = time.AfterFunc(kickTimeout, func() { e.expireKick(k) })

	if e.delayedKicks != nil { // a notice to the user must be flushed first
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

// sendKicks sends a server's waiting requests to close connections (kicks), once mu is released. For another node's
// server it keeps at most maxRemoteKicksInFlight outstanding.
func (e *Enforcer) sendKicks(srv *server) {
	queue := &srv.kicks
	for len(queue.waiting) > 0 && (srv.node == e.cfg.Node || queue.inFlight < maxRemoteKicksInFlight) {
		k := queue.waiting[0]
		queue.waiting[0] = nil
		queue.waiting = queue.waiting[1:]
		if e.kicks[k.id] == nil { // it has finished while waiting
			continue
		}

		k.isSent = true
		queue.inFlight++
		e.afterUnlock = append(e.afterUnlock, func() {
			if k.conn.isLeaf { // a leaf node connection is closed by other means
				go e.kickLeafNode(k)
				return
			}
			subject, body := sys.KickRequest(srv.id, k.conn.id.cid)
			reply := e.inbox + "." + strconv.FormatUint(k.id, 10)
			if err := e.send(subject, reply, body); err != nil {
				e.finishKickByID(k.id, sys.Unreachable)
			}
		})
	}
}

// expireKick runs when a request to close a connection times out. It records the kick as unconfirmed, unless the server
// is still confirming other kicks.
func (e *Enforcer) expireKick(k *kick) {
	e.mu.Lock()
	defer e.unlock()

	now := e.cfg.Now()

	// While the server keeps confirming other kicks, it is only slow. So measure the timeout from its last
	// confirmation.
	remaining := k.conn.id.server.kicks.lastConfirmedAt.Add(kickTimeout).Sub(now)
	switch {
	case e.kicks[k.id] == nil: // it has finished
	case remaining > 0 && now.Sub(k.startedAt) < lease.MaxLease:
		// Keep waiting, but not beyond the length of a lease: no change waits longer, and by then the kick has probably
		// been lost.
		k.timer.Reset(remaining)
	default:
		e.finishKick(k, sys.Silent)
	}
}

// handleKickResponse handles a server's response to a request to close a connection.
func (e *Enforcer) handleKickResponse(msg *nats.Msg) {
	kickID, err := strconv.ParseUint(msg.Subject[strings.LastIndexByte(msg.Subject, '.')+1:], 10, 64) // the reply subject ends in the ID
	if err != nil {
		return
	}
	e.finishKickByID(kickID, sys.OutcomeOf(msg))
}

func (e *Enforcer) finishKickByID(kickID uint64, result sys.Outcome) {
	e.mu.Lock()
	defer e.unlock()
	if k := e.kicks[kickID]; k != nil {
		e.finishKick(k, result)
	}
}

// finishKick records the result of an attempt to close a connection. If the server didn't confirm it, the server is
// marked as unresponsive, and a sweep repeats the attempt. It completes each waiter that has no other attempt
// outstanding.
func (e *Enforcer) finishKick(k *kick, result sys.Outcome) {
	k.timer.Stop()
	delete(e.kicks, k.id)
	conn := k.conn
	conn.kick = nil

	if k.isSent { // makes room for the server's next kick
		conn.id.server.kicks.inFlight--
		e.sendKicks(conn.id.server)
	}

	e.cfg.Metrics.duration.Observe(e.cfg.Now().Sub(k.startedAt).Seconds())
	logArgs := []any{
		"why", k.reason, "result", result, "key", truncateForLog(conn.owner.nkey), "server", conn.id.server.node,
		"client", conn.id.cid, "host", conn.host,
	}
	if result.IsConfirmed() {
		conn.id.server.kicks.lastConfirmedAt = e.cfg.Now()
		e.handleDisconnect(conn.id)
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Info("connection closed", logArgs...) })
	} else {
		conn.closeUnconfirmed = true
		conn.id.server.unresponsive = true
		e.cfg.Metrics.unconfirmed.WithLabelValues(string(result)).Inc()
		e.noteUnconfirmedKick(conn)
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Warn("closing a connection is not confirmed", logArgs...) })
	}

	// Add the result to the totals of everyone who is waiting for this kick.
	for _, waiter := range k.waiters {
		if result.IsConfirmed() {
			if waiter.Closed == nil {
				waiter.Closed = map[string]int{}
			}
			waiter.Closed[conn.id.server.node]++
		} else {
			waiter.Unproven = true
		}

		waiter.remaining--
		if waiter.remaining == 0 {
			e.afterUnlock = append(e.afterUnlock, func() { waiter.done(waiter.EnforcementResult) })
		}
	}
}

// afterKicks arranges for done to be called once all the given attempts to close connections have ended.
func (e *Enforcer) afterKicks(kicks []*kick, done func(lease.EnforcementResult)) {
	if len(kicks) == 0 {
		e.afterUnlock = append(e.afterUnlock, func() { done(lease.EnforcementResult{}) })
		return
	}

	waiter := &kickWaiter{remaining: len(kicks), done: done}
	for _, k := range kicks {
		k.waiters = append(k.waiters, waiter)
	}
}

// pendingKicks returns the pending kicks of the connections that match the filter.
func (e *Enforcer) pendingKicks(match func(*connection) bool) (kicks []*kick) {
	for _, k := range e.kicks {
		if match(k.conn) {
			kicks = append(kicks, k)
		}
	}
	return kicks
}

func matchAll(*connection) bool { return true }

// delayKicksUntilFlush makes sure that users receive their pending notices before their connections are closed. Until
// release is called, requests to close connections (kicks) are collected instead of sent. They are sent once the
// notices are flushed. Both take the same route through the cluster, so the notices arrive first.
//
// The caller must hold mu from this call until it has called release.
func (e *Enforcer) delayKicksUntilFlush() (release func()) {
	var kicks []*kick
	e.delayedKicks = &kicks // while this is set, new kicks are appended to it

	return func() {
		e.delayedKicks = nil

		// afterUnlock functions run in order when mu is released. The notices were queued there earlier, so they are
		// published before this runs.
		e.afterUnlock = append(e.afterUnlock, func() { go e.flushThenKick(kicks) })
	}
}

// flushThenKick waits briefly for the published notices to reach the local server, and then queues the given requests
// to close connections. The caller must not hold mu.
func (e *Enforcer) flushThenKick(kicks []*kick) {
	e.flush()

	e.mu.Lock()
	defer e.unlock()
	for _, k := range kicks {
		e.enqueueKick(k)
	}
}
