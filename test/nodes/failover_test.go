package nodes

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// failover observes how the other two nodes serve while one is down.
type failover struct {
	t         *testing.T
	c         *cluster.Cluster
	survivors []int
	hasGap    atomic.Bool // a survivor has not served for a moment
}

// reportGap reports that a survivor has not served for a moment.
func (f *failover) reportGap(format string, args ...any) {
	f.t.Helper()
	f.t.Logf(format, args...)
	f.hasGap.Store(true)
}

// checkNoGap fails a timed run if there was a gap.
func (f *failover) checkNoGap() {
	f.t.Helper()
	if f.hasGap.Load() && tier.IsTimed() {
		f.t.Error("a surviving node has stopped serving for a moment")
	}
}

// usersRaftGroup returns the name of the Raft group of the users' stream.
func usersRaftGroup(t *testing.T, ops *nats.Conn) (group string) {
	t.Helper()
	js, err := jetstream.New(ops)
	team.NoError(t, err)
	cluster.WaitReady(t, cluster.StartTimeout, "the Raft group of the users", func() error {
		users, err := js.Stream(t.Context(), "KV_UNIBUS_users")
		if err == nil {
			group = users.CachedInfo().Cluster.RaftGroup
		}
		return err
	})
	return group
}

// waitForWrite waits until the users' stream takes a write, and reports a gap if that takes longer than promised.
// Meanwhile, it watches the election of the stream's Raft group for a tie.
func (f *failover) waitForWrite(ops *nats.Conn, group, what string) {
	f.t.Helper()
	began, wasTied := time.Now(), false
	cluster.WaitWithin(f.t, cluster.StartTimeout, what, func() error {
		wasTied = wasTied || f.isTied(group)
		return writeProbeRecord(ops)
	})
	if took := time.Since(began); took > failoverTimeout {
		f.reportGap("%s took %s", what, took.Round(time.Millisecond))
	}

	// After a tie, the manual allows for a gap, so this run can show nothing. It is repeated.
	if wasTied && f.hasGap.Load() && tier.IsTimed() {
		tier.GiveUp(f.t, "the election was tied")
	}
}

// isTied reports whether both survivors are candidates in the same term. Each has then voted for itself, so they wait at
// least four seconds for another election.
func (f *failover) isTied(group string) bool {
	var terms []uint64
	for _, i := range f.survivors {
		var groups map[string]map[string]struct { // by account and name
			State string
			Term  uint64
		}
		body, err := f.c.Monitor(f.t.Context(), i, "/raftz?acc=CTRL&group="+group)
		if err == nil {
			err = json.Unmarshal(body, &groups)
		}
		if replica := groups["CTRL"][group]; err == nil && replica.State == "CANDIDATE" {
			terms = append(terms, replica.Term)
		}
	}
	return len(terms) == 2 && terms[0] == terms[1]
}

// keepServing asks the survivors for their health, as a load balancer would, until stop is
// called. Any answer but 200 is a gap.
func (f *failover) keepServing() (stop func()) {
	t, c := f.t, f.c
	ctx, cancel := context.WithCancel(t.Context())
	var asking sync.WaitGroup
	t.Cleanup(asking.Wait) // the goroutines must not log after a fatal error has ended the test
	for _, i := range f.survivors {
		asking.Go(func() {
			tick := time.NewTicker(200 * time.Millisecond)
			defer tick.Stop()
			for {
				if err := c.Healthy(ctx, i); err != nil && ctx.Err() == nil {
					f.reportGap("n%d stopped serving: %v", i, err)
				}
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
			}
		})
	}
	return func() { cancel(); asking.Wait() }
}

// keepAdmitting connects p to each survivor again and again until stop is called, which
// returns the number of connections. Any refusal fails the test, and silence is a gap.
func (f *failover) keepAdmitting(w *team.World, p *team.Person) (stop func() int64) {
	t := f.t
	ctx, cancel := context.WithCancel(t.Context())
	began, every := time.Now(), 100*time.Millisecond
	if cluster.Full {
		every = 25 * time.Millisecond
	}
	var count atomic.Int64
	var asking sync.WaitGroup
	t.Cleanup(asking.Wait) // the goroutines must not log after a fatal error has ended the test
	for _, i := range f.survivors {
		asking.Go(func() {
			tick := time.NewTicker(every)
			defer tick.Stop()
			for {
				switch v, err := w.TryLogin(i, p); v {
				case team.LoginAccepted:
					count.Add(1)
				case team.LoginTimedOut:
					f.reportGap("n%d: %s, %s after the node was killed: %v", i, v, time.Since(began).Round(time.Millisecond), err)
				case team.LoginDenied:
					t.Errorf("n%d: %s, %s after the node was killed: %v", i, v, time.Since(began).Round(time.Millisecond), err)
					return
				}
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
			}
		})
	}
	return func() int64 { cancel(); asking.Wait(); return count.Load() }
}
