// Package callout implements the NATS auth callout, which decides who may connect and with which permissions.
//
// Decisions use a View, an in-memory copy of the access records. A View is only valid while the service has a lease,
// which is a recent confirmation from a quorum that the copy is current. See package lease for details, and
// [access.Session] for a connection's permissions.
//
// For each new connection, nats-server sends the client's details in a request that it signs and encrypts to the
// service's curve key. A [Service] answers within 1.5 seconds, in five steps:
//
//	open    check that a genuine, current nats-server made the request (decode.go)
//	verify  check that the client has the user's private key, or a login token (login.go)
//	lookup  read the user's access from a View with a lease
//	decide  a pure function of that access (decide.go)
//	mint    write the decision into a signed JWT (mint.go)
//
// A rejected client gets the same error immediately, whatever the reason. The reason only appears in the log, metrics
// and audit log. Most clients stop reconnecting after two rejections, so for a temporary problem such as a missing
// lease, the Service doesn't answer and closes the connection shortly afterwards (undecided.go). If an instance has no
// lease or hangs, the other instances answer for its node (dispatch.go). Under overload, the newest requests are
// handled first and the remaining connections are closed (queue.go).
//
// A login must not race with a revocation. Before reading the View, the Service therefore marks the user as having a
// login in progress, which is called a hold. It keeps the hold until its answer to nats-server can have no further
// effect. A change to that user's access waits for the hold to end. So once a revocation returns, no JWT issued earlier
// can open a lasting connection.
//
// An [Enforcer] closes connections that have lost access (enforce.go). It tracks all connections (connections.go) and
// regularly checks its table against the servers' lists (sweep.go). It also renews sessions before they expire
// (renew.go), except for machine users in application accounts (open_ended.go).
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
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/workload"
	"unibus.internal/internal/health/probe"
	"unibus.internal/services/authcallout/internal/connlimit"
)

const (
	// Subject is the subject on which servers send authorization requests (nats-server auth_callout.go).
	Subject = "$SYS.REQ.USER.AUTH"
	// Queue is the prefix of an auth service instance's queue group name; the node name is appended to it. Each
	// instance thus has its own group and receives every request, on one of its connections.
	Queue = "unibus-authcallout"
	// Deadline is the longest time from receipt to reply. Some clients wait only 2 s for a connection.
	Deadline = 1500 * time.Millisecond
	// responseTTL is how long a server accepts an authorization response, unless responseExpiry gives it longer.
	responseTTL = 2 * time.Second
	// expiryMargin is the time added to a response's expiry to allow for rounding to seconds and for clock skew. Once both have
	// passed, no server accepts the authorization response.
	expiryMargin = 3 * time.Second
	// maxRequestAge is the age at which a request is ignored, because most clients have stopped waiting. It is measured
	// with the server's clock, in whole seconds. After a pause a process finds many such requests in its queue.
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

	MachineSessions bool // TTL also limits machine users in application accounts, so no session is open-ended

	Reports   *connreport.Reporter // nil: nobody is told of rejections and closed connections
	ProbeKeys []string             // nkeys whose proofs mark a login as a probe: see package probe

	HandoverKey string // the nkey with which this process itself moves the metadata leader: see handover.go

	BackupKeys BackupKeys
	Places     *connlimit.Limiter // enforces the connection limits of application accounts; nil: only nats-server does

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
	cfg             Config
	view            accessView
	decoder         *requestDecoder
	minter          *minter
	jobs            *requestQueue
	barrierSlots    chan struct{}  // semaphore for requests that wait for a barrier
	connLimitChecks sync.WaitGroup // requests that wait for the servers in replyWithinLimits
	inflight        *inflightResponses
	rateLimiter     *connectLimiter // nil: no limit

	dispatch          dispatcher
	closer            *loginCloser
	keyRequests       keyRequests
	lastRestoreNotice atomic.Pointer[time.Time]

	mu           sync.Mutex
	subs         []*nats.Subscription
	joined       bool
	expectedKeys map[bus.UserKey]chan struct{} // see Expect
}

// authJob is an authorization request on its way through the queue.
type authJob struct {
	msg       *nats.Msg
	respond   func([]byte) error
	received  time.Time
	isStandby bool // another instance had priority for this request

	isClaimed   bool // this instance has published a claim
	observeOnly bool // this instance may not decide, and closes the login if no other one does
	isRepeated  bool // an earlier request about the same connection got no answer either
}

// New creates a Service. Call Run to start it.
func New(cfg Config) (*Service, error) {
	minter, err := newMinter(cfg.Keys, cfg.TTL, cfg.Now)
	if err != nil {
		return nil, err
	}
	minter.limitMachineSessions = cfg.MachineSessions

	var limiter *connectLimiter
	if cfg.RateLimit != (RateLimit{}) {
		limiter = newConnectLimiter(cfg.RateLimit)
	}

	return &Service{
		rateLimiter: limiter, cfg: cfg, view: cfg.View, decoder: newRequestDecoder(cfg.Keys, cfg.Now), minter: minter,
		jobs: newRequestQueue(), barrierSlots: make(chan struct{}, maxBarrierWaits),
		inflight: newInflightResponses(), expectedKeys: map[bus.UserKey]chan struct{}{}, closer: newLoginCloser(),
		dispatch: dispatcher{
			leaseHolders: cfg.View.Holders, publish: func(string, []byte) error { return nil },
			afterFunc: func(d time.Duration, f func()) { time.AfterFunc(d, f) },
		},
	}, nil
}

// Listen subscribes to authorization requests on conns, which must be connections to account AUTH. Until Join is
// called, the Service neither approves nor rejects logins. It only closes the connection of a client that no other
// instance answers, so that the client retries.
func (s *Service) Listen(conns ...*nats.Conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, nc := range conns {
		if err := s.subscribe(nc); err != nil {
			return bus.E(bus.Unavailable, "cannot subscribe to authorization requests: %w", err)
		}
	}
	return nil
}

// subscribe subscribes to the authorization requests on nc. The caller holds mu.
func (s *Service) subscribe(nc *nats.Conn) error {
	queue := Queue + "-" + s.cfg.Node // a queue group per node, so every node gets each request
	sub, err := nc.QueueSubscribe(Subject, queue, s.handleRequest)
	if err != nil {
		return err
	}
	s.subs = append(s.subs, sub)
	return sub.SetPendingLimits(maxQueuedRequests, 64<<20)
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

// enqueue queues an authorization request for the workers. A request that a full queue drops stays unanswered, which is
// safe: its client waits for its own timeout, and tries again.
func (s *Service) enqueue(job authJob) {
	dropped, isFull := s.jobs.push(job)
	if isFull && !dropped.observeOnly {
		s.cfg.Metrics.shed.Inc()
	}
	s.cfg.Metrics.queueDepth.Set(float64(s.jobs.depth()))
}

// Run handles authorization requests until ctx is canceled, with one worker per CPU. It then finishes the queued
// requests and waits until every response has been used by a server or has expired. Only after that may the caller
// release the lease on the cached access records, because those responses rely on it.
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

	// Wait for the requests that continue outside the workers. Taking every slot of the semaphore means that none is
	// still waiting for a barrier.
	for range cap(s.barrierSlots) {
		s.barrierSlots <- struct{}{}
	}
	s.connLimitChecks.Wait()
	s.inflight.waitIdle(lease.MaxLease + expiryMargin)
}

// leaveAndDrain drains the subscriptions for authorization requests, and waits up to Deadline until every request
// already sent to this instance is queued. It then calls Leave, so that this instance stops claiming requests.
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

// runWorker handles queued authorization requests. s.jobs.ready has one token for each. Once stop is closed, it handles
// those that remain and returns.
func (s *Service) runWorker(ctx context.Context, stop <-chan struct{}) {
	for {
		select {
		case <-s.jobs.ready:
			s.handleJob(ctx, s.jobs.pop(s.cfg.Now()))
		case <-stop:
			for {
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

// handleJob handles one queued authorization request. It checks that the request is still wanted and comes from a
// genuine server, and then passes it to handleLogin.
//
// Every auth service instance receives the same request, and the one that handles it announces that with a claim. The
// instance on the requesting server's node is the primary. The others are standbys, which take over if no claim
// arrives.
func (s *Service) handleJob(ctx context.Context, job authJob) {
	s.cfg.Metrics.queueDepth.Set(float64(s.jobs.depth()))
	now := s.cfg.Now()
	s.dispatch.markProgress(now)

	if job.observeOnly { // this instance may not decide logins at present
		s.observeJob(job, now)
		return
	}

	// The primary's claim may have arrived while the request was queued here. That is common under overload, when each
	// request would otherwise be handled three times. So leave the request to the primary, and withdraw this standby's
	// own claim, or the others would keep expecting its answer. Never yield to another standby, because both could then
	// skip the request.
	if job.isStandby && s.dispatch.claimedByPrimary.has(job.msg.Reply) {
		s.withdrawClaim(job)
		return
	}
	if now.Sub(job.received) > Deadline {
		s.shed(job)
		return
	}

	authReq, err := s.openRequest(job.msg)
	if err != nil {
		reason := "malformed"
		if errors.Is(err, errLateRequest) {
			reason = "late"
		}
		s.recordOutcome(job, nil, noResponseOutcome(reason, err), nil)
		return
	}

	// This login has already been closed or abandoned, but the server is asking about it again, and would hang without
	// an answer.
	if s.closer.finished.has(authReq.key()) {
		s.unblockServer(job, authReq)
		return
	}
	if job.isStandby {
		// Skip a connection that is already admitted, because another instance's claim is late or lost.
		if s.dispatch.admittedConns.has(responseKey{authReq.serverID, authReq.clientID}) {
			return
		}
		s.cfg.Metrics.takeovers.Inc()
	}

	s.handleLogin(ctx, job, authReq, now)
}

// handleLogin authenticates the client in a genuine authorization request, applies the checks that don't depend on its
// permissions, and then has the login decided and answered.
func (s *Service) handleLogin(ctx context.Context, job authJob, authReq *authRequest, now time.Time) {
	authReq.clientName, authReq.isProbe = probe.Verify(authReq.clientName, s.cfg.ProbeKeys, now) // a probe is one of unibus's own test logins
	identity, rejection, ok := s.identify(authReq)
	switch {
	case !ok && rejection.noResponse:
		s.withholdResponse(job, authReq, rejection, nil)
		return
	case !ok:
		s.deny(job, authReq, rejection, nil)
		return
	}

	authReq.identity = identity
	authReq.loginDescription = identity.describeLogin()
	s.signalExpectedKey(identity.User) // the startup self-test waits to see its own login arrive

	// Close the login without an answer, so that the client retries, in two cases: after an outage its server still has
	// connections that weren't checked against current permissions (IsSwept), or the user is connecting too often.
	if s.cfg.IsSwept != nil && !s.cfg.IsSwept(authReq.serverName) {
		s.withholdResponse(job, authReq, closeOutcome("unswept", nil), nil)
		return
	}
	if s.rateLimiter != nil && !s.rateLimiter.allow(identity.rateLimitKey(), s.cfg.Now()) {
		s.withholdResponse(job, authReq, closeOutcome("pace", nil), nil)
		return
	}

	if s.isHandoverLogin(identity) {
		s.replyToHandover(job, authReq, identity)
		return
	}
	if identity.tokenID == "" && s.cfg.BackupKeys.has(authReq.nkey) { // the keys that make backups have no user record
		s.replyToBackup(job, authReq, identity)
		return
	}
	s.decideAndReply(ctx, job, authReq, identity)
}

// shed gives up on an authorization request that has waited too long, and closes its client's connection. The server
// would otherwise keep the socket for 25 s, while the client opens others.
func (s *Service) shed(job authJob) {
	s.cfg.Metrics.shed.Inc()
	s.withdrawClaim(job) // tells the other instances that this one won't answer

	if s.cfg.Now().Sub(job.received) > maxRequestAge { // too old to close safely, because another instance may have admitted it meanwhile
		return
	}
	if authReq, err := s.openRequest(job.msg); err == nil {
		s.scheduleClose(job, authReq, "overloaded")
		s.reportRejection(authReq, closeOutcome("overloaded", nil))
	}
}

// observeJob handles an authorization request while this instance may not decide logins. It only arranges for the
// connection to be closed if no other instance answers. It counts and logs nothing, because normally another instance
// does answer.
func (s *Service) observeJob(job authJob, now time.Time) {
	if now.Sub(job.received) > Deadline || s.dispatch.claimed.has(job.msg.Reply) { // too old, or another instance has announced that it is handling the request
		return
	}

	switch authReq, err := s.openRequest(job.msg); {
	case err != nil: // an invalid or late request is ignored
	case s.closer.finished.has(authReq.key()): // the login is already closed, and the server is asking again
		s.unblockServer(job, authReq)
	default:
		s.scheduleClose(job, authReq, "no_lease")
	}
}

// decideAndReply decides whether a verified user may connect, and sends the response. Before reading the View (the
// cached access records) it sets a hold on the user, which delays the acknowledgement of changes to that user. The hold
// lasts until the server has used the response or the response has expired.
func (s *Service) decideAndReply(ctx context.Context, job authJob, authReq *authRequest, identity Request) {
	releaseHold := s.view.Hold(identity.User)
	verdict := s.evaluate(identity)
	if !verdict.outcome.mayBeStale() { // an approval, a denial that is final (such as a revocation), or no answer
		s.replyWithinLimits(ctx, job, authReq, identity, releaseHold, verdict)
		return
	}

	// The denial may be based on stale data, so bring the View up to date with a barrier (a write that it waits to read
	// back), and decide again. The barrier runs outside the workers, so that a flood of unknown keys cannot delay
	// registered users.
	select {
	case s.barrierSlots <- struct{}{}:
	default:
		// Too many requests are waiting already, so drop this one.
		s.cfg.Metrics.shed.Inc()
		releaseHold()
		return
	}

	go func() {
		defer func() { <-s.barrierSlots }()
		barrierCtx, cancel := context.WithDeadline(context.WithoutCancel(ctx), job.received.Add(Deadline))
		defer cancel()
		if err := s.view.Barrier(barrierCtx); err != nil {
			verdict.outcome = closeOutcome("no_barrier", err)
		} else {
			verdict = s.evaluate(identity)
		}

		if verdict.outcome.reason == reasonUnknown { // during a restore, for example, an unknown client should retry
			verdict.outcome = s.rejectOrCloseUnknown(authReq, verdict.outcome)
		}
		s.replyWithinLimits(ctx, job, authReq, identity, releaseHold, verdict)
	}()
}

// decision is the outcome of an authorization request, with the user's access and the lease expiry on which it is
// based.
type decision struct {
	access      *access.Access
	leaseExpiry time.Time // end of the lease
	outcome     outcome
}

// evaluate decides an authorization request from the View, the cache of access records, without I/O. If the View has no
// lease, its data may be stale. The outcome is then to close the connection without an answer, so that the client
// retries.
func (s *Service) evaluate(identity Request) decision {
	leaseExpiry, held := s.view.Lease()
	if !held {
		return decision{leaseExpiry: leaseExpiry, outcome: closeOutcome("no_lease", nil)}
	}

	userAccess, err := s.view.Access(identity.User)
	userAccess, out := decideLogin(identity, userAccess, err, s.cfg.Now())
	if out.allow && s.hasLostSigner(identity, userAccess.User) {
		out = closeOutcome(workload.UnknownKey, nil)
	}
	return decision{userAccess, leaseExpiry, out}
}

// reply sends the approval or rejection in verdict, unless its outcome is to send no response.
//
// The caller has set a hold, which keeps changes to the user from being acknowledged while this decision can still take
// effect. reply calls releaseHold on return, unless it sends an approval. In that case s.inflight takes over the hold,
// and releases it once no server can act on the approval.
func (s *Service) reply(job authJob, authReq *authRequest, identity Request, releaseHold func(), verdict decision) {
	isHoldHandedOver := false
	defer func() {
		if !isHoldHandedOver {
			releaseHold()
		}
	}()

	userAccess := verdict.access
	out := verdict.outcome
	switch {
	case out.noResponse:
		s.withholdResponse(job, authReq, out, userAccess)
		return
	case !out.allow && !out.suspended:
		s.deny(job, authReq, out, userAccess)
		return
	}

	now := s.cfg.Now()
	isAlreadyAdmitted := s.dispatch.admittedConns.has(authReq.key())
	expires := responseExpiry(now, verdict.leaseExpiry, isAlreadyAdmitted)
	response, err := s.mintApproval(authReq, identity, verdict, expires)
	if err != nil {
		s.recordOutcome(job, authReq, noResponseOutcome("mint", err), userAccess)
		return
	}

	// The decision is valid only under the lease on the cached access records. The process may have been paused since
	// the lease was checked, so check it again. If a pause comes after this line, the response's own expiry makes it
	// void.
	if _, held := s.view.Lease(); !held {
		s.withholdResponse(job, authReq, closeOutcome("lease_lost", nil), userAccess)
		return
	}

	// Keep the hold until the server reports the connection, or the response expires. The callback runs in the second
	// case.
	isHoldHandedOver = true
	cancelInflight := s.inflight.add(authReq.key(), releaseHold, expires.Sub(now)+expiryMargin, func() {
		if !isAlreadyAdmitted {
			s.reportUnusedResponse(authReq)
		}
	})

	err = job.respond(response)
	if err == nil {
		s.recordOutcome(job, authReq, out, userAccess)
		return
	}

	cancelInflight()                        // the approval wasn't sent, so this releases the hold
	if errors.Is(err, nats.ErrMaxPayload) { // a retry would fail too
		s.deny(job, authReq, outcome{reason: "too_large", logAsError: true, err: err}, userAccess)
		return
	}
	s.recordOutcome(job, authReq, noResponseOutcome("reply", err), userAccess)
}

// mintApproval builds the response that admits a client to an application account, or to the account with the rooms. A
// suspended user is admitted too, but only to an account in which they wait. On admission to an application account, it
// also updates authReq.loginDescription for the logs.
func (s *Service) mintApproval(authReq *authRequest, identity Request, verdict decision, expires time.Time) ([]byte, error) {
	granted, isApp := verdict.access.Account()
	isSuspended := verdict.outcome.suspended

	switch {
	case isApp && isSuspended:
		return s.minter.admitSuspendedFromApp(authReq, identity, verdict.access, expires)
	case isApp:
		identity.account = granted.Account // the client may have specified no account, and got its default account
		authReq.loginDescription = identity.describeLogin()
		return s.minter.admitToApp(authReq, identity, verdict.access, expires)
	case isSuspended:
		return s.minter.admitSuspended(authReq, identity, verdict.access, expires)
	}
	return s.minter.admit(authReq, identity, verdict.access, expires)
}

// responseExpiry returns the time until which a server may accept a login approval. That is never after leaseExpiry,
// when the cached access records may become outdated. isAlreadyAdmitted is true if the server has admitted this
// connection before.
func responseExpiry(now, leaseExpiry time.Time, isAlreadyAdmitted bool) time.Time {
	leaseLeft := leaseExpiry.Sub(now)
	shortTTL := min(responseTTL, leaseLeft) // a response must not outlive the lease on which it is based

	// Changes to a user, such as a revocation, wait until the approval is used or expires. A connect event normally
	// shows at once that it was used. No such event may come for a connection that is already admitted, so expire soon.
	if isAlreadyAdmitted {
		return now.Add(shortTTL)
	}

	// Otherwise let it last as long as is safe, because a slow server that sees an expired approval rejects the client
	// as if its credential were wrong. An approval that outlasts shortTTL ends maxClockSkew before the lease, to allow
	// for a server whose clock is behind. For example, with 9 s of lease left it lasts 7 s, and with 3 s left it lasts
	// 2 s.
	return now.Add(max(shortTTL, leaseLeft-maxClockSkew))
}

// withholdResponse records an outcome without a response, and arranges for the login to be closed if the outcome says so.
func (s *Service) withholdResponse(job authJob, authReq *authRequest, out outcome, userAccess *access.Access) {
	if out.closeConn {
		s.withdrawClaim(job)
		s.scheduleClose(job, authReq, out.reason)
	}
	s.recordOutcome(job, authReq, out, userAccess)
}

// deny sends the response that rejects a login, and records the outcome.
func (s *Service) deny(job authJob, authReq *authRequest, out outcome, userAccess *access.Access) {
	response, err := s.minter.deny(authReq, s.cfg.Now().Add(responseTTL))
	if err != nil {
		s.recordOutcome(job, authReq, noResponseOutcome("reply", err), userAccess)
		return
	}
	if err := job.respond(response); err != nil {
		out = noResponseOutcome("reply", err)
	}
	s.recordOutcome(job, authReq, out, userAccess)
}

// recordOutcome writes the outcome of an authorization request to the log, the metrics and the audit log. authReq is
// nil if the request did not come from a genuine server, and userAccess is nil if it wasn't looked up.
//
// Don't trust the logged key in general: it is what the client claimed. It has been verified only if the login was
// allowed, or was rejected because of the user's record.
func (s *Service) recordOutcome(job authJob, authReq *authRequest, out outcome, userAccess *access.Access) {
	now := s.cfg.Now()
	took := now.Sub(job.received)
	s.cfg.Metrics.duration.Observe(took.Seconds())

	// A probe is one of unibus's own test logins. It is meant to fail, so it is only counted.
	if authReq != nil && authReq.isProbe && !out.allow && !out.logAsError {
		s.cfg.Metrics.requests.WithLabelValues("probe", out.reason).Inc()
		return
	}

	s.cfg.Metrics.requests.WithLabelValues(out.result(), out.reason).Inc()
	s.auditDecision(authReq, out, now)
	s.reportRejection(authReq, out)

	logArgs := []any{"result", out.result(), "reason", out.reason, "ms", float64(took.Microseconds()) / 1000}
	if authReq != nil {
		logArgs = append(logArgs, "key", truncateForLog(authReq.nkey), "server", authReq.serverName,
			"client", authReq.clientID, "host", authReq.host)
	}
	if authReq != nil && authReq.loginDescription != "" {
		logArgs = append(logArgs, "login", strings.TrimPrefix(authReq.loginDescription, ", "))
	}
	if userAccess != nil {
		logArgs = append(logArgs, "handle", userAccess.User.Handle, "rooms", len(userAccess.Rooms))
	}
	if out.err != nil {
		logArgs = append(logArgs, "err", out.err)
	}

	if out.logAsError {
		s.cfg.Log.Error("connect", logArgs...)
		return
	}
	s.cfg.Log.Info("connect", logArgs...)
}

// truncateForLog truncates untrusted text for the log.
func truncateForLog(s string) string { return s[:min(len(s), 56)] }

// Expect returns a channel that is closed when an authorization request arrives with a valid signature by key k. The
// startup self-test uses it to verify that the server calls this service. Call forget to stop waiting.
func (s *Service) Expect(k bus.UserKey) (seen <-chan struct{}, forget func()) {
	ch := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expectedKeys[k] = ch
	return ch, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.expectedKeys, k)
	}
}

// signalExpectedKey wakes up a caller of Expect who is waiting for a request by key k.
func (s *Service) signalExpectedKey(k bus.UserKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ch, ok := s.expectedKeys[k]; ok {
		close(ch)
		delete(s.expectedKeys, k)
	}
}
