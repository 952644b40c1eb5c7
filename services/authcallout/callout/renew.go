package callout

import (
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"time"

	"unibus.internal/bus/access"
	"unibus.internal/bus/sys"
)

// This file closes connections that are allowed, so that their clients connect again and get a new credential or
// more rights. A client that follows the hint, such as the Go SDK, loses no message, because it opens the new
// connection before it closes the old one. The standard NATS libraries pass the hint on as the notice of a server's
// shutdown, on which some programs stop. So connections to application accounts get no hint.

const (
	// reconnectTimeout is how long a client has to reconnect after a hint.
	reconnectTimeout = 5 * time.Second
	// drainTimeout is the time from the hint until the old connection is closed, if the client has opened a new one.
	// It lets the client drain the old connection.
	drainTimeout = 35 * time.Second
	// lastCloseMargin is how long before the expiry of its credential a connection is closed at the latest. A credential's expiry is
	// rounded down to a second, and comes from the clock of another node.
	lastCloseMargin = time.Second + maxClockSkew
)

// requestReconnect asks a client to reconnect, and closes its connection after a grace period. The connection stays
// open if wanted returns false at that point.
func (e *Enforcer) requestReconnect(c *connection, reason string, wanted func() bool) {
	getsHint := c.Login.Account == ""
	if getsHint {
		e.afterUnlock = append(e.afterUnlock, func() { e.sendHint(c) })
	}
	hinted := e.cfg.Now()
	var check func(last bool)
	check = func(last bool) {
		e.mu.Lock()
		defer e.unlock()
		switch _, held := e.view.Lease(); {
		case e.table.byID[c.id] != c || !wanted():
		case !held: // the client could not connect again
			time.AfterFunc(reconnectTimeout, func() { check(last) })
		case getsHint && !last && c.hasReplacement(hinted):
			time.AfterFunc(drainTimeout-reconnectTimeout, func() { check(true) })
		default:
			e.kick(c, reason)
		}
	}
	time.AfterFunc(reconnectTimeout, func() { check(false) })
}

// sendHint makes c's server advise the client to reconnect. The caller must not hold mu.
func (e *Enforcer) sendHint(c *connection) {
	subject, body := sys.LameDuckRequest(c.id.server.id, c.id.cid)
	if err := e.send(subject, e.inbox+".0", body); err != nil {
		e.cfg.Log.Warn("a hint was not sent", "err", err)
		e.mu.Lock()
		defer e.unlock()
		c.hintedAccess = nil // the next check retries, at the latest after a reconnect
	}
}

// hasReplacement reports whether c's user has opened another connection with the same host and client name after since.
// Such a connection probably belongs to the same program.
func (c *connection) hasReplacement(since time.Time) bool {
	for _, o := range c.owner.conns {
		if o != c && o.firstSeen.After(since) && o.host == c.host && o.name == c.name {
			return true
		}
	}
	return false
}

// scheduleRenewal schedules a connection to be closed after 80 to 90 % of its session lifetime, so that the client
// reconnects and gets a new credential. The client sees a network failure, after which every library reconnects. If the
// server instead closed the connection for an expired credential, some libraries would stop reconnecting. Every
// instance picks its own random time, and the earliest wins.
func (e *Enforcer) scheduleRenewal(c *connection) {
	if e.cfg.TTL == 0 || e.staysOpenEnded(c) {
		c.renewTimer = nil
		return
	}
	tenth := c.longestSession(e.cfg.TTL) / 10 // a credential is valid for 9 to 10 tenths of the TTL
	left := max(c.Start.Add(9*tenth-reconnectTimeout).Sub(e.cfg.Now()), tenth/10)
	c.renewTimer = time.AfterFunc(left-rand.N(min(tenth, left)), func() {
		e.mu.Lock()
		defer e.unlock()
		switch _, held := e.view.Lease(); {
		case e.table.byID[c.id] != c:
		case e.staysOpenEnded(c): // the View did not know that yet when the timer was set
			c.renewTimer = nil
		case !held: // the client could not connect again, and its credential is still valid
			e.scheduleRenewal(c)
		case c.Waits:
			e.kick(c, "session")
		default:
			e.requestReconnect(c, "session", func() bool { return true })
		}
	})
}

// sessionLength returns how long the credential of a connection is valid: 9 to 10 tenths of ttl, so that sessions that began
// together do not end together. No server reports a credential's expiry, so every instance must be able to compute it.
func sessionLength(ttl time.Duration, serverID string, cid uint64) time.Duration {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(serverID), cid))
	spread := time.Duration(binary.BigEndian.Uint64(sum[:]) >> 1)
	return ttl - spread%(ttl/10+1)
}

// scheduleLastClose closes a connection in the last seconds of its credential. The usual renewal needs a lease, and so may not
// have happened by then. The server would otherwise end the session with an error, after which some libraries never reconnect.
func (e *Enforcer) scheduleLastClose(c *connection) {
	expiry := c.Start.Add(sessionLength(e.cfg.TTL, c.id.server.id, c.id.cid))
	if c.isOpenEnded {
		expiry = c.Start.Add(openEndedLength)
	}
	endsWithAccess := c.Ends != 0 && c.Ends < expiry.Unix()
	if endsWithAccess {
		expiry = time.Unix(c.Ends, 0)
	}
	left := expiry.Sub(e.cfg.Now())
	if e.cfg.TTL == 0 || left < 0 { // if it has outlived that expiry, its credential was issued under a longer TTL
		return
	}
	c.expiryCloseTimer = time.AfterFunc(left-lastCloseMargin, func() {
		e.mu.Lock()
		defer e.unlock()
		if e.table.byID[c.id] == c && (!endsWithAccess || e.isRenewalOverdue(c)) {
			e.kick(c, "session")
		}
	})
}

// isRenewalOverdue reports whether c's access was extended, but its client could not get the longer credential because this
// instance has no lease.
func (e *Enforcer) isRenewalOverdue(c *connection) bool {
	_, held := e.view.Lease()
	a, _ := e.view.Access(c.owner.key)
	now := e.cfg.Now()
	return !held && a != nil && expiresTooEarly(c.Session, a, c.renewalHorizon(e.cfg.TTL, now), now)
}

// renewalHorizon returns the time from which an expiry of c's credential is no reason to reconnect now. A limited session is renewed
// before then anyway. For an open-ended one the time moves on, and a sweep finds the expiry once it is within ttl. So all extensions
// until then cost one reconnect together.
func (c *connection) renewalHorizon(ttl time.Duration, now time.Time) time.Time {
	if c.isOpenEnded {
		return now.Add(ttl)
	}
	return c.Start.Add(ttl)
}

// expiresTooEarly reports whether a session's credential expires before horizon, and earlier than the user's access now requires.
// That happens when the expiry of the user, a grant or a temporary membership was extended, or when a temporary membership ended
// without removing permissions.
func expiresTooEarly(s access.Session, a *access.Access, horizon, now time.Time) bool {
	part, _ := a.ForLogin(s.Login, now)
	if part == nil {
		return false
	}
	allowedUntil := part.CredentialExpiry() // 0: no limit
	endsSoon := s.Ends != 0 && s.Ends < horizon.Unix()
	mayLastLonger := allowedUntil == 0 || allowedUntil > s.Ends
	return endsSoon && mayLastLonger
}
