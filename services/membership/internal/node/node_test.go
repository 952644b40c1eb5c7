package node

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/services/membership/internal/node/repair"
)

// Nodes whose clocks differ report at once, but not continuously. Then each knows the whole difference.
func TestClockSkewIsReportedAtOnce(t *testing.T) {
	now := testStart
	n := newTestNode(Config{Node: "n3", Now: func() time.Time { return now }})
	var judged bool
	receive := func(clock time.Time, seesUs time.Duration) (differ bool) {
		data, err := json.Marshal(protocol.NodeReport{
			V: 1, Node: "n1", Able: true, Time: clock,
			Ahead: map[string]int64{"n3": seesUs.Milliseconds()},
		})
		if err != nil {
			t.Fatal(err)
		}
		judged, differ = n.handleReport(data)
		return differ
	}
	if receive(now, 0) || receive(now.Add(time.Second), 0) {
		t.Error("clocks that agree differ")
	}
	now = now.Add(5 * time.Minute) // the node's own clock
	n.lastReportAt = now           // our last report is new, but does not say so yet
	if !receive(testStart, 0) {
		t.Error("five minutes are no difference")
	}
	if receive(testStart, 5*time.Minute) || !judged || n.peers["n1"].clockOffset != -5*time.Minute {
		t.Errorf("judged: %v; the other clock is %s ahead", judged, n.peers["n1"].clockOffset)
	}
	now = now.Add(clockSkewGrace)
	if !receive(testStart.Add(clockSkewGrace), 5*time.Minute) {
		t.Error("a later report is not answered")
	}
}

// A node that was removed from the cluster is dropped when it is silent. A dead node that is still a
// member stays.
func TestRemovedPeersAreDropped(t *testing.T) {
	now := testStart
	n := newTestNode(Config{Node: "n1", Now: func() time.Time { return now }})
	for _, name := range []string{"n2", "n3", "n4"} {
		n.peers[name], n.stats[name] = &peer{lastSeen: now}, &peerStats{}
	}
	left := func(want ...string) {
		t.Helper()
		n.dropRemovedPeers(now)
		if got := slices.Sorted(maps.Keys(n.peers)); !slices.Equal(got, want) || len(n.stats) != len(want) {
			t.Errorf("left are %v and %d measurements, want %v", got, len(n.stats), want)
		}
	}
	n.members = []string{"n1", "n2", "n3"}
	left("n2", "n3", "n4") // n4 may be new
	now = now.Add(silenceTimeout)
	n.members = nil
	left("n2", "n3", "n4")
	n.members = []string{"n1", "n2", "n3"}
	left("n2", "n3")
}

// newTestNode returns a Node with a repair manager of its own. Neither of them runs.
func newTestNode(cfg Config) *Node {
	return New(cfg, repair.New(repair.Config{Node: cfg.Node, Log: cfg.Log, Now: cfg.Now}))
}

// The repairs see a peer as a source only while it is healthy, ready and in service.
func TestOnlyAHealthyPeerServesRepairs(t *testing.T) {
	for name, c := range map[string]struct {
		peer peer
		want bool
	}{
		"serving":        {peer{Able: true, lastSeen: testStart}, true},
		"faulty":         {peer{lastSeen: testStart}, false},
		"out of service": {peer{Able: true, Away: true, lastSeen: testStart}, false},
		"not ready":      {peer{Able: true, Why: "no lease", lastSeen: testStart}, false},
	} {
		if got := c.peer.repairView(testStart); got.IsServing != c.want || !got.LastSeen.Equal(testStart) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
