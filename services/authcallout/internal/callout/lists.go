package callout

import (
	"context"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// This file corrects the table of connections from the lists of the servers.

const (
	limitCheckTimeout = 250 * time.Millisecond
	// connEventTimeout is how long to wait for the connect event of a connection found in a server's list before
	// treating the event as lost. It is measured from the listing, not from the connection's start, because the login
	// may have been slow.
	connEventTimeout = 3 * time.Second
)

// applyLists updates the table from the servers' connection lists. If onlyUser is not empty, they cover just the user
// with that nkey. Call it once after each beginListing.
func (e *Enforcer) applyLists(lists sys.ConnectionLists, onlyUser string) {
	for _, list := range lists.Whole { // the lists of which every page has arrived
		e.applyServerList(list, lists.Began, onlyUser)
	}
	e.pendingLists--
	if e.pendingLists == 0 {
		e.closedWhileListing = nil
	}
}

// applyServerList updates the connection table from one server's connection list, and closes the connections that are
// not allowed. listedAt is when the list was requested. If onlyUser is not empty, the list covers just the user with
// that nkey.
func (e *Enforcer) applyServerList(list *sys.Listing, listedAt time.Time, onlyUser string) {
	srv, _ := e.table.ensureServer([]byte(list.Server), []byte(list.Node))
	if onlyUser == "" { // only a full list shows that the server has no connection left that must be closed
		srv.unresponsive = false
		e.sweepState(srv.node).listedServer = srv.id // to notice later if the node's server has restarted
	}
	for _, old := range e.table.servers {
		if old.node == srv.node && old != srv { // an earlier run of the same server
			e.removeServer(old)
		}
	}

	// Add the listed connections that the table lacks.
	listed := make(map[uint64]bool, len(list.Rows))
	knownByUser := map[*userConns][]*connection{}
	for _, row := range list.Rows {
		listed[row.CID] = true
		id := connID{srv, row.CID}
		if e.closedWhileListing[id] || e.serviceKeys[string(row.User)] { // closed since the list was requested, or one of unibus's own services
			continue
		}
		if conn := e.table.byID[id]; conn != nil && conn.owner.nkey == string(row.User) {
			knownByUser[conn.owner] = append(knownByUser[conn.owner], conn)
			continue
		}

		// The connection is new to this service, so check it, and start closing it if it is forbidden.
		added := e.handleConnect(srv, row, "sweep")
		e.expectConnectEvent(added)
	}

	// Remove the connections that the list lacks, unless they are newer than the list.
	for _, conn := range e.table.connsOnServer(srv, onlyUser) {
		switch isMissing := !listed[conn.id.cid] && conn.firstSeen.Before(listedAt); {
		case isMissing && conn.isLeaf: // a leaf node that is still being set up may be missing from the list
			go e.checkUnlistedLeafNode(conn)
		case isMissing:
			e.handleDisconnect(conn.id)
		}
	}

	for user, conns := range knownByUser {
		e.recheckConns(user, conns)
		e.scheduleLimitCheck(user)
	}
}

// expectConnectEvent arranges to report conn, which only a server's list has revealed, if it is forbidden. A connect
// event should have revealed it sooner, so the report is made unless that event still arrives.
func (e *Enforcer) expectConnectEvent(conn *connection) {
	isBeingClosed := conn.kick != nil

	// A credential's tags record the access with which it was issued. Without tags, the connection may never have had
	// the permission for which it is being closed.
	hasTags := conn.Revision != 0
	if isBeingClosed && hasTags {
		e.awaitingEvent[conn.id] = true
		time.AfterFunc(connEventTimeout, func() { e.reportMissedEvent(conn) })
	}
}

// recheckConns checks conns, the already known connections of a user that a server has just listed again. If the server
// never confirmed an attempt to close one of them (a kick), it retries that as needed.
func (e *Enforcer) recheckConns(user *userConns, conns []*connection) {
	current, _ := e.view.Access(user.key)
	_, hasLease := e.view.Lease()

	for _, conn := range conns {
		if !conn.closeUnconfirmed || conn.kick != nil { // no unconfirmed kick, or another one is running
			continue
		}

		// A forbidden connection has permissions that its user has lost. With a lease, checkSelectedConns below closes
		// it, so only the two other situations need handling here.
		switch isForbidden := e.view.State().Exceeds(conn.Session, current); {
		case !hasLease && isForbidden && e.view.IsLoaded():
			// Repeating a kick needs no lease, as long as all access records are loaded. That matters because
			// a server that returns from a partition forces an election, which can make all leases expire.
			e.kick(conn, "narrowed")
		case hasLease && !isForbidden:
			// The connection is allowed, so the unconfirmed kick was only meant to force a reconnect, and the client
			// may have missed the request to do so. Forget that it was asked (hintedAccess), so that it is asked again:
			// by the check below if it has new permissions to pick up, and otherwise by the timer that renews its
			// session.
			conn.closeUnconfirmed = false
			conn.hintedAccess = nil
			if conn.renewTimer != nil {
				conn.renewTimer.Stop()
				e.scheduleRenewal(conn)
			}
		}
	}

	if hasLease {
		e.checkSelectedConns(user, conns, "narrowed") // "narrowed" is the reason in logs and metrics
	}
}

// reportMissedEvent logs and counts a connection that had to be closed, but was found only in a server's periodic
// connection list, because its connect event was lost. It does nothing if that event has arrived in the meantime.
func (e *Enforcer) reportMissedEvent(conn *connection) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.awaitingEvent[conn.id] {
		return
	}

	delete(e.awaitingEvent, conn.id)
	e.cfg.Metrics.sweepFindings.Inc()
	e.closedLate.Add(1)
	e.cfg.Log.Error("a sweep found a forbidden connection", "key", truncateForLog(conn.owner.nkey), "server",
		conn.id.server.node, "client", conn.id.cid, "host", conn.host)
}

// removeServer removes a server that has exited, with its connections.
func (e *Enforcer) removeServer(s *server) {
	for _, c := range e.table.connsOnServer(s, "" /* all users */) {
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
