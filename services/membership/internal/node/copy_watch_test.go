package node

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/copyprogress"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

// A copy is reported for as long as it advances, and until the warning about a replica that does not work takes over.
func TestCopyIsReportedWhileItAdvances(t *testing.T) {
	var tracker copyTracker
	for _, c := range []struct {
		second  int
		lastSeq uint64
		want    bool
	}{{0, 0, true}, {50, 1, true}, {3600, 2, true}, {3659, 2, true}, {3660, 2, false}, {3700, 3, true}, {3701, 100, false}} {
		positions := copyprogress.Positions{
			"n1": {Replicas: map[string]copyprogress.Position{"shop/A": {LastSeq: 100, Bytes: 100, Peers: []string{"n3"}}}},
			"n3": {Replicas: map[string]copyprogress.Position{"shop/A": {LastSeq: c.lastSeq, Bytes: c.lastSeq}}},
		}
		faults := []sys.StoreFault{{Kind: sys.FaultCopying, Stream: "shop/A"}}
		got := tracker.observe("n3", positions, faults, testStart.Add(time.Duration(c.second)*time.Second))
		if (got != nil) != c.want || (got != nil && *got != bus.CopyProgress{Bytes: c.lastSeq, TotalBytes: 100}) {
			t.Errorf("after %d s: %+v", c.second, got)
		}
	}
}

// A server copies only some replicas at once. One that waits for its turn has not failed.
func TestReplicaMayWaitItsTurn(t *testing.T) {
	isAnyAdvancing := true
	p := stallDetector{isAnyAdvancing: func() bool { return isAnyAdvancing }}
	measure := func() sys.FaultKind {
		return p.markStalled([]sys.StoreFault{{Kind: sys.FaultCopying, Stream: "shop/A"}}, func(string) uint64 { return 0 })[0].Kind
	}
	if measure(); measure() != sys.FaultCopying {
		t.Error("it has stalled while others advance")
	}
	if isAnyAdvancing = false; measure() != sys.FaultBehind {
		t.Error("it copies although nothing advances")
	}
}

// A replica lags only by three reports in a row of a server that has neither just started nor is copying.
func TestLagOfStartingServerIsNoFact(t *testing.T) {
	now := testStart
	n := newTestNode(Config{Node: "n1", Now: func() time.Time { return now }})
	encode := func(v any) []byte {
		data, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return data
	}
	warningsAfter := func(reports int, serverID string, progress *bus.CopyProgress) string {
		for range reports {
			now = now.Add(reporting.StatsInterval)
			n.recordCopyProgress(encode(copyMessage{"n3", progress}))
			for node, last := range map[string]uint64{"n1": 9, "n2": 9, "n3": 5} {
				state := sys.ReplicaState{Messages: last, FirstSeq: 1, LastSeq: last}
				n.recordAndCompareStats(encode(nodeStats{Node: node, ServerID: serverID, Replicas: replica.Report{"ROOM_ops": state}}))
			}
		}
		n.allNodes = []peer{{Node: "n3", lastSeen: now}}
		var all []string
		for _, w := range n.Cluster().Nodes[0].Warnings {
			what, _, _ := strings.Cut(w.What, ":")
			all = append(all, what)
		}
		return strings.Join(all, "; ")
	}
	const lags = "its replica of ROOM_ops lags behind the others"
	for i, c := range []struct {
		reports  int
		serverID string
		progress *bus.CopyProgress
		want     string
	}{
		{3, "first", nil, lags},
		{1, "second", nil, ""},
		{2, "second", nil, lags},
		{4, "second", &bus.CopyProgress{Bytes: 12 << 30, TotalBytes: 100 << 30}, "it is copying, 12.0 of 100.0 GiB"},
		{1, "second", nil, ""},
		{2, "second", nil, lags},
	} {
		if got := warningsAfter(c.reports, c.serverID, c.progress); got != c.want {
			t.Errorf("step %d: %q, want %q", i, got, c.want)
		}
	}
}

// A copy counts at once after the start of a server, and later only once it has lasted.
func TestBriefCopyIsNotReported(t *testing.T) {
	for _, c := range []struct {
		began, lasted time.Duration
		want          bool
	}{{time.Second, 0, false}, {time.Hour, 4 * time.Second, true}, {time.Hour, 5 * time.Second, false}} {
		tracker := copyTracker{beganAt: testStart.Add(c.began)}
		if got := tracker.isTooNewToReport(testStart, tracker.beganAt.Add(c.lasted)); got != c.want {
			t.Errorf("%+v: brief: %v", c, got)
		}
	}
}

// A server that is too busy to answer has not ended its copy.
func TestCopyOutlastsFailedMeasurements(t *testing.T) {
	now := testStart
	monitor, err := sys.NewMonitor("http://127.0.0.1:1") // is never dialled
	if err != nil {
		t.Fatal(err)
	}
	n := newTestNode(Config{Node: "n3", Monitor: monitor, Now: func() time.Time { return now }})
	tooLate, cancel := context.WithCancel(t.Context())
	cancel()
	measureForAMinute := func() *bus.CopyProgress {
		for range 6 {
			now = now.Add(10 * time.Second)
			n.measureCopy(tooLate, &copyTracker{}, "first", testStart)
		}
		return n.copyProgressLocked("n3", now)
	}
	if got := measureForAMinute(); got != nil {
		t.Errorf("a copy that nobody has seen: %+v", got)
	}
	half := bus.CopyProgress{Bytes: 1 << 30, TotalBytes: 2 << 30}
	n.copying.byNode["n3"] = progressReport{&half, now}
	if got := measureForAMinute(); got == nil || *got != half {
		t.Errorf("got %+v, want %+v", got, half)
	}
}
