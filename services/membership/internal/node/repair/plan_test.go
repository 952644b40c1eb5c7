package repair

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

func at(state replicaState, index uint64, lostBytes int64) replicaStatus {
	return replicaStatus{State: state, Position: storecheck.Position{Term: 1, Index: index}, LostBytes: lostBytes}
}

func leading(c replicaStatus) replicaStatus    { c.Leads = true; return c }
func preserved(c replicaStatus) replicaStatus  { c.Preserved = true; return c }
func overridden(c replicaStatus) replicaStatus { c.Overridden = true; return c }

func stalledAt(lastSeq uint64) replicaStatus {
	c := at(replicaStalled, 9, 0)
	c.LastSeq = lastSeq
	return c
}

func (p recoveryPlan) String() string {
	var parts []string
	for _, node := range slices.Sorted(maps.Keys(p.actions)) {
		parts = append(parts, fmt.Sprint(node, " ", p.actions[node]))
	}
	if p.isWaiting {
		parts = append(parts, "waits")
	}
	if p.isLost {
		parts = append(parts, "lost")
	}
	return strings.Join(parts, ", ")
}

func TestPlanRecovery(t *testing.T) {
	good := at(replicaGood, 9, 0)
	aside := at(replicaSetAside, 9, 0)
	held := at(replicaHeld, 9, 0)
	suspected := at(replicaDamaged, 9, 0)
	for name, c := range map[string]struct {
		copies []replicaStatus
		want   string
	}{
		"one is set aside":                {[]replicaStatus{aside, good, good}, ""},
		"one is held":                     {[]replicaStatus{good, held, good}, "n2 replace"},
		"one is suspected":                {[]replicaStatus{good, good, suspected}, "n3 replace"},
		"two are suspected":               {[]replicaStatus{leading(good), suspected, suspected}, "n2 replace"},
		"the first is still filled":       {[]replicaStatus{leading(good), at(replicaEmpty, 0, 0), suspected}, ""},
		"a suspected one still leads":     {[]replicaStatus{good, leading(suspected), suspected}, ""},
		"three are suspected":             {[]replicaStatus{leading(at(replicaDamaged, 9, 5)), at(replicaDamaged, 8, 1), at(replicaDamaged, 9, 7)}, "n2 put_back"},
		"three were put back by hand":     {[]replicaStatus{leading(at(replicaUntrusted, 9, 0)), at(replicaUntrusted, 9, 0), at(replicaUntrusted, 9, 0)}, ""},
		"the good one is current":         {[]replicaStatus{aside, at(replicaSetAside, 10, 0), good}, ""},
		"the good one lags":               {[]replicaStatus{aside, aside, at(replicaGood, 8, 0)}, "n3 preserve, waits"},
		"it lags, despite an override":    {[]replicaStatus{overridden(aside), aside, at(replicaGood, 8, 0)}, "n3 preserve, waits"},
		"it lags, and a node is given up": {[]replicaStatus{overridden(aside), at(replicaGood, 8, 0)}, "n2 preserve, waits"},
		"a failed one is marked":          {[]replicaStatus{good, good, {State: replicaFailed, Marked: true}}, "n3 replace"},
		"it lags, and is preserved":       {[]replicaStatus{aside, aside, preserved(at(replicaGood, 8, 0))}, "n1 put_back"},
		"three are set aside":             {[]replicaStatus{at(replicaSetAside, 10, 5), at(replicaSetAside, 9, 1), at(replicaSetAside, 8, 0)}, "n2 put_back"},
		"equal losses":                    {[]replicaStatus{aside, at(replicaSetAside, 10, 0), aside}, "n2 put_back"},
		"two are held":                    {[]replicaStatus{held, held, good}, "n1 replace, n2 replace"},
		"two are held, and one lags":      {[]replicaStatus{at(replicaHeld, 8, 0), at(replicaHeld, 10, 9), preserved(good)}, "n2 put_back"},
		"no log can be read":              {[]replicaStatus{{State: replicaHeld}, {State: replicaHeld}, {State: replicaHeld}}, "lost"},
		"three are stalled":               {[]replicaStatus{stalledAt(3), stalledAt(4), stalledAt(3)}, "n2 put_back"},
		"only a stalled one is current":   {[]replicaStatus{stalledAt(3), at(replicaEmpty, 0, 0), at(replicaGood, 8, 0)}, "lost"},
		"two have failed":                 {[]replicaStatus{good, {State: replicaFailed}, {State: replicaFailed}}, "n2 restart, n3 restart"},
		"the third is silent":             {[]replicaStatus{aside, aside}, "waits"},
		"a held one beside a good one":    {[]replicaStatus{held, good}, "waits"},
		"an override":                     {[]replicaStatus{overridden(aside), at(replicaSetAside, 10, 9)}, "n2 put_back"},
		"an override for a held one":      {[]replicaStatus{overridden(held), good}, "n1 put_log_back"},
		"an override on the only node":    {[]replicaStatus{overridden(aside)}, "waits"},
	} {
		all := replicaSet{}
		for i, replica := range c.copies {
			all[fmt.Sprint("n", i+1)] = replica
		}
		if got := planRecovery("ROOM_ops", all).String(); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// Whatever the nodes report without a leader: at most one copy is put back, it is not behind two others, and no log is
// given up unless a good copy has all of it or two are good.
func TestPlanNeverGivesUpTheNewestLog(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	states := []replicaState{replicaGood, replicaDamaged, replicaUntrusted, replicaSetAside, replicaHeld, replicaStalled, replicaEmpty}
	for range 20_000 {
		all := replicaSet{}
		for _, node := range []string{"n1", "n2", "n3"}[:2+random.IntN(2)] {
			all[node] = preserved(at(states[random.IntN(len(states))], 1+random.Uint64N(3), random.Int64N(3)))
		}
		plan, sources := planRecovery("ROOM_ops", all), 0
		for node, action := range plan.actions {
			ahead := slices.DeleteFunc(all.nodesIn(states...), func(o string) bool { return all[o].Position.Index <= all[node].Position.Index })
			isCovered := all.anyReplica(func(c replicaStatus) bool {
				return c.State == replicaGood && c.Position.Index >= all[node].Position.Index
			})
			if action == storecheck.ActionRestore {
				sources++
			}
			isBadSource := action == storecheck.ActionRestore && (len(all) < 3 || len(ahead) > 1 || sources > 1)
			isBadDiscard := action == storecheck.ActionReplace && !isCovered && len(all.nodesIn(replicaGood)) < 2
			if isBadSource || isBadDiscard {
				t.Fatalf("%+v: %s", all, plan)
			}
		}
	}
}

// A stream has one order, which must carry both the action and the result of the check of its consumers.
func TestOrderKeepsTheCheckOfConsumers(t *testing.T) {
	now := time.Now()
	m := New(Config{Node: "n1", Now: func() time.Time { return now }})
	m.storeReport.Notices = []storecheck.DamageNotice{
		{Stream: "ROOM_ops", State: storecheck.StateInUse, FoundAt: now, Exposure: &storecheck.Exposure{}},
	}
	m.recovery.consumerChecks["ROOM_ops"] = storecheck.Order{FoundAt: now, ConsumersChecked: true, Skipped: "one message"}
	m.recovery.local.Copies = replicaSet{"ROOM_ops": at(replicaDamaged, 5, 1)}
	for _, node := range []string{"n2", "n3"} {
		m.RecordPeerReport(node, Report{Recovers: true, Copies: replicaSet{"ROOM_ops": at(replicaGood, 5, 0)}})
	}

	want := storecheck.Order{FoundAt: now, Action: storecheck.ActionReplace, ConsumersChecked: true, Skipped: "one message"}
	if got := m.planOrders([]string{"ROOM_ops"}, nil).Streams["ROOM_ops"]; got != want {
		t.Errorf("the order is %+v, want %+v", got, want)
	}
	if !m.PendingRestart(condition.RestartForDamage, "").IsPending {
		t.Error("no restart carries out the order")
	}
}
