package callout

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
)

func TestDecideClose(t *testing.T) {
	for name, c := range map[string]struct {
		login undecidedLogin
		want  closeStep
	}{
		"nobody has claimed it":             {undecidedLogin{state: loginNotQueried}, queryServer},
		"it still waits":                    {undecidedLogin{state: loginNotAdmitted}, closeLogin},
		"no instance has a lease":           {undecidedLogin{state: loginNotAdmitted, observeOnly: true}, closeLogin},
		"ours, while others decide theirs":  {undecidedLogin{state: loginNotAdmitted, isOtherDeciding: true}, closeLogin},
		"late, but not stale":               {undecidedLogin{state: loginNotAdmitted, age: 4 * time.Second}, closeLogin},
		"stale":                             {undecidedLogin{state: loginNotAdmitted, age: 4*time.Second + 1}, giveUp},
		"admitted":                          {undecidedLogin{state: loginAdmitted}, staySilent},
		"the server does not respond":       {undecidedLogin{state: loginUnknown}, giveUp},
		"in a reload by a signal":           {undecidedLogin{state: loginNotAdmitted, isRepeated: true}, closeLogin},
		"in a reload on a request":          {undecidedLogin{state: loginUnknown, isRepeated: true}, rejectLogin},
		"in a reload, and claimed":          {undecidedLogin{state: loginUnknown, isRepeated: true, isClaimedByOther: true}, staySilent},
		"in a reload, admitted and stale":   {undecidedLogin{state: loginAdmitted, isRepeated: true, age: time.Minute}, staySilent},
		"claimed":                           {undecidedLogin{state: loginNotQueried, isClaimedByOther: true}, staySilent},
		"claimed during the query":          {undecidedLogin{state: loginNotAdmitted, isClaimedByOther: true}, staySilent},
		"shed by an instance that has work": {undecidedLogin{state: loginNotAdmitted, observeOnly: true, isOtherDeciding: true}, staySilent},
	} {
		if got := decideClose(c.login); got != c.want {
			t.Errorf("%s: step %d, want %d", name, got, c.want)
		}
	}
}

func TestParseLoginState(t *testing.T) {
	for response, want := range map[string]loginState{
		`{"data":{"server_id":"NA","connections":[{"cid":7,"authorized_user":"UX"}]}}`: loginNotAdmitted,
		`{"data":{"server_id":"NA","connections":[]}}`:                                 loginNotAdmitted,
		`{"data":{"server_id":"NA","connections":[{"cid":7,"account":"APP_shop"}]}}`:   loginAdmitted,
		`{"data":{"server_id":"NB","connections":[]}}`:                                 loginUnknown,
		`{"server":{"id":"NA"},"error":{"code":500}}`:                                  loginUnknown,
		``: loginUnknown,
	} {
		if got := parseLoginState([]byte(response), "NA"); got != want {
			t.Errorf("%s: state %d, want %d", response, got, want)
		}
	}
}

func FuzzParseLoginState(f *testing.F) {
	f.Add(`{"data":{"server_id":"NA","connections":[{"cid":7,"account":"BUS"}]}}`)
	f.Fuzz(func(t *testing.T, response string) {
		if parseLoginState([]byte(response), "NA") == loginNotQueried {
			t.Error("a response counts as none")
		}
	})
}

// closeFixture is a dispatchFixture with a server on which the login waits.
type closeFixture struct {
	*dispatchFixture
	state      loginState
	kickResult sys.Outcome
	onQuery    func()
	kicks      int
	delays     []time.Duration
}

func newCloseFixture(t *testing.T) *closeFixture {
	f := &closeFixture{dispatchFixture: newDispatchFixture(t), state: loginNotAdmitted, kickResult: sys.Closed, onQuery: func() {}}
	f.service.closer.servers = f
	f.service.dispatch.afterFunc = func(d time.Duration, run func()) {
		f.delays = append(f.delays, d)
		f.timers = append(f.timers, run)
	}
	return f
}

func (f *closeFixture) queryLogin(context.Context, *authRequest) loginState {
	f.onQuery()
	return f.state
}

func (f *closeFixture) kickLogin(context.Context, *authRequest) sys.Outcome {
	f.kicks++
	return f.kickResult
}

func (f *closeFixture) loseLease() {
	f.lease = func() (time.Time, bool) { return time.Time{}, false }
}

// receive passes a request of the own server through the queue and a worker.
func (f *closeFixture) receive(t *testing.T, p *requestParts) {
	t.Helper()
	m := p.message(t)
	m.Reply = replySubject("n1", "login")
	f.service.handleRequest(m)
	<-f.service.jobs.ready
	j := f.service.jobs.pop(testTime)
	j.respond = f.respond
	f.handleAndWait(t, j)
}

func (f *closeFixture) claim(id string) {
	f.service.handleClaim(&nats.Msg{Subject: claimPrefix + "n2", Data: []byte(replySubject("n1", id))})
}

func (f *closeFixture) setTime(sinceRequest time.Duration) {
	f.service.cfg.Now = fixedClock(testTime.Add(sinceRequest))
}

func (f *closeFixture) fireTimers() {
	for _, run := range f.timers {
		run()
	}
	f.timers = nil
}

// wantClosed checks that the login gets no answer while it is open, and is closed after 1.6 s.
func (f *closeFixture) wantClosed(t *testing.T, reason string) {
	t.Helper()
	if len(f.replies) > 0 || len(f.delays) != 1 || f.delays[0] != 1600*time.Millisecond {
		t.Fatalf("%d answers and the timers %v, want none and 1.6s", len(f.replies), f.delays)
	}
	f.fireTimers()
	if n := f.counterValue(t, "unibus_auth_closed_total", reason); f.kicks != 1 || n != 1 {
		t.Fatalf("%d kicks, %v counted as %s; want one", f.kicks, n, reason)
	}
	if len(f.replies) != 1 {
		t.Fatalf("%d answers end the server's wait, want one", len(f.replies))
	}
	if _, user := f.decodeResponse(t, f.replies[0]); user != nil {
		t.Error("a closed login is admitted")
	}
}

func (f *closeFixture) useUnknownKey() {
	f.lookup = func() (*access.Access, error) { return nil, nil }
	f.barrier = func() error { return nil }
}

func useUnknownToken(p *requestParts) {
	connect := p.natsClaim("connect_opts")
	clear(connect)
	connect["auth_token"] = "ubt_0123456789abcdef_" + strings.Repeat("a", 32)
}

func TestTemporaryConditionsCloseTheLogin(t *testing.T) {
	for name, c := range map[string]struct {
		reason  string
		arrange func(*closeFixture, *requestParts)
	}{
		"no lease":       {"no_lease", func(f *closeFixture, _ *requestParts) { f.loseLease() }},
		"not joined":     {"no_lease", func(f *closeFixture, _ *requestParts) { f.service.Leave() }},
		"not swept":      {"unswept", func(f *closeFixture, _ *requestParts) { f.service.cfg.IsSwept = func(string) bool { return false } }},
		"no user, key":   {"no_users", func(f *closeFixture, _ *requestParts) { f.useUnknownKey(); f.isEmpty = true }},
		"no user, token": {"no_users", func(f *closeFixture, p *requestParts) { useUnknownToken(p); f.isEmpty = true }},
		"restore, key":   {"restoring", func(f *closeFixture, _ *requestParts) { f.useUnknownKey(); f.service.handleRestoreNotice(nil) }},
		"restore, token": {"restoring", func(f *closeFixture, p *requestParts) { useUnknownToken(p); f.service.handleRestoreNotice(nil) }},
		"no barrier": {"no_barrier", func(f *closeFixture, _ *requestParts) {
			f.useUnknownKey()
			f.barrier = func() error { return errors.New("no quorum") }
		}},
		"lease lost": {"lease_lost", func(f *closeFixture, _ *requestParts) {
			grant := f.lookup
			f.lookup = func() (*access.Access, error) { f.loseLease(); return grant() }
		}},
		"over its rate": {"pace", func(f *closeFixture, _ *requestParts) {
			f.service.rateLimiter = &connectLimiter{limit: RateLimit{PerSecond: 1}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCloseFixture(t)
			p := f.requestParts(t)
			c.arrange(f, p)
			f.receive(t, p)
			f.wantClosed(t, c.reason)
		})
	}
}

func TestWrongCredentialsAreRefusedAtOnce(t *testing.T) {
	for name, c := range map[string]struct {
		reason  string
		arrange func(*closeFixture, *requestParts)
	}{
		"an unknown key":   {"unknown", func(f *closeFixture, _ *requestParts) { f.useUnknownKey() }},
		"an unknown token": {"token", func(_ *closeFixture, p *requestParts) { useUnknownToken(p) }},
		"after a restore": {"unknown", func(f *closeFixture, _ *requestParts) {
			f.useUnknownKey()
			f.setTime(-5 * time.Second)
			f.service.handleRestoreNotice(nil)
			f.setTime(0)
		}},
		"no user, a wrong signature": {"signature", func(f *closeFixture, p *requestParts) {
			f.isEmpty = true
			p.natsClaim("connect_opts")["sig"] = strings.Repeat("x", 86)
		}},
		"no user, the doctor": {"unknown", func(f *closeFixture, p *requestParts) {
			f.useUnknownKey()
			f.isEmpty = true
			p.natsClaim("connect_opts")["name"] = "unibus doctor"
		}},
		"no user, the probe of a start": {"unknown", func(f *closeFixture, p *requestParts) {
			f.useUnknownKey()
			f.isEmpty = true
			p.natsClaim("connect_opts")["name"] = "unibus-authcallout probe"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCloseFixture(t)
			p := f.requestParts(t)
			c.arrange(f, p)
			f.receive(t, p)
			f.wantDenied(t, c.reason)
			if len(f.timers) > 0 {
				t.Error("a refused login waits to be closed")
			}
		})
	}
}

func TestNoLoginIsClosedInDoubt(t *testing.T) {
	for name, happen := range map[string]func(*closeFixture){
		"claimed":                  func(f *closeFixture) { f.claim("login") },
		"claimed during the query": func(f *closeFixture) { f.onQuery = func() { f.claim("login") } },
		"admitted, by its event":   func(f *closeFixture) { f.service.dispatch.admittedConns.add(responseKey{f.server.pub, 7}, testTime) },
		"admitted, by its server":  func(f *closeFixture) { f.state = loginAdmitted },
		"a silent server":          func(f *closeFixture) { f.state = loginUnknown },
		"a pause of this process":  func(f *closeFixture) { f.setTime(5 * time.Second) },
		"another one is busy":      func(f *closeFixture) { f.setTime(time.Second); f.claim("other") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newCloseFixture(t)
			f.loseLease()
			f.receive(t, f.requestParts(t))
			happen(f)
			f.fireTimers()
			if f.kicks > 0 || len(f.replies) > 0 || len(f.claims) > 0 {
				t.Errorf("%d kicks, %d answers and %d claims, want none", f.kicks, len(f.replies), len(f.claims))
			}
		})
	}
}

// On a busy machine two instances claim one request. If neither can decide, neither may wait for the other.
func TestWithdrawnClaimLetsTheLoginBeClosed(t *testing.T) {
	for withdrawals, kicks := range []int{0, 0, 1} {
		f := newCloseFixture(t)
		f.service.cfg.IsSwept = func(string) bool { return false }
		var subjects []string
		f.service.dispatch.publish = func(subject string, _ []byte) error { subjects = append(subjects, subject); return nil }
		f.receive(t, f.requestParts(t))
		if got := strings.Join(subjects, " "); got != "unibus.ask.login.n1 unibus.ask.undecided.n1" {
			t.Errorf("published on %s", got)
		}
		reply := []byte(replySubject("n1", "login"))
		f.service.handleWithdrawal(&nats.Msg{Subject: withdrawalPrefix + "n1", Data: reply}) // an instance receives its own withdrawal too
		for i, node := range []string{"n2", "n3"} {
			f.service.handleClaim(&nats.Msg{Subject: claimPrefix + node, Data: reply})
			if i < withdrawals {
				f.service.handleWithdrawal(&nats.Msg{Subject: withdrawalPrefix + node, Data: reply})
			}
		}
		if f.fireTimers(); f.kicks != kicks {
			t.Errorf("%d of 2 claims are withdrawn: %d kicks, want %d", withdrawals, f.kicks, kicks)
		}
	}
}

func TestShedLoginIsClosed(t *testing.T) {
	f := newCloseFixture(t)
	j := f.newJob(f.requestParts(t).message(t))
	j.received = testTime.Add(-Deadline - 1)
	f.handleAndWait(t, j)
	f.timers[0]()
	if n := f.counterValue(t, "unibus_auth_closed_total", "overloaded"); f.kicks != 1 || n != 1 {
		t.Errorf("%d kicks, and %v are counted", f.kicks, n)
	}
}

func TestStaleAndForgedRequestsCloseNothing(t *testing.T) {
	f := newCloseFixture(t)
	forged := f.requestParts(t)
	forged.signer = f.client
	for _, isOnlyObserved := range []bool{false, true} {
		stale := f.newJob(f.requestParts(t).message(t))
		stale.received = testTime.Add(-maxRequestAge - 1)
		for _, j := range []authJob{stale, f.newJob(forged.message(t))} {
			j.observeOnly = isOnlyObserved
			f.handleAndWait(t, j)
		}
	}
	if len(f.timers) > 0 || len(f.replies) > 0 {
		t.Errorf("%d logins wait to be closed, and %d are answered", len(f.timers), len(f.replies))
	}
}

// The refusal that ends the server's wait must never reach a client.
func TestUnconfirmedCloseSendsNoRefusal(t *testing.T) {
	for _, result := range []sys.Outcome{sys.Silent, sys.Unreachable, sys.Refused} {
		f := newCloseFixture(t)
		f.kickResult = result
		f.loseLease()
		f.receive(t, f.requestParts(t))
		f.fireTimers()
		if len(f.replies) > 0 {
			t.Errorf("after a kick that is %s, a login is refused", result)
		}
	}
}

// In a reload a server asks again, and accepts no connection until it has the answer.
func TestRepeatedRequestForClosedLoginIsAnsweredAtOnce(t *testing.T) {
	for _, hasLeaseAgain := range []bool{false, true} {
		f := newCloseFixture(t)
		f.service.Leave()
		f.receive(t, f.requestParts(t))
		f.wantClosed(t, "no_lease")
		if hasLeaseAgain {
			f.service.Join()
		}
		f.receive(t, f.requestParts(t))
		if len(f.replies) != 2 {
			t.Fatalf("%d answers, want 2", len(f.replies))
		}
		if _, user := f.decodeResponse(t, f.replies[1]); user != nil {
			t.Error("a closed login is admitted")
		}
	}
}

// A server that reloads on a request responds to nothing until its repeated requests are answered.
func TestBlockedReloadGetsItsAnswers(t *testing.T) {
	f := newCloseFixture(t)
	f.loseLease()
	f.state = loginUnknown
	f.receive(t, f.requestParts(t))
	f.receive(t, f.requestParts(t))
	if f.fireTimers(); len(f.replies) != 1 {
		t.Fatalf("%d answers, want one to the repeated request", len(f.replies))
	}
	other := f.requestParts(t)
	other.natsClaim("client_info")["id"] = 8
	f.receive(t, other)
	f.fireTimers()
	if f.receive(t, other); len(f.replies) != 2 {
		t.Errorf("%d answers, want the second at once", len(f.replies))
	}
}

func TestWaitingLoginsAreBounded(t *testing.T) {
	f := newCloseFixture(t)
	c, _ := f.validRequest(t)
	j := f.newJob(&nats.Msg{})
	for range maxWaitingLogins + 3 {
		f.service.scheduleClose(j, c, "pace")
	}
	if len(f.timers) != maxWaitingLogins {
		t.Errorf("%d logins wait, want %d", len(f.timers), maxWaitingLogins)
	}
	f.state = loginAdmitted
	f.fireTimers()
	if f.service.scheduleClose(j, c, "pace"); len(f.timers) != 1 {
		t.Error("the places of earlier logins stay taken")
	}
}

func TestClosedLoginsAreLoggedSparingly(t *testing.T) {
	f := newCloseFixture(t)
	c, _ := f.validRequest(t)
	for second := range 11 {
		f.setTime(time.Duration(second) * time.Second)
		f.service.recordClosed(c, "no_lease")
	}
	f.service.recordClosed(c, "pace")
	if text := f.log.String(); strings.Count(text, "reason=no_lease") != 2 || strings.Count(text, "reason=pace") != 1 {
		t.Errorf("logged:\n%s", text)
	}
}
