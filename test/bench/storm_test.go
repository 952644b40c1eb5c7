package bench

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	stormClients      = 3000
	stormConnsPerUser = 10
	stormNode         = 3 // the one that dies
)

// TestStorm kills a node to which all clients are connected, first in a cluster with
// static users, then in a unibus cluster. All clients must return to the other two
// nodes.
func TestStorm(t *testing.T) {
	tier.Long(t, tier.Alone)
	t.Parallel()
	b := seededBench(t, cluster.Options{}, stormClients/stormConnsPerUser)
	rival := startBaseline(t, b.users)
	static := rival.measureReconnects(t, b.users)
	before := b.denials(1) + b.denials(2)
	ours := b.measureReconnects(t, b.users)
	shed := b.Metric(cluster.Authcallout, "unibus_auth_shed_total")
	t.Logf("%d clients of a killed node, static users: %s", stormClients, static)
	t.Logf("%d clients of a killed node, callout: %s; %.0f requests shed", stormClients, ours, shed)
	t.Logf("callout / static, the last one back: %.2f; half of them back: %.2f",
		ours.last.Seconds()/static.last.Seconds(), ours.half.Seconds()/static.half.Seconds())
	if denied := ours.denied + static.denied; denied > 0 {
		t.Logf("%d refusals on the way: from servers that waited in vain for an answer", denied)
	}
	if n := b.denials(1) + b.denials(2) - before; n > 0 {
		t.Errorf("callouts denied %d requests of members", n)
	}
}

// BenchmarkStorm times what TestStorm does, with static users, this build and olderRelease in alternating rounds. It runs once,
// regardless of b.N.
func BenchmarkStorm(b *testing.B) {
	rounds := sized(5, 1)
	users := sized(stormClients, 300) / stormConnsPerUser
	ours := seededBench(b, cluster.Options{}, users)
	older := seededBench(b, cluster.Options{Bin: cluster.Released(b, olderRelease)}, users)
	side := func(w *world, users []*team.Person) func() float64 {
		return func() float64 {
			result := w.measureReconnects(b, users)
			w.StartNode(stormNode)
			w.WaitHealthy(time.Minute, w.Nodes()...)
			return result.last.Seconds()
		}
	}
	out := table{os.Stdout}
	out.head("%d alternating rounds with %d clients.", rounds, users*stormConnsPerUser)
	took := alternate(rounds, side(startBaseline(b, ours.users), ours.users), side(ours.world, ours.users), side(older.world, older.users))
	out.ratioRow("all back after a node has died / static users", "", took[1], took[0])
	out.ratioRow("all back after a node has died / static users"+olderLabel, "", took[2], took[0])
	out.row("  static users / this build / older release", "", "%.1f / %.1f / %.1f s", median(took[0]), median(took[1]), median(took[2]))
}

// denials returns how many connects the auth service of one node has refused. It omits
// connects without a key, because each health check makes one to prove that strangers
// are refused.
func (w *world) denials(node int) (n int) {
	w.T.Helper()
	_, body, err := cluster.Get(w.T.Context(), w.AdminURL(node, cluster.Authcallout)+"/metrics")
	if err != nil {
		w.T.Fatal(err)
	}
	for line := range strings.Lines(body) {
		if strings.HasPrefix(line, "unibus_auth_requests_total{") &&
			strings.Contains(line, `result="deny"`) && !strings.Contains(line, `reason="anonymous"`) {
			var count int
			if _, err := fmt.Sscan(line[strings.LastIndexByte(line, ' ')+1:], &count); err != nil {
				w.T.Fatalf("%s: %v", line, err)
			}
			n += count
		}
	}
	return n
}

// reconnectResult is the result of killing one node.
type reconnectResult struct {
	half, last     time.Duration // until half of the clients, and the last one, were back
	failed, denied int           // attempts to reconnect that failed, and those of them that were refused
}

func (r reconnectResult) String() string {
	return fmt.Sprintf("half back after %s, the last one after %s; %d attempts failed, %d of them by a refusal",
		r.half.Round(10*time.Millisecond), r.last.Round(10*time.Millisecond), r.failed, r.denied)
}

// measureReconnects connects all clients to one node, kills it, and waits until all are back.
// The clients have the default settings, except that they wait for 5 s and never stop reconnecting.
func (w *world) measureReconnects(t testing.TB, users []*team.Person) (s reconnectResult) {
	t.Helper()
	const node, each = stormNode, stormConnsPerUser
	var mu sync.Mutex
	var back []time.Time
	gaveUp := 0
	lists := [2]string{}
	for i := range lists { // all nodes, in two orders, so that the clients spread over the other two nodes
		lists[i] = strings.Join([]string{w.NATSURL(node), w.NATSURL((node+i)%3 + 1), w.NATSURL((node+1-i)%3 + 1)}, ",")
	}
	conns := make([]*nats.Conn, len(users)*each)
	open := func(n int) (err error) {
		opts := append(users[n/each].Options(w.CA()), nats.DontRandomize(), nats.MaxReconnects(-1), nats.Timeout(5*time.Second),
			nats.ReconnectHandler(func(*nats.Conn) { mu.Lock(); defer mu.Unlock(); back = append(back, time.Now()) }),
			nats.ClosedHandler(func(*nats.Conn) { mu.Lock(); defer mu.Unlock(); gaveUp++ }),
			nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
			nats.ReconnectErrHandler(func(_ *nats.Conn, err error) {
				mu.Lock()
				defer mu.Unlock()
				if s.failed++; errors.Is(err, nats.ErrAuthorization) {
					s.denied++
				}
			}))
		conns[n], err = nats.Connect(lists[n%2], opts...)
		return err
	}
	var next atomic.Int64
	var opening sync.WaitGroup
	for range benchConcurrency {
		opening.Go(func() {
			for n := int(next.Add(1)) - 1; n < len(conns); n = int(next.Add(1)) - 1 {
				if err := open(n); err != nil {
					t.Errorf("client %d: %v", n, err)
				}
			}
		})
	}
	opening.Wait()
	defer func() {
		for _, nc := range conns {
			if nc != nil {
				nc.Close()
			}
		}
	}()
	if t.Failed() {
		t.FailNow()
	}
	mu.Lock()
	back = nil // some clients may have reconnected before
	mu.Unlock()
	w.Kill(node)
	killed := time.Now()
	cluster.WaitFor(t, 2*time.Minute, "all clients to be back", func() error {
		mu.Lock()
		defer mu.Unlock()
		if gaveUp > 0 {
			t.Fatalf("%d clients gave up for good", gaveUp)
		}
		if len(back) < len(conns) {
			return fmt.Errorf("%d of %d are back", len(back), len(conns))
		}
		return nil
	})
	mu.Lock()
	defer mu.Unlock()
	s.half, s.last = back[len(conns)/2].Sub(killed), back[len(back)-1].Sub(killed)
	for n, nc := range conns { // each is connected to another node
		if at := nc.ConnectedUrl(); at == "" || at == w.NATSURL(node) {
			t.Errorf("client %d is at %q", n, at)
		}
	}
	return s
}
