package callout

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
)

// DefaultUserConnections is the default limit of open connections per user.
const DefaultUserConnections = 50

const (
	// connEventsSubject is the subject of a server's events about an account. One
	// subscription receives them all, so the event of a connection's end never arrives
	// before that of its beginning.
	connEventsSubject = "$SYS.ACCOUNT.%s.*"
	// kickTimeout is the longest time for which a server that does not answer delays
	// the acknowledgement of a change.
	kickTimeout = time.Second
	// noticeFlushTimeout limits how long a kick waits for the preceding notice to be flushed.
	noticeFlushTimeout = 50 * time.Millisecond
	// limitCheckInterval is the shortest time between two checks of one user's limit. Clients
	// that reconnect automatically would otherwise keep all auth services busy.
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
	Services []string                                // nkeys of services in account BUS, whose connections are never closed
	Node     string                                  // name of this node and of its nats-server
	Limit    int                                     // connections per user
	TTL      time.Duration                           // longest session; 0: sessions are not renewed
	Log      *slog.Logger
	Metrics  *EnforceMetrics
	Now      func() time.Time
}

// Enforcer closes the connections that the View does not allow: after a change that removes permissions, when a user or
// a temporary membership expires, when a connection opens during a change, and when a user has too many connections.
// Every instance does this independently, because closing a connection twice is harmless. After a change that only adds
// permissions, the user gets a notice and their clients get a reconnect hint.
//
// An Enforcer is safe for concurrent use. Only Run, SweepLocalServer and Watch wait for
// servers.
type Enforcer struct {
	cfg     EnforcerConfig
	view    enforcedView
	send    func(subject, reply string, data []byte) error // publishes in account CTRL
	publish func(subject string, data []byte) error        // publishes in account BUS; may be nil
	// Waits until the own server has the published messages, or for noticeFlushTimeout.
	flush       func()
	serviceKeys map[string]bool
	inbox       string // servers answer kicks on <inbox>.<number>
	limitChecks chan *userConns
	wake        chan struct{}

	mu                 sync.Mutex
	table              *connTable
	kicks              map[uint64]*kick
	lastKickID         uint64                                        // ID of the most recent kick
	pendingLists       int                                           // number of lists that are being read
	closedWhileListing map[connID]bool                               // connections that closed while lists are read; nil if none are read
	awaitingEvent      map[connID]bool                               // forbidden connections found in a list before their connect event arrived
	peers              []string                                      // names of all nodes
	nextSweep          time.Time                                     // time of the next sweep
	deferredChanges    map[*kickWaiter]func(lease.EnforcementResult) // changes that wait for a complete View
	unresponsiveNodes  map[string]bool                               // nodes that did not answer the last request for a list
	afterUnlock        []func()                                      // functions that unlock calls after it has released mu
	delayedKicks       *[]func()                                     // kicks that wait for flush; nil if kicks need not wait
}

// enforcedView has the methods of a View that an Enforcer uses.
type enforcedView interface {
	State() access.State
	Access(k bus.UserKey) (*access.Access, error)
	Lease() (until time.Time, held bool)
	Complete() bool
	Holders() []lease.Holder
}

// NewEnforcer returns an Enforcer. The View's OnChange must call HandleChange. Watch subscribes to
// the events of the servers.
func NewEnforcer(cfg EnforcerConfig) *Enforcer {
	e := &Enforcer{
		cfg: cfg, view: cfg.View, send: cfg.Control.PublishRequest, serviceKeys: map[string]bool{},
		limitChecks: make(chan *userConns, 1024), wake: make(chan struct{}, 1),
		table: newConnTable(), kicks: map[uint64]*kick{}, deferredChanges: map[*kickWaiter]func(lease.EnforcementResult){},
		unresponsiveNodes: map[string]bool{}, awaitingEvent: map[connID]bool{},
	}
	if cfg.Notices != nil {
		e.publish = cfg.Notices.Publish
		e.flush = func() { _ = cfg.Notices.FlushTimeout(noticeFlushTimeout) }
	}
	for _, k := range cfg.Services {
		e.serviceKeys[k] = true
	}
	return e
}

// Watch subscribes to the servers' events and to their answers.
func (e *Enforcer) Watch() error {
	e.inbox = e.cfg.Control.NewInbox()
	if _, err := e.cfg.Control.Subscribe(e.inbox+".*", e.handleKickResponse); err != nil {
		return bus.E(bus.Unavailable, "cannot hear the answers of servers: %w", err)
	}
	for _, account := range []string{sys.UserAccount, sys.SuspendedAccount} {
		sub, err := e.cfg.Control.Subscribe(fmt.Sprintf(connEventsSubject, account), e.handleConnEvent)
		if err == nil {
			err = sub.SetPendingLimits(1<<20, 512<<20)
		}
		if err != nil {
			return bus.E(bus.Unavailable, "cannot hear of connections: %w", err)
		}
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

// handleConnEvent handles the event that a connection has opened or closed.
func (e *Enforcer) handleConnEvent(m *nats.Msg) {
	opened := strings.HasSuffix(m.Subject, ".CONNECT")
	if !opened && !strings.HasSuffix(m.Subject, ".DISCONNECT") {
		return
	}
	ev, ok := sys.ParseEvent(m.Data)
	if !ok {
		e.cfg.Log.Error("an event of a server cannot be read")
		e.Resync()
		return
	}
	e.mu.Lock()
	defer e.unlock()
	s, known := e.table.ensureServer(ev.Server, ev.Node)
	if !known {
		e.scheduleSweep(e.cfg.Now()) // the new server may have more connections
	}
	if !opened {
		e.handleDisconnect(connID{s, ev.CID})
		return
	}
	if !e.serviceKeys[string(ev.User)] {
		delete(e.awaitingEvent, connID{s, ev.CID})
		e.handleConnect(s, ev.Connection, "connect")
	}
}

// handleDisconnect removes a closed connection from the table, and remembers it in case a pending connection list still includes
// it.
func (e *Enforcer) handleDisconnect(id connID) {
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

// handleConnect adds a new connection and checks it against the user's current access, which may have changed since login. The
// login's hold delays the acknowledgement of such a change until the check is done and the connection is closed if
// necessary.
func (e *Enforcer) handleConnect(s *server, seen sys.Connection, reason string) *connection {
	c := e.table.add(s, seen, e.cfg.Now())
	e.scheduleRenewal(c)
	e.cfg.Service.dispatch.admittedConns.add(responseKey{s.id, seen.CID}, e.cfg.Now())
	hold := e.cfg.Service.inflight.remove(responseKey{s.id, seen.CID}, nil)
	_, held := e.view.Lease()
	checked := held || hold != nil && e.isViewComplete()
	if checked {
		e.checkUser(c.owner, reason)
	}
	release := func(lease.EnforcementResult) { hold() }
	switch {
	case hold == nil:
	case checked && c.kick != nil:
		e.afterKicks([]*kick{c.kick}, release)
	case checked:
		e.afterKicks(nil, release)
	default:
		e.deferChange(release)
	}
	e.scheduleLimitCheck(c.owner)
	return c
}

// scheduleLimitCheck schedules enforceConnLimit for a user with too many connections. That queries the servers first, because a
// killed server sends no disconnect events and its connections must not count.
func (e *Enforcer) scheduleLimitCheck(u *userConns) {
	if u.limitCheckQueued || u.excessConns(e.cfg.Limit, func(s *server) bool { return !s.unresponsive }) == nil {
		return
	}
	u.limitCheckQueued = true
	time.AfterFunc(u.lastLimitCheck.Add(limitCheckInterval).Sub(e.cfg.Now()), func() {
		select {
		case e.limitChecks <- u:
		default: // the user's next connection schedules the check again
			e.mu.Lock()
			defer e.unlock()
			u.limitCheckQueued = false
		}
	})
}

// enforceConnLimit reads the servers' current lists, and closes the user's connections
// beyond the limit.
func (e *Enforcer) enforceConnLimit(ctx context.Context, u *userConns) {
	lists := e.listConnections(ctx, u.nkey, limitCheckTimeout)
	e.mu.Lock()
	defer e.unlock()
	u.lastLimitCheck = e.cfg.Now()
	e.applyLists(lists, u.nkey)
	u.limitCheckQueued = false
	e.closeExcess(u, lists)
}

// closeExcess closes the user's connections beyond the limit. Only servers that returned a list count: otherwise the
// stale connections of a killed server would displace live ones.
func (e *Enforcer) closeExcess(u *userConns, lists sys.ConnectionLists) {
	over := u.excessConns(e.cfg.Limit, func(s *server) bool { return lists.Whole[s.id] != nil })
	if len(over) == 0 {
		return
	}
	e.notify(u.key, []notice{{bus.NoticeConnectionLimit, bus.Notice{V: 1, Most: e.cfg.Limit}}})
	if e.flush != nil {
		defer e.delayKicksUntilFlush()()
	}
	if now := e.cfg.Now(); now.Sub(u.lastLimitAudit) >= bus.AuditConnectionLimitInterval {
		u.lastLimitAudit = now
		e.cfg.Service.auditConnLimit(u.nkey, e.cfg.Limit, now)
	}
	for _, c := range over {
		e.kick(c, "cap")
	}
}

// HandleChange enforces a change that the View has applied. It calls done when the
// connections that the change ends are closed, or after kickTimeout.
func (e *Enforcer) HandleChange(c access.Change, done func(lease.EnforcementResult)) {
	e.mu.Lock()
	defer e.unlock()
	e.notifyOtherUsers(c)
	if !e.isViewComplete() {
		e.deferChange(done)
		return
	}
	if len(e.deferredChanges) > 0 {
		e.checkAllUsers()
	}
	if c.Room != "" && c.User == (bus.UserKey{}) {
		for _, u := range e.table.users {
			if a, _ := e.view.Access(u.key); a != u.checkedAccess {
				e.checkUser(u, "narrowed")
			}
		}
		e.afterKicks(e.pendingKicks(matchAll), done)
		return
	}
	if u := e.table.users[c.User.NKey()]; u != nil {
		e.checkUser(u, "narrowed")
	}
	// Includes kicks from earlier changes, which the acknowledgement also covers.
	e.afterKicks(e.pendingKicks(func(k *connection) bool { return k.owner.key == c.User }), done)
}

// deferChange postpones a change until the View is complete again, but for no more
// than kickTimeout.
func (e *Enforcer) deferChange(done func(lease.EnforcementResult)) {
	s := &kickWaiter{remaining: 1, done: done}
	e.deferredChanges[s] = done
	time.AfterFunc(kickTimeout, func() {
		e.mu.Lock()
		defer e.unlock()
		if _, still := e.deferredChanges[s]; still {
			delete(e.deferredChanges, s)
			e.cfg.Metrics.unconfirmed.WithLabelValues("no_view").Inc()
			e.afterUnlock = append(e.afterUnlock, func() { done(lease.EnforcementResult{Unproven: true}) })
		}
	})
}

// Resync compares every connection with the View again, and makes a sweep. Call it
// when a lease has begun, or when events may have been lost.
func (e *Enforcer) Resync() {
	e.mu.Lock()
	defer e.unlock()
	e.scheduleSweep(e.cfg.Now())
	if _, held := e.view.Lease(); !held {
		return
	}
	e.checkAllUsers()
}

// checkAllUsers compares all connections with the View, and so enforces the deferred changes.
func (e *Enforcer) checkAllUsers() {
	for _, u := range e.table.users {
		e.checkUser(u, "narrowed")
	}
	for s, done := range e.deferredChanges {
		delete(e.deferredChanges, s)
		e.afterKicks(e.pendingKicks(matchAll), done)
	}
}

// isViewComplete reports whether the View is complete. An incomplete View would deny access to
// everybody.
func (e *Enforcer) isViewComplete() bool {
	_, held := e.view.Lease()
	return held || e.view.Complete()
}

// checkUser checks all connections of a user against the user's current access. It closes those with too many permissions,
// and sends a reconnect hint to those with too few.
func (e *Enforcer) checkUser(u *userConns, reason string) {
	now := e.cfg.Now()
	a, _ := e.view.Access(u.key)
	state := e.view.State()
	_, held := e.view.Lease()
	out := decide(a, nil, now)
	if out.reason == "expired" {
		reason = "expired"
	}
	before := u.checkedAccess
	u.checkedAccess = a
	if e.notifyLostAccess(u, before, a) {
		defer e.delayKicksUntilFlush()()
	}
	for _, c := range u.conns {
		s := c.WithAssumedRights(cmp.Or(before, a))
		switch {
		case c.kick != nil:
		case c.Waits && out.allow:
			if held { // without a lease the client could not reconnect; a new lease rechecks all users
				e.kick(c, "resumed")
			}
		case state.Exceeds(s, a):
			e.kick(c, reason)
		case held && expiresTooEarly(s, a, e.cfg.TTL) && (c.Waits || time.Unix(s.Ends, 0).Sub(now) < 2*reconnectTimeout):
			e.kick(c, "session") // a hint would come too late, or be of no use
		}
	}
	e.notifyGainedAccess(u, before, a)
	e.scheduleExpiry(u, a, now)
}

// delayKicksUntilFlush delays subsequent kicks until the caller calls end and the notices are flushed. Kicks and notices take
// the same route through the cluster, so the notices arrive first.
func (e *Enforcer) delayKicksUntilFlush() (end func()) {
	var kicks []func()
	e.delayedKicks = &kicks
	return func() {
		e.delayedKicks = nil
		e.afterUnlock = append(e.afterUnlock, func() {
			go func() {
				e.flush()
				for _, kick := range kicks {
					kick()
				}
			}()
		})
	}
}

// scheduleExpiry sets a timer that rechecks the user when the user or one of their temporary memberships expires.
func (e *Enforcer) scheduleExpiry(u *userConns, a *access.Access, now time.Time) {
	if u.expiryTimer != nil {
		u.expiryTimer.Stop()
		u.expiryTimer = nil
	}
	if a == nil || len(u.conns) == 0 {
		return
	}
	next := a.ShiftEnd
	if e := a.User.ExpiresAt; e != nil && e.After(now) && (next.IsZero() || e.Before(next)) {
		next = *e
	}
	left := next.Sub(now)
	if left <= 0 {
		return
	}
	// The wall clock may be set meanwhile, so check it at least every hour.
	u.expiryTimer = time.AfterFunc(min(left, time.Hour), func() { e.handleExpiry(u) })
}

// handleExpiry rechecks a user at an expiry time. A View without the user may be empty because it is loading a new stream, so
// the check waits until the View is complete.
func (e *Enforcer) handleExpiry(u *userConns) {
	e.mu.Lock()
	defer e.unlock()
	switch a, _ := e.view.Access(u.key); {
	case e.table.users[u.nkey] != u:
	case a == nil && !e.isViewComplete():
		u.expiryTimer = time.AfterFunc(time.Second, func() { e.handleExpiry(u) })
	default:
		e.checkUser(u, "narrowed")
	}
}

// kick is a running attempt to close one connection.
type kick struct {
	id        uint64
	conn      *connection
	reason    string
	startedAt time.Time
	timer     *time.Timer
	waiters   []*kickWaiter
}

// kickWaiter waits for a group of kicks. When the last has ended, done is called without holding mu.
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
	k.timer = time.AfterFunc(kickTimeout, func() { e.finishKickByID(k.id, sys.Silent) })
	todo := &e.afterUnlock
	if e.delayedKicks != nil {
		todo = e.delayedKicks
	}
	*todo = append(*todo, func() {
		subject, body := sys.KickRequest(c.id.server.id, c.id.cid)
		reply := e.inbox + "." + strconv.FormatUint(k.id, 10)
		if err := e.send(subject, reply, body); err != nil {
			e.finishKickByID(k.id, sys.Unreachable)
		}
	})
}

// handleKickResponse handles a server's answer to a kick.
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

// finishKick records the result of a kick, and completes the waiters for which it was the last one.
func (e *Enforcer) finishKick(k *kick, result sys.Outcome) {
	k.timer.Stop()
	delete(e.kicks, k.id)
	c := k.conn
	c.kick = nil
	e.cfg.Metrics.duration.Observe(e.cfg.Now().Sub(k.startedAt).Seconds())
	args := []any{
		"why", k.reason, "result", result, "key", truncateForLog(c.owner.nkey), "server", c.id.server.node,
		"client", c.id.cid, "host", c.host,
	}
	if result.IsConfirmed() {
		e.handleDisconnect(c.id)
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Info("connection closed", args...) })
	} else {
		c.closeUnconfirmed, c.id.server.unresponsive = true, true
		e.cfg.Metrics.unconfirmed.WithLabelValues(string(result)).Inc()
		e.scheduleSweep(e.cfg.Now().Add(minSweepInterval))
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Warn("closing a connection is not proven", args...) })
	}
	for _, s := range k.waiters {
		if s.Unproven = s.Unproven || !result.IsConfirmed(); result.IsConfirmed() {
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

// afterKicks calls done when all these kicks have ended.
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

// NumClosing returns the number of connections that still have a permission their user has lost, and whose server has not
// yet confirmed the close. Connections that are closed only to force a reconnect do not count: after the loss of a node
// that would be all of its connections, one after the other.
func (e *Enforcer) NumClosing() (n int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	state := e.view.State()
	for _, c := range e.table.byID {
		if c.kick == nil && !c.closeUnconfirmed {
			continue
		}
		if a, _ := e.view.Access(c.owner.key); state.Exceeds(c.Session, a) {
			n++
		}
	}
	return n
}

// NumConnections returns the number of open connections on the servers that answer.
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
