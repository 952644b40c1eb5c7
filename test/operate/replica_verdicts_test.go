package operate

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// cutOffReplicas keeps the Raft messages of one room from these nodes, through the permissions of their routes. Everything else
// still reaches them.
func (w *world) cutOffReplicas(t *testing.T, room bus.RoomID, nodes ...int) (heal func()) {
	t.Helper()
	s, err := stream.JetStream(connectRoomsAccount(t, w.Cluster)).Stream(t.Context(), bus.RoomStream(room))
	if err != nil {
		t.Fatal(err)
	}
	return w.cutOffGroup(t, s.CachedInfo().Cluster.RaftGroup, nodes...)
}

// cutOffGroup is cutOffReplicas for any Raft group.
func (w *world) cutOffGroup(t *testing.T, group string, nodes ...int) (heal func()) {
	t.Helper()
	deny := fmt.Sprintf("{ deny: [%q] }", "$NRG.*."+group)
	permissions := fmt.Sprintf("permissions { import: %s, export: %[1]s }\n", deny)
	edit := func(change func(string) string) {
		for _, i := range nodes {
			file := filepath.Join(w.Etc(i), "nats", "conf.d", "cluster.conf")
			text, err := os.ReadFile(file)
			if err == nil {
				err = os.WriteFile(file, []byte(change(string(text))), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			w.Term(i, cluster.NATS)
			w.StartNode(i, cluster.NATS)
			cluster.WaitFor(t, startTimeout, "the node to serve", func() error { // its server's own health check fails
				return errors.Join(w.Healthy(t.Context(), i), w.CalloutReady(t.Context(), i))
			})
		}
	}
	edit(func(text string) string { return text + permissions })
	return func() { edit(func(text string) string { return strings.TrimSuffix(text, permissions) }) }
}

// replicaOn returns what the server of a node reports about its replica of a room.
func (w *world) replicaOn(t *testing.T, node int, room bus.RoomID) (state sys.ReplicaState, leader string, err error) {
	monitor, err := sys.NewMonitor(w.MonitorURL(node))
	if err != nil {
		return state, "", err
	}
	jsz, err := monitor.JszStreams(t.Context())
	for _, a := range jsz.Accounts {
		for _, s := range a.Streams {
			if s.Name == bus.RoomStream(room) {
				return jsz.Replicas()[s.Name], s.Cluster.Leader, nil
			}
		}
	}
	return state, "", errors.Join(errors.New("no replica"), err)
}

// waitForOutput repeats a command until it ends with this code, and has printed these words.
func (w *world) waitForOutput(t *testing.T, code int, words string, args ...string) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, fmt.Sprintf("%v to say %q", args, words), func() error {
		if r := w.CLI(args...); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// checkNothingDamaged returns an error if a node calls a replica damaged or differing.
func (w *world) checkNothingDamaged() error {
	r := w.CLI("status")
	if strings.Contains(r.Stdout, "differ") || strings.Contains(r.Stdout, "damage") {
		return errors.New(r.Stdout)
	}
	return nil
}

// comparisonPeriod is the time in which the nodes compare their replicas from three new reports.
const comparisonPeriod = 35 * time.Second

// A replica that has missed deletions or messages lags, and is not damaged. A direct get from it is stale, and the last value
// from the API or from the leader is not.
func TestLaggingReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	cli := func(args ...string) string {
		t.Helper()
		return must(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) }))
	}
	for _, text := range []string{"first", "deleted", "stale"} {
		cli("pub", "ops", text, "--topic", "release")
	}
	w.waitForOutput(t, 0, "OK", "cluster", "check", "--deep")
	heal := w.cutOffReplicas(t, "ops", 3)
	leader := 0
	cluster.WaitFor(t, time.Minute, "a leader without n3", func() error {
		_, name, err := w.replicaOn(t, 1, "ops")
		if leader = map[string]int{"n1": 1, "n2": 2}[name]; leader == 0 {
			return errors.Join(fmt.Errorf("n1 follows %q", name), err)
		}
		return nil
	})
	// n3 refuses requests for the room, and on n3 that refusal arrives before the leader's response.
	atLeader := []string{"--nats-url", w.NATSURL(leader), "--api-url", w.APIURL(leader)}
	wantLag := func(words string) {
		t.Helper()
		var r cluster.Result
		cluster.WaitFor(t, 2*time.Minute, "a verdict", func() error {
			if r = w.CLI(append(atLeader, "cluster", "check", "--deep")...); r.Code == 3 {
				return errors.New(r.Stdout)
			}
			return nil
		})
		if r.Code != 1 || !strings.Contains(r.Stdout, words) {
			t.Errorf("want a warning with %q: %+v", words, r)
		}
	}

	cli(append(atLeader, "room", "delete-message", "ops", "2", "--yes")...)
	cluster.Hold(t, comparisonPeriod, "a missed deletion to be no damage", w.checkNothingDamaged)
	wantLag("lags behind in ROOM_ops")

	cli("pub", "ops", "current", "--topic", "release")
	wantLag("n3 lags behind in ROOM_ops")
	w.waitForOutput(t, 0, "lags behind the others", "status")
	if err := w.checkNothingDamaged(); err != nil {
		t.Error(err)
	}
	checkLastValues(t, w, leader)

	heal()
	w.waitForOutput(t, 0, "OK", "cluster", "check", "--deep")
}

// checkLastValues reads the last value of a topic that n3 lacks, in each way that the guide names. Only the direct get
// is stale. The others may fail on n3.
func checkLastValues(t *testing.T, w *world, leader int) {
	t.Helper()
	nc, prefix := w.ConnectNATS(t, 3, w.Admin), bus.JetStreamPrefix(w.Admin.Key())
	js, err := jetstream.NewWithAPIPrefix(nc, prefix)
	if err != nil {
		t.Fatal(err)
	}
	room, err := js.Stream(t.Context(), "ROOM_ops")
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 30*time.Second, "a stale direct get", func() error {
		m, err := room.GetLastMsgForSubject(t.Context(), "store.ops.*.release")
		if err == nil && string(m.Data) != "stale" {
			err = errors.New(string(m.Data))
		}
		return err
	})
	for _, node := range []int{3, leader} {
		nc := w.ConnectNATS(t, node, w.Admin)
		for way, read := range map[string]func() string{
			"room last": func() string {
				return strings.TrimSpace(w.CLI("--api-url", w.APIURL(node), "room", "last", "ops", "release", "--raw").Stdout)
			},
			"STREAM.MSG.GET": func() string {
				var response struct{ Message struct{ Data []byte } }
				m, err := nc.Request(prefix+".STREAM.MSG.GET.ROOM_ops", []byte(`{"last_by_subj":"store.ops.*.release"}`), 5*time.Second)
				if err != nil || json.Unmarshal(m.Data, &response) != nil {
					return ""
				}
				return string(response.Message.Data)
			},
		} {
			values := map[string]int{}
			for range 10 {
				values[read()]++
			}
			isRefusedByAll := node == leader && values["current"] == 0
			if isRefusedByAll || values["current"]+values[""] != 10 {
				t.Errorf("%s on n%d: %v", way, node, values)
			}
		}
	}
}

// A server that has caught up may remove its expired messages late. That is no damage.
func TestOverdueReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const retention = 120 * time.Second
	w := newWorld(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	must(t, w.CLI("room", "create", "ops", "--durable", "--retention", retention.String()))
	// A server checks the age of a stream's very first message at once. Its timer stops when the last message has expired, and
	// the next message starts the timer anew for a whole retention, however old that message is.
	must(t, team.RetryCommand(func() cluster.Result { return w.CLI("pub", "ops", "very first") }))
	cluster.Hold(t, retention+10*time.Second, "the timers to stop", w.checkNothingDamaged)
	_, leader, err := w.replicaOn(t, 1, "ops")
	if err != nil {
		t.Fatal(err)
	}
	follower := 3 // a leader that returns may build its replica anew, with a timer that is on time
	if leader == "n3" {
		follower = 2
	}
	w.Pause(follower)
	cli := func(args ...string) {
		t.Helper()
		must(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) }))
	}
	cli("pub", "ops", "first")
	cli("pub", "ops", "second")
	cluster.Wait(t.Context(), retention-30*time.Second) // the messages age
	cli("pub", "ops", "young")
	w.Resume(follower)
	w.WaitHealthy(startTimeout)

	isOverdue := func() error {
		timely, _, err1 := w.replicaOn(t, 1, "ops")
		late, _, err2 := w.replicaOn(t, follower, "ops")
		if timely.Messages != 1 || timely.IsOverdue || late.Messages != 3 || !late.IsOverdue {
			return errors.Join(fmt.Errorf("n1 has %+v, and the follower %+v", timely, late), err1, err2)
		}
		return nil
	}
	cluster.WaitFor(t, time.Minute, "only the follower to keep the expired messages", isOverdue)
	if r := w.CLI("cluster", "check", "--deep"); r.Code != 0 {
		t.Errorf("%+v", r)
	}
	cluster.Hold(t, comparisonPeriod, "late retention to be no damage", w.checkNothingDamaged)
	if err := isOverdue(); err != nil {
		t.Errorf("the difference has not lasted: %v", err)
	}
}

// A room that works on no node is critical for every check, although all nodes serve. One idle replica is not.
func TestUnavailableStream(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	must(t, w.CLI("pub", "ops", "first"))
	healOne := w.cutOffReplicas(t, "ops", 3)
	w.waitForOutput(t, 0, "unibusctl cluster refill n3 --stream ROOM_ops", "status")
	if r := w.CLI("cluster", "check"); r.Code > 1 {
		t.Errorf("with one idle replica: %+v", r)
	}

	healOther := w.cutOffReplicas(t, "ops", 2)
	const why = "CRITICAL: 1 stream of rooms or files does not work"
	w.waitForOutput(t, 2, why, "cluster", "check")
	w.waitForOutput(t, 2, why, "cluster", "check", "--direct")
	w.waitForOutput(t, 2, "too few replicas work", "doctor")
	w.waitForOutput(t, 3, "systemctl restart unibus-nats, on n3", "status")
	w.waitForOutput(t, 3, `"unavailable_streams": 1`, "status", "--json")

	healOne()
	healOther()
	w.waitForOutput(t, 0, "OK", "cluster", "check")
	must(t, w.CLI("status"))
}

func roomWithoutLeader(t *testing.T, m *monitored, _ *prometheus) func() {
	m.AddRoom("leaderless", m.Admin, bus.RoomOptions{Durable: true})
	must(t, team.RetryCommand(func() cluster.Result { return m.CLI("pub", "leaderless", "first") }))
	return m.cutOffReplicas(t, "leaderless", 2, 3)
}

func accountStreamWithoutLeader(t *testing.T, m *monitored, _ *prometheus) func() {
	m.WriteAdminSeed(m.Admin)
	m.SetAccounts("shop")
	p := m.addUser("producer")
	must(t, team.RetryCommand(func() cluster.Result { return m.CLI("account", "grant", "shop", "producer", "--default") }))
	var group string
	cluster.WaitFor(t, time.Minute, "a stream in the account", func() error {
		nc, err := m.Dial(1, nats.Nkey(p.Key().NKey(), p.Sign))
		if err != nil {
			return err
		}
		defer nc.Close()
		s, err := stream.JetStream(nc).CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
		if err == nil {
			group = s.CachedInfo().Cluster.RaftGroup
		}
		return err
	})
	return m.cutOffGroup(t, group, 2, 3)
}
