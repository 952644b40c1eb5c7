package repair

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

// An end is marked only if that loses no message that any node has.
func TestEndIsMarkedOnlyIfNoNodeHasIt(t *testing.T) {
	at := func(index uint64) storecheck.Position { return storecheck.Position{Term: 1, Index: index} }
	stalled := func(index, messages uint64) replicaStatus {
		return replicaStatus{State: replicaStalled, Position: at(index), Messages: messages, FirstSeq: 1, LastSeq: messages, WaitsForSeq: 100}
	}
	good := func(index, first, last uint64) replicaStatus {
		return replicaStatus{State: replicaGood, Position: at(index), Messages: last + 1 - first, FirstSeq: first, LastSeq: last}
	}
	sinceAfterStart := stalled(50, 0)
	sinceAfterStart.WaitsForSeq = 0
	for name, c := range map[string]struct {
		replicas int
		copies   []replicaStatus
		want     string
	}{
		"all are empty":                   {3, []replicaStatus{stalled(50, 0), stalled(50, 0), stalled(50, 0)}, "n1"},
		"the first lacks confirmed ones":  {3, []replicaStatus{stalled(49, 0), stalled(50, 0), stalled(50, 0)}, "n2"},
		"one has more messages":           {3, []replicaStatus{stalled(50, 0), stalled(50, 7), stalled(50, 30)}, "n3"},
		"a complete one can be elected":   {3, []replicaStatus{stalled(50, 0), stalled(50, 0), good(50, 101, 100)}, ""},
		"a lagging one has only new ones": {3, []replicaStatus{stalled(50, 0), stalled(50, 0), good(49, 101, 105)}, "n1"},
		"a lagging one has the messages":  {3, []replicaStatus{stalled(50, 0), stalled(50, 0), good(49, 1, 100)}, ""},
		"a node is silent":                {3, []replicaStatus{stalled(50, 0), stalled(50, 0)}, ""},
		"two replicas":                    {2, []replicaStatus{stalled(49, 0), stalled(50, 0)}, "n2"},
		"a program has caused it":         {3, []replicaStatus{sinceAfterStart, sinceAfterStart, sinceAfterStart}, ""},
	} {
		all := replicaSet{}
		for i, described := range c.copies {
			described.Replicas = c.replicas
			all["n"+string(rune('1'+i))] = described
		}
		actions := planAccountRecovery("shop/ORDERS", all).actions
		isRight := len(actions) == 0
		if c.want != "" {
			isRight = len(actions) == 1 && actions[c.want] == storecheck.ActionMarkEnd
		}
		if !isRight {
			t.Errorf("%s: %v, want %q", name, actions, c.want)
		}
	}
}

func TestProgramsCannotRestartAServer(t *testing.T) {
	routine := recoveryPlan{isRoutine: true}
	for name, c := range map[string]struct {
		notice   storecheck.DamageNotice
		plan     recoveryPlan
		inMemory bool
		want     bool
	}{
		"it may be uploaded":          {storecheck.DamageNotice{}, routine, false, false},
		"uploaded, and no other copy": {storecheck.DamageNotice{}, recoveryPlan{}, false, false},
		"proven":                      {storecheck.DamageNotice{NotCausedByApp: true}, routine, false, true},
		"a memory stream would go":    {storecheck.DamageNotice{NotCausedByApp: true}, routine, true, false},
		"an operator wants it":        {storecheck.DamageNotice{Forced: true}, routine, true, true},
	} {
		if got := mayRestartForAccount(c.notice, storecheck.ActionReplace, c.plan, replicaSet{}, c.inMemory); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestProgramsCannotCloseTheGate(t *testing.T) {
	m := New(Config{Node: "n1", Now: time.Now})
	m.storeReport.Notices = []storecheck.DamageNotice{
		{Stream: "shop/UPLOADED", State: storecheck.StateInUse},
		{Stream: "shop/SINGLE", State: storecheck.StateUnrepaired},
		{Stream: "shop/REPLACED", State: storecheck.StateQuarantined, NotCausedByApp: true},
	}
	m.resync.suspectIDs = []string{"shop/ODD"}
	if gate, metric := m.DamagedReplicas(), m.CountDamaged("n1"); gate != 0 || metric != 3 {
		t.Errorf("%d replicas close the gate, and the metric is %d", gate, metric)
	}
	m.storeReport.Notices[0].NotCausedByApp = true
	if gate := m.DamagedReplicas(); gate != 1 {
		t.Errorf("%d replicas close the gate, want the one with proven damage", gate)
	}
}

// The chosen replica of a room stays chosen while its server stops. One is discarded only by a present plan.
func TestChoiceOfARoomOutlastsTheStop(t *testing.T) {
	for action, stays := range map[storecheck.Action]bool{storecheck.ActionRestore: true, storecheck.ActionReplace: false} {
		m := New(Config{Node: "n1", Now: time.Now})
		m.recovery.orders.Streams = map[string]storecheck.Order{"ROOM_ops": {Action: action}}
		m.SetOutOfServiceFor(condition.RestartToRecover)
		if orders := m.planOrders([]string{"ROOM_ops"}, nil); (len(orders.Streams) == 1) != stays {
			t.Errorf("%s: %+v", action, orders)
		}
	}
}

// A server that stops has no replica to describe, and its check must still find the order for which it stops.
func TestOrderAboutAnAccountOutlastsTheStop(t *testing.T) {
	for name, isStopping := range map[string]bool{"it stops": true, "it serves": false} {
		now := time.Now()
		m := New(Config{Node: "n1", Now: func() time.Time { return now }})
		m.recovery.orders.Streams = map[string]storecheck.Order{"shop/ORDERS": {Action: storecheck.ActionRestore}}
		if isStopping {
			m.SetOutOfServiceFor(condition.RestartToRecover)
		}
		if orders := m.planOrders([]string{"shop/ORDERS"}, nil); (len(orders.Streams) == 1) != isStopping {
			t.Errorf("%s: %+v", name, orders)
		}
		m.SetOutOfServiceFor("")
		now = now.Add(time.Minute)
		if orders := m.planOrders([]string{"shop/ORDERS"}, nil); len(orders.Streams) > 0 {
			t.Errorf("%s, a minute later: %+v", name, orders)
		}
	}
}

// A replica that has waited for a leader since its start gets a warning only if its log is not compacted afterwards, and never a restart.
func TestWarningAfterAStartWithoutALeader(t *testing.T) {
	const id = "shop/ORDERS"
	for name, c := range map[string]struct {
		waitsForSeq uint64
		hasLeader   bool
		firstInLog  uint64
		want        int
	}{
		"it makes no snapshot": {100, false, 40, 1}, "the leader came in time": {100, false, 51, 0},
		"it copies": {100, true, 40, 0}, "a program has caused it": {0, false, 40, 0},
	} {
		now := time.Now()
		m := New(Config{Node: "n1", Now: time.Now})
		m.recovery.stuckStarts.observe(id, replicaStatus{State: replicaStalled, WaitsForSeq: c.waitsForSeq}, storecheck.DamageNotice{}, c.hasLeader)
		live := &liveReplica{leader: "n2", Applied: 50}
		live.Log.Entries, live.Log.First = 11, 40
		for _, after := range []time.Duration{0, 3 * time.Minute} {
			m.recovery.stuckStarts.findStuck(map[string]*liveReplica{id: live}, now.Add(after))
		}
		if m.planOrders(nil, nil); len(m.recovery.warnings) > 0 {
			t.Errorf("%s: a warning before a snapshot is due", name)
		}
		live.Log.First = c.firstInLog
		m.recovery.stuckStarts.findStuck(map[string]*liveReplica{id: live}, now.Add(4*time.Minute))
		if m.planOrders(nil, nil); len(m.recovery.restartNeeds) > 0 || len(m.recovery.warnings) != c.want {
			t.Errorf("%s: %+v, %v", name, m.recovery.restartNeeds, m.recovery.warnings)
		}
		m.recovery.stuckStarts.resetIfRestarted("another")
		if m.planOrders(nil, nil); len(m.recovery.warnings) > 0 {
			t.Errorf("%s, after a restart: %+v", name, m.recovery.warnings)
		}
	}
}

// A node that leaves a restart to the operator says what it would lose.
func TestAdvisedRestartNamesItsLoss(t *testing.T) {
	for _, inMemory := range []bool{false, true} {
		m := &Manager{cfg: Config{Node: "n1"}}
		m.hasOnlyCopyInMemory = inMemory
		m.recovery.stuckStarts.byStream = map[string]waitingReplica{"shop/A": {isStuck: true}}
		m.warnOfStuckStartLocked()
		m.warnOfManualRestartLocked("shop/B", storecheck.ActionReplace, recoveryPlan{})
		if len(m.recovery.warnings) != 2 {
			t.Fatalf("the warnings are %+v", m.recovery.warnings)
		}
		for _, w := range m.recovery.warnings {
			if strings.Contains(w.What, "a restart loses the memory streams") != inMemory {
				t.Errorf("with an only copy in memory %t: %s", inMemory, w.What)
			}
		}
	}
}
