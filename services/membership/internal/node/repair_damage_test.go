package node

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/suspect"
)

func TestRestartForDamageWaitsForTheOthers(t *testing.T) {
	now := time.Now()
	asks := []bus.NodeFault{{Code: condition.RestartForDamage}}
	for name, c := range map[string]struct {
		other bus.NodeReport
		heard time.Duration
		want  bool
	}{
		"it serves":                 {bus.NodeReport{Node: "n1", Able: true}, 0, true},
		"it is silent":              {bus.NodeReport{Node: "n1", Able: true}, 10 * time.Second, false},
		"it starts":                 {bus.NodeReport{Node: "n1", Able: true, Why: "no lease"}, 0, false},
		"it has another fault":      {bus.NodeReport{Node: "n3", Faults: []bus.NodeFault{{What: "its clock"}}}, 0, false},
		"it asks, and comes first":  {bus.NodeReport{Node: "n1", Faults: asks}, 0, false},
		"it asks, and comes second": {bus.NodeReport{Node: "n3", Faults: asks}, 0, true},
		"it restarts already":       {bus.NodeReport{Node: "n3", Faults: asks, Away: true}, 0, false},
	} {
		f := healthInput{
			now: now, node: "n2",
			peers: []peer{
				{NodeReport: c.other, lastSeen: now.Add(-c.heard)},
				{Node: "n4", Able: true, lastSeen: now},
			},
		}
		if got := f.mayRequestRestart(); got != c.want {
			t.Errorf("%s: n2 asks: %v", name, got)
		}
	}
}

// A replica is not set aside if no other node has a better one.
func TestLeadershipGoesToAnUndamagedNode(t *testing.T) {
	now := time.Now()
	damage := []storecheck.DamageNotice{{Stream: "ROOM_ops", State: storecheck.StateInUse}}
	n := &Node{
		cfg:   Config{Node: "n1", Now: func() time.Time { return now }},
		stats: map[string]*peerStats{"n2": {nodeStats: nodeStats{Damage: damage}}},
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		n.allNodes = append(n.allNodes, peer{Node: name, lastSeen: now})
	}
	if got := n.healthyPeerLocked("ROOM_ops"); got != "n3" {
		t.Errorf("n2 is damaged too, and %q gets the leadership", got)
	}
	n.recovery.peers = map[string]peerReport{"n3": {recoveryReport: recoveryReport{Copies: replicaSet{"ROOM_ops": {State: replicaHeld}}}}}
	if got := n.healthyPeerLocked("ROOM_ops"); got != "" {
		t.Errorf("n3 cannot be elected, and %q gets the leadership", got)
	}
	n.recovery.peers = nil
	n.differences = []replica.Difference{{Stream: "ROOM_ops", Node: "n3"}}
	if got := n.healthyPeerLocked("ROOM_ops"); got != "" {
		t.Errorf("all are damaged, and %q gets the leadership", got)
	}
}

// A leader that keeps handing over to a replica that is still being copied would interrupt that copy forever.
func TestSuspectLeaderWaitsForAReplicaThatIsBeingCopied(t *testing.T) {
	orders := suspect.Stream{Account: "shop", Name: "ORDERS"}
	if err := json.Unmarshal([]byte(`{"replicas": [{"name": "n2", "current": true}, {"name": "n3", "current": true}]}`), &orders.Group); err != nil {
		t.Fatal(err)
	}

	for state, want := range map[replicaState][]string{replicaGood: {"n3"}, replicaSetAside: nil, replicaStalled: nil} {
		n := &Node{cfg: Config{Node: "n1", Now: time.Now}}
		n.recovery.peers = map[string]peerReport{
			"n2": {recoveryReport: recoveryReport{Doubted: []string{"shop/ORDERS"}}},
			"n3": {recoveryReport: recoveryReport{Copies: replicaSet{"shop/ORDERS": {State: state}}}},
		}
		if got := n.chooseSuccessorsLocked(orders, suspect.Comparison{}, true /* isSuspect */); !slices.Equal(got, want) {
			t.Errorf("the replica on n3 is %s, and the successors are %v, want %v", state, got, want)
		}
	}

	// The counts show a copy even if the peer reports nothing about its replica.
	counts := suspect.Comparison{
		Local: suspect.History{{LastSeq: 10}},
		Peers: []suspect.Peer{{Node: "n3", History: suspect.History{{LastSeq: 4, IsBehind: true}}}},
	}
	n := &Node{cfg: Config{Node: "n1", Now: time.Now}}
	if got := n.chooseSuccessorsLocked(orders, counts, true /* isSuspect */); !slices.Equal(got, []string{"n2"}) {
		t.Errorf("n3 is catching up, and the successors are %v, want only n2", got)
	}
}

// With two damaged nodes no single one is to blame, and the warning must not disappear.
func TestAllNodesWarnOfTwoDamagedReplicas(t *testing.T) {
	now := time.Now()
	n := &Node{cfg: Config{Node: "n1", Now: func() time.Time { return now }}, stats: map[string]*peerStats{}}
	for name, messages := range map[string]uint64{"n1": 10, "n2": 8, "n3": 5} {
		r := replica.Report{"ROOM_ops": {Messages: messages, FirstSeq: 1, LastSeq: 10}}
		n.stats[name] = &peerStats{lastSeen: now, reports: []replica.Report{r, r, r}}
		n.allNodes = append(n.allNodes, peer{Node: name, lastSeen: now})
	}
	n.differences = n.differencesLocked()
	for _, c := range n.Cluster().Nodes {
		if len(c.Warnings) != 1 || c.Warnings[0].Next != "unibusctl cluster check --deep" || n.countAllDamagedLocked(c.Node) != 1 {
			t.Errorf("%s: %+v", c.Node, c.Warnings)
		}
	}
}

func TestLastingFaultOfARoomIsAWarning(t *testing.T) {
	m, now := statsCollector{node: "n3"}, time.Now()
	faults := []sys.StoreFault{
		{Kind: sys.FaultMissingStream, Stream: "ROOM_ops", Detail: "is not current: stream not found"},
		{Kind: sys.FaultCopying, Stream: "ROOM_new"},
	}
	if got := m.persistentFaults(faults, now); len(got) > 0 {
		t.Errorf("at once: %+v", got)
	}
	if got := m.persistentFaults(faults, now.Add(missingStreamTimeout)); len(got) != 1 ||
		got[0].Next != "unibusctl cluster refill n3 --stream ROOM_ops" {
		t.Errorf("after 30 s: %+v", got)
	}
}

func TestMissingStoreReportIsAWarning(t *testing.T) {
	now := time.Now()
	n := &Node{cfg: Config{Node: "n1", StoreReport: t.TempDir() + "/report.json", Now: func() time.Time { return now }}}
	if n.readStoreReport(now); n.storeReport.Problem != "" {
		t.Errorf("at the start: %+v", n.storeReport)
	}
	n.readStoreReport(now.Add(-3 * time.Minute))
	if got := storeWarnings("n1", n.storeReport); len(got) != 1 ||
		!strings.Contains(got[0].What, "the background check does not run") {
		t.Errorf("after three minutes: %+v", got)
	}
}

// Two killed servers may keep the same expired probes in a bucket. The third one is not damaged for lacking them.
func TestExpiredMessagesOfOthersAreNoDamage(t *testing.T) {
	n := &Node{
		cfg:         Config{Node: "n3"},
		differences: []replica.Difference{{Stream: "KV_UNIBUS_handles", Node: "n3"}, {Stream: "ROOM_ops", Node: "n3", Lags: true}},
	}
	if n.DamagedReplicas() != 0 || len(n.damagedStreamsLocked("n3")) != 0 {
		t.Errorf("%d replicas count as damaged", n.DamagedReplicas())
	}
}
