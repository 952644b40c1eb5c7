package nodes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// sickNodeTimeout is how long the other nodes may take to serve again after a node becomes
// sick, and how long a change may take then. It is what the manual states for a disk that hangs: the node
// needs up to 10 s to be sure of the fault, and an election follows.
const sickNodeTimeout = 20 * time.Second

// TestSickDisk causes disk faults on one node under load, while it leads all streams
// and while it leads none. The other nodes must continue to serve.
func TestSickDisk(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Disk)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	alice := w.AddUser("alice")
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	w.Kill(3, cluster.NATS, cluster.Membership)
	d := fault.NewDisk(t, w.NodeDir(3))
	server := fault.AllowServerStop(t, w, 3, "KILL")
	w.StartNode(3)
	w.WaitHealthy(time.Minute)
	for _, s := range fault.DiskFaults {
		for n := range s.Often {
			leads := n%2 == 0
			t.Run(fmt.Sprintf("%s, leads all streams: %v", s.Name, leads), func(t *testing.T) {
				server()
				moveLeaders(t, w, 3, leads)
				load := steadyLoad(t, w, alice, 1, 2)
				began := time.Now()
				if err := s.Fall(d); err != nil {
					t.Fatal(err)
				}
				waitReportedSick(t, w, 3)
				cluster.Wait(t.Context(), time.Until(began.Add(sickNodeTimeout+5*time.Second)))
				load.stop()
				load.checkRecovered(t, began)
				logElections(t, w, began)
				if s.Rise != nil {
					if err := s.Rise(d); err != nil {
						t.Fatal(err)
					}
				}
				w.Kill(3, cluster.NATS)
				if err := d.Repair(); err != nil {
					t.Fatal(err)
				}
				w.StartNode(3)
				w.WaitHealthy(time.Minute)
			})
		}
	}
}

// waitReportedSick waits until a sick node has left service, and the other nodes report its fault
// with a command that helps.
func waitReportedSick(t *testing.T, w *team.World, node int) {
	t.Helper()
	cluster.WaitWithin(t, tier.Limit(sickNodeTimeout, cluster.Patience), w.Node(node)+" to say 503 and why", func() error {
		if h, err := w.Healthz(t.Context(), node); err != nil ||
			h.Code != http.StatusServiceUnavailable || !strings.Contains(h.Error, "has left service") {
			return fmt.Errorf("%+v, %w", h, err)
		}
		return nil
	})
	cluster.WaitWithin(t, tier.Limit(sickNodeTimeout, cluster.Patience), "the others to name it", func() error {
		r, err := w.API(node%3+1, w.Admin).Send(t.Context(), team.Request{Method: http.MethodGet, Path: "/v1/cluster"})
		var c bus.Cluster
		if err == nil && r.Status == http.StatusOK {
			err = json.Unmarshal(r.Body, &c)
		}
		for _, n := range c.Nodes {
			if faulty := len(n.Faults) > 0 && n.Faults[0].Next != ""; faulty != (n.Node == w.Node(node)) {
				return fmt.Errorf("%+v", n)
			}
		}
		if len(c.Nodes) != 3 {
			return fmt.Errorf("%v, %w", r, err)
		}
		return nil
	})
}

// moveLeaders makes a node the leader of every stream in account CTRL, or of none.
func moveLeaders(t *testing.T, w *team.World, node int, all bool) {
	t.Helper()
	ops := w.Ops()
	for _, s := range stream.Definitions() {
		cluster.WaitReady(t, time.Minute, s.Name+" to be led as wanted", func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			h := stream.HealthOf(ctx, ops, s.Name)
			if h.Err != nil || h.Leader == "" {
				return fmt.Errorf("leader %q: %w", h.Leader, h.Err)
			}
			if (h.Leader == w.Node(node)) == all {
				return nil
			}
			to := w.Node(node)
			if !all {
				to = w.Node(node%3 + 1)
			}
			_, err := ops.RequestWithContext(ctx,
				"$JS.API.STREAM.LEADER.STEPDOWN."+s.Name, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, to))
			return errors.Join(fmt.Errorf("led by %s", h.Leader), err)
		})
	}
}

// workload is steady use of the healthy nodes, with the errors it has seen.
type workload struct {
	stop func()

	mu      sync.Mutex
	faults  []string
	last    map[string]time.Time // time of the last error of each kind
	slowest time.Duration        // duration of the slowest change
	changes int
}

// steadyLoad starts a workload on each of the nodes: a user connects, a load balancer
// asks for the health, and an admin changes access. It runs until stop is called.
func steadyLoad(t *testing.T, w *team.World, p *team.Person, nodes ...int) *workload {
	l := &workload{last: map[string]time.Time{}}
	ctx, cancel := context.WithCancel(t.Context())
	var work sync.WaitGroup
	l.stop = func() { cancel(); work.Wait() }
	again := func(every time.Duration, what string, do func() error) {
		work.Go(func() {
			tick := time.NewTicker(every)
			defer tick.Stop()
			for {
				if err := do(); err != nil && ctx.Err() == nil {
					l.mu.Lock()
					if l.last[what].IsZero() {
						l.faults = append(l.faults, fmt.Sprintf("%s: %v", what, err))
					}
					l.last[what] = time.Now()
					l.mu.Unlock()
				}
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
			}
		})
	}
	for _, i := range nodes {
		again(200*time.Millisecond, fmt.Sprintf("n%d is healthy", i), func() error { return w.Healthy(ctx, i) })
		again(200*time.Millisecond, fmt.Sprintf("n%d admits", i), func() error {
			if v, err := w.TryLogin(i, p); v != team.LoginAccepted {
				return fmt.Errorf("%s: %w", v, err)
			}
			return nil
		})
		roles := []string{"reader", "writer"}
		again(100*time.Millisecond, fmt.Sprintf("n%d changes access", i), func() error {
			began := time.Now()
			roles[0], roles[1] = roles[1], roles[0]
			err := setRole(ctx, w, i, p, roles[0])
			l.mu.Lock()
			defer l.mu.Unlock()
			if took := time.Since(began); err == nil {
				l.slowest, l.changes = max(l.slowest, took), l.changes+1
			}
			return err
		})
	}
	return l
}

// setRole changes the role of a member, and tries again while the API is unavailable.
func setRole(ctx context.Context, w *team.World, node int, p *team.Person, role string) error {
	bound, cancel := context.WithTimeout(ctx, sickNodeTimeout)
	defer cancel()
	var last error
	err := cluster.Poll(bound, func(ctx context.Context) error {
		var r *team.Response
		r, last = w.API(node, w.Admin).Send(ctx, team.Request{
			Method: http.MethodPut, Path: "/v1/rooms/ops/members/" + p.Key().NKey(), Body: fmt.Appendf(nil, `{"role":%q}`, role),
		})
		if last == nil && r.Status/100 != 2 { // 202: the change is made, but the sick server cannot prove it
			last = errors.New(r.String())
		}
		return last
	})
	if err != nil {
		return errors.Join(err, last)
	}
	return nil
}

// logElections logs, if the test has failed, what the servers and membership services of
// the healthy nodes have reported since the fault.
func logElections(t *testing.T, w *team.World, fault time.Time) {
	if !t.Failed() {
		return
	}
	since := fault.UTC().Format(time.TimeOnly)
	t.Logf("the fault was at %s", since)
	for _, i := range []int{1, 2} {
		for _, s := range []cluster.Service{cluster.NATS, cluster.Membership} {
			for line := range strings.Lines(w.LogTail(i, s, 2000)) {
				at := lineTime.FindString(line)
				if at >= since &&
					((s == cluster.Membership && !strings.Contains(line, "msg=request")) || strings.Contains(line, "new stream leader")) {
					t.Logf("%s of n%d: %s", s, i, strings.TrimSpace(line))
				}
			}
		}
	}
}

var lineTime = regexp.MustCompile(`\d\d:\d\d:\d\d`)

// checkRecovered checks that no error happened later than sickNodeTimeout after the fault.
func (w *workload) checkRecovered(t *testing.T, fault time.Time) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	t.Logf("%d changes, the slowest %s", w.changes, w.slowest.Round(time.Millisecond))
	for what, at := range w.last {
		t.Logf("%s: not until %s after the fault", what, at.Sub(fault).Round(100*time.Millisecond))
		if at.Sub(fault) > sickNodeTimeout {
			t.Errorf("%s: still not %s after the fault", what, at.Sub(fault).Round(time.Second))
		}
	}
	if t.Failed() {
		t.Log(strings.Join(w.faults, "\n"))
	}
	if w.slowest > sickNodeTimeout || w.changes == 0 {
		t.Errorf("%d changes, the slowest took %s", w.changes, w.slowest)
	}
}

// TestSickServerIsStopped checks that a node whose disk accepts no writes stops its
// nats-server, and starts it again after the repair. Both must be in the audit log.
func TestSickServerIsStopped(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	d := fault.NewDisk(t, filepath.Join(r.Dir, "n3"))
	r.Must(0, "up")
	server := r.Processes()["n3/nats"]
	if err := fault.DiskFaults[0].Fall(d); err != nil {
		t.Fatal(err)
	}
	cluster.WaitWithin(t, sickNodeTimeout, "the server to be gone", func() error {
		if server.Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	status := func(well bool, words string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, "cluster status with "+words, func() error {
			out, err := exec.CommandContext(t.Context(), "sh", "-euc", `. "$1"; "$2" cluster status; "$2" audit list --kind node`,
				"sh", filepath.Join(r.Dir, "env"), filepath.Join(r.Bin, "unibusctl")).CombinedOutput()
			if well != (err == nil) || !strings.Contains(string(out), words) {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	}
	status(false, "its nats-server was stopped: its store takes no writes")
	if err := d.Repair(); err != nil {
		t.Fatal(err)
	}
	status(true, "n3 serves again")
	r.Must(0, "status")
}

// TestSickClock sets the clock of one node five minutes ahead and five minutes back,
// while the node leads all streams. The other nodes must continue to serve.
func TestSickClock(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	alice := w.AddUser("alice")
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	w.Kill(3)
	clock := filepath.Join(t.TempDir(), "clock")
	for s, program := range cluster.BuildWithClockSkew(t, cluster.Services()...) {
		w.SetBinary(3, s, program)
		w.SetEnv(3, s, cluster.ClockFile, clock)
	}
	server := fault.AllowServerStop(t, w, 3, "TERM")
	for _, off := range []time.Duration{5 * time.Minute, -5 * time.Minute} {
		t.Run(off.String(), func(t *testing.T) {
			cluster.SetClock(t, clock, 0)
			w.StartNode(3)
			server()
			w.WaitHealthy(time.Minute)
			moveLeaders(t, w, 3, true)
			load := steadyLoad(t, w, alice, 1, 2)
			began := time.Now()
			cluster.SetClock(t, clock, off)
			waitReportedSick(t, w, 3)
			cluster.Wait(t.Context(), time.Until(began.Add(sickNodeTimeout+5*time.Second)))
			load.stop()
			load.checkRecovered(t, began)
			logElections(t, w, began)
			w.Kill(3, cluster.NATS)
		})
	}
}
