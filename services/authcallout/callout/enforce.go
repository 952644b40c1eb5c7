package callout

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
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
	flush       func()
	serviceKeys map[string]bool
	inbox       string // servers answer kicks on <inbox>.<number>
	limitChecks chan *userConns
	wake        chan struct{}
	lister      connLister
	unswept     sync.Map // names of the nodes that admit nobody: see IsSwept
	closedLate  atomic.Uint64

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
	sweeps             map[string]*nodeSweep                         // by node
	afterUnlock        []func()                                      // functions that unlock calls after it has released mu
	delayedKicks       *[]*kick                                      // kicks that wait for flush; nil if kicks need not wait
}

// enforcedView has the methods of a View that an Enforcer uses.
type enforcedView interface {
	State() access.State
	Access(k bus.UserKey) (*access.Access, error)
	Lease() (until time.Time, held bool)
	Complete() bool
	Holders() []lease.Holder
}

// NewEnforcer returns a new Enforcer. The caller must arrange for the View's OnChange callback to call HandleChange,
// and must call Watch to subscribe to server events.
func NewEnforcer(cfg EnforcerConfig) *Enforcer {
	e := &Enforcer{
		cfg: cfg, view: cfg.View, send: cfg.Control.PublishRequest, lister: controlServers{cfg.Control}, serviceKeys: map[string]bool{},
		limitChecks: make(chan *userConns, 1024), wake: make(chan struct{}, 1),
		table: newConnTable(), kicks: map[uint64]*kick{}, deferredChanges: map[*kickWaiter]func(lease.EnforcementResult){},
		sweeps: map[string]*nodeSweep{}, awaitingEvent: map[connID]bool{},
	}
	e.table.connLimiter = cfg.Service.cfg.Places
	e.table.rateLimiter = cfg.Service.rateLimiter
	if cfg.Notices != nil {
		e.publish = cfg.Notices.Publish
		e.flush = func() { _ = cfg.Notices.FlushTimeout(noticeFlushTimeout) }
	}
	for _, k := range cfg.Services {
		e.serviceKeys[k] = true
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

func (e *Enforcer) subscribeToEvents(subject string) error {
	sub, err := e.cfg.Control.Subscribe(subject, e.handleConnEvent)
	if err == nil {
		err = sub.SetPendingLimits(1<<20, 512<<20)
	}
	if err != nil {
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

// handleConnEvent handles the event that a connection has opened or closed.
func (e *Enforcer) handleConnEvent(m *nats.Msg) {
	opened := strings.HasSuffix(m.Subject, ".CONNECT")
	if !opened && !strings.HasSuffix(m.Subject, ".DISCONNECT") {
		return
	}
	ev, ok := sys.ParseEvent(m.Data)
	if !ok {
		e.cfg.Log.Error("cannot read a server's connection event")
		e.Resync()
		return
	}
	e.mu.Lock()
	defer e.unlock()
	s, known := e.table.ensureServer(ev.Server, ev.Node)
	if !known {
		e.sweepSoon(s.node) // the new server may have more connections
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

// handleConnect adds a new connection to the table and checks it against the user's current access, which may have
// changed since login. The acknowledgement of such a change is held back from the time of the login. handleConnect lets
// it proceed once the check is done and the connection, if forbidden, is closed.
func (e *Enforcer) handleConnect(s *server, seen sys.Connection, reason string) *connection {
	c := e.table.add(s, seen, e.cfg.Now())
	e.scheduleRenewal(c)
	e.scheduleLastClose(c)
	e.cfg.Service.dispatch.admittedConns.add(responseKey{s.id, seen.CID}, e.cfg.Now())
	hold := e.cfg.Service.inflight.remove(responseKey{s.id, seen.CID}, nil)
	_, held := e.view.Lease()
	checked := held || (hold != nil && e.isViewComplete())
	if checked {
		e.checkSome(c.owner, []*connection{c}, reason)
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
	if !c.isInApp() {
		e.scheduleLimitCheck(c.owner)
	}
	return c
}

// scheduleLimitCheck schedules a call to enforceConnLimit if the user appears to have too many connections. Nothing is
// closed yet, because the servers must be queried first: a killed server sends no disconnect events, so the table may
// contain connections that no longer exist.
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

// enforceConnLimit fetches the user's current connections from the servers and closes those that exceed the per-user
// limit.
func (e *Enforcer) enforceConnLimit(ctx context.Context, u *userConns) {
	lists := e.listConnections(ctx, u.nkey, limitCheckTimeout)
	e.mu.Lock()
	defer e.unlock()
	u.lastLimitCheck = e.cfg.Now()
	e.applyLists(lists, u.nkey)
	u.limitCheckQueued = false
	e.closeExcess(u, lists)
}

// closeExcess closes the user's oldest connections until the per-user limit is met. It considers only servers that
// returned a connection list. Otherwise the stale connections of a killed server would displace live ones.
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

// HandleChange closes the connections that are no longer allowed after change c, which the View has already applied. It
// calls done when they are closed, or when their server has confirmed nothing for kickTimeout.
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

// deferChange postpones the enforcement of a change until the View has loaded all records again. If that takes longer
// than kickTimeout, it calls done with an unconfirmed result.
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

// Resync rechecks every known connection against the View, and schedules a fetch of the servers' connection lists. Call
// it when the View acquires a lease, or when connection events may have been lost.
func (e *Enforcer) Resync() {
	e.mu.Lock()
	defer e.unlock()
	for _, s := range e.sweeps {
		s.listedAt = time.Time{}
	}
	e.scheduleSweep(e.cfg.Now())
	if _, held := e.view.Lease(); !held {
		return
	}
	e.checkAllUsers()
}

// checkAllUsers checks every connection against its user's current access. This also completes the changes that
// deferChange postponed.
func (e *Enforcer) checkAllUsers() {
	for _, u := range e.table.users {
		e.checkUser(u, "narrowed")
	}
	for s, done := range e.deferredChanges {
		delete(e.deferredChanges, s)
		e.afterKicks(e.pendingKicks(matchAll), done)
	}
}

// isViewComplete reports whether the View has loaded all records. A partly loaded View must not be enforced, because it
// would deny access to everybody.
func (e *Enforcer) isViewComplete() bool {
	_, held := e.view.Lease()
	return held || e.view.Complete()
}

// checkSome checks some connections of a user. The others need no check, unless the access has changed since their last one.
func (e *Enforcer) checkSome(u *userConns, conns []*connection, reason string) {
	if a, _ := e.view.Access(u.key); a == u.checkedAccess {
		e.checkConns(u, conns, a, reason)
		return
	}
	e.checkUser(u, reason)
}

// checkUser checks all connections of a user against the user's current access, and again when a part of that expires.
func (e *Enforcer) checkUser(u *userConns, reason string) {
	now := e.cfg.Now()
	a, _ := e.view.Access(u.key)
	e.checkConns(u, u.conns, a, reason)
	e.scheduleExpiry(u, a, now)
}

// checkConns closes those of a user's conns that have permissions which a lacks, and asks clients whose connections lack
// new permissions to reconnect.
func (e *Enforcer) checkConns(u *userConns, conns []*connection, a *access.Access, reason string) {
	now := e.cfg.Now()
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
	for _, c := range conns {
		s := c.WithAssumedRights(cmp.Or(before, a))
		isHintUseless := c.Waits || time.Unix(s.Ends, 0).Sub(now) < 2*reconnectTimeout
		switch {
		case c.kick != nil:
		case c.Waits && out.allow:
			if held { // without a lease the client could not reconnect; a new lease rechecks all users
				e.kick(c, "resumed")
			}
		case state.Exceeds(s, a):
			e.kick(c, reason)
		case held && isHintUseless && expiresTooEarly(s, a, c.renewalHorizon(e.cfg.TTL, now), now):
			e.kick(c, "session")
		case c.isOpenEnded && c.renewTimer == nil: // its user may have become a person
			e.scheduleRenewal(c)
		}
	}
	e.notifyGainedAccess(u, conns, before, a)
}

// scheduleExpiry sets a timer that rechecks the user when the user or any of their rights expires.
func (e *Enforcer) scheduleExpiry(u *userConns, a *access.Access, now time.Time) {
	if u.expiryTimer != nil {
		u.expiryTimer.Stop()
		u.expiryTimer = nil
	}
	if a == nil || len(u.conns) == 0 {
		return
	}
	left := a.NextExpiry(now).Sub(now)
	if left <= 0 {
		return
	}
	// The wall clock may be set meanwhile, so check it at least every hour.
	u.expiryTimer = time.AfterFunc(min(left, time.Hour), func() { e.handleExpiry(u) })
}

// handleExpiry rechecks a user's connections when the user or one of their temporary memberships expires. If the user
// is missing from a View that is still loading a new stream, the check is retried until loading is complete.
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

// NumClosing returns the number of connections that still have a permission their user has lost, and whose server has
// not yet confirmed closing them. It excludes connections that are closed only to force a reconnect. After the loss of
// a node, all of that node's connections would otherwise be included, one after another.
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
