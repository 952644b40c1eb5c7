package callout

import (
	"bytes"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/backup/backuplogin"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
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
	case login.Workload.ID != "": // a pod's or CI job's token is checked only at login, so the session must end
		return false
	case kind.UsesSSO():
		// A single sign-on user can get access through a group. If the group's grant is restricted later, an open
		// connection keeps its permission to look up streams until its next login, so the session must end.
		return false
	}
	return kind.IsMachine()
}

// isAdminMigration reports whether a session is that of an admin running "unibusctl migrate copy", which may last up to
// backuplogin.MaxSession. Any client can claim that client name, but an admin could just as well create a machine user.
// It is a pure function.
func isAdminMigration(user record.User, login access.Login, clientName string, limitMachineSessions bool) bool {
	isLimited := limitMachineSessions || login.Account == "" || login.Workload.ID != "" || user.Kind().UsesSSO()
	return !isLimited && user.Role == bus.Admin && clientName == backuplogin.MoveClientName
}

// markOpenEnded puts a plus sign before the expiry in the first of a credential's tags. The mark is needed because no
// server reports how long a credential lasts, and the instance that issued it may have other settings. The sign doesn't
// change the number, whereas an unknown tag would make an auth service of rc.7 close the connection.
func markOpenEnded(tags []string) { tags[0] = strings.Replace(tags[0], ":", ":+", 1) }

// isMarkedOpenEnded reports whether a JSON list of tags has the mark of markOpenEnded.
func isMarkedOpenEnded(tags []byte) bool {
	_, expiry, _ := bytes.Cut(tags, []byte(":"))
	return bytes.HasPrefix(expiry, []byte("+"))
}

// staysOpenEnded reports whether c's session isn't limited by the TTL, and a new one wouldn't be either. Only machine
// users can qualify for that, and an admin who runs "unibusctl migrate copy".
func (e *Enforcer) staysOpenEnded(c *connection) bool {
	if !c.isOpenEnded {
		return false
	}
	userAccess, _ := e.view.Access(c.owner.key)
	if userAccess == nil {
		return false
	}

	limitMachineSessions := e.cfg.MachineSessions
	return mayBeOpenEnded(userAccess.User.Kind(), c.Login, limitMachineSessions) ||
		isAdminMigration(userAccess.User, c.Login, c.name, limitMachineSessions)
}

// CloseOverdue closes the connections to the local server that are older than the session TTL.
//
// Call it once this auth service has gone a whole TTL without a lease (a quorum's confirmation that its access data is
// current), because it may have missed revocations. Younger connections stay open: they were admitted during that time,
// and so by another auth service that did have a lease.
func (e *Enforcer) CloseOverdue() {
	e.mu.Lock()
	defer e.unlock()

	now := e.cfg.Now()
	for _, conn := range e.table.byID {
		// Start is the server's wall clock time, and firstSeen is when this process learned of the connection. If the
		// clock was set back, Start makes the connection look too young, so take the larger age.
		age := max(now.Sub(conn.Start), now.Sub(conn.firstSeen))
		if conn.id.server.node == e.cfg.Node && age >= e.cfg.TTL {
			e.kick(conn, "lease_overdue")
		}
	}
}
