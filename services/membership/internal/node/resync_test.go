package node

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/storecheck"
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
		"silent":         {report: emptyStartReport{}, silence: reportTTL},
		"out of service": {report: emptyStartReport{}, isAway: true},
	} {
		n := &Node{cfg: Config{Node: "n3"}, allNodes: []peer{
			{Node: "n1", Able: true, Away: c.isAway, lastSeen: now.Add(-c.silence)},
			{Node: "n2", Able: true, lastSeen: now},
			{Node: "n3", Able: true, lastSeen: now},
		}}
		n.recovery.peers = map[string]peerReport{
			"n1": {recoveryReport: recoveryReport{EmptyStart: c.report}}, "n2": {recoveryReport: recoveryReport{EmptyStart: emptyStartReport{}}},
		}
		f, isNewer := n.describePeersLocked(&storecheck.ResyncState{At: now}, now)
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

// A server that was stopped for an order starts again at once. A start that does not help is soon repeated less often.
func TestRestartedServerStartsAtOnce(t *testing.T) {
	for _, code := range []bus.FaultCode{condition.RestartForDamage, condition.RestartToCopy, condition.RestartToRecover} {
		now := testStart
		s := newSupervisor(Config{ServerCommand: []string{"true"}, Now: func() time.Time { return now }})
		s.requestStopOrStart(decision{faults: restartRequest(code), outOfService: true}, &serverHealth{})
		<-s.actions
		down := &serverHealth{unreachableSince: now.Add(2 * time.Second)}
		var starts []int
		for second := 2; second <= 42; second += 2 {
			now = testStart.Add(time.Duration(second) * time.Second)
			if s.requestStopOrStart(decision{}, down); len(s.actions) > 0 && <-s.actions == "start" {
				starts = append(starts, second)
			}
		}
		if len(starts) < 2 || starts[0] != 2 || starts[len(starts)-1]-starts[len(starts)-2] != 10 {
			t.Errorf("%s: starts after %v seconds", code, starts)
		}
	}
}

// The gate waits for stats from after a repair, but not for a node that publishes none.
func TestRepairEndsWithTheNextStats(t *testing.T) {
	for name, c := range map[string]struct {
		stats    *peerStats
		wantWait bool
	}{
		"during the repair": {&peerStats{IsRepairing: true, lastSeen: testStart}, true},
		"after the repair":  {&peerStats{lastSeen: testStart}, false},
		"outdated":          {&peerStats{IsRepairing: true, lastSeen: testStart.Add(-time.Hour)}, false},
		"none":              {nil, false},
	} {
		n := &Node{cfg: Config{Node: "n1", Now: func() time.Time { return testStart }}, stats: map[string]*peerStats{"n1": c.stats}}
		status, _ := n.Doubts()
		if (status != nil) != c.wantWait {
			t.Errorf("%s: the status is %+v", name, status)
		}
		if status != nil && (!status.BlocksRestarts || status.IsWarning) {
			t.Errorf("%s: %+v, want a wait without a warning", name, status)
		}
	}
}
