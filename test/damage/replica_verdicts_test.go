package damage

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// replicaOn returns what the server of a node reports about its replica of a room.
func replicaOn(t *testing.T, w *team.World, node int, room bus.RoomID) (state sys.ReplicaState, leader string, err error) {
	monitor, err := sys.NewMonitor(w.MonitorURL(node))
	if err != nil {
		return state, "", err
	}
	jsz, err := monitor.JszStreams(t.Context())
	for _, a := range jsz.Accounts {
		for _, s := range a.Streams {
			if s.Name == protocol.RoomStream(room) {
				return jsz.Replicas()[s.Name], s.Cluster.Leader, nil
			}
		}
	}
	return state, "", errors.Join(errors.New("no replica"), err)
}

// waitForOutput repeats a command until it ends with this code, and has printed these words.
func waitForOutput(t *testing.T, w *team.World, code int, words string, args ...string) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, fmt.Sprintf("%v to say %q", args, words), func() error {
		if r := w.CLI(args...); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// checkNothingDamaged returns an error if a node calls a replica damaged or differing.
func checkNothingDamaged(w *team.World) error {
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
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	cli := func(args ...string) string {
		t.Helper()
		return team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) }))
	}
	for _, text := range []string{"first", "deleted", "stale"} {
		cli("pub", "ops", text, "--topic", "release")
	}
	waitForOutput(t, w, 0, "OK", "cluster", "check", "--deep")
	heal := fault.CutOffReplicas(t, w, "ops", 3)
	leader := 0
	cluster.WaitReady(t, time.Minute, "a leader without n3", func() error {
		_, name, err := replicaOn(t, w, 1, "ops")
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
	cluster.Hold(t, comparisonPeriod, "a missed deletion to be no damage", func() error { return checkNothingDamaged(w) })
	wantLag("lags behind in ROOM_ops")

	cli("pub", "ops", "current", "--topic", "release")
	wantLag("n3 lags behind in ROOM_ops")
	waitForOutput(t, w, 0, "lags behind the others", "status")
	if err := checkNothingDamaged(w); err != nil {
		t.Error(err)
	}
	checkLastValues(t, w, leader)

	heal()
	waitForOutput(t, w, 0, "OK", "cluster", "check", "--deep")
}

// checkLastValues reads the last value of a topic that n3 lacks, in each way that the guide names. Only the direct get
// is stale. The others may fail on n3.
func checkLastValues(t *testing.T, w *team.World, leader int) {
	t.Helper()
	nc, prefix := w.ConnectNATS(t, 3, w.Admin), protocol.JetStreamPrefix(w.Admin.Key())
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
	tier.Long(t, tier.Disk)
	t.Parallel()
	const retention = 120 * time.Second
	w := team.Start(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	team.MustSucceed(t, w.CLI("room", "create", "ops", "--durable", "--retention", retention.String()))
	// A server checks the age of a stream's very first message at once. Its timer stops when the last message has expired, and
	// the next message starts the timer anew for a whole retention, however old that message is.
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("pub", "ops", "very first") }))
	cluster.Hold(t, retention+10*time.Second, "the timers to stop", func() error { return checkNothingDamaged(w) })
	_, leader, err := replicaOn(t, w, 1, "ops")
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
		team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(args...) }))
	}
	cli("pub", "ops", "first")
	cli("pub", "ops", "second")
	cluster.Wait(t.Context(), retention-30*time.Second) // the messages age
	cli("pub", "ops", "young")
	w.Resume(follower)
	w.WaitHealthy(cluster.StartTimeout)

	cluster.WaitFor(t, time.Minute, "both replicas to have a message", func() error {
		timely, _, err1 := replicaOn(t, w, 1, "ops")
		late, _, err2 := replicaOn(t, w, follower, "ops")
		if timely.Messages == 0 || late.Messages == 0 {
			return errors.Join(fmt.Errorf("n1 has %+v, and the follower %+v", timely, late), err1, err2)
		}
		return nil
	})

	isOverdue := func() error {
		timely, _, err1 := replicaOn(t, w, 1, "ops")
		late, _, err2 := replicaOn(t, w, follower, "ops")
		if timely.Messages != 1 || timely.IsOverdue || late.Messages != 3 || !late.IsOverdue {
			return errors.Join(fmt.Errorf("n1 has %+v, and the follower %+v", timely, late), err1, err2)
		}
		return nil
	}
	// Whether its timer is late depends on how the server catches up, which the test can't control.
	cluster.WaitReady(t, time.Minute, "only the follower to keep the expired messages", isOverdue)
	if r := w.CLI("cluster", "check", "--deep"); r.Code != 0 {
		t.Errorf("%+v", r)
	}
	cluster.Hold(t, comparisonPeriod, "late retention to be no damage", func() error { return checkNothingDamaged(w) })
	if err := isOverdue(); err != nil {
		t.Errorf("the difference has not lasted: %v", err)
	}
}

// A room that works on no node is critical for every check, although all nodes serve. One idle replica is not.
func TestUnavailableStream(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	team.MustSucceed(t, w.CLI("pub", "ops", "first"))
	healOne := fault.CutOffReplicas(t, w, "ops", 3)
	waitForOutput(t, w, 0, "unibusctl cluster refill n3 --stream ROOM_ops", "status")
	if r := w.CLI("cluster", "check"); r.Code > 1 {
		t.Errorf("with one idle replica: %+v", r)
	}

	healOther := fault.CutOffReplicas(t, w, "ops", 2)
	const why = "CRITICAL: 1 stream of rooms or files does not work"
	waitForOutput(t, w, 2, why, "cluster", "check")
	waitForOutput(t, w, 2, why, "cluster", "check", "--direct")
	waitForOutput(t, w, 2, "too few replicas work", "doctor")
	waitForOutput(t, w, 3, "systemctl restart unibus-nats, on n3", "status")
	waitForOutput(t, w, 3, `"unavailable_streams": 1`, "status", "--json")

	healOne()
	healOther()
	waitForOutput(t, w, 0, "OK", "cluster", "check")
	team.MustSucceed(t, w.CLI("status"))
}
