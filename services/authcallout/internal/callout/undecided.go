package callout

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// This file closes the logins that get no answer for a temporary reason.
//
// A closed socket is the one signal after which every NATS library tries again. Most of them stop permanently after two
// rejections, and silence leads to rejections too: the server rejects a login that has waited for 25 s, and its first
// PING, 2 s after the CONNECT, confuses some libraries.
//
// A kick would also close a connection that another instance has just admitted. So if there is any doubt, the login
// stays open and unanswered.

const (
	// closeDelay is the time from the receipt of a request until its login is closed. By then every instance has passed its
	// Deadline, and the server has not yet sent its first PING. The wait also slows down a client that is over its rate.
	closeDelay = Deadline + 100*time.Millisecond
	// maxWaitingLogins limits the memory for logins that wait to be closed.
	maxWaitingLogins = 16 << 10
	// maxCloseRequests limits the simultaneous requests to servers. A server handles them in one queue with the kicks
	// of a revocation, which no flood of logins may delay.
	maxCloseRequests = 16
	// loginMemoryTTL is how long an unanswered login is remembered, for a server that asks about it again.
	loginMemoryTTL = time.Minute
	// closeLogInterval is the shortest time between two log lines about closed logins with the same reason.
	closeLogInterval = 10 * time.Second
)

// loginState is what is known about a login on its server.
type loginState int

const (
	loginNotQueried  loginState = iota
	loginNotAdmitted            // it still waits, or its connection is gone
	loginAdmitted
	loginUnknown // the server has not responded
)

// undecidedLogin is what an instance knows about a login that it has not answered, once closeDelay is over.
type undecidedLogin struct {
	age              time.Duration // since this instance received the request
	state            loginState
	isClaimedByOther bool // another instance has claimed the request, and has not withdrawn its claim
	observeOnly      bool // this instance had no lease, and so has not tried to decide
	isOtherDeciding  bool // another instance has claimed some request since this one arrived
	isRepeated       bool // the server has asked about this connection before, which it does in a reload
}

// closeStep is what to do next about an undecidedLogin.
type closeStep int

const (
	staySilent closeStep = iota
	queryServer
	closeLogin
	giveUp // stay silent, although nobody else will answer
	rejectLogin
)

// decideClose returns what to do about a login that this auth service instance has left unanswered. Closing the
// connection makes the client retry, but must not hit one that another instance has admitted or may still admit.
// decideClose is a pure function.
//
// staySilent leaves the login to another instance. giveUp does nothing either, but means that nobody will answer.
func decideClose(login undecidedLogin) closeStep {
	isStale := login.age > maxRequestAge // this process was paused or is overloaded, and may have forgotten a claim
	cannotClose := isStale || login.state == loginUnknown

	switch {
	case login.isClaimedByOther: // another instance has announced that it is handling this request
		return staySilent
	case login.observeOnly && login.isOtherDeciding:
		// This instance can't decide logins, and another one has been taking other requests, but not this one. So that
		// instance is overloaded: it has dropped this request, or may still answer it.
		return staySilent
	case login.state == loginAdmitted:
		return staySilent
	case cannotClose && login.isRepeated:
		// A repeated request comes from a server that is reloading. Until it has an answer, it accepts no connections
		// and ignores requests to close one. Without an answer it would reject the login itself, 25 s later.
		return rejectLogin
	case cannotClose:
		return giveUp
	case login.state == loginNotQueried: // ask first: claims and connect events can be late or lost
		return queryServer
	}
	return closeLogin
}

// loginServers makes the requests to the server on which a login waits.
type loginServers interface {
	queryLogin(ctx context.Context, c *authRequest) loginState
	kickLogin(ctx context.Context, c *authRequest) sys.Outcome
}

// loginCloser holds the state for closing logins.
type loginCloser struct {
	servers   loginServers // nil: no login is closed
	waiting   atomic.Int64
	slots     chan struct{}          // semaphore for requests to servers
	scheduled recentSet[responseKey] // logins for which a close was scheduled
	finished  recentSet[responseKey] // logins that are closed or given up

	mu       sync.Mutex
	loggedAt map[string]time.Time // by reason
}

func newLoginCloser() *loginCloser {
	return &loginCloser{
		slots: make(chan struct{}, maxCloseRequests), loggedAt: map[string]time.Time{},
		scheduled: recentSet[responseKey]{ttl: loginMemoryTTL}, finished: recentSet[responseKey]{ttl: loginMemoryTTL},
	}
}

// scheduleClose arranges for an unanswered login's connection to be closed closeDelay after its request arrived, if
// decideClose agrees then. reason is a label for log and metrics. It does nothing if too many logins are waiting
// already.
func (s *Service) scheduleClose(job authJob, authReq *authRequest, reason string) {
	if s.closer.servers == nil { // there is no connection through which to close logins
		return
	}
	if s.closer.waiting.Add(1) > maxWaitingLogins {
		s.closer.waiting.Add(-1)
		return
	}

	// A server asks about the same connection again when it reloads.
	job.isRepeated = s.closer.scheduled.has(authReq.key())
	s.closer.scheduled.add(authReq.key(), s.cfg.Now())
	s.dispatch.afterFunc(job.received.Add(closeDelay).Sub(s.cfg.Now()), func() {
		defer s.closer.waiting.Add(-1)
		s.closeIfUndecided(job, authReq, reason)
	})
}

// closeIfUndecided closes the connection of an unanswered login, so that its client retries. It does nothing if another
// instance has admitted the login or may still answer it.
func (s *Service) closeIfUndecided(job authJob, authReq *authRequest, reason string) {
	// Decide from local knowledge first, and ask the server only if that isn't enough.
	step := decideClose(s.describeUndecided(job, authReq, loginNotQueried))
	if step == queryServer {
		step = s.closeOnServer(job, authReq, reason)
	}
	if step == staySilent {
		return
	}

	// Remember the login in case the server asks again. Unless the decision was to give up, also send a rejection,
	// because even a closed connection doesn't stop the server from waiting for an answer.
	s.closer.finished.add(authReq.key(), s.cfg.Now())
	if step != giveUp {
		s.unblockServer(job, authReq)
	}
}

// closeOnServer asks the server whether it has admitted an unanswered login, and closes the connection if decideClose
// then agrees. It returns the final decision, which is closeLogin only if the connection is gone.
func (s *Service) closeOnServer(job authJob, authReq *authRequest, reason string) closeStep {
	// Limit how many logins are being closed at once.
	s.closer.slots <- struct{}{}
	defer func() { <-s.closer.slots }()
	ctx, cancel := context.WithTimeout(context.Background(), 2*kickTimeout) //nolint:forbidigo // a timer has no caller
	defer cancel()

	// The caller has already decided to query the server, but the wait for the slot may have been long. So check again
	// whether another instance has taken over, then query the server and decide with its answer.
	step := decideClose(s.describeUndecided(job, authReq, loginNotQueried))
	if step == queryServer {
		step = decideClose(s.describeUndecided(job, authReq, s.closer.servers.queryLogin(ctx, authReq)))
	}
	if step != closeLogin {
		return step
	}

	// If the server doesn't confirm that the connection is gone, decide once more with the login's state unknown. The
	// result is then staySilent, giveUp or rejectLogin.
	result := s.closer.servers.kickLogin(ctx, authReq)
	if !result.IsConfirmed() {
		return decideClose(s.describeUndecided(job, authReq, loginUnknown))
	}
	if result == sys.Closed { // otherwise another instance closed it first
		s.recordClosed(authReq, reason)
	}
	return closeLogin
}

func (r *authRequest) key() responseKey { return responseKey{r.serverID, r.clientID} }

// describeUndecided collects what this auth service instance knows about a login that it hasn't answered, for
// decideClose. state is what the server says about the login, or loginNotQueried.
func (s *Service) describeUndecided(job authJob, authReq *authRequest, state loginState) undecidedLogin {
	if s.dispatch.admittedConns.has(authReq.key()) {
		state = loginAdmitted
	}
	return undecidedLogin{
		age:              s.cfg.Now().Sub(job.received),
		state:            state,
		isClaimedByOther: s.dispatch.hasOpenClaim(job.msg.Reply), // another instance says that it is handling this request
		isOtherDeciding:  s.dispatch.hasClaimSince(job.received), // another instance has taken any request since this one arrived
		observeOnly:      job.observeOnly,                        // this instance wasn't allowed to decide logins
		isRepeated:       job.isRepeated,
	}
}

// unblockServer sends a rejection, which after a kick reaches only the server. The kick alone does not stop the server
// from waiting for an answer. That matters in a reload: the server asks again about each login that was waiting, one
// after the other, and accepts no connection meanwhile (nats-server reload.go, reloadAuthorization).
func (s *Service) unblockServer(job authJob, authReq *authRequest) {
	if rejection, err := s.minter.deny(authReq, s.cfg.Now().Add(responseTTL)); err == nil {
		_ = job.respond(rejection) // without it the server waits until its timeout
	}
}

// recordClosed counts a closed login. It logs only some, because each client tries again every few seconds.
func (s *Service) recordClosed(authReq *authRequest, reason string) {
	s.cfg.Metrics.closedLogins.WithLabelValues(reason).Inc()
	if s.closer.isLogDue(reason, s.cfg.Now()) {
		s.cfg.Log.Warn("logins are closed, so that their clients try again",
			"reason", reason, "server", authReq.serverName, "host", authReq.host)
	}
}

// isLogDue reports whether a log line with this reason may be written now, at most once per closeLogInterval. If so, it
// counts the line as written.
func (lc *loginCloser) isLogDue(reason string, now time.Time) bool {
	lc.mu.Lock()
	defer lc.mu.Unlock()

	if now.Sub(lc.loggedAt[reason]).Abs() < closeLogInterval {
		return false
	}
	lc.loggedAt[reason] = now
	return true
}
