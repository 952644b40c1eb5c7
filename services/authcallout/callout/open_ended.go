package callout

import (
	"bytes"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/internal/backuplogin"
)

// This file decides which sessions are open-ended: not closed for their age. The age matters only on a node that no
// revocation reaches. The auth service of that node knows that it has no lease, and closes its connections itself: see
// CloseOverdue.

// openEndedLength is the lifetime of the credential of an open-ended session. It also caps far expiries of users, because the timer
// of nats-server overflows after 292 years.
const openEndedLength = 100 * 365 * 24 * time.Hour

// mayBeOpenEnded reports whether an active user's session may be open-ended, that is, have no maximum length. That is
// only for machine users in application accounts, and only if limitMachineSessions is false. It is a pure function.
func mayBeOpenEnded(kind bus.UserKind, login access.Login, limitMachineSessions bool) bool {
	switch {
	case limitMachineSessions, login.Account == "": // an empty Account means a login for rooms
		return false
	case login.Workload.ID != "": // a CI platform's token is checked only at login, so the session must end
		return false
	case kind.UsesSSO(): // a limit on a group's grant removes the stream lookup permission only at the next login, so the session must end
		return false
	}
	return kind.IsMachine()
}

// isAdminMigration reports whether a session is that of an admin running "unibusctl migrate copy", which may last up to
// backuplogin.MaxSession. Any client can claim that client name, but an admin could just as well create a machine user.
// It is a pure function.
func isAdminMigration(user bus.User, login access.Login, clientName string, limitMachineSessions bool) bool {
	isLimited := limitMachineSessions || login.Account == "" || login.Workload.ID != "" || user.Kind().UsesSSO()
	return !isLimited && user.Role == bus.Admin && clientName == backuplogin.MoveClientName
}

// markOpenEnded puts a plus sign before the expiry in the first of a credential's tags. No server reports how long a credential
// lasts, and the instance that has issued it may be of another release, or have other settings. Every release reads the number
// alike with that sign, whereas an unknown tag would make earlier ones close the connection.
func markOpenEnded(tags []string) { tags[0] = strings.Replace(tags[0], ":", ":+", 1) }

// isMarkedOpenEnded reports whether a JSON list of tags has the mark of markOpenEnded.
func isMarkedOpenEnded(tags []byte) bool {
	_, expiry, _ := bytes.Cut(tags, []byte(":"))
	return bytes.HasPrefix(expiry, []byte("+"))
}

// staysOpenEnded reports whether c's session is open-ended (has no maximum length), and a new one would be too. Besides
// machine users, that applies to an admin who runs "unibusctl migrate copy".
func (e *Enforcer) staysOpenEnded(c *connection) bool {
	if !c.isOpenEnded {
		return false
	}
	a, _ := e.view.Access(c.owner.key)
	if a == nil {
		return false
	}
	return mayBeOpenEnded(a.User.Kind(), c.Login, e.cfg.MachineSessions) ||
		isAdminMigration(a.User, c.Login, c.name, e.cfg.MachineSessions)
}

// CloseOverdue closes the connections to the local server that are older than the session TTL. Call it while this
// instance has had no lease for that long, and so may have missed revocations. (A lease is the proof that its access
// data is current.) A younger connection was admitted under the lease of another instance.
func (e *Enforcer) CloseOverdue() {
	e.mu.Lock()
	defer e.unlock()

	now := e.cfg.Now()
	for _, conn := range e.table.byID {
		age := max(now.Sub(conn.Start), now.Sub(conn.firstSeen)) // the wall clock may have been set back
		if conn.id.server.node == e.cfg.Node && age >= e.cfg.TTL {
			e.kick(conn, "lease_overdue")
		}
	}
}
