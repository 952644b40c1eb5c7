package callout

import (
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
)

// This file closes connections that are allowed, so that their clients connect again and get a new credential or more
// permissions. It first sends a hint, which is nats-server's lame duck notice. A client that follows the hint, such as
// the Go SDK, loses no message, because it opens the new connection before it closes the old one. The standard NATS
// libraries pass the hint on as the notice of a server's shutdown, on which some applications stop. So connections to
// application accounts get no hint.

const (
	// reconnectTimeout is how long a client has to reconnect after a hint.
	reconnectTimeout = 5 * time.Second
	// drainTimeout is the time from the hint until the old connection is closed, if the client has opened a new one.
	// It lets the client drain the old connection.
	drainTimeout = 35 * time.Second
	// expiryCloseMargin is how long before the expiry of its credential a connection is closed at the latest. A credential's expiry is
	// rounded down to a second, and comes from the clock of another node.
	expiryCloseMargin = time.Second + maxClockSkew
)

// requestReconnect asks a client to reconnect, and closes its connection after a grace period. The connection stays
// open if isStillNeeded returns false at that point.
func (e *Enforcer) requestReconnect(conn *connection, reason string, isStillNeeded func() bool) {
	// The request is a lame duck notice (a "hint"), which some applications take for a shutdown. So it isn't sent to
	// clients of application accounts, only to clients of rooms.
	getsHint := conn.Login.Account == ""
	if getsHint {
		e.afterUnlock = append(e.afterUnlock, func() { e.sendHint(conn) })
	}

	e.checkReconnectAfter(reconnectTimeout, reconnectRequest{
		conn: conn, reason: reason, isStillNeeded: isStillNeeded, requestedAt: e.cfg.Now(), mayDrain: getsHint,
	})
}

// reconnectRequest is a connection that is closed once its client has had time to reconnect.
type reconnectRequest struct {
	conn          *connection
	reason        string
	isStillNeeded func() bool
	requestedAt   time.Time
	mayDrain      bool // the client can still get its one extension, to drain the old connection
}

// checkReconnectAfter closes (kicks) the connection of request after delay, unless that is no longer necessary or must
// wait longer.
func (e *Enforcer) checkReconnectAfter(delay time.Duration, request reconnectRequest) {
	time.AfterFunc(delay, func() {
		e.mu.Lock()
		defer e.unlock()

		conn := request.conn
		_, hasLease := e.view.Lease()
		switch {
		case e.table.byID[conn.id] != conn || !request.isStillNeeded(): // already closed, or no longer necessary
		case !hasLease: // the client could not log in again, so try later
			e.checkReconnectAfter(reconnectTimeout, request)
		case request.mayDrain && conn.hasReplacement(request.requestedAt): // the client has reconnected, so let it drain the old connection
			request.mayDrain = false
			e.checkReconnectAfter(drainTimeout-reconnectTimeout, request)
		default:
			e.kick(conn, request.reason)
		}
	})
}

// sendHint makes conn's server advise the client to reconnect, with a lame duck notice. The caller must not hold mu.
func (e *Enforcer) sendHint(conn *connection) {
	subject, body := sys.LameDuckRequest(conn.id.server.id, conn.id.cid)

	// Responses on <inbox>.<N> are matched to request number N to close a connection. Those numbers start at 1, so the
	// response to this request is ignored.
	if err := e.send(subject, e.inbox+".0", body); err != nil {
		e.cfg.Log.Warn("a hint was not sent", "err", err)

		// hintedAccess is the access for which the client was last asked to reconnect. Clear it, so that the next
		// check asks again.
		e.mu.Lock()
		defer e.unlock() // releases mu
		conn.hintedAccess = nil
	}
}

// hasReplacement reports whether c's user has opened another connection with the same host and client name after since.
// Such a connection probably belongs to the same application.
func (c *connection) hasReplacement(since time.Time) bool {
	for _, other := range c.owner.conns {
		if other != c && other.firstSeen.After(since) && other.host == c.host && other.name == c.name {
			return true
		}
	}
	return false
}

// scheduleRenewal schedules a connection to be closed after 80 to 90 % of its session lifetime, so that the client
// reconnects and gets a new credential. It does nothing for a session without a maximum length.
//
// The client sees a network failure, after which every library reconnects. If the server instead closed the connection
// for an expired credential, some libraries would stop reconnecting. Every instance picks its own random time, and the
// earliest wins.
func (e *Enforcer) scheduleRenewal(conn *connection) {
	if e.cfg.TTL == 0 || e.staysOpenEnded(conn) {
		conn.renewTimer = nil
		return
	}

	// A credential is valid for at least 90 % of the session limit, so the client must have reconnected by then. For
	// example, with a limit of 10 hours, the timer fires at a random time between 8 and 9 hours after the connection
	// opened, less reconnectTimeout.
	tenth := conn.longestSession(e.cfg.TTL) / 10
	latest := conn.Start.Add(9*tenth - reconnectTimeout)
	minDelay := tenth / 10 // applies if latest is close or has passed
	untilLatest := max(latest.Sub(e.cfg.Now()), minDelay)
	jitter := rand.N(min(tenth, untilLatest))

	conn.renewTimer = time.AfterFunc(untilLatest-jitter, func() {
		e.mu.Lock()
		defer e.unlock()
		switch _, hasLease := e.view.Lease(); {
		case e.table.byID[conn.id] != conn: // already closed
		case e.staysOpenEnded(conn): // the session turns out to have no maximum length
			conn.renewTimer = nil
		case !hasLease: // the client could not log in again, and its credential is still valid
			e.scheduleRenewal(conn)
		case conn.Waits: // the user is suspended, and such a connection is closed without being asked to reconnect
			e.kick(conn, "session")
		default:
			e.requestReconnect(conn, "session", func() bool { return true })
		}
	})
}

// sessionLength returns how long the credential of a connection is valid: 9 to 10 tenths of ttl, so that sessions that began
// together do not end together. No server reports a credential's expiry, so every instance must be able to compute it.
func sessionLength(ttl time.Duration, serverID string, cid uint64) time.Duration {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(serverID), cid))
	spread := time.Duration(binary.BigEndian.Uint64(sum[:]) >> 1) // shifted so that it isn't negative
	return ttl - spread%(ttl/10+1)
}

// scheduleCloseBeforeExpiry schedules a connection to be closed in the last seconds of its credential. It is a fallback
// for scheduleRenewal, which acts only while this service has a lease and can admit logins. Without it, the server
// would end the session with an error, after which some libraries never reconnect.
func (e *Enforcer) scheduleCloseBeforeExpiry(conn *connection) {
	// No server reports a credential's expiry, so recompute it. The session's length varies by connection, and is
	// derived from the server and client IDs. The credential expires sooner if the user's access does (Ends).
	expiry := conn.Start.Add(sessionLength(e.cfg.TTL, conn.id.server.id, conn.id.cid))
	if conn.isOpenEnded { // not limited by the TTL
		expiry = conn.Start.Add(openEndedLength)
	}
	expiresWithAccess := conn.Ends != 0 && conn.Ends < expiry.Unix()
	if expiresWithAccess {
		expiry = time.Unix(conn.Ends, 0)
	}

	untilExpiry := expiry.Sub(e.cfg.Now())

	// Do nothing if sessions are unlimited. Likewise if the computed expiry has passed: the connection is still open,
	// so its credential was issued with a longer TTL than this service's, and its real expiry is unknown.
	if e.cfg.TTL == 0 || untilExpiry < 0 {
		return
	}

	conn.expiryCloseTimer = time.AfterFunc(untilExpiry-expiryCloseMargin, func() {
		e.mu.Lock()
		defer e.unlock()

		// Close the connection if it is still open and a reconnect would help. If the user's access itself is expiring,
		// that is only so if the access has been extended, and the client couldn't be renewed for lack of a lease
		// (isRenewalOverdue).
		if e.table.byID[conn.id] == conn && (!expiresWithAccess || e.isRenewalOverdue(conn)) {
			e.kick(conn, "session")
		}
	})
}

// isRenewalOverdue reports whether the access of conn's user was extended, but its client could not get the longer
// credential because this instance has no lease.
func (e *Enforcer) isRenewalOverdue(conn *connection) bool {
	_, hasLease := e.view.Lease()
	current, _ := e.view.Access(conn.owner.key)
	now := e.cfg.Now()
	return !hasLease && current != nil && expiresTooEarly(conn.Session, current, conn.renewalHorizon(e.cfg.TTL, now), now)
}

// renewalHorizon returns the time after which an expiry of c's credential is no reason to reconnect now. A session with
// a maximum length is renewed before then anyway. For an open-ended session the horizon moves with the clock, and a
// sweep finds the expiry once it is within ttl. So all extensions until then cost only one reconnect together.
func (c *connection) renewalHorizon(ttl time.Duration, now time.Time) time.Time {
	if c.isOpenEnded {
		return now.Add(ttl)
	}
	return c.Start.Add(ttl)
}

// expiresTooEarly reports whether a client should reconnect to get a longer-lived credential. That is the case if its
// session's credential expires before horizon, although the user's current access would allow a later expiry.
//
// This happens when the expiry of the user, a grant or a temporary membership was extended, or when a temporary
// membership ended without removing permissions.
func expiresTooEarly(session access.Session, userAccess *access.Access, horizon, now time.Time) bool {
	scoped, _ := userAccess.ForLogin(session.Login, now) // the part of the user's access that this login may use
	if scoped == nil {
		return false
	}

	allowedUntil := scoped.CredentialExpiry() // 0: no limit
	endsSoon := session.Ends != 0 && session.Ends < horizon.Unix()
	mayLastLonger := allowedUntil == 0 || allowedUntil > session.Ends
	return endsSoon && mayLastLonger
}
