package suspect

import (
	"slices"
	"testing"
	"time"
)

func trustAll(string) bool { return true }

// standingOf returns the standing of n3, after its replica and those of n1 and n2 have rested for some seconds.
func standingOf(seconds int, own Counts, peers ...Counts) Comparison {
	all := map[string]History{"n3": resting(seconds, own)}
	for i, c := range peers {
		all[[]string{"n1", "n2"}[i]] = resting(seconds, c)
	}
	return Compare("n3", all, Expiry{}, trustAll)
}

func TestOnlyAPeerThatTrailsIsCatchingUp(t *testing.T) {
	electing, copying := holding(1, 10, 10), Counts{IsBehind: true}
	electing.IsBehind = true

	comparison := standingOf(2, electing, electing, copying)
	for node, want := range map[string]bool{"n1": false, "n2": true, "without counts": false} {
		if got := comparison.IsCatchingUp(node); got != want {
			t.Errorf("%s is catching up: %t, want %t", node, got, want)
		}
	}
}

// A replica is short only against both others. Against one it lets the fuller lead, and that one warns.
func TestStanding(t *testing.T) {
	whole, less, least := holding(1, 10, 10), holding(5, 6, 10), holding(9, 2, 10)
	type verdicts struct {
		isShort    bool
		fuller     string
		hasSurplus bool
	}
	for name, c := range map[string]struct {
		s    Comparison
		want verdicts
	}{
		"equal":              {standingOf(20, whole, whole, whole), verdicts{}},
		"short":              {standingOf(6, least, whole, whole), verdicts{isShort: true}},
		"not yet":            {standingOf(3, least, whole, whole), verdicts{}},
		"one of two short":   {standingOf(20, least, least, whole), verdicts{fuller: "n2"}},
		"not for long":       {standingOf(6, least, least, whole), verdicts{}},
		"the only full one":  {standingOf(20, whole, least, least), verdicts{hasSurplus: true}},
		"all differ":         {standingOf(20, least, less, whole), verdicts{isShort: true, fuller: "n2"}},
		"a node is down":     {standingOf(6, least, whole), verdicts{fuller: "n1"}},
		"each has something": {standingOf(20, holding(1, 5, 10), less), verdicts{}},
	} {
		if got := (verdicts{c.s.IsMissingMessages(3), c.s.FullerPeer(), c.s.HasSurplus()}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
	if standingOf(6, least, whole).IsMissingMessages(2) || !standingOf(20, least, whole).IsMissingMessages(2) {
		t.Error("one of two replicas must be short in the long run, and only then")
	}
	spread := standingOf(20, least, least, whole)
	spread.Peers[0].IsTrusted = false
	if !spread.IsMissingMessages(3) {
		t.Error("a replica that is as short as a doubted one is not short")
	}
	forgotten := standingOf(20, least, least, whole)
	forgotten.HadForgottenConsumers = true
	if !forgotten.IsMissingMessages(3) {
		t.Error("one fuller peer doesn't confirm the loss of a node that had forgotten consumers")
	}
	nodes := []string{"n1", "n2"}
	if standingOf(6, least, less, whole).SortFullestFirst(nodes); !slices.Equal(nodes, []string{"n2", "n1"}) {
		t.Errorf("the successors are %v", nodes)
	}
}

func TestWhatAReplicaLacks(t *testing.T) {
	whole := holding(3, 8, 10)
	for own, want := range map[Counts]SeqRange{holding(9, 2, 10): {3, 8}, holding(11, 0, 10): {3, 10}, holding(3, 5, 10): {3, 10}} {
		if got := standingOf(6, own, whole, whole).MissingRange(); got != want {
			t.Errorf("%+v lacks %v, want %v", own, got, want)
		}
	}
	later, gapped := holding(5, 6, 10), holding(3, 6, 10)
	if !standingOf(20, whole, later, later).HasOnlyOlderMessages() || standingOf(20, whole, gapped, gapped).HasOnlyOlderMessages() {
		t.Error("older messages are not told from those in gaps")
	}
}

// After a return, only readings count that were taken since, and only once the replica has caught up with them.
func TestReturnWaitsForAComparison(t *testing.T) {
	whole, short, old := holding(1, 10, 10), holding(9, 2, 10), Counts{FirstSeq: 1, Messages: 2, LastSeq: 2, Applied: 5, Committed: 5}
	behind := whole
	behind.IsBehind = true
	for name, c := range map[string]struct {
		s      Comparison
		since  time.Duration
		others int
		want   bool
	}{
		"equal":                      {standingOf(1, whole, whole, whole), 0, 2, true},
		"equal before the absence":   {standingOf(5, whole, whole, whole), time.Minute, 2, false},
		"not caught up":              {standingOf(5, old, whole, whole), 0, 2, false},
		"perhaps short":              {standingOf(3, short, whole, whole), 0, 2, false},
		"another has long had more":  {standingOf(20, short, short, whole), 0, 2, true},
		"a node has not counted yet": {standingOf(5, whole, whole), 0, 2, false},
		"a node is down":             {standingOf(5, whole, whole), 0, 1, true},
		"a node copies":              {standingOf(5, whole, whole, behind), 0, 2, true},
		"no witness":                 {standingOf(5, whole, behind, behind), 0, 2, false},
	} {
		r := RejoinCheck{At: start.Add(c.since)}
		if got := r.IsCompared("s", c.s, c.others, Expiry{}); got != c.want {
			t.Errorf("%s: compared: %v", name, got)
		}
	}
	r := RejoinCheck{At: start}
	copying := each(60, 0, func(s uint64) Counts { return Counts{LastSeq: s, IsBehind: true} })
	if !r.HasTimedOut(start.Add(time.Minute)) {
		t.Error("a comparison lasts for ever")
	}
	if r.IsCompared("s", Comparison{Local: copying}, 2, Expiry{}); r.HasTimedOut(start.Add(time.Minute)) {
		t.Error("a comparison ends while its replica is being copied")
	}
}
