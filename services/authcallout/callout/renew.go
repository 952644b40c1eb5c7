package callout

import (
	"math/rand/v2"
	"time"

	"unibus.internal/bus/access"
	"unibus.internal/bus/sys"
)

// This file closes connections that are allowed, so that their clients connect again
// and get a new credential or more rights. A client that follows the hint, such as the
// Go SDK, loses no message, because it opens the new connection before it closes the
// old one. The standard NATS libraries ignore the hint.

const (
	// reconnectTimeout is how long a client has to reconnect after a hint.
	reconnectTimeout = 5 * time.Second
	// drainTimeout is the time from the hint until the old connection is closed, if the client has opened a new one.
	// It lets the client drain the old connection.
	drainTimeout = 35 * time.Second
)

// requestReconnect asks a client to reconnect, and closes its connection after a grace period. The connection stays
// open if wanted returns false at that point.
func (e *Enforcer) requestReconnect(c *connection, reason string, wanted func() bool) {
	e.afterUnlock = append(e.afterUnlock, func() {
		subject, body := sys.LameDuckRequest(c.id.server.id, c.id.cid)
		if err := e.send(subject, e.inbox+".0", body); err != nil {
			e.cfg.Log.Warn("a hint was not sent", "err", err)
			e.mu.Lock()
			defer e.unlock()
			c.hintedAccess = nil // the next check retries, at the latest after a reconnect
		}
	})
	hinted := e.cfg.Now()
	var check func(last bool)
	check = func(last bool) {
		e.mu.Lock()
		defer e.unlock()
		switch _, held := e.view.Lease(); {
		case e.table.byID[c.id] != c || !wanted():
		case !held: // the client could not connect again
			time.AfterFunc(reconnectTimeout, func() { check(last) })
		case !last && c.hasReplacement(hinted):
			time.AfterFunc(drainTimeout-reconnectTimeout, func() { check(true) })
		default:
			e.kick(c, reason)
		}
	}
	time.AfterFunc(reconnectTimeout, func() { check(false) })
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
	if e.cfg.TTL == 0 {
		return
	}
	tenth := e.cfg.TTL / 10 // a credential is valid for 9 to 10 tenths of the TTL
	left := max(c.Start.Add(9*tenth-reconnectTimeout).Sub(e.cfg.Now()), tenth/10)
	c.renewTimer = time.AfterFunc(left-rand.N(min(tenth, left)), func() {
		e.mu.Lock()
		defer e.unlock()
		switch _, held := e.view.Lease(); {
		case e.table.byID[c.id] != c:
		case !held: // the client could not connect again, and its credential is still valid
			e.scheduleRenewal(c)
		case c.Waits:
			e.kick(c, "session")
		default:
			e.requestReconnect(c, "session", func() bool { return true })
		}
	})
}

// expiresTooEarly reports whether a session's credential expires earlier than the user's access now requires. That happens
// when the expiry of the user, a grant or a temporary membership was extended, or when a temporary membership ended without
// removing permissions.
func expiresTooEarly(s access.Session, a *access.Access, ttl time.Duration, now time.Time) bool {
	part, _ := a.ForLogin(s.Login, now)
	if part == nil {
		return false
	}
	allowedUntil := part.CredentialExpiry() // 0: no limit
	endsBeforeTTL := s.Ends != 0 && s.Ends < s.Start.Add(ttl).Unix()
	mayLastLonger := allowedUntil == 0 || allowedUntil > s.Ends
	return endsBeforeTTL && mayLastLonger
}
