package bench

import (
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
)

// crowdPatience is how long a crowd may take to connect.
const crowdPatience = 5 * time.Minute

// crowd is many nats.go clients with one subscription each. They have the default settings, except that they never stop reconnecting.
type crowd struct {
	conns []*nats.Conn

	drops, returns     atomic.Int64
	failures, refusals atomic.Int64 // of attempts

	// lag is the longest time that a goroutine of this process was seen to wait for a processor. The clients' timeouts run meanwhile.
	lag time.Duration
}

// connectCrowd connects size clients, a few at a time, evenly to all nodes.
func connectCrowd(t testing.TB, w *world, size int, login func(client int) nats.Option) *crowd {
	c := &crowd{conns: make([]*nats.Conn, size)}
	t.Cleanup(c.close)
	deadline := time.Now().Add(crowdPatience)
	var next atomic.Int64
	var opening sync.WaitGroup
	for range benchConcurrency {
		opening.Go(func() {
			for n := int(next.Add(1)) - 1; n < size; n = int(next.Add(1)) - 1 {
				for c.conns[n] == nil && time.Now().Before(deadline) {
					if err := c.connect(w, n, login(n)); err != nil {
						c.noteAttempt(err)
						cluster.Wait(t.Context(), 100*time.Millisecond)
					}
				}
			}
		})
	}
	opening.Wait()
	if time.Now().After(deadline) {
		t.Fatalf("not all of %d clients are in after %s", size, crowdPatience)
	}
	return c
}

func (c *crowd) connect(w *world, n int, login nats.Option) (err error) {
	c.conns[n], err = nats.Connect(w.URLs(w.NATSURL), login, nats.Secure(w.TLSConfig), nats.MaxReconnects(-1),
		nats.NoCallbacksAfterClientClose(), nats.SetCustomDialer(&tidyDialer{}),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
		nats.DisconnectErrHandler(func(*nats.Conn, error) { c.drops.Add(1) }),
		nats.ReconnectHandler(func(*nats.Conn) { c.returns.Add(1) }),
		nats.ReconnectErrHandler(func(_ *nats.Conn, err error) { c.noteAttempt(err) }))
	if err == nil {
		_, err = c.conns[n].Subscribe(fmt.Sprint("pod.", n), func(*nats.Msg) {})
	}
	return err
}

// tidyDialer closes a client's last socket before it opens the next. nats.go leaves that of a failed attempt to the garbage
// collector, and a process with a whole crowd would run out of files, which would ease the storm.
type tidyDialer struct{ last net.Conn }

func (d *tidyDialer) Dial(network, address string) (_ net.Conn, err error) {
	if d.last != nil {
		_ = d.last.Close()
	}
	d.last, err = (&net.Dialer{Timeout: nats.DefaultTimeout}).Dial(network, address)
	return d.last, err
}

func (c *crowd) noteAttempt(err error) {
	if err != nil {
		c.failures.Add(1)
	}
	if errors.Is(err, nats.ErrAuthorization) {
		c.refusals.Add(1)
	}
}

func (c *crowd) close() {
	var closing sync.WaitGroup
	for _, nc := range c.conns {
		if nc != nil {
			closing.Go(nc.Close) // one that is reconnecting takes until its timeout
		}
	}
	closing.Wait()
}

// countOn returns how many clients are connected to a node.
func (c *crowd) countOn(node string) (n int) {
	for _, nc := range c.conns {
		if nc.ConnectedServerName() == node {
			n++
		}
	}
	return n
}

// timeReturn calls event, which drops so many clients, and returns the seconds from its end until all are connected again.
func (c *crowd) timeReturn(t testing.TB, dropped int, event func()) float64 {
	t.Helper()
	want := c.returns.Load() + int64(dropped)
	event()
	began := time.Now()
	cluster.WaitFor(t, crowdPatience, "all clients to be back", func() error {
		yielded := time.Now()
		runtime.Gosched()
		c.lag = max(c.lag, time.Since(yielded))
		if out := max(want, c.drops.Load()) - c.returns.Load(); out > 0 {
			return fmt.Errorf("%d are not", out)
		}
		return nil
	})
	return time.Since(began).Seconds()
}
