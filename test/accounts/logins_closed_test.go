package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// loginEnd is how one attempt to log in ends for the client.
type loginEnd string

const (
	endAdmitted    loginEnd = "admitted"
	endRefused     loginEnd = "refused"
	endClosed      loginEnd = "closed"
	endClosedLate  loginEnd = "closed after the server's first PING"
	endUnanswered  loginEnd = "unanswered"
	endUnreachable loginEnd = "unreachable"
)

// attempt logs in to node i once. It returns the connection if that is admitted. It may be called from any goroutine.
func (w loginWorld) attempt(i int, with credential) (loginEnd, *wire.Conn) {
	c, err := w.DialRaw(i, 6*time.Second)
	if err != nil {
		return endUnreachable, nil
	}
	if err = c.Connect(with(c.Info.Nonce)); err == nil {
		w.t.Cleanup(c.Close)
		return endAdmitted, c
	}
	c.Close()
	switch {
	case errors.Is(err, wire.ErrDenied):
		return endRefused, nil
	case os.IsTimeout(err):
		return endUnanswered, nil
	case c.Pings > 0:
		return endClosedLate, nil
	}
	return endClosed, nil
}

// wantLoginClosed fails the test unless node i closes a login before its first PING. A slow machine gets more attempts.
func (w loginWorld) wantLoginClosed(i int, with credential) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, "a login to be closed before the first PING", func() error {
		switch end, _ := w.attempt(i, with); end {
		case endClosed:
			return nil
		case endAdmitted, endRefused:
			w.t.Fatalf("a login that cannot be decided is %s", end)
			return nil
		default:
			return errors.New(string(end))
		}
	})
}

// loginEnds counts attempts by their end. It is safe for concurrent use.
type loginEnds struct {
	mu     sync.Mutex
	counts map[loginEnd]int
}

func (l *loginEnds) add(end loginEnd) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counts == nil {
		l.counts = map[loginEnd]int{}
	}
	l.counts[end]++
}

func (l *loginEnds) count(end loginEnd) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts[end]
}

// keepTrying makes one client for each credential log in to node i until it is admitted, or until stop is called. Their attempts
// are spread over the time that one takes.
func (w loginWorld) keepTrying(i int, credentials []credential) (ends *loginEnds, stop func()) {
	return w.repeatLogins(i, credentials, func(c *wire.Conn) bool { return c != nil })
}

// logInOverAndOver is like keepTrying, but each client closes its connection, and begins again.
func (w loginWorld) logInOverAndOver(i int, credentials []credential) (ends *loginEnds, stop func()) {
	return w.repeatLogins(i, credentials, func(c *wire.Conn) bool {
		if c != nil {
			c.Close()
		}
		return false
	})
}

// repeatLogins calls isLast after each attempt, with the connection if that was admitted.
func (w loginWorld) repeatLogins(i int, credentials []credential, isLast func(*wire.Conn) bool) (ends *loginEnds, stop func()) {
	ends = &loginEnds{}
	ctx, cancel := context.WithCancel(w.t.Context())
	var clients sync.WaitGroup
	for n, with := range credentials {
		clients.Go(func() {
			cluster.Wait(ctx, 2*time.Second*time.Duration(n)/time.Duration(len(credentials)))
			for isDone := false; !isDone && ctx.Err() == nil; cluster.Wait(ctx, 100*time.Millisecond) {
				end, c := w.attempt(i, with)
				ends.add(end)
				isDone = isLast(c)
			}
		})
	}
	stop = func() { cancel(); clients.Wait() }
	w.t.Cleanup(stop)
	return ends, stop
}

func (w loginWorld) waitForEnds(ends *loginEnds, end loginEnd, n int) {
	w.t.Helper()
	cluster.WaitFor(w.t, time.Minute, fmt.Sprintf("%d logins to be %s", n, end), func() error {
		if refused := ends.count(endRefused); refused > 0 {
			w.t.Fatalf("%d valid logins are refused", refused)
		}
		if got := ends.count(end); got < n {
			return fmt.Errorf("%d are", got)
		}
		return nil
	})
}

func (w loginWorld) closedLogins(reason string) float64 {
	return w.Metric(cluster.Authcallout, fmt.Sprintf("unibus_auth_closed_total{reason=%q}", reason))
}

// stockProgram is a nats.go connection that reconnects for ever, and counts what would end other libraries.
type stockProgram struct {
	*nats.Conn
	authErrors, shutdownNotices atomic.Int64
}

func (w loginWorld) startStockProgram(options ...nats.Option) *stockProgram {
	w.t.Helper()
	p := &stockProgram{}
	options = append(options, nats.RootCAs(w.CA()), nats.MaxReconnects(-1),
		nats.LameDuckModeHandler(func(*nats.Conn) { p.shutdownNotices.Add(1) }),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			if errors.Is(err, nats.ErrAuthorization) || errors.Is(err, nats.ErrAuthExpired) {
				p.authErrors.Add(1)
			}
		}))
	cluster.WaitReady(w.t, patience, "a program to connect", func() (err error) {
		p.Conn, err = nats.Connect(w.URLs(w.NATSURL), options...)
		return err
	})
	w.t.Cleanup(p.Close)
	return p
}

// wantBack waits until the program has reconnected, and fails the test if it was told that its credential is wrong.
func (p *stockProgram) wantBack(t *testing.T) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "the program to be back", func() error {
		if n := p.authErrors.Load(); n > 0 {
			t.Fatalf("a program with a valid credential got %d errors of authorization, and is %s", n, p.Status())
		}
		if !p.IsConnected() || p.Stats().Reconnects == 0 {
			return fmt.Errorf("it is %s", p.Status())
		}
		return nil
	})
}

// A login over its rate is closed, and a wrong credential is still refused. Such logins do not block a reload on a request, as in a
// rollout, during which the server handles no kicks.
func TestLoginOverItsRateIsClosed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	limit := map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_CONNECTS": "1:5"}}
	w := startLoginWorld(t, cluster.Options{Env: limit})
	token, _ := w.token(w.granted("program"), "--account", "shop")
	ends, stop := w.logInOverAndOver(1, slices.Repeat([]credential{tokenOf(token)}, 60))
	w.waitForEnds(ends, endClosed, 40)
	w.wantRefused("a wrong token", tokenOf(token[:len(token)-32]+strings.Repeat("a", 32)))
	w.wantRefused("an unknown key", keyInShop(team.NewPerson(t, "stranger")))
	w.waitForEnds(ends, endAdmitted, 10)
	lines := strings.Count(w.LogTail(1, cluster.Authcallout, 10_000), "logins are closed")
	if closed := w.closedLogins("pace"); closed < 40 || lines == 0 || lines > 10 {
		t.Errorf("%v closed logins are counted, and logged in %d lines", closed, lines)
	}
	began := time.Now()
	w.ReloadServer(1) // fails after a minute
	t.Logf("the reload took %s", time.Since(began).Round(time.Millisecond))
	stop()
	t.Logf("attempts: %v", ends.counts)
	w.WaitForLogin(w.Admin, 1)
}

// After a power cut from which one node returns first, logins are closed before the server's first PING, which makes the Java client
// give up. A client that waits for longer than the server is not refused, and a reload does not wait for the logins.
func TestLoginsWithoutQuorumAreClosed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Lease: cluster.ShortLease, Long: true})
	p := w.granted("program")
	token, _ := w.token(p, "--account", "shop")
	patient := w.startStockProgram(nats.Token(token), nats.Timeout(time.Minute))
	for _, i := range w.Nodes() {
		w.Kill(i)
	}
	w.StartNode(1)
	cluster.WaitReady(t, patience, "the auth service to listen", func() error {
		if tail := w.LogTail(1, cluster.Authcallout, 5); !strings.Contains(tail, "no lease") {
			return errors.New(tail)
		}
		return nil
	})
	t.Run("before the first PING", func(t *testing.T) {
		w := w.in(t)
		for _, with := range []credential{tokenOf(token), keyInShop(p), keyOf(p, nil)} {
			w.wantLoginClosed(1, with)
		}
	})
	crowd := slices.Repeat([]credential{tokenOf(token)}, 60) // to wait 1.6 s for each would take more than a minute
	t.Run("a reload by a signal", func(t *testing.T) {
		w := w.in(t)
		ends, _ := w.keepTrying(1, crowd)
		w.waitForEnds(ends, endClosed, len(crowd))
		began := time.Now()
		w.Reload(1, cluster.NATS)
		cluster.WaitWithin(t, 20*time.Second, "the end of the reload", func() error {
			if !strings.Contains(w.LogTail(1, cluster.NATS, 2000), "Reloaded server configuration") {
				return errors.New("it is not logged")
			}
			return nil
		})
		t.Logf("the reload took %s", time.Since(began).Round(time.Millisecond))
		w.waitForEnds(ends, endClosed, ends.count(endClosed)+len(crowd))
	})
	cluster.Hold(t, 30*time.Second, "the patient program to keep trying", func() error { // the server's timeout for a login is 25 s
		if patient.authErrors.Load() > 0 || !patient.IsReconnecting() {
			return fmt.Errorf("it is %s, after %d refusals", patient.Status(), patient.authErrors.Load())
		}
		return nil
	})
	w.StartNode(2)
	w.StartNode(3)
	patient.wantBack(t)
}

// The end of a session in an account is a closed socket: no notice of a shutdown, and without a quorum no error about an expired
// credential, on which nats.py stops for good.
func TestSessionEndsByAClosedSocket(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	ttl := map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_TTL": "1m"}}
	w := startLoginWorld(t, cluster.Options{Env: ttl, Lease: cluster.ShortLease, Long: true})
	p := w.granted("program")
	token, _ := w.token(p, "--account", "shop")
	t.Run("with a quorum", func(t *testing.T) {
		w := w.in(t)
		inAccount := w.startStockProgram(nats.Token(token))
		inRooms := w.startStockProgram(nats.Nkey(p.Key().NKey(), p.Sign))
		inAccount.wantBack(t)
		inRooms.wantBack(t)
		if n := inAccount.shutdownNotices.Load(); n > 0 {
			t.Errorf("a program in an account got %d notices of a shutdown", n)
		}
		if inRooms.shutdownNotices.Load() == 0 {
			t.Error("a connection to the rooms got no hint")
		}
	})
	t.Run("without a quorum", func(t *testing.T) {
		w := w.in(t)
		began := time.Now()
		conns := []*wire.Conn{w.login(1, tokenOf(token)), w.login(1, keyInShop(p)), w.login(1, keyOf(p, nil))}
		w.Kill(2)
		w.Kill(3)
		w.Kill(1, cluster.Authcallout) // a new one must find the connections
		w.StartNode(1, cluster.Authcallout)
		var watchers sync.WaitGroup
		for _, c := range conns {
			watchers.Go(func() {
				err := c.Flush()
				for ; err == nil; err = c.Flush() {
					cluster.Wait(t.Context(), 100*time.Millisecond)
				}
				lasted := time.Since(began).Round(time.Second)
				t.Logf("after %s: %v", lasted, err)
				if errors.Is(err, wire.ErrDenied) {
					t.Errorf("the session ends with an error: %v", err)
				}
				if lasted < 51*time.Second { // a credential lasts 54 to 60 s
					t.Errorf("the session is closed after %s, although its client cannot connect again", lasted)
				}
			})
		}
		watchers.Wait()
	})
}

// The programs of a lost cluster keep trying while it has no users, and while a restore writes them.
func TestProgramsOutlastARestore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	w := loginWorld{s.World, t}
	token, _ := w.token(s.bot, "--account", "shop")
	var credentials []credential
	s.BulkLoad(func(put team.Put) {
		for n := range 3000 { // so that the restore needs a while
			p := team.NewPerson(t, fmt.Sprint("user-", n))
			put(stream.Users, p.Key().Hex(), record.User{
				V: record.UserVersion, Key: p.Key(), Handle: bus.Handle(p.Name), Role: bus.Member, Status: bus.Active, CreatedAt: time.Now().UTC(),
			})
			if n < 60 {
				credentials = append(credentials, keyOf(p, nil))
			}
		}
	})
	s.want(t, 0, s.create("site.backup"))
	byToken := w.startStockProgram(nats.Token(token))
	byKey := w.startStockProgram(nats.Nkey(s.bot.Key().NKey(), s.bot.Sign), nats.Token("APP_shop"))

	s.loseAllDisks(t)
	w.wantLoginClosed(1, tokenOf(token))
	w.wantLoginClosed(2, keyInShop(s.bot))
	w.wantRefused("a login without a credential", only(nil))
	ends, stop := w.keepTrying(3, credentials)
	w.waitForEnds(ends, endClosed, len(credentials))
	s.want(t, 0, s.restore("site.backup", "--revive-tokens", "all"))
	w.waitForEnds(ends, endAdmitted, len(credentials))
	stop()
	byToken.wantBack(t)
	byKey.wantBack(t)
	w.wantRefused("an unknown key", keyInShop(team.NewPerson(t, "stranger")))
	t.Logf("closed: %v without users, %v during the restore", w.closedLogins("no_users"), w.closedLogins("restoring"))
}

// withholdLease makes the auth service of n1 give up its lease until the test ends. It stays connected, and gets every request.
func (w loginWorld) withholdLease() {
	w.t.Helper()
	w.Kill(1, cluster.Membership) // it would report a healthy node
	away, err := json.Marshal(protocol.NodeReport{V: 1, Away: true})
	noError(w.t, err)
	ops := w.Ops()
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for ctx := w.t.Context(); ctx.Err() == nil; cluster.Wait(ctx, 500*time.Millisecond) {
			_ = ops.Publish(protocol.NodeSubject(w.Node(1)), away)
		}
	})
	w.t.Cleanup(reporter.Wait)
	cluster.WaitFor(w.t, patience, "n1 to have no lease", func() error {
		if _, body, _ := cluster.Get(w.t.Context(), w.AdminURL(1, cluster.Authcallout)+"/readyz"); !strings.Contains(body, "left service") {
			return errors.New(body)
		}
		return nil
	})
}

// wantStormAdmitted logs in 300 clients at once, and then a few in turn, while the auth services of the given nodes are frozen. None
// may be closed, neither before nor after its admission.
//
// An overloaded machine needs more attempts: requests are shed, answers expire on their way and so are refused, and a server that
// is silent for long counts as unswept. No auth service admits such a login.
func (w loginWorld) wantStormAdmitted(with credential, frozen ...int) {
	w.t.Helper()
	const inStorm, inTurn = 300, 6
	const unswept = `unibus_auth_requests_total{reason="unswept",result="error"}`
	countUndecidable := func() float64 {
		return w.Metric(cluster.Authcallout, unswept) + w.Metric(cluster.Authcallout, "unibus_auth_shed_total")
	}
	before := countUndecidable()
	for _, i := range frozen {
		w.Pause(i, cluster.Authcallout)
	}
	ends := &loginEnds{}
	conns := make([]*wire.Conn, inStorm+inTurn)
	logIn := func(n int) {
		for attempts := 0; conns[n] == nil && attempts < 10; attempts++ {
			var end loginEnd
			end, conns[n] = w.attempt(n%3+1, with)
			ends.add(end)
		}
	}
	var clients sync.WaitGroup
	for n := range inStorm {
		clients.Go(func() { logIn(n) })
	}
	clients.Wait()
	for n := range inTurn {
		logIn(inStorm + n)
	}
	for _, i := range frozen {
		w.Resume(i, cluster.Authcallout)
	}
	undecidable := int(countUndecidable() - before)
	w.t.Logf("attempts: %v; unswept or shed: %d", ends.counts, undecidable)
	if ends.count(endAdmitted) < len(conns) || ends.count(endClosed)+ends.count(endClosedLate) > undecidable {
		w.t.Fatalf("valid logins are closed or not admitted: %v", ends.counts)
	}
	if tier.IsTimed() && ends.count(endClosed)+ends.count(endClosedLate)+ends.count(endRefused) > 0 {
		w.t.Fatalf("valid logins are closed or refused on a machine without other work: %v", ends.counts)
	}
	cluster.Hold(w.t, 5*time.Second, "the admitted connections to stay", func() error {
		if closed := team.ClosedIndexes(conns); len(closed) > 0 {
			return fmt.Errorf("valid logins are closed after their admission: %d", len(closed))
		}
		return nil
	})
}

var unlimitedRate = map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_CONNECTS": "10000:10000"}}

// As long as one auth service can decide logins, the other auth services close no valid login.
func TestValidLoginsAreNotClosed(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Alone)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Env: unlimitedRate, Long: true, Quiet: true})
	token, _ := w.token(w.granted("program"), "--account", "shop")
	t.Run("a storm", func(t *testing.T) { w.in(t).wantStormAdmitted(tokenOf(token)) })
	t.Run("one is frozen", func(t *testing.T) { w.in(t).wantStormAdmitted(tokenOf(token), 1) })
	t.Run("one has no lease", func(t *testing.T) {
		w := w.in(t)
		w.withholdLease()
		w.wantStormAdmitted(tokenOf(token))
	})
}
