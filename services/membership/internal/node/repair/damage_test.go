package repair

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/suspect"
)

// A replica is not set aside if no other node has a better one.
func TestLeadershipGoesToAnUndamagedNode(t *testing.T) {
	now := time.Now()
	damage := []storecheck.DamageNotice{{Stream: "ROOM_ops", State: storecheck.StateInUse}}
	m := &Manager{
		cfg:   Config{Node: "n1", Now: func() time.Time { return now }},
		stats: map[string]*peerStats{"n2": {Damage: damage}},
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		m.allNodes = append(m.allNodes, NodeStatus{Node: name, LastSeen: now})
	}
	if got := m.healthyPeerLocked("ROOM_ops"); got != "n3" {
		t.Errorf("n2 is damaged too, and %q gets the leadership", got)
	}
	m.recovery.peers = map[string]peerReport{"n3": {Report: Report{Copies: replicaSet{"ROOM_ops": {State: replicaHeld}}}}}
	if got := m.healthyPeerLocked("ROOM_ops"); got != "" {
		t.Errorf("n3 cannot be elected, and %q gets the leadership", got)
	}
	m.recovery.peers = nil
	m.differences = []replica.Difference{{Stream: "ROOM_ops", Node: "n3"}}
	if got := m.healthyPeerLocked("ROOM_ops"); got != "" {
		t.Errorf("all are damaged, and %q gets the leadership", got)
	}
}

// A leader that keeps handing over to a replica that is still being copied would interrupt that copy forever.
func TestSuspectLeaderWaitsForAReplicaThatIsBeingCopied(t *testing.T) {
	orders := suspect.Stream{Account: "shop", Name: "ORDERS"}
	orders.Group.Peers = []jsapi.Peer{{Node: "n2", Current: true}, {Node: "n3", Current: true}}

	for state, want := range map[replicaState][]string{replicaGood: {"n3"}, replicaSetAside: nil, replicaStalled: nil} {
		m := &Manager{cfg: Config{Node: "n1", Now: time.Now}}
		m.recovery.peers = map[string]peerReport{
			"n2": {Report: Report{Doubted: []string{"shop/ORDERS"}}},
			"n3": {Report: Report{Copies: replicaSet{"shop/ORDERS": {State: state}}}},
		}
		if got := m.chooseSuccessorsLocked(orders, suspect.Comparison{}); !slices.Equal(got, want) {
			t.Errorf("the replica on n3 is %s, and the successors are %v, want %v", state, got, want)
		}
	}

	// The counts show a copy even if the peer reports nothing about its replica.
	counts := suspect.Comparison{
		Local: suspect.History{{LastSeq: 10}},
		Peers: []suspect.Peer{{Node: "n3", History: suspect.History{{LastSeq: 4, IsBehind: true}}}},
	}
	m := &Manager{cfg: Config{Node: "n1", Now: time.Now}}
	if got := m.chooseSuccessorsLocked(orders, counts); !slices.Equal(got, []string{"n2"}) {
		t.Errorf("n3 is catching up, and the successors are %v, want only n2", got)
	}
}

func TestMissingStoreReportIsAWarning(t *testing.T) {
	now := time.Now()
	m := &Manager{cfg: Config{Node: "n1", StoreReport: t.TempDir() + "/report.json", Now: func() time.Time { return now }}}
	if m.readStoreReport(now); m.storeReport.Problem != "" {
		t.Errorf("at the start: %+v", m.storeReport)
	}
	m.readStoreReport(now.Add(-3 * time.Minute))
	if got := storeWarnings("n1", m.storeReport); len(got) != 1 ||
		!strings.Contains(got[0].What, "the background check does not run") {
		t.Errorf("after three minutes: %+v", got)
	}
}

// Two killed servers may keep the same expired probes in a bucket. The third one is not damaged for lacking them.
func TestExpiredMessagesOfOthersAreNoDamage(t *testing.T) {
	m := &Manager{
		cfg:         Config{Node: "n3"},
		differences: []replica.Difference{{Stream: "KV_UNIBUS_handles", Node: "n3"}, {Stream: "ROOM_ops", Node: "n3", Lags: true}},
	}
	if m.DamagedReplicas() != 0 || len(m.damagedStreamsLocked("n3")) != 0 {
		t.Errorf("%d replicas count as damaged", m.DamagedReplicas())
	}
}
