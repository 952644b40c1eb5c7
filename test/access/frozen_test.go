package access

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// loginStats is the outcome of attempts to connect.
type loginStats struct {
	tried, failed int
	slowest       time.Duration
	lastAdmitted  time.Time // when the last successful attempt began
}

func (l loginStats) String() string {
	return fmt.Sprintf("%d of %d logins failed, the slowest of the others took %s", l.failed, l.tried, l.slowest.Round(time.Millisecond))
}

// keepLoggingIn connects to each of the nodes five times a second, whether or not earlier attempts
// have ended. stop waits for those that are under way.
func (w *world) keepLoggingIn(p *team.Person, nodes ...int) (stop func() loginStats) {
	ctx, cancel := context.WithCancel(w.T.Context())
	var mu sync.Mutex
	var out loginStats
	var work sync.WaitGroup
	attempt := func(node int) {
		began := time.Now()
		v, _ := w.TryLogin(node, p)
		mu.Lock()
		defer mu.Unlock()
		if out.tried++; v != team.LoginAccepted {
			out.failed++
			return
		}
		if out.slowest = max(out.slowest, time.Since(began)); began.After(out.lastAdmitted) {
			out.lastAdmitted = began
		}
	}
	work.Go(func() {
		for ; ctx.Err() == nil; cluster.Wait(ctx, 200*time.Millisecond) {
			for _, node := range nodes {
				work.Go(func() { attempt(node) })
			}
		}
	})
	return func() loginStats { cancel(); work.Wait(); return out }
}

// checkLoginsWhileFrozen freezes services of node 3, or all of it, and logs in at the nodes meanwhile.
// At most 2 % may fail, or on a slow machine 20 %. One shared queue group would lose a third.
func (w *world) checkLoginsWhileFrozen(during time.Duration, nodes []int, services ...cluster.Service) {
	w.T.Helper()
	w.WaitHealthy(time.Minute)
	w.WaitForLogin(w.Admin, w.Nodes()...)
	w.Pause(3, services...)
	stop := w.keepLoggingIn(w.Admin, nodes...)
	cluster.Wait(w.T.Context(), during)
	got := stop()
	w.Resume(3, services...)
	percent := 20
	if tier.IsTimed() {
		percent = 2
	}
	if w.T.Log(got); 100*got.failed > percent*got.tried {
		w.T.Errorf("logins wait for a frozen process: %s", got)
	}
}

// frozenFor is the time of a freeze. In full mode it outlasts the lease and the pings of the servers.
func frozenFor() time.Duration {
	if cluster.Full {
		return 20 * time.Second
	}
	return 5 * time.Second
}

// TestFrozenNodeAndLostRecords covers faults that produce no error. Logins must go on while one auth service
// is frozen, and on the other two nodes while its whole node is. They must stop when records are lost.
func TestFrozenNodeAndLostRecords(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	t.Run("frozen auth service", func(t *testing.T) {
		w := &world{w.In(t)}
		w.checkLoginsWhileFrozen(frozenFor(), w.Nodes(), cluster.Authcallout)
		if w.Metric(cluster.Authcallout, "unibus_auth_takeovers_total") == 0 {
			t.Error("no takeover is counted")
		}
	})
	t.Run("frozen node", func(t *testing.T) { (&world{w.In(t)}).checkLoginsWhileFrozen(frozenFor(), []int{1, 2}) })
	t.Run("lost revoke", func(t *testing.T) { lostRevokeStopsAllNodes(t, &world{w.In(t)}) })
}

// nodesExcept returns the nodes of the cluster without these.
func (w *world) nodesExcept(nodes ...int) []int {
	return slices.DeleteFunc(w.Nodes(), func(i int) bool { return slices.Contains(nodes, i) })
}
