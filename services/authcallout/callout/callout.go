// Package callout decides who may connect, and with which rights.
//
// A nats-server asks for each new connection. The request contains the data of
// the client; it is signed by the server and encrypted to our curve key. A
// [Service] answers in five steps, within 1.5 seconds:
//
//	open    check that a genuine, current nats-server made the request (decode.go)
//	prove   check that the client has the private key of the user (decode.go)
//	lookup  read the user's access from a View with a lease
//	decide  a pure function of that access (decide.go)
//	mint    write the decision into a signed JWT (mint.go)
//
// A refused client always gets the same text at once. The reason goes only to the
// log, the metrics and the audit. If the Service cannot know the right answer (no
// lease, no barrier, or too little time), it does not answer. The client then runs
// into its own timeout and tries again. A refusal would be worse: after two
// refusals by one server a default client gives up for good. An instance without
// a lease unsubscribes, so that the others answer for its node. They also do if it
// hangs (dispatch.go).
//
// The Service sets a hold on the user before it reads the View, and keeps it
// until its answer can have no further effect. The hold delays the
// acknowledgement of every change of that user. So when a revoke returns, no
// earlier JWT can open a connection that stays.
//
// An [Enforcer] closes the connections that a change ends (enforce.go). It keeps
// a table of all connections (connections.go) and regularly compares it with the
// lists of the servers (sweep.go).
//
// Package lease explains View, lease and barrier, and [access.Session] the rights of a
// connection. The other terms:
//
//	hold    marks a user about whom a decision is in progress
//	kick    closes a connection
//	hint    asks a client to open a new connection before the old one is closed
//	notice  tells a user how their access has changed
//	WAIT    the account of suspended users, in which nobody can publish
package callout

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
)

const (
	// Subject is the subject of the servers' requests (nats-server
	// auth_callout.go).
	Subject = "$SYS.REQ.USER.AUTH"
	// Queue begins the name of an instance's queue group, which ends with its node. So every
	// instance gets each request, on one of its connections.
	Queue = "unibus-authcallout"
	// Deadline is the longest time from receipt to reply. Some clients wait only
	// 2 s for a connection.
	Deadline = 1500 * time.Millisecond
	// answerLife is the time for which a server accepts an answer.
	answerLife = 2 * time.Second
	// effectMargin allows for whole seconds and for different clocks. After
	// answerLife and effectMargin no server accepts the answer any more.
	effectMargin = 3 * time.Second
	// staleAfter is the age at which a request is ignored, because most clients have
	// stopped waiting. It is measured with the server's clock, in whole seconds.
	// After a pause a process finds many such requests in its queue.
	staleAfter  = 4 * time.Second
	queueLength = 1024
)

// Config configures a Service.
type Config struct {
	View    *lease.View
	Node    string        // name of this node and of its nats-server
	Keys    []Keys        // the current ones first; a second generation while keys are replaced
	TTL     time.Duration // longest session of a user without an expiry
	Log     *slog.Logger
	Metrics *Metrics
	Audit   Auditor // nil: no audit
	Now     func() time.Time
	Pace    Pace // limit for each user; zero: none

	// Swept reports whether the open connections of a node's server are known.
	// Until then the Service does not answer that server. nil: they always are.
	Swept func(node string) bool
}

// source provides the data for decisions. It is a View; tests use one that
// changes its answers between two calls.
type source interface {
	Lease() (until time.Time, held bool)
	Access(k bus.UserKey) (*access.Access, error)
	Barrier(ctx context.Context) error
	Hold(k bus.UserKey) func()
}

// Service answers authorization requests. It is safe for concurrent use.
type Service struct {
	cfg     Config
	view    source
	opener  *opener
	minter  *minter
	jobs    chan job
	doubts  chan struct{} // one slot for each request that waits for a barrier
	effects *effects
	paced   *connects // nil: no limit

	dispatch dispatcher

	mu     sync.Mutex
	conns  []*nats.Conn
	subs   []*nats.Subscription
	joined bool
	probes map[bus.UserKey]chan struct{}
}

type job struct {
	msg      *nats.Msg
	respond  func([]byte) error
	received time.Time
	standby  bool // another instance had the first turn
}

// New makes a Service. Run does the work.
func New(cfg Config) (*Service, error) {
	m, err := newMinter(cfg.Keys, cfg.TTL, cfg.Now)
	if err != nil {
		return nil, err
	}
	var paced *connects
	if cfg.Pace != (Pace{}) {
		paced = &connects{pace: cfg.Pace, free: map[bus.UserKey]time.Time{}}
	}
	return &Service{
		paced: paced, cfg: cfg, view: cfg.View, opener: newOpener(cfg.Keys, cfg.Now), minter: m,
		jobs: make(chan job, queueLength), doubts: make(chan struct{}, queueLength), effects: newEffects(), probes: map[bus.UserKey]chan struct{}{},
		dispatch: dispatcher{
			holders: cfg.View.Holders, publish: func(string, []byte) error { return nil },
			after: func(d time.Duration, f func()) { time.AfterFunc(d, f) },
		},
	}, nil
}

// Listen sets the connections to account AUTH. The Service subscribes on them
// when it joins the queue group.
func (s *Service) Listen(conns ...*nats.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns = conns
}

// Join enters the queue group. Join and Leave may be called at any time and
// repeatedly.
func (s *Service) Join() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.joined {
		return nil
	}
	for _, nc := range s.conns {
		sub, err := nc.QueueSubscribe(Subject, Queue+"-"+s.cfg.Node, s.handleRequest)
		if err == nil {
			err = sub.SetPendingLimits(queueLength, 64<<20)
			s.subs = append(s.subs, sub)
		}
		if err != nil {
			s.leaveLocked((*nats.Subscription).Unsubscribe)
			return bus.E(bus.Unavailable, "cannot join the queue group: %w", err)
		}
	}
	s.joined = true
	return nil
}

// Leave leaves the queue group at once. Requests that have arrived but are not
// queued yet stay unanswered, as they would without a lease.
func (s *Service) Leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leaveLocked((*nats.Subscription).Unsubscribe)
}

func (s *Service) leaveLocked(end func(*nats.Subscription) error) {
	for _, sub := range s.subs {
		if err := end(sub); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			s.cfg.Log.Warn("leaving the queue group", "err", err)
		}
	}
	s.subs, s.joined = nil, false
}

// Joined reports whether the Service is in the queue group.
func (s *Service) Joined() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.joined
}

// enqueue queues a request, or drops it if the queue is full. A request that waits
// too long is worthless anyway, and a client without an answer waits for its
// timeout before it sends the next request.
func (s *Service) enqueue(j job) (queued bool) {
	select {
	case s.jobs <- j:
		s.cfg.Metrics.queue.Set(float64(len(s.jobs)))
		return true
	default:
		s.cfg.Metrics.shed.Inc()
		return false
	}
}

// Run answers requests until ctx ends, with one worker per processor. Then it
// finishes the queued requests and waits until no answer can have an effect any
// more. After that the lease may be released.
func (s *Service) Run(ctx context.Context) {
	var workers sync.WaitGroup
	stop := make(chan struct{})
	for range max(2, runtime.GOMAXPROCS(0)) {
		workers.Go(func() { s.work(ctx, stop) })
	}
	<-ctx.Done()
	s.leaveAndDrain()
	close(stop)
	workers.Wait()
	for range cap(s.doubts) { // with all slots taken, no request waits any more
		s.doubts <- struct{}{}
	}
	s.effects.wait(answerLife + effectMargin)
}

// leaveAndDrain returns when every request that a server has sent to this
// instance is queued. It can drain, unlike Leave, because the connections are
// closed soon.
func (s *Service) leaveAndDrain() {
	s.mu.Lock()
	subs := s.subs
	s.leaveLocked((*nats.Subscription).Drain)
	s.mu.Unlock()
	late := time.NewTimer(Deadline)
	defer late.Stop()
	for _, sub := range subs {
		closed := sub.StatusChanged(nats.SubscriptionClosed)
		for sub.IsValid() {
			select {
			case <-closed:
			case <-late.C:
				return
			}
		}
	}
}

func (s *Service) work(ctx context.Context, stop <-chan struct{}) {
	for {
		select {
		case j := <-s.jobs:
			s.answer(ctx, j)
		case <-stop:
			for { // answer the queued requests
				select {
				case j := <-s.jobs:
					s.answer(ctx, j)
				default:
					return
				}
			}
		}
	}
}

// answer handles one request.
func (s *Service) answer(ctx context.Context, j job) {
	s.cfg.Metrics.queue.Set(float64(len(s.jobs)))
	now := s.cfg.Now()
	s.dispatch.noteMoved(now)
	// On an overloaded cluster claims are late, and each request would be answered three times.
	// Only the claim of the server's own node counts here, or two standbys could both give way.
	if j.standby && s.dispatch.owned.has(j.msg.Reply) {
		return
	}
	if now.Sub(j.received) > Deadline {
		s.cfg.Metrics.shed.Inc()
		return
	}
	c, err := s.opener.open(j.msg)
	if err != nil {
		s.record(j, nil, silence("malformed", err), nil)
		return
	}
	if j.standby {
		if s.dispatch.opened.has(effectKey{c.serverID, c.clientID}) { // an older release has answered, or its claim is late
			return
		}
		s.cfg.Metrics.takeovers.Inc()
	}
	req, why := c.prove()
	if why != "" {
		s.deny(j, c, denial(why), nil)
		return
	}
	s.sawProbe(req.User)
	if s.cfg.Swept != nil && !s.cfg.Swept(c.serverName) {
		s.record(j, c, silence("unswept", nil), nil)
		return
	}
	// A user who connects too often gets no answer. The client then waits for its
	// own timeout, which slows it down.
	if s.paced != nil && !s.paced.take(req.User, s.cfg.Now()) {
		s.record(j, c, silence("pace", nil), nil)
		return
	}
	s.decideAndReply(ctx, j, c, req)
}

// decideAndReply sets a hold on the user before it reads the View, and keeps it
// until the answer has had its effect.
//
// A refusal of a proven key may be based on old data, unless the user is revoked.
// So before such a refusal a barrier makes the View current, and the Service
// decides again. The wait for the barrier runs outside the workers, so that many
// strangers cannot delay members.
func (s *Service) decideAndReply(ctx context.Context, j job, c *call, req Request) {
	hold := s.view.Hold(req.User)
	v := s.look(req)
	if !v.out.doubtful() {
		s.reply(j, c, req, hold, v)
		return
	}
	select {
	case s.doubts <- struct{}{}:
	default:
		s.cfg.Metrics.shed.Inc()
		hold()
		return
	}
	go func() {
		defer func() { <-s.doubts }()
		bctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), j.received.Add(Deadline))
		defer cancel()
		if err := s.view.Barrier(bctx); err != nil {
			v.out = silence("no_barrier", err)
		} else {
			v = s.look(req)
		}
		s.reply(j, c, req, hold, v)
	}()
}

// verdict is a decision and the data on which it is based.
type verdict struct {
	access *access.Access
	until  time.Time // end of the lease
	out    outcome
}

// look decides with the View and its lease. It makes no requests.
func (s *Service) look(req Request) verdict {
	until, held := s.view.Lease()
	if !held {
		return verdict{until: until, out: silence("no_lease", nil)}
	}
	access, err := s.view.Access(req.User)
	return verdict{access, until, decide(access, err, s.cfg.Now())}
}

// reply sends the answer of a verdict, if it has one. It releases the hold when
// the answer can have no further effect.
func (s *Service) reply(j job, c *call, req Request, hold func(), v verdict) {
	kept := false
	defer func() {
		if !kept {
			hold()
		}
	}()
	access, out := v.access, v.out
	switch {
	case out.quiet:
		s.record(j, c, out, access)
		return
	case !out.allow && !out.waits:
		s.deny(j, c, out, access)
		return
	}
	now := s.cfg.Now()
	expires := now.Add(answerLife)
	if v.until.Before(expires) {
		expires = v.until // an answer must not outlive the lease on which it is based
	}
	mint := s.minter.admit
	if out.waits {
		mint = s.minter.wait
	}
	reply, err := mint(c, req, access, expires)
	if err != nil {
		s.record(j, c, silence("mint", err), access)
		return
	}
	// The process may have been paused since the lease was checked, so check it
	// again. If a pause comes after this line, the answer's own expiry makes it
	// void.
	if _, held := s.view.Lease(); !held {
		s.record(j, c, silence("lease_lost", nil), access)
		return
	}
	kept = true
	unsent := s.effects.begin(effectKey{c.serverID, c.clientID}, hold, expires.Sub(now)+effectMargin)
	err = j.respond(reply)
	if err == nil {
		s.record(j, c, out, access)
		return
	}
	unsent()
	if errors.Is(err, nats.ErrMaxPayload) { // a retry would fail too
		s.deny(j, c, outcome{reason: "too_large", alert: true, err: err}, access)
		return
	}
	s.record(j, c, silence("reply", err), access)
}

func (s *Service) deny(j job, c *call, out outcome, access *access.Access) {
	reply, err := s.minter.deny(c, s.cfg.Now().Add(answerLife))
	if err == nil {
		err = j.respond(reply)
	}
	if err != nil {
		out = silence("reply", err)
	}
	s.record(j, c, out, access)
}

// record logs and counts a decision. The key in the log line is proven only if
// the result is allow or the reason is about a user. c is nil if no genuine
// server made the request.
func (s *Service) record(j job, c *call, out outcome, access *access.Access) {
	now := s.cfg.Now()
	took := now.Sub(j.received)
	s.cfg.Metrics.requests.WithLabelValues(out.result(), out.reason).Inc()
	s.cfg.Metrics.duration.Observe(took.Seconds())
	s.audit(c, out, now)
	args := []any{"result", out.result(), "reason", out.reason, "ms", float64(took.Microseconds()) / 1000}
	if c != nil {
		args = append(args, "key", shown(c.nkey), "server", c.serverName, "client", c.clientID, "host", c.host)
	}
	if access != nil {
		args = append(args, "handle", access.User.Handle, "rooms", len(access.Rooms))
	}
	if out.err != nil {
		args = append(args, "err", out.err)
	}
	if out.alert {
		s.cfg.Log.Error("connect", args...)
		return
	}
	s.cfg.Log.Info("connect", args...)
}

// shown limits the length of a stranger's text in the log.
func shown(s string) string { return s[:min(len(s), 56)] }

// Expect returns a channel that is closed when a request with this proven key
// arrives. At the start the service uses it to check that the servers ask it.
// forget ends the wait.
func (s *Service) Expect(k bus.UserKey) (seen <-chan struct{}, forget func()) {
	ch := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.probes[k] = ch
	return ch, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.probes, k)
	}
}

func (s *Service) sawProbe(k bus.UserKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ch, ok := s.probes[k]; ok {
		close(ch)
		delete(s.probes, k)
	}
}
