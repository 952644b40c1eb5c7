package clients

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// stockConn is a nats.go client with default options except for endless reconnects, as
// users have it.
type stockConn struct {
	nc     *nats.Conn
	closed atomic.Bool
}

// connectStock connects n default clients of one user, spread over the nodes.
func connectStock(w *team.World, p *team.Person, n int) []*stockConn {
	w.T.Helper()
	out := make([]*stockConn, n)
	for i := range out {
		c := &stockConn{}
		opts := append(p.Options(w.CA()), nats.MaxReconnects(-1), nats.ClosedHandler(func(*nats.Conn) { c.closed.Store(true) }))
		nc, err := nats.Connect(w.URLs(w.NATSURL), opts...)
		if err != nil {
			w.T.Fatal(err)
		}
		w.T.Cleanup(nc.Close)
		c.nc, out[i] = nc, c
	}
	return out
}

func countStates(cs []*stockConn) (connected, closed int) {
	for _, c := range cs {
		if c.nc.Status() == nats.CONNECTED {
			connected++
		}
		if c.closed.Load() {
			closed++
		}
	}
	return connected, closed
}

// disconnect closes the connection of each client once, as a restart of its server
// would.
func disconnect(w *team.World, cs []*stockConn) {
	for _, c := range cs {
		_ = c.nc.ForceReconnect()
	}
}

// waitReconnected waits until all clients are connected again. It fails if a client has
// given up.
func waitReconnected(w *team.World, cs []*stockConn, d time.Duration) {
	w.T.Helper()
	cluster.WaitFor(w.T, d, "all clients to be back", func() error {
		connected, closed := countStates(cs)
		if closed > 0 {
			w.T.Fatalf("%d of %d clients gave up for good", closed, len(cs))
		}
		if connected < len(cs) {
			return fmt.Errorf("%d of %d connected", connected, len(cs))
		}
		return nil
	})
}

// TestNoClientIsLost disconnects 40 default clients while all auth services are
// stopped, and while the cluster has no quorum. All of them must connect again
// afterwards.
func TestNoClientIsLost(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	outage, crowd := 10*time.Second, 40
	if cluster.Full {
		outage, crowd = 30*time.Second, 100
	}
	w := team.Start(t, cluster.Options{Long: true, Env: map[cluster.Service]map[string]string{
		cluster.Authcallout: {"UNIBUS_USER_CONNECTIONS": "200", "UNIBUS_USER_CONNECTS": "1000:1000"}, // all clients belong to one user
	}})
	p := w.AddUser("crowd")
	cs := connectStock(w, p, crowd)

	t.Run("callouts stopped", func(t *testing.T) {
		for _, i := range w.Nodes() {
			w.Kill(i, cluster.Authcallout)
		}
		disconnect(w, cs)
		cluster.Wait(t.Context(), outage)
		for _, i := range w.Nodes() {
			w.StartNode(i, cluster.Authcallout)
		}
		w.WaitForLogin(p, 1, 2, 3)
		waitReconnected(w, cs, 5*time.Second)
	})
	t.Run("quorum lost", func(t *testing.T) {
		w.Kill(2)
		w.Kill(3)
		disconnect(w, cs)
		cluster.Wait(t.Context(), outage)
		w.StartNode(2)
		w.StartNode(3)
		waitAnyHealthy(w)
		waitReconnected(w, cs, 5*time.Second)
	})
}

// waitAnyHealthy returns when any node answers 200 to /healthz.
func waitAnyHealthy(w *team.World) {
	w.T.Helper()
	cluster.WaitReady(w.T, 40*time.Second, "the first 200 from healthz", func() error {
		var last error
		for _, i := range w.Nodes() {
			h, err := w.Healthz(w.T.Context(), i)
			if err == nil && h.Code == 200 {
				return nil
			}
			last = fmt.Errorf("n%d: %d %s: %w", i, h.Code, h.Error, err)
		}
		return last
	})
}
