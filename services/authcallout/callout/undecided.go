package callout

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus/sys"
)

// This file closes the logins that get no answer for a reason that will pass.
//
// A closed socket is the one signal after which every NATS library tries again. Most of them stop for good after two refusals,
// and silence leads to refusals too: the server refuses a login that has waited for 25 s, and its first PING, 2 s after the
// CONNECT, confuses some libraries.
//
// A kick would also close a connection that another instance has just admitted. So in doubt the login stays open and unanswered.

const (
	// closeDelay is the time from the receipt of a request until its login is closed. By then every instance has passed its
	// Deadline, and the server has not yet sent its first PING. The wait also slows down a client that is over its rate.
	closeDelay = Deadline + 100*time.Millisecond
	// maxWaitingLogins limits the memory for logins that wait to be closed.
	maxWaitingLogins = 16 << 10
	// maxCloseRequests limits the simultaneous requests to servers. A server handles them in one queue with the kicks of a revoke,
	// which no flood of logins may delay.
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
	isOnlyObserved   bool // this instance had no lease, and so has not tried to decide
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
	refuseLogin
)

// decideClose decides whether a login is closed. It is a pure function.
func decideClose(l undecidedLogin) closeStep {
	isStale := l.age > maxRequestAge // this process was paused or is overloaded, and may have forgotten a claim
	cannotClose := isStale || l.state == loginUnknown
	switch {
	case l.isClaimedByOther:
		return staySilent
	case l.isOnlyObserved && l.isOtherDeciding: // that instance is overloaded: it has shed the request, or may still answer
		return staySilent
	case l.state == loginAdmitted:
		return staySilent
	case cannotClose && l.isRepeated:
		// A server that was asked to reload handles no kick, and accepts no connection, until it has an answer to this request.
		// Without one it would refuse the login itself, 25 s later.
		return refuseLogin
	case cannotClose:
		return giveUp
	case l.state == loginNotQueried: // claims and events can be late or lost, and the first releases send no claims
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
	servers loginServers // nil: no login is closed
	waiting atomic.Int64
	slots   chan struct{}          // semaphore for requests to servers
	seen    recentSet[responseKey] // logins for which a close was scheduled
	ended   recentSet[responseKey] // logins that are closed or given up

	mu       sync.Mutex
	loggedAt map[string]time.Time // by reason
}

func newLoginCloser() *loginCloser {
	return &loginCloser{
		slots: make(chan struct{}, maxCloseRequests), loggedAt: map[string]time.Time{},
		seen: recentSet[responseKey]{ttl: loginMemoryTTL}, ended: recentSet[responseKey]{ttl: loginMemoryTTL},
	}
}

// scheduleClose closes the login of request c after closeDelay, if decideClose agrees then. reason is a label for log and metrics.
func (s *Service) scheduleClose(j authJob, c *authRequest, reason string) {
	if s.closer.servers == nil {
		return
	}
	if s.closer.waiting.Add(1) > maxWaitingLogins {
		s.closer.waiting.Add(-1)
		return
	}
	j.isRepeated = s.closer.seen.has(c.key())
	s.closer.seen.add(c.key(), s.cfg.Now())
	s.dispatch.afterFunc(j.received.Add(closeDelay).Sub(s.cfg.Now()), func() {
		defer s.closer.waiting.Add(-1)
		s.closeIfUndecided(j, c, reason)
	})
}

func (s *Service) closeIfUndecided(j authJob, c *authRequest, reason string) {
	step := decideClose(s.describeUndecided(j, c, loginNotQueried))
	if step == queryServer {
		step = s.closeOnServer(j, c, reason)
	}
	if step == staySilent {
		return
	}
	s.closer.ended.add(c.key(), s.cfg.Now())
	if step != giveUp {
		s.endServerWait(j, c)
	}
}

// closeOnServer queries the server, and closes the login if decideClose agrees. It returns closeLogin only if the connection is gone.
func (s *Service) closeOnServer(j authJob, c *authRequest, reason string) closeStep {
	s.closer.slots <- struct{}{}
	defer func() { <-s.closer.slots }()
	ctx, cancel := context.WithTimeout(context.Background(), 2*kickTimeout) //nolint:forbidigo // a timer has no caller
	defer cancel()
	step := decideClose(s.describeUndecided(j, c, loginNotQueried)) // the wait for the slot may have been long
	if step == queryServer {
		step = decideClose(s.describeUndecided(j, c, s.closer.servers.queryLogin(ctx, c)))
	}
	if step != closeLogin {
		return step
	}
	result := s.closer.servers.kickLogin(ctx, c)
	if !result.IsConfirmed() {
		return decideClose(s.describeUndecided(j, c, loginUnknown))
	}
	if result == sys.Closed { // otherwise another instance was first
		s.recordClosed(c, reason)
	}
	return closeLogin
}

func (r *authRequest) key() responseKey { return responseKey{r.serverID, r.clientID} }

// describeUndecided collects what decideClose needs. state is the server's response, if it was queried.
func (s *Service) describeUndecided(j authJob, c *authRequest, state loginState) undecidedLogin {
	if s.dispatch.admittedConns.has(c.key()) {
		state = loginAdmitted
	}
	return undecidedLogin{
		age: s.cfg.Now().Sub(j.received), state: state, isClaimedByOther: s.dispatch.hasOpenClaim(j.msg.Reply),
		isOnlyObserved: j.observeOnly, isOtherDeciding: s.dispatch.hasClaimSince(j.received), isRepeated: j.isRepeated,
	}
}

// endServerWait sends a refusal, which after a kick reaches only the server. The kick alone does not end the server's wait for an
// answer. That matters in a reload: the server asks again about each login that was waiting, one after the other, and accepts no
// connection meanwhile (nats-server reload.go, reloadAuthorization).
func (s *Service) endServerWait(j authJob, c *authRequest) {
	if refusal, err := s.minter.deny(c, s.cfg.Now().Add(responseTTL)); err == nil {
		_ = j.respond(refusal) // without it the server waits until its timeout
	}
}

// recordClosed counts a closed login. It logs only some, because each client tries again every few seconds.
func (s *Service) recordClosed(c *authRequest, reason string) {
	s.cfg.Metrics.closedLogins.WithLabelValues(reason).Inc()
	if s.closer.isLogDue(reason, s.cfg.Now()) {
		s.cfg.Log.Warn("logins are closed, so that their clients try again", "reason", reason, "server", c.serverName, "host", c.host)
	}
}

func (lc *loginCloser) isLogDue(reason string, now time.Time) bool {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	if now.Sub(lc.loggedAt[reason]).Abs() < closeLogInterval {
		return false
	}
	lc.loggedAt[reason] = now
	return true
}
