package node

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
	"unibus.internal/services/membership/internal/storecheck"
)

// history returns counts from pairs of a number of messages and a last sequence number.
func history(pairs ...uint64) (h replicaHistory) {
	for pair := range slices.Chunk(pairs, 2) {
		h = append(h, replicaCounts{Messages: pair[0], LastSeq: pair[1]})
	}
	return h
}

func steady(messages, last uint64) replicaHistory {
	return slices.Repeat(history(messages, last), countsPerNode)
}

func TestOnlyALastingDifferenceCounts(t *testing.T) {
	whole := steady(100, 100)
	behind := steady(70, 100)
	behind[1].IsBehind = true
	for name, c := range map[string]struct {
		own, second, third replicaHistory
		want               string
	}{
		"equal":             {whole, whole, whole, ""},
		"a lost block":      {steady(70, 100), whole, whole, "fewer"},
		"a lost end":        {steady(70, 70), whole, whole, "fewer"},
		"two have lost":     {whole, steady(70, 100), steady(99, 100), "more"},
		"another has lost":  {whole, steady(70, 100), whole, ""},
		"another lags":      {steady(10, 100), steady(50, 50), steady(10, 100), ""},
		"it is not current": {behind, whole, whole, ""},
		"not for long yet":  {history(70, 100, 70, 100), whole, whole, ""},
		"it is repaired":    {history(70, 100, 70, 100, 70, 100, 100, 100), whole, whole, ""},
		"of two":            {steady(70, 100), whole, nil, "fewer"},
		"the better of two": {whole, steady(70, 100), nil, ""},
		"a growing stream": {
			history(99, 100, 199, 200, 299, 300, 399, 400), history(150, 150, 250, 250, 350, 350, 450, 450), history(90, 90, 190, 190, 290, 290, 390, 390),
			"fewer",
		},
		"a queue that is always empty when this node looks": {
			history(0, 10, 0, 20, 0, 30, 0, 40), history(9, 19, 9, 29, 9, 39, 9, 49), history(9, 19, 9, 29, 9, 39, 9, 49), "",
		},
	} {
		all := map[string]replicaHistory{"n1": c.own, "n2": c.second}
		if c.third != nil {
			all["n3"] = c.third
		}
		got := ""
		if d, differs := compareWithOthers("n1", all); differs {
			got = map[bool]string{true: "fewer", false: "more"}[d.hasFewer]
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// Older messages on one node alone are no warning, unless they are what is left of a loss that has spread.
func TestOlderMessagesAreNoDifference(t *testing.T) {
	from := func(first, messages uint64) replicaHistory {
		return slices.Repeat(replicaHistory{{FirstSeq: first, Messages: messages, LastSeq: 100}}, countsPerNode)
	}
	whole, later, gapped := from(1, 100), from(31, 70), from(1, 70)
	hadLoss := false
	for i, c := range []struct {
		second, third replicaHistory
		warns         bool
	}{{later, later, false}, {gapped, gapped, true}, {whole, later, false}, {later, later, true}, {whole, whole, false}, {later, later, false}} {
		var warns bool
		if _, warns, hadLoss = judgeCounts("n1", map[string]replicaHistory{"n1": whole, "n2": c.second, "n3": c.third}, hadLoss); warns != c.warns {
			t.Errorf("step %d: n1 warns: %v", i, warns)
		}
	}
}

func TestLateExpiryIsNoDifference(t *testing.T) {
	for name, c := range map[string]struct {
		settings removalSettings
		d        accountDifference
		want     bool
	}{
		"nothing expires":   {removalSettings{}, accountDifference{oldestAge: time.Hour}, false},
		"nothing is due":    {removalSettings{MaxAge: 2 * time.Hour}, accountDifference{oldestAge: time.Hour}, false},
		"a message is due":  {removalSettings{MaxAge: time.Hour}, accountDifference{oldestAge: time.Hour}, true},
		"their own TTL":     {removalSettings{AllowTTL: true}, accountDifference{hasFewer: true}, true},
		"unwanted messages": {removalSettings{Retention: "interest"}, accountDifference{}, true},
		"wanted ones":       {removalSettings{Retention: "interest"}, accountDifference{hasFewer: true}, false},
	} {
		if got := c.settings.explain(c.d); got != c.want {
			t.Errorf("%s: explained: %v", name, got)
		}
	}
}

func TestReplicaCopiesOnlyWhileItAdvances(t *testing.T) {
	var p copyProgress
	copying := []sys.StoreFault{{Kind: sys.FaultCopying, Stream: "shop/ORDERS"}}
	for i, c := range []struct {
		last      uint64
		isCopying bool
	}{{10, true}, {49, true}, {49, false}, {49, false}, {50, true}} {
		got := p.markStalled(copying, func(string) uint64 { return c.last })
		if (got[0].Kind == sys.FaultCopying) != c.isCopying {
			t.Errorf("measurement %d: %+v", i, got)
		}
	}
}

func TestLeaderlessStreamWarnsAfterAnElectionWouldHaveEnded(t *testing.T) {
	now := time.Now()
	replica := func(name, leader string) appstream.Replica {
		return appstream.Replica{AppStream: bus.AppStream{Account: "shop", Name: name, Leader: leader}}
	}
	c := appCollector{replicas: []appstream.Replica{replica("DEAD", ""), replica("ELSEWHERE", ""), replica("LED", "n2")}}
	isLedElsewhere := func(r appstream.Replica) bool { return r.Name == "ELSEWHERE" }
	if got := c.leaderless(isLedElsewhere, now); len(got) > 0 {
		t.Errorf("at once: %v", got)
	}
	later := now.Add(missingStreamTimeout)
	if got := c.warnings(c.leaderless(isLedElsewhere, later), later); len(got) != 1 || !strings.HasPrefix(got[0].What, "shop/DEAD has no leader") {
		t.Errorf("later: %v", got)
	}
}

// An end is marked only if that loses no message that any node has.
func TestEndIsMarkedOnlyIfNoNodeHasIt(t *testing.T) {
	at := func(index uint64) storecheck.Position { return storecheck.Position{Term: 1, Index: index} }
	stalled := func(index, messages uint64) replicaCopy {
		return replicaCopy{State: copyStalled, Position: at(index), Messages: messages, FirstSeq: 1, LastSeq: messages, WaitsForSeq: 100}
	}
	good := func(index, first, last uint64) replicaCopy {
		return replicaCopy{State: copyGood, Position: at(index), Messages: last + 1 - first, FirstSeq: first, LastSeq: last}
	}
	sinceAfterStart := stalled(50, 0)
	sinceAfterStart.WaitsForSeq = 0
	for name, c := range map[string]struct {
		replicas int
		copies   []replicaCopy
		want     string
	}{
		"all are empty":                   {3, []replicaCopy{stalled(50, 0), stalled(50, 0), stalled(50, 0)}, "n1"},
		"the first lacks confirmed ones":  {3, []replicaCopy{stalled(49, 0), stalled(50, 0), stalled(50, 0)}, "n2"},
		"one has more messages":           {3, []replicaCopy{stalled(50, 0), stalled(50, 7), stalled(50, 30)}, "n3"},
		"a complete one can be elected":   {3, []replicaCopy{stalled(50, 0), stalled(50, 0), good(50, 101, 100)}, ""},
		"a lagging one has only new ones": {3, []replicaCopy{stalled(50, 0), stalled(50, 0), good(49, 101, 105)}, "n1"},
		"a lagging one has the messages":  {3, []replicaCopy{stalled(50, 0), stalled(50, 0), good(49, 1, 100)}, ""},
		"a node is silent":                {3, []replicaCopy{stalled(50, 0), stalled(50, 0)}, ""},
		"two replicas":                    {2, []replicaCopy{stalled(49, 0), stalled(50, 0)}, "n2"},
		"a program has caused it":         {3, []replicaCopy{sinceAfterStart, sinceAfterStart, sinceAfterStart}, ""},
	} {
		all := copies{}
		for i, described := range c.copies {
			described.Replicas = c.replicas
			all["n"+string(rune('1'+i))] = described
		}
		actions := planAccountRecovery("shop/ORDERS", all).actions
		isRight := len(actions) == 0
		if c.want != "" {
			isRight = len(actions) == 1 && actions[c.want] == storecheck.MarkEnd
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
		"proven":                      {storecheck.DamageNotice{Proven: true}, routine, false, true},
		"a memory stream would go":    {storecheck.DamageNotice{Proven: true}, routine, true, false},
		"an operator wants it":        {storecheck.DamageNotice{Forced: true}, routine, true, true},
	} {
		if got := mayRestartForAccount(c.notice, storecheck.Replace, c.plan, copies{}, c.inMemory); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestProgramsCannotCloseTheGate(t *testing.T) {
	n := New(Config{Node: "n1", Now: time.Now})
	n.storeReport.Notices = []storecheck.DamageNotice{
		{Stream: "shop/UPLOADED", State: storecheck.StateInUse},
		{Stream: "shop/SINGLE", State: storecheck.StateUnrepaired},
		{Stream: "shop/REPLACED", State: storecheck.StateQuarantined, Proven: true},
	}
	n.accounts.differences = []accountDifference{{stream: bus.AppStream{Account: "shop", Name: "ODD"}, hasFewer: true}}
	if gate, metric := n.DamagedReplicas(), n.damagedLocked("n1"); gate != 0 || metric != 3 {
		t.Errorf("%d replicas close the gate, and the metric is %d", gate, metric)
	}
	n.storeReport.Notices[0].Proven = true
	if gate := n.DamagedReplicas(); gate != 1 {
		t.Errorf("%d replicas close the gate, want the one with proven damage", gate)
	}
}

// A server that stops has no replica to describe, and its check must still find the order for which it stops.
func TestOrderAboutAnAccountOutlastsTheStop(t *testing.T) {
	for name, isStopping := range map[string]bool{"it stops": true, "it serves": false} {
		now := time.Now()
		n := New(Config{Node: "n1", Now: func() time.Time { return now }})
		n.recovery.orders.Streams = map[string]storecheck.Order{"shop/ORDERS": {Action: storecheck.PutBack}}
		if isStopping {
			n.outOfService = restartToRecoverText
		}
		if orders := n.planOrders([]string{"shop/ORDERS"}, nil); (len(orders.Streams) == 1) != isStopping {
			t.Errorf("%s: %+v", name, orders)
		}
		n.outOfService = ""
		now = now.Add(time.Minute)
		if orders := n.planOrders([]string{"shop/ORDERS"}, nil); len(orders.Streams) > 0 {
			t.Errorf("%s, a minute later: %+v", name, orders)
		}
	}
}

// A replica that has waited for a leader since its start gets one restart, when it has its messages. A replica that only copies
// messages gets no restart.
func TestRestartAfterAStartWithoutALeader(t *testing.T) {
	const id = "shop/ORDERS"
	for name, c := range map[string]struct {
		waitsForSeq uint64
		hasLeader   bool
		want        int
	}{"no leader": {100, false, 1}, "it copies": {100, true, 0}, "a program has caused it": {0, false, 0}} {
		now := time.Now()
		n := New(Config{Node: "n1", Now: time.Now})
		n.accounts.isLed = map[string]bool{id: true}
		n.storeReport.Stalled = map[string]uint64{id: 100}
		for _, at := range []time.Time{now, now.Add(leaderlessStartTime)} {
			n.recovery.waits.observe(id, replicaCopy{State: copyStalled, WaitsForSeq: c.waitsForSeq}, storecheck.DamageNotice{}, c.hasLeader, at)
		}
		if n.planOrders(nil, nil); len(n.recovery.needs) > 0 {
			t.Errorf("%s: a restart while it lacks messages", name)
		}
		n.storeReport.Stalled = nil
		if n.planOrders(nil, nil); len(n.recovery.needs) != c.want || len(n.recovery.warnings) != c.want {
			t.Errorf("%s: %+v, %v", name, n.recovery.needs, n.recovery.warnings)
		}
		if len(n.restartNeeds(restartAfterWaitText)) != c.want || len(n.restartNeeds(restartForDamageText)) > 0 {
			t.Errorf("%s: the request does not name its reason: %+v", name, n.recovery.needs)
		}
		n.recovery.waits.followServer("another")
		if n.planOrders(nil, nil); len(n.recovery.needs)+len(n.recovery.warnings) > 0 {
			t.Errorf("%s, after the restart: %+v", name, n.recovery.needs)
		}
	}
}

// A node that leaves a restart to the operator says what it would lose.
func TestAdvisedRestartNamesItsLoss(t *testing.T) {
	for _, inMemory := range []bool{false, true} {
		n := &Node{cfg: Config{Node: "n1"}}
		n.accounts.hasOnlyCopyInMemory = inMemory
		n.accounts.isLed = map[string]bool{"shop/A": true}
		n.recovery.waits.stuck = map[string]time.Time{"shop/A": {}}
		n.planRestartAfterWaitLocked()
		n.warnOfWithheldRestartLocked("shop/B", storecheck.Replace, recoveryPlan{})
		if len(n.recovery.warnings) != 2 {
			t.Fatalf("the warnings are %+v", n.recovery.warnings)
		}
		for _, w := range n.recovery.warnings {
			if strings.Contains(w.What, "a restart loses the memory streams") != inMemory {
				t.Errorf("with an only copy in memory %t: %s", inMemory, w.What)
			}
		}
	}
}
