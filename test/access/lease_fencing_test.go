package access

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// loginConcurrently makes n attempts to connect to one node at once.
func (w *world) loginConcurrently(node int, p *team.Person, n int) []team.LoginResult {
	out := make([]team.LoginResult, n)
	var wg sync.WaitGroup
	for i := range out {
		wg.Go(func() { out[i], _ = w.TryLogin(node, p) })
	}
	wg.Wait()
	return out
}

// addAndRevokeUser adds a user, revokes that user, and tries to connect to all nodes after each
// change. No node may refuse the user after the add has returned, or admit the user
// after the revoke has returned.
func (w *world) addAndRevokeUser(n int) error {
	p := team.NewPerson(w.T, fmt.Sprintf("u%d", n))
	w.RetryChange("add", func(ctx context.Context) (change.Result, error) {
		res, err := w.Store.AddUser(ctx, p.Key(), bus.Handle(p.Name), bus.Member)
		if bus.CodeOf(err) == bus.Conflict { // an earlier attempt was stored; this change waits for every lease holder again
			_, err = w.Store.SetMember(ctx, "probe", p.Key(), bus.Reader)
		}
		return res, err
	})
	for i, v := range w.TryLoginOnAllNodes(p) {
		if v == team.LoginDenied {
			return fmt.Errorf("round %d: n%d refused %s after the add had returned", n, i+1, p.Name)
		}
	}
	w.RetryChange("revoke", func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, p.Key()) })
	for i, v := range w.TryLoginOnAllNodes(p) {
		if v == team.LoginAccepted {
			return fmt.Errorf("round %d: n%d admitted %s after the revoke had returned", n, i+1, p.Name)
		}
	}
	return nil
}

// TestLeaseFencingUnderFaults checks that no node decides logins on stale state. It adds and revokes users,
// first without faults and then while processes are paused and killed.
func TestLeaseFencingUnderFaults(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	calm, faults := 30, 6
	if cluster.Full {
		calm, faults = 1000, 120
	}
	w := newWorld(t, cluster.Options{})
	w.AddRoom("probe", w.Admin, bus.RoomOptions{})
	for n := range calm {
		if err := w.addAndRevokeUser(n); err != nil {
			t.Fatal(err)
		}
	}
	stop, done := make(chan struct{}), make(chan int, 1)
	go func() {
		made := 0
		defer func() { done <- made }() // even if a fault ends this goroutine
		made = w.injectFaults(stop, faults)
	}()
	n := calm
	for ; len(done) == 0; n++ {
		if err := w.addAndRevokeUser(n); err != nil {
			t.Error(err)
			break
		}
	}
	close(stop)
	t.Logf("%d rounds, %d of them under %d faults", n, n-calm, <-done)
	w.WaitHealthy(60 * time.Second)
	w.WaitForLogin(w.Admin, 1, 2, 3)
}

// injectFaults pauses or kills processes, one after another, and starts them again. It ends
// when stop is closed, or after maxFaults faults. Then all processes run again. It returns the number of
// faults.
func (w *world) injectFaults(stop <-chan struct{}, maxFaults int) int {
	r := rand.New(rand.NewPCG(1, 2))
	pause := func(d time.Duration) bool {
		select {
		case <-stop:
			return false
		case <-time.After(d):
			return true
		}
	}
	for count := 0; ; count++ {
		if count == maxFaults || !pause(time.Duration(300+r.IntN(700))*time.Millisecond) {
			return count
		}
		node := 1 + r.IntN(3)
		services := [][]cluster.Service{{cluster.Authcallout}, {cluster.NATS}, nil}[count%3]
		if count%6 == 5 {
			w.Kill(node)
			pause(time.Duration(200+r.IntN(2000)) * time.Millisecond)
			w.StartNode(node)
			w.mustBeReady(node)
			continue
		}
		w.Pause(node, services...)
		pause(time.Duration(200+r.IntN(1500)) * time.Millisecond)
		w.Resume(node, services...)
	}
}

// mustBeReady waits until a restarted node serves. A second fault before that could
// break the quorum. It reports a timeout without ending the test, because other
// goroutines call it.
func (w *world) mustBeReady(node int) {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	if err := cluster.Poll(ctx, func(ctx context.Context) error { return w.Ready(ctx, node) }); err != nil {
		w.T.Errorf("n%d did not come back: %v", node, err)
	}
}

// faultyServiceLease is the lease in the cluster of TestLeaseFencingWithFaultyAuthService.
const faultyServiceLease = 3 * time.Second

// TestLeaseFencingWithFaultyAuthService pauses and kills the auth service of one node, and gives it a
// wrong clock.
func TestLeaseFencingWithFaultyAuthService(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Points: true, Lease: faultyServiceLease})
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"revoke waits for paused service", (*world).testRevokeWaitsForPausedService},
		{"other services take over", (*world).testOtherServicesTakeOver},
		{"skewed clock gets no lease", (*world).testSkewedClockGetsNoLease}, // last, because the clock stays wrong
	} {
		w.WaitHealthy(30 * time.Second)
		t.Run(s.name, func(t *testing.T) {
			s.test(&world{w.In(t)}, t)
		})
	}
}

// testRevokeWaitsForPausedService changes one membership many times while an auth service is
// paused, and then revokes the user. The revoke must wait until the lease of that
// service has expired. The service must not admit the user when it runs again.
func (w *world) testRevokeWaitsForPausedService(t *testing.T) {
	p := w.AddUser("flip")
	w.AddRoom("flip", w.Admin, bus.RoomOptions{})
	w.Pause(2, cluster.Authcallout)
	started := time.Now()
	const halfALease = faultyServiceLease / 2 // after the lease, the revoke would have nobody to wait for
	for i := 0; i < 100 && time.Since(started) < halfALease; i++ {
		value := []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner}[i%3]
		ctx, cancel := context.WithTimeout(t.Context(), 12*time.Millisecond)
		_, err := w.Store.SetMember(ctx, "flip", p.Key(), value)
		cancel()
		var u *change.Unproven
		if err != nil && !errors.As(err, &u) && bus.CodeOf(err) != bus.Unavailable {
			t.Fatal(err)
		}
	}
	res, err := w.Store.RevokeUser(t.Context(), p.Key())
	if err != nil {
		t.Fatal(err)
	}
	if len(res.Expired) != 1 || res.Expired[0].Instance != "authcallout-n2" {
		t.Errorf("expired = %+v, want authcallout-n2 only", res.Expired)
	}
	t.Logf("revoke returned %s after the pause began", time.Since(started).Round(time.Millisecond))
	resumed := make(chan team.LoginResult)
	go func() { v, _ := w.TryLogin(2, p); resumed <- v }()
	w.Resume(2, cluster.Authcallout)
	if v := <-resumed; v == team.LoginAccepted {
		t.Error("the woken callout admitted a revoked user")
	}
}

// testOtherServicesTakeOver stops the auth service of one node. The other auth services must answer
// for that node.
func (w *world) testOtherServicesTakeOver(t *testing.T) {
	p := w.AddUser("alice")
	w.WaitForLogin(p, 1, 2, 3)
	defer w.StartNode(2, cluster.Authcallout)
	w.Kill(2, cluster.Authcallout)
	w.WaitForLogin(p, 2)
	for range 20 {
		if v, err := w.TryLogin(2, p); v != team.LoginAccepted {
			t.Fatalf("n2 without a callout of its own: %s: %v", v, err)
		}
	}
}

// testSkewedClockGetsNoLease gives one auth service a wrong clock. This service must not get a lease, and
// the others must answer for its node.
func (w *world) testSkewedClockGetsNoLease(t *testing.T) {
	p := w.AddUser("bob")
	for _, skew := range []string{"10m", "-10m"} {
		w.Kill(2, cluster.Authcallout)
		w.SetEnv(2, cluster.Authcallout, "UNIBUS_CLOCK_SKEW", skew)
		w.StartNode(2, cluster.Authcallout)
		cluster.Hold(t, 3*time.Second, "the clock that is off gives no lease", func() error {
			if err := w.CalloutReady(t.Context(), 2); err == nil {
				return errors.New("callout n2 is ready")
			}
			if v, err := w.TryLogin(2, p); v != team.LoginAccepted {
				return fmt.Errorf("n2: %s: %w", v, err)
			}
			return nil
		})
	}
}

// TestLeaseFencingAfterStreamRecreation deletes the stream of users and creates it again while
// the auth services run. They must not admit a user whose record was in the old
// stream.
func TestLeaseFencingAfterStreamRecreation(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	p := w.AddUser("ghost")
	w.AddUsers(120, "x", "") // the old stream gets much higher sequences than the new one
	js, err := jetstream.New(w.Ops())
	if err != nil {
		t.Fatal(err)
	}
	if err := js.DeleteStream(t.Context(), stream.Name(stream.Users)); err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(t.Context(), stream.Definition(stream.Name(stream.Users))); err != nil { // no service does
		t.Fatal(err)
	}
	root := team.NewPerson(t, "root")
	w.RetryChange("bootstrap", func(ctx context.Context) (change.Result, error) {
		return w.Store.Bootstrap(ctx, root.Key(), "root")
	})
	for range 20 {
		for i, v := range w.TryLoginOnAllNodes(p) {
			if v == team.LoginAccepted {
				t.Fatalf("n%d admitted a user of the deleted stream", i+1)
			}
		}
	}
	w.WaitForLogin(root, 1, 2, 3)
}

// TestLeaseFencingWithoutQuorum kills two of three nodes. After one lease the last node
// must admit nobody, and every command must fail within 3 s. When a second node is
// back, everything must work again without help.
func TestLeaseFencingWithoutQuorum(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	p := w.AddUser("alice")
	w.WaitForLogin(p, 1)
	w.Kill(2)
	w.Kill(3)
	lost := time.Now()
	for time.Since(lost) < lease.MaxLease+500*time.Millisecond {
		if v, _ := w.TryLogin(1, p); v == team.LoginDenied {
			t.Fatal("a member was refused without a quorum")
		}
		cluster.Wait(t.Context(), 100*time.Millisecond) // leave processor time for the other tests
	}
	for _, v := range w.loginConcurrently(1, p, 50) {
		if v != team.LoginTimedOut {
			t.Fatalf("%s %s after the quorum was lost", v, time.Since(lost).Round(time.Millisecond))
		}
	}
	for _, args := range [][]string{
		{"--direct", "user", "add", "--handle", "late", "--sign-pub", team.NewPerson(t, "late").Key().NKey()},
		{"--direct", "user", "revoke", "alice", "--yes"},
		{"--direct", "room", "create", "late", "--owner", "alice"},
		{"--direct", "user", "list"},
	} {
		started := time.Now()
		r := w.CLI(args...)
		if took := time.Since(started); r.Code != 3 || took > tier.Limit(3*time.Second, cluster.Patience) {
			t.Errorf("unibusctl %v: exit %d after %s: %s", args, r.Code, took.Round(time.Millisecond), r.Stderr)
		}
	}
	w.StartNode(2)
	back := time.Now()
	w.WaitHealthy(30*time.Second, 1, 2)
	w.WaitForLogin(p, 1, 2)
	t.Logf("recovered %s after the second node came back", time.Since(back).Round(time.Millisecond))
	if v, _ := w.TryLogin(1, team.NewPerson(t, "stranger")); v == team.LoginAccepted {
		t.Error("a stranger was admitted")
	}
}

// TestLeaseFencingRejectsLateResponse delays the responses of the auth services until after their
// expiry. The server must refuse such a response, although its own timeout has not
// passed yet.
func TestLeaseFencingRejectsLateResponse(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Points: true})
	p := w.AddUser("alice")
	w.restartCallouts("UNIBUS_DELAY_REPLY", "10s")
	if err := w.checkLateResponseRejected(p); err != nil {
		t.Fatal(err)
	}
}

// A server that stalls for 4 s while a login waits for its answer admits the client. After a longer stall it refuses the client,
// and the operator is told.
func TestStalledServerRefusesNoValidLogin(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Points: true, Quiet: true})
	w.WriteAdminSeed(w.Admin)
	p := w.AddUser("alice")
	w.restartCallouts("UNIBUS_DELAY_REPLY", "1s")
	logInAcross := func(stall time.Duration) error {
		c, err := wire.Dial(w.NATSURL(1), w.TLSConfig, cluster.Patience)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		result := make(chan error, 1)
		go func() { result <- c.Connect(wire.AuthFields(p.Pair, c.Info.Nonce)) }()
		cluster.Wait(t.Context(), 500*time.Millisecond) // half of the delay: the server has asked, and has no answer
		w.Pause(1, cluster.NATS)
		cluster.Wait(t.Context(), stall)
		w.Resume(1, cluster.NATS)
		return <-result
	}
	if err := logInAcross(4 * time.Second); err != nil {
		t.Fatalf("a valid login has failed after a short stall: %v", err)
	}
	w.WaitHealthy(time.Minute)
	if n := w.Metric(cluster.Authcallout, "unibus_auth_unused_total"); n > 0 {
		t.Errorf("%v admissions count as unused", n)
	}
	if err := logInAcross(9500 * time.Millisecond); err == nil {
		t.Fatal("an answer that came late opened a connection")
	}
	cluster.WaitFor(t, time.Minute, "the refusal to be reported", func() error {
		if r := w.CLI("conn", "problems", "--json"); !strings.Contains(r.Stdout, "server_stalled") {
			return errors.New(r.Stdout + r.Stderr)
		}
		return nil
	})
}

// checkLateResponseRejected waits for the late response much longer than a normal client does,
// as an attacker could.
func (w *world) checkLateResponseRejected(p *team.Person) error {
	c, err := wire.Dial(w.NATSURL(1), w.TLSConfig, 15*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Connect(wire.AuthFields(p.Pair, c.Info.Nonce)); err == nil {
		return errors.New("an answer that came late opened a connection")
	}
	return nil
}

// restartCallouts restarts every auth service with one more environment variable, and
// waits until all of them answer. A request that reaches no service would prove
// nothing.
func (w *world) restartCallouts(key, value string) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		w.Kill(i, cluster.Authcallout)
		w.SetEnv(i, cluster.Authcallout, key, value)
		w.StartNode(i, cluster.Authcallout)
	}
	w.WaitHealthy(30 * time.Second)
}

// TestLeaseFencingWaitsForSlowView has the auth services apply each change 100 ms late. A change
// must return only after all of them have applied it, so that no connect gets an
// outdated response.
func TestLeaseFencingWaitsForSlowView(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Points: true, Env: map[cluster.Service]map[string]string{
		cluster.Authcallout: {"UNIBUS_DELAY_APPLY": "100ms"},
	}})
	w.AddRoom("probe", w.Admin, bus.RoomOptions{})
	for n := range 5 {
		if err := w.addAndRevokeUser(n); err != nil {
			t.Fatal(err)
		}
	}
}
