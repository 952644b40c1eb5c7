package repair

import (
	"testing"
	"time"

	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/node/suspect"
)

// Another node is a source only if it serves, and says that its store is older and in no doubt.
func TestPeersOfAnEmptyStart(t *testing.T) {
	now := time.Unix(1000, 0)
	type facts struct{ serve, isEmpty, isNewer bool }
	for name, c := range map[string]struct {
		report  emptyStartReport
		silence time.Duration
		isAway  bool
		want    facts
	}{
		"older store":    {report: emptyStartReport{At: now.Add(-time.Hour)}, want: facts{serve: true}},
		"in doubt":       {report: emptyStartReport{HasDoubts: true}, want: facts{serve: true, isEmpty: true}},
		"newer store":    {report: emptyStartReport{At: now.Add(time.Hour)}, want: facts{serve: true, isEmpty: true, isNewer: true}},
		"silent":         {report: emptyStartReport{}, silence: reporting.TTL},
		"out of service": {report: emptyStartReport{}, isAway: true},
	} {
		m := &Manager{cfg: Config{Node: "n3"}, allNodes: []NodeStatus{
			{Node: "n1", IsServing: !c.isAway, LastSeen: now.Add(-c.silence)},
			{Node: "n2", IsServing: true, LastSeen: now},
			{Node: "n3", IsServing: true, LastSeen: now},
		}}
		m.recovery.peers = map[string]peerReport{
			"n1": {Report: Report{EmptyStart: c.report}}, "n2": {Report: Report{EmptyStart: emptyStartReport{}}},
		}
		f, isNewer := m.describePeersLocked(&storecheck.ResyncState{At: now}, now)
		if got := (facts{f.PeersServing, f.PeerStartedEmpty, isNewer}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// Older messages on one node alone are no warning, unless they are what is left of a loss that has spread. Neither is what a server
// has kept of an interest stream since its start.
func TestWhichSurplusIsExplained(t *testing.T) {
	started := time.Unix(1000, 0)
	standing := func(otherFirst uint64) suspect.Comparison {
		other := suspect.Peer{History: suspect.History{{FirstSeq: otherFirst, Messages: 70, LastSeq: 100}}}
		return suspect.Comparison{Local: suspect.History{{FirstSeq: 1, Messages: 100, LastSeq: 100}}, Peers: []suspect.Peer{other, other}}
	}
	for name, c := range map[string]struct {
		retention  string
		otherFirst uint64
		since      time.Duration
		hadLoss    bool
		want       bool
	}{
		"older messages":            {"limits", 31, time.Hour, false, true},
		"gaps":                      {"limits", 1, 0, false, false},
		"a loss has spread":         {"limits", 31, 0, true, false},
		"unwanted, after the start": {"interest", 1, time.Second, false, true},
		"interest, later":           {"interest", 31, time.Hour, false, false},
	} {
		s := suspect.Stream{Name: "S"}
		s.Config.Retention = c.retention
		run := suspectMonitor{connectedAt: started, differingSince: map[string]time.Time{"S": started.Add(c.since)}, peerHadLoss: map[string]bool{"S": c.hadLoss}}
		if got := run.explainsSurplus(s, standing(c.otherFirst)); got != c.want {
			t.Errorf("%s: explained: %v", name, got)
		}
	}
}

// The gate waits for stats from after a repair, but not for a node that publishes none.
func TestRepairEndsWithTheNextStats(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		stats    *peerStats
		wantWait bool
	}{
		"during the repair": {&peerStats{IsRepairing: true, lastSeen: now}, true},
		"after the repair":  {&peerStats{lastSeen: now}, false},
		"outdated":          {&peerStats{IsRepairing: true, lastSeen: now.Add(-time.Hour)}, false},
		"none":              {nil, false},
	} {
		m := &Manager{cfg: Config{Node: "n1", Now: func() time.Time { return now }}, stats: map[string]*peerStats{"n1": c.stats}}
		status, _ := m.Doubts()
		if (status != nil) != c.wantWait {
			t.Errorf("%s: the status is %+v", name, status)
		}
		if status != nil && (!status.BlocksRestarts || status.IsWarning) {
			t.Errorf("%s: %+v, want a wait without a warning", name, status)
		}
	}
}
