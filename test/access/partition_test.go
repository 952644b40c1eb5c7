package access

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// sweepTimeout is the time within which a server must close outdated connections,
// counted from its first answer to the others after a cut. It is half of the time between two sweeps;
// TestEnforceFaults judges the promised time.
const sweepTimeout = 15 * time.Second

// TestPartition cuts one node off from the network. The node must admit nobody after
// its lease has expired, and the other nodes must go on and accept changes. When the
// network is back, the node must close the connections of users without access before
// it admits anybody.
func TestPartition(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	cuts, apart := []cluster.Cut{cluster.CutBoth}, 6*time.Second
	if cluster.Full {
		cuts = []cluster.Cut{cluster.CutBoth, cluster.CutOut, cluster.CutIn, cluster.CutBoth, cluster.CutOut, cluster.CutIn}
		apart = 30 * time.Second
	}
	pt := &partition{world: newWorld(t, cluster.Options{Networks: true, Lease: 2 * time.Second}), lease: 2 * time.Second}
	pt.AddRoom("ops", pt.Admin, bus.RoomOptions{})
	t.Run("admin ports are loopback only", pt.testAdminPortsAreLoopbackOnly)
	for n, how := range cuts {
		t.Run(fmt.Sprintf("%d %s", n+1, how), func(t *testing.T) { pt.cutAndHeal(t, n, how, apart) })
	}
}

type partition struct {
	*world
	lease time.Duration
}

// pickNodeToIsolate returns a node to cut off. The test's own changes do not go through that
// node.
func (w *world) pickNodeToIsolate(n int) int {
	for i := range 3 {
		if node := (n+i)%3 + 1; w.NATSURL(node) != w.StoreConn.ConnectedUrl() {
			return node
		}
	}
	panic("one connection to three nodes")
}

func (pt *partition) cutAndHeal(t *testing.T, n int, how cluster.Cut, apart time.Duration) {
	w := &world{pt.In(t)}
	cut := pt.pickNodeToIsolate(n)
	others := slices.DeleteFunc(w.Nodes(), func(i int) bool { return i == cut })
	revoked := w.AddUser(fmt.Sprintf("revoked%d", n))
	removed := w.AddUser(fmt.Sprintf("removed%d",
		n))
	stays := w.AddUser(fmt.Sprintf("stays%d", n))
	w.Join("ops", removed, bus.Reader)
	w.WaitForLogin(stays, cut)
	stale := []*wire.Conn{w.ConnectRaw(cut, revoked), w.ConnectRaw(cut, removed)}
	kept := []*wire.Conn{w.ConnectRaw(cut, stays)}
	var gone []*wire.Conn
	for _, i := range others {
		gone = append(gone, w.ConnectRaw(i, revoked), w.ConnectRaw(i, removed))
		kept = append(kept, w.ConnectRaw(i, stays))
	}
	for _, c := range slices.Concat(stale, kept) {
		c.KeepAlive()
	}

	w.Cut(cut, how)
	began := time.Now()
	guests := startLoginProber(w, cut, stays)
	defer guests.stop()
	for what, change := range map[string]func(context.Context) (change.Result, error){
		"revoke": func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, revoked.Key()) },
		"remove": func(ctx context.Context) (change.Result, error) {
			return w.Store.RemoveMember(ctx, "ops", removed.Key())
		},
	} {
		started := time.Now()
		if err := retryUntilCommitted(t.Context(), change); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		t.Logf("%s, with n%d cut off: %s", what, cut, time.Since(started).Round(time.Millisecond))
	}
	team.WantClosedSoon(t, gone...)
	team.WantOpen(t, kept...)
	tries, unanswered := 0, 0
	for time.Since(began) < apart {
		for _, i := range others {
			v, err := w.TryLogin(i, stays)
			if v == team.LoginDenied {
				t.Errorf("n%d of the majority refused a member: %v", i, err)
			}
			if tries++; v == team.LoginTimedOut {
				unanswered++
			}
			if v, _ := w.TryLogin(i, revoked); v == team.LoginAccepted {
				t.Errorf("n%d of the majority admitted a revoked user", i)
			}
		}
		cluster.Wait(t.Context(), 200*time.Millisecond)
	}
	t.Logf("of %d attempts at the majority %d had no answer", tries, unanswered)
	w.WaitForLogin(stays, others...)
	// These connections must still be open, or the checks below prove nothing. The
	// threat model states this limit. With CutOut the node still receives, so it may
	// have closed them already.
	stale = slices.DeleteFunc(stale, func(c *wire.Conn) bool {
		err := c.Flush()
		if err != nil && how != cluster.CutOut {
			t.Errorf("a connection to the node that is cut off: %v", err)
		}
		return err != nil
	})
	if len(stale) == 0 {
		t.Log("both stale connections were closed before the healing")
	}

	sys, over := w.connectSys(others[0]), began.Add(pt.lease)
	if first := guests.firstAfter(over); !first.IsZero() {
		t.Errorf("n%d admitted somebody who came %s after it was cut off, with a lease of %s", cut, first.Sub(began), pt.lease)
	}
	w.Heal(cut, how)
	healed := time.Now()
	joined, closed := pt.waitHealed(t, sys, cut, stale, func() bool { return !guests.firstAfter(over).IsZero() })
	cluster.WaitFor(t, time.Minute, "the node to admit again", func() error {
		if guests.firstAfter(over).IsZero() {
			return errors.New("nobody is admitted")
		}
		return nil
	})
	in := guests.firstAfter(over)
	w.WaitHealthy(time.Minute)
	w.WaitForLogin(stays, w.Nodes()...)
	t.Logf("n%d: %d attempts, the last admitted one began %s after the cut; %s after the healing the node answered the others, after %s the stale connections were closed, the first one let in began after %s",
		cut, guests.count(), guests.lastBefore(healed).Sub(began).Round(time.Millisecond),
		joined.Sub(healed).Round(time.Millisecond), closed.Sub(healed).Round(time.Millisecond), in.Sub(healed).Round(time.Millisecond))
	if late := closed.Sub(joined); late > sweepTimeout {
		t.Errorf("closed %s after the node was back, want %s", late, sweepTimeout)
	}
	team.WantOpen(t, kept...)
	if open := w.OpenConnections(sys, revoked); len(open) > 0 {
		t.Errorf("%s has %v open", revoked.Name, open)
	}
}

// waitHealed returns when a server answered the others again, and when it had closed the
// stale connections. The server must admit nobody before that.
func (pt *partition) waitHealed(t *testing.T, sys *nats.Conn, node int, stale []*wire.Conn, letIn func() bool) (joined, closed time.Time) {
	t.Helper()
	answers := make(chan time.Time, 1)
	inbox, name := sys.NewInbox(), fmt.Sprintf(`"name":%q`, pt.Node(node))
	sub, err := sys.Subscribe(inbox, func(m *nats.Msg) {
		if strings.Contains(string(m.Data), name) {
			select {
			case answers <- time.Now():
			default:
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = sub.Unsubscribe() }()
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for began := time.Now(); joined.IsZero() || closed.IsZero(); {
		if time.Since(began) > time.Minute {
			t.Fatalf("a minute after the healing the node was back at %v, and had closed everything at %v", joined, closed)
		}
		if joined.IsZero() {
			if err := sys.PublishRequest("$SYS.REQ.SERVER.PING.IDZ", inbox, nil); err != nil {
				t.Fatal(err)
			}
		}
		let := letIn() // read before the connections are checked
		stale = slices.DeleteFunc(stale, func(c *wire.Conn) bool { return c.Flush() != nil })
		if len(stale) == 0 && closed.IsZero() {
			closed = time.Now()
		}
		if let && closed.IsZero() {
			t.Fatal("somebody was let in while a connection of a revoked user is alive")
		}
		select {
		case joined = <-answers:
		case <-again.C:
		}
	}
	return joined, closed
}

// connectSys returns a connection of the user sys to one node.
func (w *world) connectSys(i int) *nats.Conn {
	w.T.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.NATSURL(i), SeedFile: w.Seed("sys"), CAFile: w.CA(), Name: "test-sys",
		Inbox: "_INBOX_sys", Timeout: cluster.Patience, Once: true,
	})
	if err != nil {
		w.T.Fatal(err)
	}
	w.T.Cleanup(nc.Close)
	return nc
}

// loginProber tries to connect to one node all the time. The attempts run in parallel, so
// that one without a response does not delay the others.
type loginProber struct {
	cancel context.CancelFunc
	done   sync.WaitGroup

	mu         sync.Mutex
	tries      int
	acceptedAt []time.Time // start times of the admitted attempts
}

func startLoginProber(w *world, node int, p *team.Person) *loginProber {
	ctx, cancel := context.WithCancel(w.T.Context())
	g := &loginProber{cancel: cancel}
	g.done.Go(func() {
		every := time.NewTicker(100 * time.Millisecond)
		defer every.Stop()
		for {
			g.done.Go(func() {
				began := time.Now()
				v, _ := w.TryLogin(node, p)
				g.mu.Lock()
				defer g.mu.Unlock()
				if g.tries++; v == team.LoginAccepted {
					g.acceptedAt = append(g.acceptedAt, began)
				}
			})
			select {
			case <-ctx.Done():
				return
			case <-every.C:
			}
		}
	})
	return g
}

func (p *loginProber) stop() { p.cancel(); p.done.Wait() }

func (p *loginProber) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.tries
}

// lastBefore returns the start of the last admitted attempt that began before a
// moment.
func (p *loginProber) lastBefore(moment time.Time) (last time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, at := range p.acceptedAt {
		if at.Before(moment) && at.After(last) {
			last = at
		}
	}
	return last
}

// firstAfter returns the start of the first admitted attempt that began after a
// moment, or zero.
func (p *loginProber) firstAfter(moment time.Time) (first time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, at := range p.acceptedAt {
		if at.After(moment) && (first.IsZero() || at.Before(first)) {
			first = at
		}
	}
	return first
}

// testAdminPortsAreLoopbackOnly checks that metrics, profiles and the monitor port can be reached only
// from the node's own machine. It needs Options.Networks.
func (w *world) testAdminPortsAreLoopbackOnly(t *testing.T) {
	for _, i := range w.Nodes() {
		other := i%3 + 1
		for what, port := range map[string]int{
			"monitor listener": w.Ports[i-1].Monitor, "metrics of membership": w.Ports[i-1].MembershipAdmin, "metrics of authcallout": w.Ports[i-1].AuthcalloutAdmin,
		} {
			if c, err := w.From(i).Dial("tcp", cluster.Loopback(port)); err != nil {
				t.Errorf("%s of n%d, from n%d: %v", what, i, i, err)
			} else {
				_ = c.Close()
			}
			for _, from := range []int{i, other} { // the port is closed on the node's own address, even for the node itself
				if c, err := w.From(from).Dial("tcp", net.JoinHostPort(w.Host(i), strconv.Itoa(port))); !errors.Is(err,
					syscall.ECONNREFUSED) {
					t.Errorf("%s of n%d, from n%d: %v, %v", what, i, from, c, err)
				}
			}
		}
		if c, err := w.From(other).Dial("tcp", net.JoinHostPort(w.Host(i), strconv.Itoa(w.Ports[i-1].API))); err != nil { // this port must be reachable, or the test proves nothing
			t.Errorf("API of n%d, from n%d: %v", i, other, err)
		} else {
			_ = c.Close()
		}
	}
}
