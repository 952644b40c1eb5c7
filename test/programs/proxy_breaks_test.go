package programs

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Behind the proxy, a frozen node costs its programs at most 10 s, whatever it has led.
func TestProxyLeavesAFrozenNode(t *testing.T) {
	tier.Long(t, tier.Timed)
	a := startAccountWith(t, cluster.Options{Long: true})
	m := lossMeter{site: a.site(), proxy: a.startProxy()}
	for _, node := range a.Nodes() {
		got := m.measure(node, func() { a.Pause(node) })
		t.Logf("%s frozen: a silence of %s", a.Node(node), got.silence)
		if got.silence > tier.Limit(10*time.Second, 25*time.Second) {
			t.Error("that is too long")
		}
		a.Resume(node)
		a.WaitHealthy(time.Minute)
	}
}

// A link that is full in either direction breaks neither the connection that fills it, nor a quiet one of another proxy. The other
// nodes are quick meanwhile.
func TestProxyStaysOnAFullLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	a := startAccountWith(t, cluster.Options{Long: true, Networks: true})
	busy := (&lossMeter{site: a.site(), proxy: a.startProxy()}).connectAt(1)
	quiet := (&lossMeter{site: a.site(), proxy: a.startProxy()}).connectAt(1)
	a.must(dropResult(quiet.SubscribeSync("nothing")))
	peer := a.connect(2)
	a.SetPath(cluster.Outside, 1, cluster.Path{RoundTrip: 100 * time.Millisecond, BitsPerSecond: 1_000_000})
	t.Logf("up in %s", a.transfer(peer, busy, 1, "up", load{size: 1_000_000, count: 3, window: 3}))
	// Any nats-server closes a client that cannot take its backlog within 10 s, so this one stays at 3 s.
	t.Logf("down in %s", a.transfer(busy, peer, 2, "down", load{size: 50_000, count: 50, window: 8}))
	a.wantNoBreak(busy, quiet)
}

// load is count messages of size bytes, of which window may be on their way.
type load struct{ size, count, window int }

// transfer sends messages from a connection on fromNode, and waits for all.
func (a *account) transfer(to, from *nats.Conn, fromNode int, subject string, l load) time.Duration {
	a.t.Helper()
	subscription, err := to.SubscribeSync(subject)
	a.must(err)
	a.waitForSubscription(fromNode, subject)
	began := time.Now()
	for i := range l.count + l.window {
		if i >= l.window {
			a.must(dropResult(subscription.NextMsg(waitTimeout)))
		}
		if i < l.count {
			a.must(from.Publish(subject, make([]byte, l.size)))
		}
	}
	return time.Since(began)
}

func (a *account) wantNoBreak(conns ...*nats.Conn) {
	a.t.Helper()
	for i, nc := range conns {
		a.must(nc.FlushTimeout(waitTimeout))
		if count := nc.Stats().Reconnects; count > 0 {
			a.t.Errorf("connection %d has had %d breaks", i, count)
		}
	}
}

// A program that reads nothing for 8 s, while more comes than the sockets hold, gets all of it. A node allows 10 s.
func TestProxyWaitsForASlowProgram(t *testing.T) {
	tier.Long(t, tier.Timed)
	a := startAccount(t)
	slow := &stallingConn{stall: func() { a.outlast(8 * time.Second) }}
	nc := a.startProxy().Connect(nats.SetCustomDialer(slow))
	other := 1
	if nc.ConnectedServerName() == a.Node(1) {
		other = 2
	}
	t.Logf("read in %s", a.transfer(nc, a.connect(other), other, "down", load{size: 1_000_000, count: 30, window: 30}))
	a.wantNoBreak(nc)
}

// stallingConn stalls once, when it has read 100 KB.
type stallingConn struct {
	net.Conn
	stall func()
	once  sync.Once
	read  int
}

func (s *stallingConn) Dial(network, address string) (_ net.Conn, err error) {
	s.Conn, err = net.Dial(network, address)
	return s, err
}

func (s *stallingConn) Read(data []byte) (int, error) {
	n, err := s.Conn.Read(data)
	if s.read += n; s.read > 100_000 {
		s.once.Do(s.stall)
	}
	return n, err
}

// nats.go creates its ordered consumers anew when its node has crashed. None of them waits for that node's return.
func TestProxyStrandsNoOrderedConsumer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	a := startAccountWith(t, cluster.Options{Long: true})
	m := lossMeter{site: a.site(), proxy: a.startProxy("--replicas", "3")}
	for _, node := range a.Nodes() {
		nc := m.connectAt(node)
		js, err := jetstream.New(nc)
		a.must(err)
		name := a.Node(node)
		a.must(dropResult(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name})))
		var silent atomic.Int64
		for range 30 {
			consumer, err := js.OrderedConsumer(t.Context(), name, jetstream.OrderedConsumerConfig{})
			a.must(err)
			silent.Add(1)
			hear := sync.OnceFunc(func() { silent.Add(-1) })
			a.must(dropResult(consumer.Consume(func(jetstream.Msg) { hear() })))
		}
		a.Kill(node)
		cluster.WaitFor(t, waitTimeout, "a message for each consumer", func() error {
			_ = nc.Publish(name, nil)
			if count := silent.Load(); count > 0 {
				return fmt.Errorf("%d are silent", count)
			}
			return nil
		})
		nc.Close()
		a.StartNode(node)
		a.WaitHealthy(time.Minute)
	}
}
