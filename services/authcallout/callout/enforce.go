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
	// connectionEvents is the subject of a server's events about an account. One
	// subscription receives them all, so the event of a connection's end never arrives
	// before that of its beginning.
	connectionEvents = "$SYS.ACCOUNT.%s.*"
	// kickPatience is the longest time for which a server that does not answer delays
	// the acknowledgement of a change.
	kickPatience = time.Second
	// noticePatience is the longest time for which a kick waits until the notice
	// before it has left.
	noticePatience = 50 * time.Millisecond
	// capPause is the shortest time between two checks of one user's limit. Clients
	// that reconnect automatically would otherwise keep all auth services busy.
	capPause = time.Second
	// clockMargin is the largest allowed difference between the clocks of the nodes.
	clockMargin = 2 * time.Second
)

// EnforcerConfig configures an Enforcer.
type EnforcerConfig struct {
	View     *lease.View
	Service  *Service                                // the Service that sends the answers
	Control  *nats.Conn                              // account CTRL: events, lists, kicks
	Notices  *nats.Conn                              // account BUS: hints to users
	Peers    func(context.Context) ([]string, error) // names of all nodes: lease.View.Nodes
	Services []string                                // nkeys of services in account BUS, whose connections are never closed
	Node     string                                  // name of this node and of its nats-server
	Limit    int                                     // connections per user
	TTL      time.Duration                           // longest session; 0: sessions are not renewed
	Log      *slog.Logger
	Metrics  *EnforceMetrics
	Now      func() time.Time
}

// Enforcer closes the connections that the View does not allow: after a change that
// takes rights away, when a user or a shift expires, when a connection opens during a
// change, and when a user has too many connections. Every instance does all of this by
// itself, because closing a connection twice does no harm. After a change that only
// adds rights, the user gets a notice, and their clients get a hint to connect again.
//
// An Enforcer is safe for concurrent use. Only Run, SweepOwn and Watch wait for
// servers.
type Enforcer struct {
	cfg      EnforcerConfig
	view     enforcedView
	send     func(subject, reply string, data []byte) error // in account CTRL
	publish  func(subject string, data []byte) error        // in account BUS; may be nil
	flush    func()                                         // waits until the own server has the published messages, or for noticePatience
	services map[string]bool
	inbox    string // servers answer kicks on <inbox>.<number>
	capped   chan *user
	wake     chan struct{}

	mu       sync.Mutex
	table    *connections
	kicks    map[uint64]*kick
	number   uint64                            // of the last kick
	reading  int                               // number of lists that are being read
	gone     map[connID]bool                   // connections that closed while lists are read; nil if none are read
	unheard  map[connID]bool                   // forbidden connections that a list had before any event
	peers    []string                          // names of all nodes
	due      time.Time                         // time of the next sweep
	deferred map[*settled]func(lease.Enforced) // changes that wait for a complete View
	silent   map[string]bool                   // nodes that did not answer the last request for a list
	run      []func()                          // functions that unlock calls after it has released mu
	closing  *[]func()                         // kicks that wait for flush; nil if kicks need not wait
}

// enforcedView has the methods of a View that an Enforcer uses.
type enforcedView interface {
	State() access.State
	Access(k bus.UserKey) (*access.Access, error)
	Lease() (until time.Time, held bool)
	Complete() bool
	Holders() []lease.Holder
}

// NewEnforcer makes an Enforcer. The View's OnChange has to call Changed. Watch
// subscribes to the events of the servers.
func NewEnforcer(cfg EnforcerConfig) *Enforcer {
	e := &Enforcer{
		cfg: cfg, view: cfg.View, send: cfg.Control.PublishRequest, services: map[string]bool{}, capped: make(chan *user, 1024), wake: make(chan struct{}, 1),
		table: newConnections(), kicks: map[uint64]*kick{}, deferred: map[*settled]func(lease.Enforced){}, silent: map[string]bool{}, unheard: map[connID]bool{},
	}
	if cfg.Notices != nil {
		e.publish = cfg.Notices.Publish
		e.flush = func() { _ = cfg.Notices.FlushTimeout(noticePatience) }
	}
	for _, k := range cfg.Services {
		e.services[k] = true
	}
	return e
}

// Watch subscribes to the servers' events and to their answers.
func (e *Enforcer) Watch() error {
	e.inbox = e.cfg.Control.NewInbox()
	if _, err := e.cfg.Control.Subscribe(e.inbox+".*", e.answered); err != nil {
		return bus.E(bus.Unavailable, "cannot hear the answers of servers: %w", err)
	}
	for _, account := range []string{sys.UserAccount, sys.WaitAccount} {
		sub, err := e.cfg.Control.Subscribe(fmt.Sprintf(connectionEvents, account), e.told)
		if err == nil {
			err = sub.SetPendingLimits(1<<20, 512<<20)
		}
		if err != nil {
			return bus.E(bus.Unavailable, "cannot hear of connections: %w", err)
		}
	}
	return nil
}

// unlock releases mu and then calls the functions in run.
func (e *Enforcer) unlock() {
	run := e.run
	e.run = nil
	e.mu.Unlock()
	for _, f := range run {
		f()
	}
}

// told handles the event that a connection has opened or closed.
func (e *Enforcer) told(m *nats.Msg) {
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
	s, known := e.table.server(ev.Server, ev.Node)
	if !known {
		e.sweepBy(e.cfg.Now()) // the new server may have more connections
	}
	if !opened {
		e.closed(connID{s, ev.CID})
		return
	}
	if !e.services[string(ev.User)] {
		delete(e.unheard, connID{s, ev.CID})
		e.opened(s, ev.Connection, "connect")
	}
}

// closed removes a connection that has ended. A list that is being read may still have
// it.
func (e *Enforcer) closed(id connID) {
	if e.gone != nil {
		e.gone[id] = true
	}
	if c := e.table.byID[id]; c != nil {
		e.table.remove(c)
		if c.kick != nil {
			e.finish(c.kick, sys.Closed)
		}
	}
}

// opened adds a new connection, and compares it with the current access, because that may
// have changed since the admission. Until that is done, and the connection is closed if
// necessary, the hold of the admission delays the acknowledgement of the change.
func (e *Enforcer) opened(s *server, seen sys.Connection, why string) *connection {
	c := e.table.add(s, seen, e.cfg.Now())
	e.renew(c)
	e.cfg.Service.dispatch.opened.add(effectKey{s.id, seen.CID}, e.cfg.Now())
	hold := e.cfg.Service.effects.take(effectKey{s.id, seen.CID}, nil)
	_, held := e.view.Lease()
	judged := held || hold != nil && e.whole()
	if judged {
		e.judge(c.of, why)
	}
	release := func(lease.Enforced) { hold() }
	switch {
	case hold == nil:
	case judged && c.kick != nil:
		e.settle([]*kick{c.kick}, release)
	case judged:
		e.settle(nil, release)
	default:
		e.deferChange(release)
	}
	e.limit(c.of)
	return c
}

// limit queues a user with too many connections for enforceCap. That asks the servers
// first, because a killed server reports no closed connections, and these must not
// count.
func (e *Enforcer) limit(u *user) {
	if u.queued || u.excess(e.cfg.Limit, func(s *server) bool { return !s.silent }) == nil {
		return
	}
	u.queued = true
	time.AfterFunc(u.capped.Add(capPause).Sub(e.cfg.Now()), func() {
		select {
		case e.capped <- u:
		default: // the next connection asks again
			e.mu.Lock()
			defer e.unlock()
			u.queued = false
		}
	})
}

// enforceCap reads the servers' current lists, and closes the user's connections
// beyond the limit.
func (e *Enforcer) enforceCap(ctx context.Context, u *user) {
	lists := e.ask(ctx, u.nkey, capPatience)
	e.mu.Lock()
	defer e.unlock()
	u.capped = e.cfg.Now()
	e.take(lists, u.nkey)
	u.queued = false
	e.closeExcess(u, lists)
}

// closeExcess closes the user's connections beyond the limit. A killed server gives no
// list. If its connections counted, they would push out those that are alive.
func (e *Enforcer) closeExcess(u *user, lists sys.Lists) {
	over := u.excess(e.cfg.Limit, func(s *server) bool { return lists.Whole[s.id] != nil })
	if len(over) == 0 {
		return
	}
	e.notify(u.key, []notice{{bus.NoticeCrowded, bus.Notice{V: 1, Most: e.cfg.Limit}}})
	if e.flush != nil {
		defer e.behindNotices()()
	}
	if now := e.cfg.Now(); now.Sub(u.crowded) >= bus.AuditCrowdedEvery {
		u.crowded = now
		e.cfg.Service.auditCrowded(u.nkey, e.cfg.Limit, now)
	}
	for _, c := range over {
		e.kick(c, "cap")
	}
}

// Changed enforces a change that the View has applied. It calls done when the
// connections that the change ends are closed, or after kickPatience.
func (e *Enforcer) Changed(c access.Change, done func(lease.Enforced)) {
	e.mu.Lock()
	defer e.unlock()
	e.tellOthers(c)
	if !e.whole() {
		e.deferChange(done)
		return
	}
	if len(e.deferred) > 0 {
		e.judgeAll()
	}
	if c.Room != "" && c.User == (bus.UserKey{}) {
		for _, u := range e.table.users {
			if a, _ := e.view.Access(u.key); a != u.judged {
				e.judge(u, "narrowed")
			}
		}
		e.settle(e.kicksOf(anybody), done)
		return
	}
	if u := e.table.users[c.User.NKey()]; u != nil {
		e.judge(u, "narrowed")
	}
	e.settle(e.kicksOf(func(k *connection) bool { return k.of.key == c.User }), done) // also those of earlier changes, which the acknowledgement covers
}

// deferChange postpones a change until the View is complete again, but for no more
// than kickPatience.
func (e *Enforcer) deferChange(done func(lease.Enforced)) {
	s := &settled{left: 1, done: done}
	e.deferred[s] = done
	time.AfterFunc(kickPatience, func() {
		e.mu.Lock()
		defer e.unlock()
		if _, still := e.deferred[s]; still {
			delete(e.deferred, s)
			e.cfg.Metrics.unproven.WithLabelValues("no_view").Inc()
			e.run = append(e.run, func() { done(lease.Enforced{Unproven: true}) })
		}
	})
}

// Resync compares every connection with the View again, and makes a sweep. Call it
// when a lease has begun, or when events may have been lost.
func (e *Enforcer) Resync() {
	e.mu.Lock()
	defer e.unlock()
	e.sweepBy(e.cfg.Now())
	if _, held := e.view.Lease(); !held {
		return
	}
	e.judgeAll()
}

// judgeAll compares all connections with the View, and so enforces the deferred changes.
func (e *Enforcer) judgeAll() {
	for _, u := range e.table.users {
		e.judge(u, "narrowed")
	}
	for s, done := range e.deferred {
		delete(e.deferred, s)
		e.settle(e.kicksOf(anybody), done)
	}
}

// whole reports whether the View is complete. An incomplete View would deny access to
// everybody.
func (e *Enforcer) whole() bool {
	_, held := e.view.Lease()
	return held || e.view.Complete()
}

// judge compares all connections of a user with their current access. It closes those
// with more rights, and sends a hint to the clients of those with fewer.
func (e *Enforcer) judge(u *user, why string) {
	now := e.cfg.Now()
	a, _ := e.view.Access(u.key)
	state := e.view.State()
	_, held := e.view.Lease()
	out := decide(a, nil, now)
	if out.reason == "expired" {
		why = "expired"
	}
	before := u.judged
	u.judged = a
	if e.narrow(u, before, a) {
		defer e.behindNotices()()
	}
	for _, c := range u.open {
		s := c.Assume(cmp.Or(before, a))
		switch {
		case c.kick != nil:
		case c.Waits && out.allow:
			if held { // without a lease the client could not connect again; a new lease calls judge for all users
				e.kick(c, "resumed")
			}
		case state.Exceeds(s, a):
			e.kick(c, why)
		case held && outlived(s, a, e.cfg.TTL) && (c.Waits || time.Unix(s.Ends, 0).Sub(now) < 2*hintPatience):
			e.kick(c, "session") // a hint would come too late, or be of no use
		}
	}
	e.widen(u, before, a)
	e.armExpiry(u, a, now)
}

// behindNotices delays the kicks that follow, until the caller calls end and the
// notices have left. Kicks and notices take the same way through the cluster, so the
// notices arrive first.
func (e *Enforcer) behindNotices() (end func()) {
	var kicks []func()
	e.closing = &kicks
	return func() {
		e.closing = nil
		e.run = append(e.run, func() {
			go func() {
				e.flush()
				for _, kick := range kicks {
					kick()
				}
			}()
		})
	}
}

// armExpiry sets a timer that calls judge when the user expires or one of their shifts
// ends.
func (e *Enforcer) armExpiry(u *user, a *access.Access, now time.Time) {
	if u.expiry != nil {
		u.expiry.Stop()
		u.expiry = nil
	}
	if a == nil || len(u.open) == 0 {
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
	u.expiry = time.AfterFunc(min(left, time.Hour), func() { e.expire(u) })
}

// expire calls judge. A View that knows nothing of the user may be empty because it is
// loading a new stream, so expire first waits until the View is complete.
func (e *Enforcer) expire(u *user) {
	e.mu.Lock()
	defer e.unlock()
	switch a, _ := e.view.Access(u.key); {
	case e.table.users[u.nkey] != u:
	case a == nil && !e.whole():
		u.expiry = time.AfterFunc(time.Second, func() { e.expire(u) })
	default:
		e.judge(u, "narrowed")
	}
}

// kick is a running attempt to close one connection.
type kick struct {
	number uint64
	conn   *connection
	why    string
	began  time.Time
	timer  *time.Timer
	then   []*settled
}

// settled calls done, without mu, after a number of kicks have ended.
type settled struct {
	left int
	done func(lease.Enforced)
	lease.Enforced
}

// kick asks the connection's server to close it. While an earlier kick of the
// connection is running, it does nothing.
func (e *Enforcer) kick(c *connection, why string) {
	if c.kick != nil {
		return
	}
	now := e.cfg.Now()
	e.number++
	k := &kick{number: e.number, conn: c, why: why, began: now}
	c.kick = k
	e.kicks[k.number] = k
	e.cfg.Metrics.kicks.WithLabelValues(why).Inc()
	k.timer = time.AfterFunc(kickPatience, func() { e.end(k.number, sys.Silent) })
	todo := &e.run
	if e.closing != nil {
		todo = e.closing
	}
	*todo = append(*todo, func() {
		subject, body := sys.KickRequest(c.id.server.id, c.id.cid)
		reply := e.inbox + "." + strconv.FormatUint(k.number, 10)
		if err := e.send(subject, reply, body); err != nil {
			e.end(k.number, sys.Unreachable)
		}
	})
}

// answered handles a server's answer to a kick.
func (e *Enforcer) answered(m *nats.Msg) {
	number, err := strconv.ParseUint(m.Subject[strings.LastIndexByte(m.Subject, '.')+1:], 10, 64)
	if err != nil {
		return
	}
	e.end(number, sys.OutcomeOf(m))
}

func (e *Enforcer) end(number uint64, result sys.Outcome) {
	e.mu.Lock()
	defer e.unlock()
	if k := e.kicks[number]; k != nil {
		e.finish(k, result)
	}
}

// finish ends a kick, and calls the functions that waited only for it.
func (e *Enforcer) finish(k *kick, result sys.Outcome) {
	k.timer.Stop()
	delete(e.kicks, k.number)
	c := k.conn
	c.kick = nil
	e.cfg.Metrics.duration.Observe(e.cfg.Now().Sub(k.began).Seconds())
	args := []any{"why", k.why, "result", result, "key", shown(c.of.nkey), "server", c.id.server.node, "client", c.id.cid, "host", c.host}
	if result.Proven() {
		e.closed(c.id)
		e.run = append(e.run, func() { e.cfg.Log.Info("connection closed", args...) })
	} else {
		c.unproven, c.id.server.silent = true, true
		e.cfg.Metrics.unproven.WithLabelValues(string(result)).Inc()
		e.sweepBy(e.cfg.Now().Add(sweepSpacing))
		e.run = append(e.run, func() { e.cfg.Log.Warn("closing a connection is not proven", args...) })
	}
	for _, s := range k.then {
		if s.Unproven = s.Unproven || !result.Proven(); result.Proven() {
			if s.Closed == nil {
				s.Closed = map[string]int{}
			}
			s.Closed[c.id.server.node]++
		}
		if s.left--; s.left == 0 {
			e.run = append(e.run, func() { s.done(s.Enforced) })
		}
	}
}

// settle calls done when all these kicks have ended.
func (e *Enforcer) settle(kicks []*kick, done func(lease.Enforced)) {
	if len(kicks) == 0 {
		e.run = append(e.run, func() { done(lease.Enforced{}) })
		return
	}
	s := &settled{left: len(kicks), done: done}
	for _, k := range kicks {
		k.then = append(k.then, s)
	}
}

// kicksOf returns the running kicks of those connections.
func (e *Enforcer) kicksOf(these func(*connection) bool) (out []*kick) {
	for _, k := range e.kicks {
		if these(k.conn) {
			out = append(out, k)
		}
	}
	return out
}

func anybody(*connection) bool { return true }

// Closing returns the number of connections that have a right which their user has
// lost, and whose server has not confirmed yet that they are closed. It does not count
// connections that close only so that their clients connect again: after the loss of a
// node that would be all of its connections, one after the other.
func (e *Enforcer) Closing() (n int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	state := e.view.State()
	for _, c := range e.table.byID {
		if c.kick == nil && !c.unproven {
			continue
		}
		if a, _ := e.view.Access(c.of.key); state.Exceeds(c.Session, a) {
			n++
		}
	}
	return n
}

// Connections returns the number of open connections on the servers that answer.
func (e *Enforcer) Connections() (n int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for id := range e.table.byID {
		if !id.server.silent {
			n++
		}
	}
	return n
}
