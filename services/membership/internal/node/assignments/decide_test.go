package assignments

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// nodes simulates the trackers of n1, n2 and n3. A node without a listing sends no summaries.
type nodes struct {
	trackers map[string]*tracker
	listings map[string]Listing
}

// newNodes returns nodes that have compared their consumers, which are given as one letter each. "-" is an earlier release.
func newNodes(t testing.TB, consumers ...string) nodes {
	t.Helper()
	n := nodes{trackers: map[string]*tracker{}, listings: map[string]Listing{}}
	for i, letters := range consumers {
		if name := fmt.Sprint("n", i+1); letters != "-" {
			n.trackers[name] = newTracker()
			n.listings[name] = replay(t, 10, snapshotWith(strings.Split(letters, "")...))
		}
	}
	for range 3 { // digests, IDs, and who lacks some
		n.exchange(start, 1<<20)
	}
	return n
}

func (n nodes) exchange(now time.Time, maxIDBytes int) {
	for sender, listing := range n.listings {
		s := n.trackers[sender].summarize(sender, listing, maxIDBytes)
		for receiver, tracker := range n.trackers {
			if receiver != sender {
				tracker.receive(s, now)
			}
		}
	}
	for name, listing := range n.listings {
		n.trackers[name].compare(listing, now)
	}
}

func (n nodes) facts(node, leader string) facts {
	others := slices.DeleteFunc([]string{"n1", "n2", "n3"}, func(name string) bool { return name == node })
	return facts{tracker: n.trackers[node], now: start, node: node, serverSince: start, leader: leader, term: 5, connected: others}
}

func TestDecide(t *testing.T) {
	const restarts = "restarts to get them back"
	n2IsDown := func(f *facts) { f.connected = []string{"n3"} }

	for name, c := range map[string]struct {
		consumers         string // of n1, which decides, and of n2 and n3
		leader            string
		edit              func(*facts)
		reason, successor string // reason is "" for no fault
	}{
		"all equal":                        {"ab ab ab", "n1", nil, "", ""},
		"a follower has forgotten":         {" ab ab", "n2", nil, restarts, ""},
		"the leader has forgotten":         {"a ab ab", "n1", nil, "until a node that has them leads", "n2"},
		"the majority is wrong":            {"  ab", "n3", nil, restarts, ""},
		"the minority is right":            {"ab  ", "n1", nil, "", ""},
		"the other forgetful node leads":   {"  ab", "n2", nil, "until a node that has them leads", ""},
		"a less forgetful node leads":      {" a ab", "n2", nil, "until a node that has them leads", ""},
		"the fullest node takes over":      {" a ab", "n1", nil, "until a node that has them leads", "n3"},
		"each has the last copy of one":    {"a bc bc", "n2", nil, "an operator must merge", ""},
		"the others are both incomplete":   {" a b", "n2", nil, "an operator must merge", ""},
		"the leader has a last copy":       {"a b b", "n1", nil, "an operator must merge", ""},
		"a peer is down":                   {" ab ab", "n3", n2IsDown, "until both other nodes serve", ""},
		"a peer is down, and it leads":     {" ab ab", "n1", n2IsDown, "until both other nodes serve", "n3"},
		"the only complete peer is down":   {" ab ", "n1", n2IsDown, "waits for a node that has them", ""},
		"the peers are frozen":             {" ab ab", "n2", func(f *facts) { f.now = start.Add(time.Minute) }, "waits for a node that has them", ""},
		"not compared since its restart":   {" ab ab", "n2", func(f *facts) { f.serverSince = start.Add(time.Second) }, "waits for a node that has them", ""},
		"no leader":                        {" ab ab", "", nil, "until a node that has them leads", ""},
		"too many restarts":                {" ab ab", "n2", func(f *facts) { f.restartsInLastDay = 3 }, "3 times in a day", ""},
		"a memory stream":                  {" ab ab", "n2", func(f *facts) { f.restartBlocker = "memory" }, "memory", ""},
		"an earlier release leads":         {" ab -", "n3", nil, "until a node that has them leads", ""},
		"it replaces an earlier release":   {"ab  -", "n3", nil, "", "n1"},
		"an earlier release leads in calm": {"ab ab -", "n3", nil, "", ""},
		"a forgetful leader is silent":     {"ab  ab", "n2", func(f *facts) { f.now = start.Add(time.Minute) }, "", "n1"},
		"a forgetful peer has stopped": {
			"ab  ab", "n1", func(f *facts) { n2IsDown(f); f.goneInTerm = map[string]uint64{"n2": 5} }, "", "n3",
		},
		"the log has been compacted since": {
			"ab  ab", "n1", func(f *facts) { n2IsDown(f); f.goneInTerm = map[string]uint64{"n2": 4} }, "", "",
		},
	} {
		f := newNodes(t, strings.Split(c.consumers, " ")...).facts("n1", c.leader)
		if c.edit != nil {
			c.edit(&f)
		}

		d := decide(f)
		hasRightFault := strings.Contains(d.fault.What, c.reason) && (d.fault.Code == "") == (c.reason == "")
		if !hasRightFault || d.successor != c.successor || d.shouldRestart != (c.reason == restarts) {
			t.Errorf("%s: %+v", name, d)
		}
	}
}

// Nothing shows which of two versions of a consumer is the newer, so neither node adopts the other's.
func TestDifferentSettingsAreLeftToAnOperator(t *testing.T) {
	n := newNodes(t, "a", "a", "a")
	n.listings["n1"] = replay(t, 9, snapshotWith("a"), consumerEntry(assignConsumerOp, "a", "a", 2))
	for range 3 {
		n.exchange(start, 1<<20)
	}

	for node, leader := range map[string]string{"n1": "n2", "n2": "n1"} {
		if d := decide(n.facts(node, leader)); d.shouldRestart || !strings.Contains(d.fault.What, "an operator must merge") {
			t.Errorf("%s: %+v", node, d)
		}
	}
}

func TestLossEndsOnlyWhenTheConsumersAreBack(t *testing.T) {
	n := newNodes(t, "", "ab", "")
	delete(n.listings, "n2")
	n.exchange(start.Add(time.Hour), 1<<20)
	if missing := n.trackers["n1"].countMissing(); missing != 2 {
		t.Errorf("after the complete node has gone, %d are missing", missing)
	}

	n.listings["n1"] = replay(t, 20, snapshotWith("a", "b"))
	n.exchange(start.Add(time.Hour), 1<<20)
	if missing := n.trackers["n1"].countMissing(); missing != 0 {
		t.Errorf("after they have come back, %d are missing", missing)
	}
}

func TestDifferenceTooLargeToSendIsReported(t *testing.T) {
	n := newNodes(t, "ab", "ab", "ab")
	n.listings["n1"] = replay(t, 10, snapshotWith("a"))
	for range 3 {
		n.exchange(start, idLen)
	}

	f := n.facts("n1", "n2")
	f.now = start.Add(explanationTimeout)
	if d := decide(f); d.shouldRestart || !strings.Contains(d.fault.What, "can't tell") {
		t.Errorf("%+v", d)
	}
}

// Each node sees the same log of random changes, with its own delay and snapshots.
func TestLaggingNodesNeverDiffer(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var log []entry
	states := [][]string{nil} // the consumers after each entry
	for range 300 {
		name := string(rune('a' + random.IntN(8)))
		state := slices.Clone(states[len(log)])
		if i := slices.Index(state, name); i >= 0 {
			log = append(log, consumerEntry(removeConsumerOp, name, name, 1))
			states = append(states, slices.Delete(state, i, i+1))
		} else {
			log = append(log, consumerEntry(assignConsumerOp, name, name, 1))
			states = append(states, append(state, name))
		}
	}

	n := newNodes(t, "", "", "")
	compared := 0
	for tip := 30; tip < len(log); tip += 3 {
		for _, name := range []string{"n1", "n2", "n3"} {
			last := tip - random.IntN(6)
			first := last - random.IntN(20)
			n.listings[name] = replay(t, uint64(100+first), snapshotWith(states[first]...), log[first:last]...)
		}
		now := start.Add(time.Duration(tip) * time.Second)
		n.exchange(now, 1<<20)

		for name, tracker := range n.trackers {
			if tracker.differs() {
				t.Fatalf("at entry %d, %s finds a difference", tip, name)
			}
		}
		if now.Sub(n.trackers["n1"].peers["n2"].comparedAt) < comparisonTTL {
			compared++
		}
	}
	if compared < 60 {
		t.Errorf("the comparison was current only %d times in 90", compared)
	}
}

// BenchmarkTenThousandConsumers measures the work for one snapshot, for one change, and for one comparison.
func BenchmarkTenThousandConsumers(b *testing.B) {
	var names []string
	for i := range 10_000 {
		names = append(names, fmt.Sprint("consumer", i))
	}
	snapshot := snapshotWith(names...)
	listing := replay(b, 10, snapshot)

	b.Run("snapshot", func(b *testing.B) {
		for b.Loop() {
			replay(b, 10, snapshot)
		}
	})
	b.Run("change", func(b *testing.B) {
		path := filepath.Join(b.TempDir(), "listing")
		for b.Loop() {
			if err := WriteListing(path, listing); err != nil || (&listingFile{path: path}).read().Last != 10 {
				b.Fatal(err)
			}
		}
	})
	b.Run("comparison", func(b *testing.B) {
		n := newNodes(b, "", "")
		n.listings = map[string]Listing{"n1": listing, "n2": listing}
		for b.Loop() {
			n.exchange(start, 1<<20)
		}
	})
}
