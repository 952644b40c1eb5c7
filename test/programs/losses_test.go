package programs

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	tickInterval    = 5 * time.Millisecond
	meteredPrograms = 3
)

// Programs with the defaults of nats.go lose little more than on bare servers when their node restarts or crashes. A bare server
// beside them is back within a tick or two, so the limit adds the time of one login to twice its loss.
func TestDifferentialLosses(t *testing.T) {
	tier.Long(t, tier.Timed)
	a := startAccountWith(t, cluster.Options{Long: true})
	unibus := a.site()
	sides := []*lossMeter{
		{name: "bare", site: a.startBareSite()},
		{name: "direct", site: unibus},
		{name: "proxy", site: unibus, proxy: a.startProxy()},
	}
	loginTime := tier.Limit(100*time.Millisecond, time.Second)
	for event, stop := range map[string]func(*site, int){
		"rolling restart": (*site).handOver,
		"crash":           func(s *site, node int) { s.Kill(node) },
	} {
		var bare int64
		for _, m := range sides { // in turn, so that they do not compete for the processors
			var sum losses
			for _, node := range a.Nodes() {
				got := m.measure(node, func() { stop(m.site, node) })
				sum = losses{sum.incoming + got.incoming, sum.outgoing + got.outgoing, max(sum.silence, got.silence)}
				m.site.StartNode(node)
				m.site.WaitHealthy(time.Minute)
			}
			t.Logf("%s, %s: %d not received, %d publishes lost, longest silence %s", event, m.name, sum.incoming, sum.outgoing, sum.silence)
			lost := sum.incoming + sum.outgoing
			if m == sides[0] {
				bare = lost
			}
			breaks := int64(meteredPrograms * len(a.Nodes()))
			if limit := 2*bare + breaks*int64(loginTime/tickInterval); lost > limit {
				t.Errorf("%s, %s: %d messages are lost, want at most %d", event, m.name, lost, limit)
			}
		}
	}
}

// handOver stops the server of a node as a rollout does.
func (s *site) handOver(node int) {
	s.t.Helper()
	team.NoError(s.t, syscall.Kill(s.PID(node, cluster.NATS), syscall.SIGUSR2))
	cluster.WaitReady(s.t, returnTimeout, "the server to stop", func() error {
		if s.Alive(node, cluster.NATS) {
			return errors.New("it runs")
		}
		return nil
	})
}

// lossMeter counts what programs lose that exchange messages with a peer on a node that stays.
type lossMeter struct {
	name  string
	site  *site
	proxy *team.Proxy // may be nil
}

// losses are those of all metered programs together.
type losses struct {
	incoming, outgoing int64
	silence            time.Duration // the longest
}

// dial connects directly to the servers at urls.
func (s *site) dial(urls string) (nc *nats.Conn) {
	s.t.Helper()
	cluster.WaitReady(s.t, waitTimeout, "a login on "+s.name, func() (err error) {
		nc, err = nats.Connect(urls, nats.RootCAs(s.CA()), nats.UserInfo("app", s.password))
		return err
	})
	s.t.Cleanup(nc.Close)
	return nc
}

// connectAt connects as a program does, until chance has led it to a node.
func (m *lossMeter) connectAt(node int) (nc *nats.Conn) {
	s := m.site
	there := s.dial(s.NATSURL(node))
	defer there.Close()
	cluster.WaitReady(s.t, returnTimeout, "a program on "+s.Node(node), func() error {
		if m.proxy != nil {
			nc = m.proxy.Connect()
		} else {
			nc = s.dial(s.URLs(s.NATSURL))
		}
		if nc.ConnectedServerId() != there.ConnectedServerId() {
			nc.Close()
			return errors.New("it is elsewhere")
		}
		return nil
	})
	return nc
}

// measure returns what an event costs the programs on a node, once they have all left it.
func (m *lossMeter) measure(node int, event func()) (found losses) {
	t := m.site.t
	peer := m.site.dial(m.site.NATSURL(node%3 + 1))
	defer peer.Close()
	var flows []*flow
	for range meteredPrograms {
		nc := m.connectAt(node)
		defer nc.Close()
		flows = append(flows, startFlow(t, peer, nc), startFlow(t, nc, peer))
	}
	event()
	for _, f := range flows {
		if f.from == peer {
			found.incoming += f.finish(t)
		} else {
			found.outgoing += f.finish(t)
		}
		found.silence = max(found.silence, time.Duration(f.silence.Load()).Round(time.Millisecond))
	}
	return found
}

// flow is a message in each tickInterval from one connection to another.
type flow struct {
	from    *nats.Conn
	subject string
	stop    func()
	sent    chan int64 // the total, after stop

	received, silence atomic.Int64
}

func startFlow(t *testing.T, from, to *nats.Conn) *flow {
	ctx, stop := context.WithCancel(t.Context())
	f := &flow{from: from, subject: nats.NewInbox(), stop: stop, sent: make(chan int64, 1)}
	var last time.Time
	_, err := to.Subscribe(f.subject, func(m *nats.Msg) {
		if f.received.Load() > 0 {
			f.silence.Store(max(f.silence.Load(), int64(time.Since(last))))
		}
		last = time.Now()
		if m.Reply != "" {
			_ = m.Respond(nil)
			return
		}
		f.received.Add(1)
	})
	team.NoError(t, err)
	f.waitForRoundTrip(t)
	go func() {
		var sent int64
		for ticks := time.Tick(tickInterval); ctx.Err() == nil; <-ticks {
			_ = from.Publish(f.subject, nil) // an error is a loss too
			sent++
		}
		f.sent <- sent
	}()
	cluster.WaitFor(t, waitTimeout, "the first messages", func() error {
		if count := f.received.Load(); count < 10 {
			return fmt.Errorf("%d have come", count)
		}
		return nil
	})
	return f
}

func (f *flow) waitForRoundTrip(t *testing.T) {
	cluster.WaitFor(t, returnTimeout, "a round trip", func() error { return dropResult(f.from.Request(f.subject, nil, time.Second)) })
}

// finish waits until messages pass again, and returns how many were lost.
func (f *flow) finish(t *testing.T) int64 {
	f.waitForRoundTrip(t)
	f.stop()
	sent := <-f.sent
	f.waitForRoundTrip(t)
	lost := sent - f.received.Load()
	if lost < 0 {
		t.Errorf("%d messages have come twice", -lost)
	}
	return lost
}
