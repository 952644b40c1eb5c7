// Package callout implements the NATS auth callout, which decides who may connect and with which permissions.
//
// Decisions use a View, an in-memory copy of the access records. A View is only valid while the service has a lease, which
// is a recent confirmation from a quorum that the copy is current. See package lease for details, and [access.Session] for a
// connection's permissions.
//
// For each new connection, nats-server sends the client's details in a request that it signs and encrypts to the service's
// curve key. A [Service] answers within 1.5 seconds, in five steps:
//
//	open    check that a genuine, current nats-server made the request (decode.go)
//	verify  check that the client has the user's private key, or a login token (login.go)
//	lookup  read the user's access from a View with a lease
//	decide  a pure function of that access (decide.go)
//	mint    write the decision into a signed JWT (mint.go)
//
// A rejected client gets the same error immediately, whatever the reason. The reason only appears in the log, metrics and
// audit log. Most clients stop reconnecting after two rejections, so for a temporary problem such as a missing lease, the
// Service doesn't answer and closes the connection shortly afterwards (undecided.go). If an instance has no lease or hangs,
// the other instances answer for its node (dispatch.go). Under overload, the newest requests are handled first and the
// remaining connections are closed (queue.go).
//
// A login must not race with a revocation. Before reading the View, the Service therefore marks the user as having a
// login in progress, which is called a hold. It keeps the hold until its answer to nats-server can have no further
// effect. A change to that user's access waits for the hold to end. So once a revocation returns, no JWT issued earlier
// can open a lasting connection.
//
// An [Enforcer] closes connections that have lost access (enforce.go). It tracks all connections (connections.go) and
// regularly checks its table against the servers' lists (sweep.go). It also renews sessions before they expire (renew.go),
// except for machine users in application accounts (open_ended.go).
//
// The code uses these terms:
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
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/internal/connreport"
	"unibus.internal/internal/probe"
	"unibus.internal/services/authcallout/internal/connlimit"
)

const (
	// Subject is the subject on which servers send authorization requests (nats-server auth_callout.go).
	Subject = "$SYS.REQ.USER.AUTH"
	// Queue is the prefix of an auth service instance's queue group name; the node name is appended to it. Each
	// instance thus has its own group and receives every request, on one of its connections.
	Queue = "unibus-authcallout"
	// Deadline is the longest time from receipt to reply. Some clients wait only
	// 2 s for a connection.
	Deadline = 1500 * time.Millisecond
	// responseTTL is how long a server accepts an authorization response, unless responseExpiry gives it longer.
	responseTTL = 2 * time.Second
	// expiryMargin is the time added to a response's expiry to allow for rounding to seconds and for clock skew. Once both have
	// passed, no server accepts the authorization response.
	expiryMargin = 3 * time.Second
	// maxRequestAge is the age at which a request is ignored, because most clients have
	// stopped waiting. It is measured with the server's clock, in whole seconds.
	// After a pause a process finds many such requests in its queue.
	maxRequestAge = 4 * time.Second
	// maxBarrierWaits limits the requests that wait for a barrier.
	maxBarrierWaits = 1024
)

// Config configures a Service.
type Config struct {
	View      *lease.View
	Node      string        // name of this node and of its nats-server
	Keys      []Keys        // the current ones first; a second generation while keys are replaced
	TTL       time.Duration // longest session, unless it is open-ended
	Log       *slog.Logger
	Metrics   *Metrics
	Audit     Auditor // nil: no audit
	Now       func() time.Time
	RateLimit RateLimit // connect rate limit per user; zero: unlimited

	MachineSessions bool // TTL also limits machines in application accounts, so no session is open-ended

	Reports   *connreport.Reporter // nil: nobody is told of refusals and closings
	ProbeKeys []string             // nkeys whose proofs mark a login as a probe: see package probe

	BackupKeys BackupKeys
	Places     *connlimit.Limiter // nil: only nats-server limits the connections of application accounts

	// IsSwept reports whether the open connections on a node's nats-server have been checked against current
	// permissions. The Service does not respond to a server until they have. If IsSwept is nil, all servers are treated
	// as checked.
	IsSwept func(node string) bool
}

// accessView is the source of the user permissions on which the Service bases its decisions. It is implemented by
// lease.View; tests substitute a fake whose results change between two calls.
type accessView interface {
	Lease() (until time.Time, held bool)
	State() access.State
	Access(k bus.UserKey) (*access.Access, error)
	Barrier(ctx context.Context) error
	Hold(k bus.UserKey) func()
}

// Service answers authorization requests. It is safe for concurrent use.
type Service struct {
	cfg          Config
	view         accessView
	decoder      *requestDecoder
	minter       *minter
	jobs         *requestQueue
	barrierSlots chan struct{}  // semaphore for requests that wait for a barrier
	placeChecks  sync.WaitGroup // requests that wait for the servers in replyWithinLimits
	inflight     *inflightResponses
	limiter      *connectLimiter // nil: no limit

	dispatch          dispatcher
	closer            *loginCloser
	keyRequests       keyRequests
	lastRestoreNotice atomic.Pointer[time.Time]

	mu     sync.Mutex
	subs   []*nats.Subscription
	joined bool
	probes map[bus.UserKey]chan struct{}
}

type authJob struct {
	msg      *nats.Msg
	respond  func([]byte) error
	received time.Time
	standby  bool // another instance had priority for this request

	isClaimed      bool // this instance has published a claim
	isOnlyObserved bool // this instance may not decide, and closes the login if no other one does
	isRepeated     bool // an earlier request about the same connection got no answer either
}

// New creates a Service. Call Run to start it.
func New(cfg Config) (*Service, error) {
	m, err := newMinter(cfg.Keys, cfg.TTL, cfg.Now)
	if err != nil {
		return nil, err
	}
	m.limitsMachines = cfg.MachineSessions
	var limiter *connectLimiter
	if cfg.RateLimit != (RateLimit{}) {
		limiter = newConnectLimiter(cfg.RateLimit)
	}
	return &Service{
		limiter: limiter, cfg: cfg, view: cfg.View, decoder: newRequestDecoder(cfg.Keys, cfg.Now), minter: m,
		jobs: newRequestQueue(), barrierSlots: make(chan struct{}, maxBarrierWaits),
		inflight: newInflightResponses(), probes: map[bus.UserKey]chan struct{}{}, closer: newLoginCloser(),
		dispatch: dispatcher{
			holders: cfg.View.Holders, publish: func(string, []byte) error { return nil },
			afterFunc: func(d time.Duration, f func()) { time.AfterFunc(d, f) },
		},
	}, nil
}

// Listen subscribes to authorization requests on conns, which must be connections to account AUTH. Until Join, the Service only
// closes the logins that no instance decides.
func (s *Service) Listen(conns ...*nats.Conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, nc := range conns {
		sub, err := nc.QueueSubscribe(Subject, Queue+"-"+s.cfg.Node, s.handleRequest)
		if err == nil {
			s.subs = append(s.subs, sub)
			err = sub.SetPendingLimits(maxQueuedRequests, 64<<20)
		}
		if err != nil {
			return bus.E(bus.Unavailable, "cannot subscribe to authorization requests: %w", err)
		}
	}
	return nil
}

// Join makes the Service one of the instances that claim and decide requests, for as long as it has a lease. Join and Leave may be
// called at any time and repeatedly.
func (s *Service) Join() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.joined = true
}

// Leave undoes Join.
func (s *Service) Leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.joined = false
}

// Joined reports whether Join was called after the last Leave.
func (s *Service) Joined() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.joined
}

// enqueue queues an authorization request for the workers. A request that a full queue drops stays unanswered, which is safe: its
// client waits for its own timeout, and tries again.
func (s *Service) enqueue(j authJob) {
	if dropped, isFull := s.jobs.push(j); isFull && !dropped.isOnlyObserved {
		s.cfg.Metrics.shed.Inc()
	}
	s.cfg.Metrics.queueDepth.Set(float64(s.jobs.depth()))
}

// Run handles authorization requests until ctx ends, with one worker per CPU. It then finishes the queued requests and
// waits until every response has been used by a server or has expired. The caller may release the View's lease after
// Run returns.
func (s *Service) Run(ctx context.Context) {
	var workers sync.WaitGroup
	stop := make(chan struct{})
	for range max(2, runtime.GOMAXPROCS(0)) {
		workers.Go(func() { s.runWorker(ctx, stop) })
	}
	<-ctx.Done()
	s.leaveAndDrain()
	close(stop)
	workers.Wait()
	for range cap(s.barrierSlots) { // with all slots taken, no request waits any more
		s.barrierSlots <- struct{}{}
	}
	s.placeChecks.Wait()
	s.inflight.waitIdle(lease.MaxLease + expiryMargin)
}

// leaveAndDrain drains the subscriptions for authorization requests, and waits up to Deadline until every request
// already sent to this instance is queued.
func (s *Service) leaveAndDrain() {
	s.mu.Lock()
	subs := s.subs
	s.subs = nil
	s.mu.Unlock()
	defer s.Leave()
	for _, sub := range subs {
		if err := sub.Drain(); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			s.cfg.Log.Warn("leaving the queue group", "err", err)
		}
	}
	timeout := time.NewTimer(Deadline)
	defer timeout.Stop()
	for _, sub := range subs {
		closed := sub.StatusChanged(nats.SubscriptionClosed)
		for sub.IsValid() {
			select {
			case <-closed:
			case <-timeout.C:
				return
			}
		}
	}
}

func (s *Service) runWorker(ctx context.Context, stop <-chan struct{}) {
	for {
		select {
		case <-s.jobs.ready:
			s.handleJob(ctx, s.jobs.pop(s.cfg.Now()))
		case <-stop:
			for { // answer the queued requests
				select {
				case <-s.jobs.ready:
					s.handleJob(ctx, s.jobs.pop(s.cfg.Now()))
				default:
					return
				}
			}
		}
	}
}

// handleJob handles one request.
func (s *Service) handleJob(ctx context.Context, j authJob) {
	s.cfg.Metrics.queueDepth.Set(float64(s.jobs.depth()))
	now := s.cfg.Now()
	s.dispatch.markProgress(now)
	if j.isOnlyObserved {
		s.observeJob(j, now)
		return
	}
	// On an overloaded cluster claims arrive late, and each request would be handled three times, so check again. Only
	// a claim from the server's own node counts here, or two standbys could both skip the request.
	if j.standby && s.dispatch.claimedByOwner.has(j.msg.Reply) {
		s.withdrawClaim(j)
		return
	}
	if now.Sub(j.received) > Deadline {
		s.shed(j)
		return
	}
	c, err := s.decoder.open(j.msg)
	if err != nil {
		reason := "malformed"
		if errors.Is(err, errLateRequest) {
			reason = "late"
		}
		s.recordOutcome(j, nil, noResponseOutcome(reason, err), nil)
		return
	}
	if s.closer.ended.has(c.key()) {
		s.endServerWait(j, c)
		return
	}
	if j.standby {
		if s.dispatch.admittedConns.has(responseKey{c.serverID, c.clientID}) { // an older release has answered, or its claim is late
			return
		}
		s.cfg.Metrics.takeovers.Inc()
	}
	c.clientName, c.isProbe = probe.Verify(c.clientName, s.cfg.ProbeKeys, now)
	req, refusal, ok := s.identify(c)
	switch {
	case !ok && refusal.noResponse:
		s.withholdResponse(j, c, refusal, nil)
		return
	case !ok:
		s.deny(j, c, refusal, nil)
		return
	}
	c.request = req
	c.login = req.describeLogin()
	s.signalProbe(req.User)
	if s.cfg.IsSwept != nil && !s.cfg.IsSwept(c.serverName) {
		s.withholdResponse(j, c, closeOutcome("unswept", nil), nil)
		return
	}
	if s.limiter != nil && !s.limiter.allow(req.rateLimitKey(), s.cfg.Now()) {
		s.withholdResponse(j, c, closeOutcome("pace", nil), nil)
		return
	}
	if req.tokenID == "" && s.cfg.BackupKeys.has(c.nkey) {
		s.replyToBackup(j, c, req)
		return
	}
	s.decideAndReply(ctx, j, c, req)
}

// shed gives up a request that has waited too long, and closes its login. The server would otherwise keep the socket for 25 s,
// while its client opens others.
func (s *Service) shed(j authJob) {
	s.cfg.Metrics.shed.Inc()
	s.withdrawClaim(j)
	if s.cfg.Now().Sub(j.received) > maxRequestAge { // decideClose would leave it alone
		return
	}
	if c, err := s.decoder.open(j.msg); err == nil {
		s.scheduleClose(j, c, "overloaded")
		s.reportRefusal(c, closeOutcome("overloaded", nil))
	}
}

// observeJob handles a request that this instance may not decide. It counts and logs nothing, because normally another instance
// answers.
func (s *Service) observeJob(j authJob, now time.Time) {
	if now.Sub(j.received) > Deadline || s.dispatch.claimed.has(j.msg.Reply) {
		return
	}
	switch c, err := s.decoder.open(j.msg); {
	case err != nil:
	case s.closer.ended.has(c.key()):
		s.endServerWait(j, c)
	default:
		s.scheduleClose(j, c, "no_lease")
	}
}

// decideAndReply decides whether a verified user may connect, and sends the response. Before reading the View it sets a
// hold on the user, which delays the acknowledgement of changes to that user. The hold lasts until the server has used
// the response or the response has expired.
//
// A denial may be based on stale data, so before denying, the Service brings the View up to date with a barrier write
// and decides again. A revoked user is denied at once, because revocation is final. The barrier runs outside the
// workers, so that a flood of unknown keys cannot delay registered users.
func (s *Service) decideAndReply(ctx context.Context, j authJob, c *authRequest, req Request) {
	release := s.view.Hold(req.User)
	v := s.evaluate(req)
	if !v.outcome.mayBeStale() {
		s.replyWithinLimits(ctx, j, c, req, release, v)
		return
	}
	select {
	case s.barrierSlots <- struct{}{}:
	default:
		s.cfg.Metrics.shed.Inc()
		release()
		return
	}
	go func() {
		defer func() { <-s.barrierSlots }()
		bctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), j.received.Add(Deadline))
		defer cancel()
		if err := s.view.Barrier(bctx); err != nil {
			v.outcome = closeOutcome("no_barrier", err)
		} else {
			v = s.evaluate(req)
		}
		if v.outcome.reason == reasonUnknown {
			v.outcome = s.refuseOrCloseUnknown(c, v.outcome)
		}
		s.replyWithinLimits(ctx, j, c, req, release, v)
	}()
}

// decision is the outcome of an authorization request, with the user's access and the lease expiry on which it is
// based.
type decision struct {
	access      *access.Access
	leaseExpiry time.Time // end of the lease
	outcome     outcome
}

// evaluate decides an authorization request from the in-memory View, without I/O. If the View has no lease, its data
// may be stale, and the outcome is to close the login.
func (s *Service) evaluate(req Request) decision {
	until, held := s.view.Lease()
	if !held {
		return decision{leaseExpiry: until, outcome: closeOutcome("no_lease", nil)}
	}
	access, err := s.view.Access(req.User)
	access, out := decideLogin(req, access, err, s.cfg.Now())
	return decision{access, until, out}
}

// reply sends the authorization response for decision v, unless the outcome is to send none. It calls release, which
// lets changes to the user be acknowledged again, once no server can act on the response.
func (s *Service) reply(j authJob, c *authRequest, req Request, release func(), v decision) {
	kept := false
	defer func() {
		if !kept {
			release()
		}
	}()
	access := v.access
	out := v.outcome
	switch {
	case out.noResponse:
		s.withholdResponse(j, c, out, access)
		return
	case !out.allow && !out.suspended:
		s.deny(j, c, out, access)
		return
	}
	now := s.cfg.Now()
	isAdmitted := s.dispatch.admittedConns.has(c.key())
	expires := responseExpiry(now, v.leaseExpiry, isAdmitted)
	mint := s.minter.admit
	switch granted, isApp := access.Account(); {
	case isApp && out.suspended:
		mint = s.minter.admitSuspendedFromApp
	case isApp:
		mint = s.minter.admitToApp
		req.account = granted.Account // the client may have named no account, and got its default account
		c.login = req.describeLogin()
	case out.suspended:
		mint = s.minter.admitSuspended
	}
	reply, err := mint(c, req, access, expires)
	if err != nil {
		s.recordOutcome(j, c, noResponseOutcome("mint", err), access)
		return
	}
	// The process may have been paused since the lease was checked, so check it
	// again. If a pause comes after this line, the answer's own expiry makes it
	// void.
	if _, held := s.view.Lease(); !held {
		s.withholdResponse(j, c, closeOutcome("lease_lost", nil), access)
		return
	}
	kept = true
	unsent := s.inflight.add(c.key(), release, expires.Sub(now)+expiryMargin, func() {
		if !isAdmitted {
			s.reportUnusedResponse(c)
		}
	})
	err = j.respond(reply)
	if err == nil {
		s.recordOutcome(j, c, out, access)
		return
	}
	unsent()
	if errors.Is(err, nats.ErrMaxPayload) { // a retry would fail too
		s.deny(j, c, outcome{reason: "too_large", logAsError: true, err: err}, access)
		return
	}
	s.recordOutcome(j, c, noResponseOutcome("reply", err), access)
}

// responseExpiry returns until when a server may accept an admission. It refuses the client after that, as if the credential were
// wrong, so the response lasts as long as the lease allows on a server whose clock is behind. Its hold normally ends much sooner, with
// the connect event. For a connection that is already admitted none may come, so that response is short. It is a pure function.
func responseExpiry(now, leaseExpiry time.Time, isAdmitted bool) time.Time {
	leaseLeft := leaseExpiry.Sub(now)
	short := min(responseTTL, leaseLeft) // an answer must not outlive the lease on which it is based
	if isAdmitted {
		return now.Add(short)
	}
	return now.Add(max(short, leaseLeft-maxClockSkew))
}

// withholdResponse records an outcome without a response, and arranges for the login to be closed if the outcome says so.
func (s *Service) withholdResponse(j authJob, c *authRequest, out outcome, access *access.Access) {
	if out.closes {
		s.withdrawClaim(j)
		s.scheduleClose(j, c, out.reason)
	}
	s.recordOutcome(j, c, out, access)
}

func (s *Service) deny(j authJob, c *authRequest, out outcome, access *access.Access) {
	reply, err := s.minter.deny(c, s.cfg.Now().Add(responseTTL))
	if err == nil {
		err = j.respond(reply)
	}
	if err != nil {
		out = noResponseOutcome("reply", err)
	}
	s.recordOutcome(j, c, out, access)
}

// recordOutcome writes the outcome of an authorization request to the log, the metrics and the audit log. The logged
// key is only what the client claimed, unless the result is allow or the reason concerns the user's record. c is nil if
// the request did not come from a genuine server.
func (s *Service) recordOutcome(j authJob, c *authRequest, out outcome, access *access.Access) {
	now := s.cfg.Now()
	took := now.Sub(j.received)
	s.cfg.Metrics.duration.Observe(took.Seconds())
	if c != nil && c.isProbe && !out.allow && !out.logAsError { // a probe is meant to fail
		s.cfg.Metrics.requests.WithLabelValues("probe", out.reason).Inc()
		return
	}
	s.cfg.Metrics.requests.WithLabelValues(out.result(), out.reason).Inc()
	s.auditDecision(c, out, now)
	s.reportRefusal(c, out)
	args := []any{"result", out.result(), "reason", out.reason, "ms", float64(took.Microseconds()) / 1000}
	if c != nil {
		args = append(args, "key", truncateForLog(c.nkey), "server", c.serverName, "client", c.clientID, "host", c.host)
	}
	if c != nil && c.login != "" {
		args = append(args, "login", strings.TrimPrefix(c.login, ", "))
	}
	if access != nil {
		args = append(args, "handle", access.User.Handle, "rooms", len(access.Rooms))
	}
	if out.err != nil {
		args = append(args, "err", out.err)
	}
	if out.logAsError {
		s.cfg.Log.Error("connect", args...)
		return
	}
	s.cfg.Log.Info("connect", args...)
}

// truncateForLog truncates untrusted text for the log.
func truncateForLog(s string) string { return s[:min(len(s), 56)] }

// Expect returns a channel that is closed when an authorization request arrives with a valid signature by key k. The
// startup self-test uses it to verify that the server calls this service. Call forget to stop waiting.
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

func (s *Service) signalProbe(k bus.UserKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ch, ok := s.probes[k]; ok {
		close(ch)
		delete(s.probes, k)
	}
}
