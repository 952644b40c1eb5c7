package suspect

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

var start = time.Unix(1000, 0)

// each returns a reading for each of the first seconds, taken offset later.
func each(seconds int, offset time.Duration, count func(second uint64) Counts) (h History) {
	for second := range seconds {
		at := start.Add(time.Duration(second)*time.Second + offset)
		h = append(h, Reading{count(uint64(second)), at, at})
	}
	return h
}

func holding(first, messages, last uint64) Counts {
	return Counts{FirstSeq: first, Messages: messages, LastSeq: last, Applied: 50, Committed: 50}
}

func resting(seconds int, c Counts) History {
	return each(seconds, 0, func(uint64) Counts { return c })
}

func TestLacks(t *testing.T) {
	whole, short := holding(1, 10, 10), holding(9, 2, 10)
	with := func(c Counts, change func(*Counts)) Counts { change(&c); return c }
	// A stream that gains and loses 100 messages a second.
	rolling := func(gaps uint64) History {
		return each(14, 0, func(s uint64) Counts {
			return Counts{FirstSeq: 100*s + 1, Messages: 5000 - gaps, LastSeq: 100*s + 5000, Applied: s + 1, Committed: s + 1}
		})
	}
	growing := func(gaps uint64) History {
		return each(8, 0, func(s uint64) Counts {
			return Counts{FirstSeq: 1, Messages: 100*s + 10 - gaps, LastSeq: 100*s + 10, Applied: s + 1, Committed: s + 1}
		})
	}
	hour := Expiry{MaxAge: time.Hour}
	aged := func(age int64) Counts { return with(whole, func(c *Counts) { c.OldestAge = age }) }
	for name, c := range map[string]struct {
		a, b   History
		expiry Expiry
		want   Evidence
	}{
		"equal":                      {a: resting(2, whole), b: resting(2, whole), want: None},
		"counted once":               {a: resting(1, short), b: resting(1, whole), want: Unknown},
		"short once":                 {a: resting(2, short), b: resting(2, whole), want: Likely},
		"short five times":           {a: resting(6, short), b: resting(6, whole), want: Certain},
		"short for long":             {a: resting(17, short), b: resting(17, whole), want: Lasting},
		"the fuller one":             {a: resting(17, whole), b: resting(17, short), want: None},
		"a gap":                      {a: resting(6, holding(1, 9, 10)), b: resting(6, whole), want: Certain},
		"as many, but newer":         {a: resting(6, holding(2, 9, 10)), b: resting(6, holding(1, 9, 10)), want: Certain},
		"a lost end":                 {a: resting(6, holding(1, 7, 7)), b: resting(6, whole), want: Certain},
		"it only lags":               {a: resting(6, Counts{FirstSeq: 1, Messages: 7, LastSeq: 7, Applied: 7, Committed: 7}), b: resting(6, whole), want: None},
		"the other missed a removal": {a: resting(6, short), b: resting(6, with(whole, func(c *Counts) { c.Applied = 49 })), want: Unknown},
		"it is behind":               {a: resting(6, with(short, func(c *Counts) { c.IsBehind = true })), b: resting(6, whole), want: Unknown},
		"it is repaired":             {a: slices.Concat(resting(6, short), resting(8, whole)[6:]), b: resting(8, whole), want: None},
		"a growing stream":           {a: growing(0), b: growing(0), want: None},
		"a gap in a growing stream":  {a: growing(1), b: growing(0), want: Certain},
		"a busy stream":              {a: rolling(0), b: rolling(0), want: None},
		"a gap in a busy stream":     {a: rolling(1), b: rolling(0), want: Certain},
		"nothing is due to expire":   {a: resting(6, short), b: resting(6, aged(60)), expiry: hour, want: Certain},
		"an expiry is due":           {a: resting(6, short), b: resting(6, aged(3599)), expiry: hour, want: Unknown},
		"the other expires late":     {a: resting(20, short), b: resting(20, aged(3700)), expiry: hour, want: None},
		"no TTL explains it":         {a: resting(12, short), b: resting(12, whole), expiry: Expiry{AllowTTL: true}, want: Certain},
	} {
		if got := LossEvidence(c.a, c.b, c.expiry); got != c.want {
			t.Errorf("%s: evidence %d, want %d", name, got, c.want)
		}
	}
}

// The periodic counts come every ten seconds, without positions. They still convict a short replica.
func TestPeriodicCountsAreWitnesses(t *testing.T) {
	var h Histories
	for second := range 41 {
		now := start.Add(time.Duration(second) * time.Second)
		h.AddRound(Round{Node: "n3", Counts: map[string]Counts{"s": holding(9, 2, 10)}}, now, now)
		if second%10 == 0 {
			h.AddPeriodic("n1", map[string]Counts{"s": {FirstSeq: 1, Messages: 10, LastSeq: 10}}, now)
		}
		all := h.Of("s", now)
		if got, isDue := LossEvidence(all["n3"], all["n1"], Expiry{}), second >= 20; (got >= Certain) != isDue {
			t.Fatalf("after %d s the evidence is %d", second, got)
		}
	}
	if all := h.Of("s", start.Add(2*time.Minute)); len(all) > 0 {
		t.Errorf("stale readings count: %v", all)
	}
}

// Healthy replicas of a queue whose backlog varies at random are never found short, however they lag and whenever they are counted.
func TestHealthyReplicasAreNeverShort(t *testing.T) {
	const steps, step = 60_000, 10 * time.Millisecond
	random := rand.New(rand.NewPCG(1, 0))
	for range 3 {
		log := make([]Counts, steps)
		c := Counts{FirstSeq: 1}
		for i := range log {
			c.LastSeq += random.Uint64N(3)
			c.FirstSeq = min(c.FirstSeq+random.Uint64N(3), c.LastSeq+1)
			c.Messages = c.LastSeq + 1 - c.FirstSeq
			c.Applied, c.Committed = uint64(i+1), uint64(i+1)
			log[i] = c
		}
		var h Histories
		next := map[string]int{"n1": 0, "n2": 0, "n3": 0}
		for i := 100; i < steps; i++ {
			for lag, node := range []string{"n1", "n2", "n3"} {
				if i < next[node] {
					continue
				}
				next[node] = i + 75 + random.IntN(50)
				now := start.Add(time.Duration(i) * step)
				h.AddRound(Round{Node: node, Counts: map[string]Counts{"s": log[i-random.IntN(40*lag+1)]}}, now, now)
				if s := Compare(node, h.Of("s", now), Expiry{}, trustAll); s.IsMissingMessages(3) || s.FullerPeer() != "" || s.HasSurplus() {
					t.Fatalf("%s at step %d: %s", node, i, s)
				}
			}
		}
	}
}
