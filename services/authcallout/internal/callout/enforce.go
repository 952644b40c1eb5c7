package callout

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

// DefaultUserConnections is the default limit of open connections per user.
const DefaultUserConnections = 50

const (
	// connEventsSubject is the subject pattern for the servers' events about an account. A single subscription receives
	// all of them, so a connection's disconnect event never arrives before its connect event.
	connEventsSubject = "$SYS.ACCOUNT.%s.*"
	// noticeFlushTimeout limits how long closing a connection is delayed so that a notice to its user can be flushed
	// first.
	noticeFlushTimeout = 50 * time.Millisecond
	// limitCheckInterval is the minimum time between two checks of one user's connection limit. Without it, clients
	// that reconnect automatically would keep all auth services busy.
	limitCheckInterval = time.Second
	// maxClockSkew is the largest allowed difference between the clocks of the nodes.
	maxClockSkew = 2 * time.Second
)

// EnforcerConfig configures an Enforcer.
type EnforcerConfig struct {
	View     *lease.View
	Service  *Service                                // the Service that sends the answers
	Control  *nats.Conn                              // connection to account CTRL, for events, connection lists and kicks
	Notices  *nats.Conn                              // connection to account BUS, for hints to users
	Peers    func(context.Context) ([]string, error) // names of all nodes: lease.View.Nodes
	Services []string                                // nkeys of services in account BUS and of backups, whose connections are never closed
	Node     string                                  // name of this node and of its nats-server
	Limit    int                                     // connections per user
	TTL      time.Duration                           // longest session; 0: sessions are not renewed
	Log      *slog.Logger
	Metrics  *EnforceMetrics
	Now      func() time.Time

	MachineSessions bool // see Config
}

// Enforcer closes client connections that their users' current permissions no longer allow. It acts when a change
// removes permissions, when a user or a temporary membership expires, when a connection opens during a change, and when
// a user has too many connections. Every auth service instance does this independently, because closing a connection
// twice is harmless. After a change that only adds permissions, it notifies the user and asks their clients to
// reconnect.
//
// An Enforcer is safe for concurrent use. Only Run, SweepLocalServer and Watch wait for servers.
type Enforcer struct {
	cfg     EnforcerConfig
	view    enforcedView
	send    func(subject, reply string, data []byte) error // publishes in account CTRL
	publish func(subject string, data []byte) error        // publishes in account BUS; may be nil
	// flush waits until the local nats-server has received the published messages, for at most noticeFlushTimeout.
	flush        func()
	serviceKeys  map[string]bool
	inbox        string // servers answer kicks on <inbox>.<number>
	limitChecks  chan *userConns
	wake         chan struct{}
	lister       connLister
	unsweptNodes sync.Map // names of the nodes that admit nobody: see IsSwept
	closedLate   atomic.Uint64

	mu                 sync.Mutex
	table              *connTable
	kicks              map[uint64]*kick
	lastKickID         uint64                   // ID of the most recent kick
	pendingLists       int                      // number of lists that are being read
	closedWhileListing map[connID]bool          // connections that closed while lists are read; nil if none are read
	awaitingEvent      map[connID]bool          // forbidden connections found in a list before their connect event arrived
	peers              []string                 // names of all nodes
	nextSweep          time.Time                // time of the next sweep
	deferredChanges    map[*deferredChange]bool // changes that wait for a complete View
	sweeps             map[string]*nodeSweep    // by node
	afterUnlock        []func()                 // functions that unlock calls after it has released mu
	delayedKicks       *[]*kick                 // kicks that wait for flush; nil if kicks need not wait
}

// enforcedView has the methods of a View that an Enforcer uses.
type enforcedView interface {
	State() access.State
	Access(k bus.UserKey) (*access.Access, error)
	Lease() (until time.Time, held bool)
	IsLoaded() bool
	Holders() []lease.Holder
}

// NewEnforcer returns a new Enforcer. The caller must arrange for the View's OnChange callback to call HandleChange,
// and must call Watch to subscribe to server events.
func NewEnforcer(cfg EnforcerConfig) *Enforcer {
	e := &Enforcer{
		cfg: cfg, view: cfg.View, send: cfg.Control.PublishRequest, lister: controlServers{cfg.Control}, serviceKeys: map[string]bool{},
		limitChecks: make(chan *userConns, 1024), wake: make(chan struct{}, 1),
		table: newConnTable(), kicks: map[uint64]*kick{}, deferredChanges: map[*deferredChange]bool{},
		sweeps: map[string]*nodeSweep{}, awaitingEvent: map[connID]bool{},
	}

	e.table.connLimiter = cfg.Service.cfg.Places // the limiter for application accounts
	e.table.rateLimiter = cfg.Service.rateLimiter
	if cfg.Notices != nil {
		e.publish = cfg.Notices.Publish
		e.flush = func() { _ = cfg.Notices.FlushTimeout(noticeFlushTimeout) }
	}
	for _, nkey := range cfg.Services {
		e.serviceKeys[nkey] = true
	}
	return e
}

// Watch subscribes to the servers' connect and disconnect events, and to their responses to requests to close a
// connection.
func (e *Enforcer) Watch() error {
	e.inbox = e.cfg.Control.NewInbox()
	if _, err := e.cfg.Control.Subscribe(e.inbox+".*", e.handleKickResponse); err != nil {
		return bus.E(bus.Unavailable, "cannot subscribe to the servers' responses: %w", err)
	}

	for _, account := range []string{sys.UserAccount, sys.SuspendedAccount} {
		if err := e.subscribeToEvents(fmt.Sprintf(connEventsSubject, account)); err != nil {
			return err
		}
	}
	return nil
}

// subscribeToEvents passes the connection events on subject to handleConnEvent, with a large buffer for bursts.
func (e *Enforcer) subscribeToEvents(subject string) error {
	sub, err := e.cfg.Control.Subscribe(subject, e.handleConnEvent)
	if err != nil {
		return bus.E(bus.Unavailable, "cannot subscribe to connection events: %w", err)
	}
	if err := sub.SetPendingLimits(1<<20, 512<<20); err != nil { // messages and bytes
		return bus.E(bus.Unavailable, "cannot subscribe to connection events: %w", err)
	}
	return nil
}

// unlock releases mu and then runs the queued afterUnlock callbacks.
func (e *Enforcer) unlock() {
	run := e.afterUnlock
	e.afterUnlock = nil
	e.mu.Unlock()
	for _, f := range run {
		f()
	}
}

// handleConnEvent handles a server's event that a connection has opened or closed. It ignores other events.
func (e *Enforcer) handleConnEvent(msg *nats.Msg) {
	isConnect := strings.HasSuffix(msg.Subject, ".CONNECT")
	if !isConnect && !strings.HasSuffix(msg.Subject, ".DISCONNECT") {
		return
	}

	event, ok := sys.ParseEvent(msg.Data)
	if !ok {
		e.cfg.Log.Error("cannot read a server's connection event")
		e.Resync()
		return
	}

	e.mu.Lock()
	defer e.unlock()
	srv, known := e.table.ensureServer(event.Server, event.Node)
	if !known {
		e.sweepSoon(srv.node) // fetch the new server's connection list, as it may already have connections
	}

	if !isConnect {
		e.handleDisconnect(connID{srv, event.CID})
		return
	}

	// unibus's own services aren't subject to enforcement. awaitingEvent holds connections that were found in a
	// server's connection list before their event arrived.
	if !e.serviceKeys[string(event.User)] {
		delete(e.awaitingEvent, connID{srv, event.CID})
		e.handleConnect(srv, event.Connection, "connect")
	}
}

// handleDisconnect removes a closed connection from the table, and completes any request to close it (a kick).
func (e *Enforcer) handleDisconnect(id connID) {
	// If the servers' connection lists are being fetched, they may still include this connection. Remember it, so that
	// it isn't added back.
	if e.closedWhileListing != nil {
		e.closedWhileListing[id] = true
	}
	if c := e.table.byID[id]; c != nil {
		e.table.remove(c)
		if c.kick != nil {
			e.finishKick(c.kick, sys.Closed)
		}
	}
}

// handleConnect adds a new connection to the table, and returns its entry. It checks the connection against the user's
// current access, which may have changed since login, and closes it for reason if it is no longer allowed.
func (e *Enforcer) handleConnect(srv *server, reported sys.Connection, reason string) *connection {
	conn := e.table.add(srv, reported, e.cfg.Now())
	e.scheduleRenewal(conn)
	e.scheduleCloseBeforeExpiry(conn)

	// Remember that the connection was admitted, so that this instance doesn't take over or close its login as
	// unanswered.
	e.cfg.Service.dispatch.admittedConns.add(responseKey{srv.id, reported.CID}, e.cfg.Now())

	// If this instance approved the login, it has been keeping changes to the user from being acknowledged since then
	// (a hold). Take over the job of releasing that hold. releaseHold is nil if there is none.
	releaseHold := e.cfg.Service.inflight.remove(responseKey{srv.id, reported.CID}, nil /* any response */)

	// Without a lease, the access records may be older than those on which another instance approved the login. The
	// connection can then be checked only if this instance approved it, and the records are fully loaded.
	_, hasLease := e.view.Lease()
	canCheck := hasLease || (releaseHold != nil && e.isViewLoaded())
	if canCheck {
		e.checkSelectedConns(conn.owner, []*connection{conn}, reason)
	}

	// Release the hold once the check is done and the connection, if forbidden, has been closed (kicked).
	release := func(lease.EnforcementResult) { releaseHold() }
	switch {
	case releaseHold == nil: // no hold to release
	case canCheck && conn.kick != nil:
		e.afterKicks([]*kick{conn.kick}, release)
	case canCheck:
		e.afterKicks(nil, release) // nothing to wait for, but release must run after mu is unlocked
	default:
		e.deferChange(release) // wait until the View has loaded
	}

	// Apply the per-user connection limit. Application accounts have limits of their own.
	if !conn.isInApp() {
		e.scheduleLimitCheck(conn.owner)
	}
	return conn
}

// scheduleLimitCheck schedules a call to enforceConnLimit if the user appears to have too many connections. Nothing is
// closed yet, because the servers must be queried first: a killed server sends no disconnect events, so the table may
// contain connections that no longer exist.
func (e *Enforcer) scheduleLimitCheck(user *userConns) {
	if user.limitCheckQueued || user.excessConns(e.cfg.Limit, func(s *server) bool { return !s.unresponsive }) == nil {
		return
	}

	user.limitCheckQueued = true

	// Wait until limitCheckInterval has passed since this user's last check.
	time.AfterFunc(user.lastLimitCheck.Add(limitCheckInterval).Sub(e.cfg.Now()), func() {
		select {
		case e.limitChecks <- user:
		default: // the queue is full; the user's next connection schedules the check again
			e.mu.Lock()
			defer e.unlock()
			user.limitCheckQueued = false
		}
	})
}

// enforceConnLimit fetches the user's current connections from the servers and closes those that exceed the per-user
// limit.
func (e *Enforcer) enforceConnLimit(ctx context.Context, user *userConns) {
	lists := e.listConnections(ctx, user.nkey, limitCheckTimeout)

	e.mu.Lock()
	defer e.unlock()
	user.lastLimitCheck = e.cfg.Now()
	e.applyLists(lists, user.nkey) // brings the connection table up to date
	user.limitCheckQueued = false
	e.closeExcess(user, lists)
}

// closeExcess closes the user's oldest connections until the per-user limit is met. It considers only servers that
// returned a connection list. Otherwise the stale connections of a killed server would displace live ones.
func (e *Enforcer) closeExcess(user *userConns, lists sys.ConnectionLists) {
	excess := user.excessConns(e.cfg.Limit, func(s *server) bool { return lists.Whole[s.id] != nil }) // Whole holds the complete lists, by server ID
	if len(excess) == 0 {
		return
	}

	// Tell the user why, including the limit (Most), and make sure that the notice arrives before the connections
	// close.
	e.notify(user.key, []notice{{protocol.NoticeConnectionLimit, protocol.Notice{V: 1, Most: e.cfg.Limit}}})
	if e.flush != nil {
		defer e.delayKicksUntilFlush()()
	}

	if now := e.cfg.Now(); now.Sub(user.lastLimitAudit) >= protocol.AuditConnectionLimitInterval {
		user.lastLimitAudit = now
		e.cfg.Service.auditConnLimit(user.nkey, e.cfg.Limit, now)
	}

	for _, conn := range excess {
		e.kick(conn, "cap") // the string labels the closed connection in logs and metrics
	}
}

// HandleChange closes the connections that are no longer allowed after a change, which the View (the cached access
// records) has already applied. It calls done when they are closed, or when their server has confirmed nothing for
// kickTimeout.
func (e *Enforcer) HandleChange(change access.Change, done func(lease.EnforcementResult)) {
	e.mu.Lock()
	defer e.unlock()

	e.notifyOtherUsers(change)

	// A partly loaded View can't be enforced. Once it is complete, catch up on the changes that had to wait.
	if !e.isViewLoaded() {
		e.deferChange(done)
		return
	}
	if len(e.deferredChanges) > 0 {
		e.checkAllUsers()
	}

	// A change to a room can affect anybody, so check every user whose access differs from when they were last checked.
	// The string labels closed connections in logs and metrics. afterKicks calls done once the given requests to close
	// connections have ended.
	if change.Room != "" && change.User == (bus.UserKey{}) {
		for _, user := range e.table.users {
			if current, _ := e.view.Access(user.key); current != user.checkedAccess {
				e.checkUser(user, "narrowed")
			}
		}
		e.afterKicks(e.pendingKicks(matchAll), done)
		return
	}

	// An issuer may have withdrawn the key with which a workload logged in.
	if access.IsIssuerRecord(change.Key) {
		for _, user := range e.table.users {
			if slices.ContainsFunc(user.conns, (*connection).isWorkload) {
				e.checkUser(user, "narrowed")
			}
		}
		e.afterKicks(e.pendingKicks((*connection).isWorkload), done)
		return
	}

	if user := e.table.users[change.User.NKey()]; user != nil {
		e.checkUser(user, "narrowed")
	}
	// Also wait for the user's connections that earlier changes are closing, because the acknowledgement covers those
	// too.
	e.afterKicks(e.pendingKicks(func(conn *connection) bool { return conn.owner.key == change.User }), done)
}

// deferredChange is a change whose enforcement waits for the access records to load.
type deferredChange struct {
	done func(lease.EnforcementResult)
}

// deferChange postpones the enforcement of a change while the access records are still loading. done is called exactly
// once: normally through checkAllUsers, when the records are loaded and enforced, or else after kickTimeout, with an
// unconfirmed result.
func (e *Enforcer) deferChange(done func(lease.EnforcementResult)) {
	change := &deferredChange{done: done}
	e.deferredChanges[change] = true

	time.AfterFunc(kickTimeout, func() {
		e.mu.Lock()
		defer e.unlock()
		if e.deferredChanges[change] { // checkAllUsers hasn't run yet
			delete(e.deferredChanges, change)
			e.cfg.Metrics.unconfirmed.WithLabelValues("no_view").Inc()
			e.afterUnlock = append(e.afterUnlock, func() { done(lease.EnforcementResult{Unproven: true}) })
		}
	})
}

// Resync rechecks every known connection against the View (the cached access records), and schedules a fetch of the
// servers' connection lists. Call it when the View acquires a lease, or when connection events may have been lost.
func (e *Enforcer) Resync() {
	e.mu.Lock()
	defer e.unlock()

	// A sweep fetches one node's connection list. It may be left to that node's own auth service, unless listedAt is
	// zero.
	for _, sweep := range e.sweeps {
		sweep.listedAt = time.Time{}
	}
	e.scheduleSweep(e.cfg.Now())

	// Without a lease, the View may be stale.
	if _, held := e.view.Lease(); !held {
		return
	}
	e.checkAllUsers()
}

// checkAllUsers closes every connection that has a permission which its user has lost. It also completes the changes
// whose enforcement was postponed while the access records were loading: each is reported as done once all pending
// requests to close connections (kicks) have ended.
func (e *Enforcer) checkAllUsers() {
	for _, user := range e.table.users {
		e.checkUser(user, "narrowed") // the string labels closed connections in logs and metrics
	}
	for change := range e.deferredChanges {
		delete(e.deferredChanges, change)
		e.afterKicks(e.pendingKicks(matchAll), change.done)
	}
}

// isViewLoaded reports whether the View has loaded all records. A partly loaded View must not be enforced, because it
// would deny access to everybody.
func (e *Enforcer) isViewLoaded() bool {
	_, held := e.view.Lease()
	return held || e.view.IsLoaded()
}

// checkSelectedConns checks conns, some of a user's connections. It checks all of them if the user's access has changed
// since their last check.
func (e *Enforcer) checkSelectedConns(user *userConns, conns []*connection, reason string) {
	if current, _ := e.view.Access(user.key); current == user.checkedAccess {
		e.checkConns(user, conns, current, reason)
		return
	}
	e.checkUser(user, reason)
}

// checkUser checks all connections of a user against the user's current access, and schedules another check for when a
// part of that access expires.
func (e *Enforcer) checkUser(user *userConns, reason string) {
	now := e.cfg.Now()
	current, _ := e.view.Access(user.key)
	e.checkConns(user, user.conns, current, reason)
	e.scheduleExpiry(user, current, now)
}

// checkConns checks some of a user's connections against current, the user's access. It closes those that have a
// permission which the user has lost, and asks the clients that lack a new permission to reconnect. reason labels the
// closed connections in logs and metrics.
func (e *Enforcer) checkConns(user *userConns, conns []*connection, current *access.Access, reason string) {
	now := e.cfg.Now()
	state := e.view.State()
	_, hasLease := e.view.Lease() // without a lease, this service can't admit logins

	loginOutcome := decideUser(current, now) // what would happen if the user logged in now
	if loginOutcome.reason == "expired" {
		reason = "expired"
	}

	// Notify the user of lost access first, and if necessary let the notice arrive before the connections close.
	previous := user.checkedAccess
	user.checkedAccess = current
	if flushFirst := e.notifyLostAccess(user, previous, current); flushFirst {
		releaseKicks := e.delayKicksUntilFlush()
		defer releaseKicks()
	}

	for _, conn := range conns {
		// If the credential doesn't list the session's permissions, assume those from before the change.
		session := conn.WithAssumedRights(cmp.Or(previous, current))

		// A client normally gets some time to reconnect by itself. That is impossible if it is parked in the account
		// for suspended users (Waits), or if its credential is about to expire (Ends). It has to be closed (kicked)
		// instead.
		cannotRenewGracefully := conn.Waits || time.Unix(session.Ends, 0).Sub(now) < 2*reconnectTimeout
		switch {
		case conn.kick != nil: // it is already being closed
		case conn.Waits && loginOutcome.allow: // the suspension has been lifted
			if hasLease { // without a lease the client could not reconnect; a new lease rechecks all users
				e.kick(conn, "resumed")
			}
		case state.Exceeds(session, current): // the session has a permission that the user has lost
			e.kick(conn, reason)
		case hasLease && cannotRenewGracefully && expiresTooEarly(session, current, conn.renewalHorizon(e.cfg.TTL, now), now):
			// The access was extended, and the client needs a new credential.
			e.kick(conn, "session")
		// A machine user's session has no time limit. Start a renewal timer in case the user is no longer a machine
		// user.
		case conn.isOpenEnded && conn.renewTimer == nil:
			e.scheduleRenewal(conn)
		}
	}

	e.notifyGainedAccess(user, conns, previous, current)
}

// scheduleExpiry replaces the timer that rechecks the user's connections when the user or any of their permissions next
// expires.
func (e *Enforcer) scheduleExpiry(user *userConns, current *access.Access, now time.Time) {
	if user.expiryTimer != nil {
		user.expiryTimer.Stop()
		user.expiryTimer = nil
	}

	if current == nil || len(user.conns) == 0 {
		return
	}
	untilExpiry := current.NextExpiry(now).Sub(now)
	if untilExpiry <= 0 { // nothing is going to expire
		return
	}
	// Wake up at least every hour, because the timer doesn't notice if the wall clock is changed.
	user.expiryTimer = time.AfterFunc(min(untilExpiry, time.Hour), func() { e.handleExpiry(user) })
}

// handleExpiry is called by a timer when a user's access, or a temporary part of it, expires. It closes the connections
// that are no longer allowed. If the user is missing from the View (the cached access records) while that is still
// loading, it tries again a second later.
func (e *Enforcer) handleExpiry(user *userConns) {
	e.mu.Lock()
	defer e.unlock()
	switch current, _ := e.view.Access(user.key); {
	case e.table.users[user.nkey] != user: // the user's connections have all closed since
	case current == nil && !e.isViewLoaded():
		user.expiryTimer = time.AfterFunc(time.Second, func() { e.handleExpiry(user) })
	default:
		e.checkUser(user, "narrowed") // the string labels closed connections in logs and metrics
	}
}

// NumClosing returns the number of connections that still have a permission their user has lost, and whose server has
// not yet confirmed closing them.
//
// It leaves out connections that are being closed only to force a reconnect. Counting those would, after a node is
// lost, add each of that node's connections in turn.
func (e *Enforcer) NumClosing() (n int) {
	e.mu.Lock()
	defer e.mu.Unlock()

	state := e.view.State()
	for _, conn := range e.table.byID {
		// Skip connections that nobody has tried to close: there is neither a pending request (kick) nor an unconfirmed
		// one.
		if conn.kick == nil && !conn.closeUnconfirmed {
			continue
		}
		if current, _ := e.view.Access(conn.owner.key); state.Exceeds(conn.Session, current) {
			n++
		}
	}
	return n
}

// NumConnections returns the number of open connections on the servers that respond.
func (e *Enforcer) NumConnections() (n int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for id := range e.table.byID {
		if !id.server.unresponsive {
			n++
		}
	}
	return n
}
