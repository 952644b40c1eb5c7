package access

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// timingBound is a time that docs/start/guarantees.md or another guide promises, and what was measured in each round.
type timingBound struct {
	what     string
	limit    time.Duration
	measured []time.Duration
}

func (b *timingBound) add(d time.Duration) {
	b.measured = append(b.measured, d.Round(10*time.Millisecond))
}

func (b *timingBound) report(t *testing.T) {
	t.Helper()
	if len(b.measured) == 0 {
		return
	}
	held := len(slices.DeleteFunc(slices.Clone(b.measured), func(d time.Duration) bool { return d > b.limit }))
	line := fmt.Sprintf("%s: %s to %s; within %s in %d of %d rounds", b.what, slices.Min(b.measured),
		slices.Max(b.measured), b.limit, held, len(b.measured))
	if held < len(b.measured) {
		t.Error(line)
	} else {
		t.Log(line)
	}
}

// TestFigures measures what docs/start/guarantees.md promises under "What unibus guarantees", in 4 rounds
// (UNIBUS_ROUNDS) of about 35 s. Each round kills or, alternately, freezes the leader of the users stream, and
// then a second node. It needs a machine without other work.
func TestFigures(t *testing.T) {
	tier.Long(t, tier.Timed)
	testFigures(t, 4)
}

// What TestFigures checks also holds in 20 rounds.
func TestFiguresInTwentyRounds(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Rotation)
	testFigures(t, 20)
}

func testFigures(t *testing.T, usualRounds int) {
	rounds, err := strconv.Atoi(os.Getenv("UNIBUS_ROUNDS"))
	if err != nil {
		rounds = usualRounds
	}
	w := newWorld(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("log", w.Admin, bus.RoomOptions{Durable: true})
	changes := &timingBound{what: "one node is lost, until a change has ended with exit code 0", limit: 15 * time.Second}
	refusal := &timingBound{what: "two are lost, until --direct refuses a change", limit: 3 * time.Second}
	refusalAPI := &timingBound{what: "two are lost, until the API refuses a change", limit: 3 * time.Second}
	lastLogin := &timingBound{what: "two are lost, until the last login that succeeds", limit: 10 * time.Second}
	unhealthy := &timingBound{what: "two are lost, until /healthz answers 503", limit: 11 * time.Second}
	recovery := &timingBound{what: "they return, until all are healthy", limit: 30 * time.Second}
	defer func() {
		for _, f := range []*timingBound{changes, refusal, refusalAPI, lastLogin, unhealthy, recovery} {
			f.report(t)
		}
	}()
	var all loginStats
	leasesLost := 0
	for round := range rounds {
		fail, mend := w.Kill, w.StartNode
		if round%2 == 1 {
			fail, mend = w.Pause, w.Resume
		}
		var first int
		cluster.WaitReady(t, time.Minute, "a leader",
			func() (err error) { first, err = team.UsersLeader(t.Context(), w.Cluster); return err })
		second, last := w.nodesExcept(first)[0], w.nodesExcept(first)[1]
		w.publishUntilAcked("log", fmt.Sprint("round ", round))

		before := w.leasesLost(second, last)
		fail(first)
		began, stop := time.Now(), w.keepLoggingIn(w.Admin, second, last)
		w.changeUntilDone(fmt.Sprint("room-", round), second, last)
		changes.add(time.Since(began))
		got := stop()
		all.tried = all.tried + got.tried
		all.failed = all.failed + got.failed
		all.slowest = max(all.slowest, got.slowest)
		lost := w.leasesLost(second, last) - before
		leasesLost += lost
		t.Logf("round %d: a change after %s; %s; %d leases lost", round+1, changes.measured[round], got, lost)

		open := w.ConnectRaw(last, w.Admin)
		open.KeepAlive()
		fail(second)
		began, stop = time.Now(), w.keepLoggingIn(w.Admin, last)
		refusalAPI.add(w.timeUntilUnavailable(last, "room", "create", fmt.Sprint("api-", round)))
		refusal.add(w.timeUntilUnavailable(last, "--direct", "room", "create", fmt.Sprint("direct-", round)))
		cluster.WaitFor(t, time.Minute, "503", func() error {
			if h, err := w.Healthz(t.Context(), last); h.Code != 503 {
				return fmt.Errorf("%d: %w", h.Code, err)
			}
			return nil
		})
		unhealthy.add(time.Since(began))
		cluster.Wait(t.Context(), 11*time.Second-time.Since(began))
		if got = stop(); got.lastAdmitted.IsZero() {
			got.lastAdmitted = began
		}
		lastLogin.add(got.lastAdmitted.Sub(began))
		team.WantOpen(t, open)
		open.Close()

		mend(first)
		mend(second)
		began = time.Now()
		w.WaitHealthy(2 * time.Minute)
		recovery.add(time.Since(began))
		w.WaitForLogin(w.Admin, w.Nodes()...)
	}
	if t.Logf("one node is lost: %s; the survivors lost %d leases", all, leasesLost); all.failed*50 > all.tried || leasesLost > 0 {
		t.Error("the loss of one node interrupts the others")
	}
	r := team.RetryCommand(func() cluster.Result { return w.CLI("room", "history", "log", "--limit", "1000") })
	if stored := strings.Count(r.Stdout, "round "); stored != rounds {
		t.Errorf("%d of %d confirmed messages are stored once:\n%s%s", stored, rounds, r.Stdout, r.Stderr)
	}
}

// publishUntilAcked sends a message to a durable room until it is confirmed.
func (w *world) publishUntilAcked(room bus.RoomID, text string) {
	w.T.Helper()
	nc := w.ConnectNATS(w.T, 1, w.Admin)
	defer nc.Close()
	cluster.WaitFor(w.T, time.Minute, "a confirmation", func() error {
		output, err := team.PublishDurable(nc, room, w.Admin, "t", strings.ReplaceAll(text, " ", "-"), text, nil)
		if err == nil && output.Seq == 0 {
			err = fmt.Errorf("%+v", output)
		}
		return err
	})
}

// envForNodes returns the settings with which unibusctl uses only these nodes.
func (w *world) envForNodes(nodes ...int) map[string]string {
	var apis, servers []string
	for _, i := range nodes {
		apis, servers = append(apis, w.APIURL(i)), append(servers, w.NATSURL(i))
	}
	return map[string]string{"UNIBUS_API_URL": strings.Join(apis, ","), "UNIBUS_NATS_URL": strings.Join(servers, ",")}
}

// changeUntilDone creates rooms until one command ends with exit code 0.
func (w *world) changeUntilDone(prefix string, nodes ...int) {
	w.T.Helper()
	try := 0
	cluster.WaitFor(w.T, time.Minute, "a change", func() error {
		try++
		if r := w.CLIEnvironment(w.envForNodes(nodes...), nil, "room", "create", fmt.Sprint(prefix, "-", try)); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
}

// timeUntilUnavailable returns how long a command takes to end with exit code 3.
func (w *world) timeUntilUnavailable(node int, args ...string) time.Duration {
	w.T.Helper()
	began := time.Now()
	if r := w.CLIEnvironment(w.envForNodes(node), nil, args...); r.Code != 3 {
		w.T.Errorf("unibusctl %v without a quorum: exit %d\n%s%s", args, r.Code, r.Stdout, r.Stderr)
	}
	return time.Since(began)
}

// leasesLost counts how often the services of the nodes have lost a lease.
func (w *world) leasesLost(nodes ...int) (n int) {
	w.T.Helper()
	for _, i := range nodes {
		for _, s := range []cluster.Service{cluster.Authcallout, cluster.Membership} {
			log, err := os.ReadFile(w.LogFile(i, s))
			if err != nil {
				w.T.Fatal(err)
			}
			n += strings.Count(string(log), "msg=lease held=false")
		}
	}
	return n
}
