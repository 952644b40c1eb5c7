package callout

import (
	"context"
	"time"

	"unibus.internal/bus/sys"
)

// This file corrects the table of connections from the lists of the servers.

const (
	limitCheckTimeout = 250 * time.Millisecond
	// connEventTimeout is how long to wait for the connect event of a connection found in a server's list before
	// treating the event as lost. It is measured from the listing, not from the connection's start, because the login
	// may have been slow.
	connEventTimeout = 3 * time.Second
)

// applyLists updates the table from the servers' connection lists. Call it once after each beginListing.
func (e *Enforcer) applyLists(l sys.ConnectionLists, only string) {
	for _, list := range l.Whole {
		e.applyServerList(list, l.Began, only)
	}
	e.pendingLists--
	if e.pendingLists == 0 {
		e.closedWhileListing = nil
	}
}

// applyServerList updates the connection table from one server's connection list, and closes the connections that are
// not allowed. If only is not empty, the list covers just the user with that nkey.
func (e *Enforcer) applyServerList(l *sys.Listing, began time.Time, only string) {
	s, _ := e.table.ensureServer([]byte(l.Server), []byte(l.Node))
	if only == "" { // otherwise another user may have a connection there that must be closed
		s.unresponsive = false
		e.sweepOf(s.node).listedServer = s.id
	}
	for _, old := range e.table.servers {
		if old.node == s.node && old != s { // an earlier run of the same server
			e.removeServer(old)
		}
	}
	listed := make(map[uint64]bool, len(l.Rows))
	known := map[*userConns][]*connection{}
	for _, row := range l.Rows {
		listed[row.CID] = true
		id := connID{s, row.CID}
		if e.closedWhileListing[id] || e.serviceKeys[string(row.User)] {
			continue
		}
		if c := e.table.byID[id]; c != nil && c.owner.nkey == string(row.User) {
			known[c.owner] = append(known[c.owner], c)
		} else if c := e.handleConnect(s, row, "sweep"); c.kick != nil && c.Revision != 0 { // without tags it may never have had the lost right
			e.awaitingEvent[c.id] = true
			time.AfterFunc(connEventTimeout, func() { e.reportMissedEvent(c) })
		}
	}
	for _, c := range e.table.connsOnServer(s, only) {
		switch isMissing := !listed[c.id.cid] && c.firstSeen.Before(began); {
		case isMissing && c.isLeaf:
			go e.checkUnlistedLink(c)
		case isMissing:
			e.handleDisconnect(c.id)
		}
	}
	for u, conns := range known {
		e.recheckConns(u, conns)
		e.scheduleLimitCheck(u)
	}
}

// recheckConns checks the already known connections of a user that appear in a server's list. If the server was
// unreachable, a client may have missed a request to reconnect. The check repeats such a request if it
// was about new permissions; the renewal timer repeats any other.
func (e *Enforcer) recheckConns(u *userConns, conns []*connection) {
	a, _ := e.view.Access(u.key)
	_, held := e.view.Lease()
	for _, c := range conns {
		if !c.closeUnconfirmed || c.kick != nil {
			continue
		}
		switch exceeds := e.view.State().Exceeds(c.Session, a); {
		case !held && exceeds && e.view.Complete():
			// A server that returns from a partition forces an election, which can end all leases. Repeating a kick needs none.
			e.kick(c, "narrowed")
		case held && !exceeds:
			c.closeUnconfirmed = false
			c.hintedAccess = nil
			if c.renewTimer != nil {
				c.renewTimer.Stop()
				e.scheduleRenewal(c)
			}
		}
	}
	if held {
		e.checkSome(u, conns, "narrowed")
	}
}

// reportMissedEvent logs and counts a forbidden connection that was found only in a server's connection list. It does
// nothing if the connection's connect event has arrived in the meantime.
func (e *Enforcer) reportMissedEvent(c *connection) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.awaitingEvent[c.id] {
		return
	}
	delete(e.awaitingEvent, c.id)
	e.cfg.Metrics.sweepFindings.Inc()
	e.closedLate.Add(1)
	e.cfg.Log.Error("a sweep found a forbidden connection", "key", truncateForLog(c.owner.nkey), "server",
		c.id.server.node, "client", c.id.cid, "host", c.host)
}

// removeServer removes a server that has ended, with its connections.
func (e *Enforcer) removeServer(s *server) {
	for _, c := range e.table.connsOnServer(s, "") {
		e.handleDisconnect(c.id)
	}
	delete(e.table.servers, s.id)
}

// listConnections fetches the connection lists of the servers, for one user or, if user is empty, for all. It waits up
// to timeout for every cluster node and every server in the connection table.
func (e *Enforcer) listConnections(ctx context.Context, user string, timeout time.Duration) sys.ConnectionLists {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return sys.List(ctx, e.cfg.Control, e.beginListing(), user, e.cfg.Now)
}

// beginListing marks the start of a fetch of connection lists, and returns the nodes that must respond. Until
// applyLists is called, the Enforcer remembers each closed connection, because a list may be older than the disconnect
// event.
func (e *Enforcer) beginListing() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pendingLists++
	if e.closedWhileListing == nil {
		e.closedWhileListing = map[connID]bool{}
	}
	return e.knownNodes()
}

// NumClosedLate returns how many forbidden connections only a sweep has found.
func (e *Enforcer) NumClosedLate() uint64 { return e.closedLate.Load() }
