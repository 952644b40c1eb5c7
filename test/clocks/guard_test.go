package clocks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func (w *world) guardFile(i int, name string) string {
	return filepath.Join(w.NodeDir(i), "disk", name)
}

// wantSameServers fails if a server of these nodes is restarted during do, or in the next seconds.
func (w *world) wantSameServers(do func(), nodes ...int) {
	w.t.Helper()
	pids := map[int]int{}
	for _, i := range nodes {
		pids[i] = w.PID(i, cluster.NATS)
	}
	do()
	cluster.Hold(w.t, 6*time.Second, "the servers keep running", func() error {
		for i, pid := range pids {
			if w.PID(i, cluster.NATS) != pid || !w.Alive(i, cluster.NATS) {
				return fmt.Errorf("the server of n%d was stopped", i)
			}
		}
		return nil
	})
}

// Cold starts, a missing peer and a resume from suspend stop no server, and the cluster recovers when NTP corrects node after node.
func TestGuardLeavesNormalLifeAlone(t *testing.T) {
	tier.Long(t)
	w := startWorld(t, skewedPrograms(t))
	all := w.Nodes()
	for _, order := range [][]int{{1, 2, 3}, {1, 3, 2}, {2, 1, 3}, {2, 3, 1}, {3, 1, 2}, {3, 2, 1}} {
		w.powerOff(all...)
		for _, i := range order {
			w.boot(i)
			w.waitForServer(i, true)
		}
		w.waitForRecovery(all...)
	}

	t.Log("a start while a peer does not respond")
	w.Pause(1)
	w.powerOff(3)
	w.boot(3)
	w.waitForRecovery(2, 3)
	w.Resume(1)
	w.waitForRecovery(all...)

	t.Log("a laptop resumes")
	everything := append(cluster.Services(), cluster.StoreGuard)
	w.wantSameServers(func() {
		for _, i := range all {
			w.Pause(i, everything...)
		}
		w.setClock(8*time.Hour, all...)
		for _, i := range all {
			w.Resume(i, everything...)
		}
		w.waitForRecovery(all...)
	}, all...)

	t.Log("one VM resumes, and its clock catches up with the others")
	w.wantSameServers(func() {
		w.Pause(3, everything...)
		w.setClock(9*time.Hour, 1, 2)
		w.waitForRecovery(1, 2)
		w.setClock(9*time.Hour, 3)
		w.Resume(3, everything...)
		w.waitForRecovery(all...)
	}, all...)
	for _, i := range all {
		if log := w.LogTail(i, cluster.StoreCheck, 1000); strings.Contains(log, "the clock is wrong") {
			t.Errorf("the guard of n%d has objected: %s", i, log)
		}
	}

	t.Log("NTP corrects the nodes a few seconds apart")
	for _, i := range all {
		w.setClock(0, i)
		cluster.Wait(t.Context(), 3*time.Second)
	}
	w.waitForRecovery(all...)
	w.wantQuickChanges()
}

// A few seconds of skew do not stop a server that the quorum needs, but an hour does, even if it is only noticed after the start.
func TestGuardWeighsSkewAgainstQuorum(t *testing.T) {
	tier.Long(t)
	w := startWorld(t, skewedPrograms(t))
	w.unsupervise[2]()
	w.Kill(2, cluster.NATS)
	w.retry("n2 to report that it does not serve", func(ctx context.Context) error {
		if w.Healthy(ctx, 2) == nil {
			return errors.New("it serves")
		}
		return nil
	})
	w.wantSameServers(func() { w.setClock(5*time.Second, 3) }, 1, 3)
	w.setClock(time.Hour, 3)
	w.waitForServer(3, false)

	w.powerOff(w.Nodes()...)
	w.setClock(-400*day, 3)
	w.boot(3)
	w.waitForServer(3, true)
	w.boot(1)
	w.boot(2)
	w.waitForServer(3, false)
	w.waitForRecovery(1, 2)
	t.Log(w.waitForStatus("its clock is 400 days behind", true))
}

// With one peer down, a server starts on a wrong clock. The correction of that clock is then reported as an incident.
func TestUncheckedStartIsReportedAfterwards(t *testing.T) {
	tier.Long(t)
	w := startWorld(t, skewedPrograms(t))
	w.addStream(jetstream.StreamConfig{Name: "JOBS", Replicas: 3, MaxAge: day})
	w.publish("JOBS.first")
	w.Kill(2, cluster.Membership)
	w.powerOff(3)
	w.setClock(time.Hour, 3)
	w.boot(3)
	w.waitForServer(3, true)
	w.wantSameServers(func() {}, 3)
	w.setClock(0, 3)
	w.StartNode(2, cluster.Membership)
	w.waitForStatus("its clock was 1h ahead", true)
}

// The operator learns which streams a wrong clock has touched, can override the guard, and clears each warning as advised.
func TestClockWarningsAndOverride(t *testing.T) {
	tier.Long(t)
	w := startWorld(t, skewedPrograms(t))
	w.addStream(jetstream.StreamConfig{Name: "LOCKS", Replicas: 3, MaxAge: 5 * time.Second})
	w.addStream(jetstream.StreamConfig{Name: "LASTING", Replicas: 3})
	w.publish("LOCKS.first")
	w.publish("LASTING.first")
	w.setClock(time.Hour, 3)
	w.waitForStatus("its clock is 1h ahead", true)
	w.retry("the fault to reach the metrics", func(ctx context.Context) error {
		_, metrics, err := cluster.Get(ctx, w.AdminURL(3, cluster.Membership)+"/metrics")
		if !strings.Contains(metrics, `unibus_node_condition{alert="UnibusNodeFaulty",condition="clock",peer="n3",severity="critical"} 1`) {
			return errors.Join(errors.New("no series has the condition"), err)
		}
		return nil
	})

	team.NoError(t, os.WriteFile(w.guardFile(3, "trust-clock"), nil, 0o600))
	w.waitForServer(3, true)
	w.wantSameServers(func() {
		w.moveLeader(w.app, "LOCKS", 3)
		w.publish("LOCKS.future")
	}, 3)
	w.setClock(0, 3)
	w.waitForRecovery(w.Nodes()...)
	w.waitForStatus("clock guard is turned off", true)
	team.NoError(t, os.Remove(w.guardFile(3, "trust-clock")))
	if said := w.waitForStatus("shop/LOCKS check these streams", true); strings.Contains(said, "LASTING") {
		t.Errorf("a stream without expiry is named: %s", said)
	}
	team.NoError(t, os.Remove(w.guardFile(3, "clock-incident.json")))

	w.moveLeader(w.app, "LOCKS", 1) // n3 has expired the message by its own clock
	w.publish("LOCKS.blocked")
	t.Log(w.waitForStatus("shop/LOCKS do not expire, because its first message (sequence 2)", true))
	locks, err := w.app.Stream(t.Context(), "LOCKS")
	team.NoError(t, err)
	team.NoError(t, locks.DeleteMsg(t.Context(), 2))
	w.retry("the next message to expire", func(context.Context) error {
		if w.isStored("LOCKS.blocked") {
			return errors.New("it is still stored")
		}
		return nil
	})
	w.waitForStatus("clock", false)

	// Nonces do not rely on max_age.
	team.NoError(t, w.Store.ConsumeNonce(t.Context(), w.Admin.Key(), "nonce"))
	nonces, err := stream.JetStream(w.Ops()).Stream(t.Context(), stream.Name(stream.Nonces))
	team.NoError(t, err)
	m, err := nonces.GetLastMsgForSubject(t.Context(), stream.Subject(stream.Nonces, "*"))
	team.NoError(t, err)
	if ttl := m.Header.Get(jetstream.MsgTTLHeader); ttl != nonces.CachedInfo().Config.MaxAge.String() {
		t.Errorf("a nonce has the TTL %q", ttl)
	}
}

// The guard freezes the server after each step, and the server continues if the peers are silent or the guard dies. The test logs
// how long the server has run on the new clock.
func TestGuardFreezesOnlyBriefly(t *testing.T) {
	tier.Long(t)
	w := startWorld(t, skewedPrograms(t))
	w.Pause(1, cluster.Membership)
	w.Pause(2, cluster.Membership)
	waitForFrozen := func(want bool) time.Duration {
		began := time.Now()
		for w.IsFrozen(3) != want {
			if time.Since(began) > 15*time.Second {
				t.Fatalf("frozen = %t", !want)
			}
			cluster.Wait(t.Context(), 200*time.Microsecond)
		}
		return time.Since(began)
	}
	const steps = 30
	var windows []time.Duration
	for n := range time.Duration(steps) {
		cluster.Wait(t.Context(), 100*time.Millisecond+n*time.Millisecond) // vary the phase of the guard's polling
		w.setClock((n+1)*time.Hour, 3)
		windows = append(windows, waitForFrozen(true))
		waitForFrozen(false)
	}
	slices.Sort(windows)
	t.Logf("from the step until all threads are frozen: median %s, longest %s, of %d", windows[steps/2], windows[steps-1], steps)
	w.wantSameServers(func() {
		w.setClock(0, 3)
		waitForFrozen(true)
		w.Kill(3, cluster.StoreGuard)
		waitForFrozen(false)
	}, 3)
}
