package replica

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// TestMergeFindsDamagedReplica: a replica is damaged if it alone lacks a record, or alone has a different
// one. If only one replica has a record, or if all differ, no replica is accused. Read
// returns a record that any replica has.
func TestMergeFindsDamagedReplica(t *testing.T) {
	at := time.Unix(1_700_000_000, 0)
	m := func(seq uint64, data string) stream.Message {
		return stream.Message{Sequence: seq, Subject: "s", At: at, Data: []byte(data)}
	}
	barrier := m(7, "a")
	barrier.Subject = "$KV.UNIBUS_users._barrier.shared.boot-1"
	for _, c := range []struct {
		name    string
		sources map[string]stream.Message // the next message of each node
		node    string                    // the damaged node; "none": there is no difference
		data    string
		says    string
	}{
		{"alike", map[string]stream.Message{"n1": m(7, "a"), "n2": m(7, "a"), "n3": m(7, "a")}, "none", "a", ""},
		{
			"lost on one",
			map[string]stream.Message{"n1": m(7, "a"), "n2": m(8, "b"), "n3": m(7, "a")},
			"n2", "a",
			"n2 lacks messages that the others hold: 1 in all, the first at 7",
		},
		{
			"on one only",
			map[string]stream.Message{"n1": m(7, "a"), "n2": m(8, "b"), "n3": m(8, "b")},
			"", "a",
			"n2 and n3 lack messages that n1 holds",
		},
		{"a barrier on one only", map[string]stream.Message{"n1": barrier, "n2": m(8, "b"), "n3": m(8, "b")}, "none", "a", ""},
		{
			"a barrier lost on one",
			map[string]stream.Message{"n1": barrier, "n2": m(8, "b"), "n3": barrier},
			"n2", "a",
			"n2 lacks messages that the others hold",
		},
		{
			"another content",
			map[string]stream.Message{"n1": m(7, "a"), "n2": m(7, "a"), "n3": m(7, "x")},
			"n3", "a",
			"n3 holds other messages",
		},
		{
			"three contents",
			map[string]stream.Message{"n1": m(7, "a"), "n2": m(7, "b"), "n3": m(7, "c")},
			"", "a",
			"no two nodes hold the same",
		},
		{"two nodes", map[string]stream.Message{"n1": m(8, "b"), "n2": m(7, "a")}, "", "a", "n1 lacks messages that n2 holds"},
	} {
		r, found := replicaReader{sources: map[string]*replicaSource{}}, map[finding][]uint64{}
		for node, next := range c.sources {
			r.sources[node] = &replicaSource{node: node, head: next, hasHead: true}
		}
		if got := r.mergeAt(7, found); string(got.Data) != c.data || got.Sequence != 7 {
			t.Errorf("%s: handed out %+v", c.name, got)
		}
		got := toDifferences("s", found, r.notDueToLag)
		if c.node == "none" && len(got) == 0 {
			continue
		}
		if len(got) != 1 || got[0].Node != c.node || got[0].Lags || !strings.HasPrefix(got[0].Found, c.says) {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
}

// TestDifferenceMustPersist: a difference that is found only once accuses no replica.
func TestDifferenceMustPersist(t *testing.T) {
	n2, n3 := finding{faultyNode: "n2", description: "lacks"}, finding{faultyNode: "n3", description: "lacks"}
	first := map[finding][]uint64{n2: {3, 5, 9}, n3: {4}}
	if from, to := findingRange(first); from != 3 || to != 9 {
		t.Errorf("the second look is from %d to %d", from, to)
	}
	left := commonFindings(first, map[finding][]uint64{n2: {5, 6, 9}})
	if len(left) != 1 || !slices.Equal(left[n2], []uint64{5, 9}) {
		t.Errorf("left is %v", left)
	}
}

// TestMessagesStoredAfterReadStarts: a message that is stored after the start does not belong
// to a complete reading. If only the newest message of each subject is read, it does,
// because it has replaced an older one.
func TestMessagesStoredAfterReadStarts(t *testing.T) {
	asked := time.Unix(1_700_000_000, 0)
	for filter, handedOut := range map[string]bool{"": false, "s": true} {
		r := replicaReader{nodes: []string{"n1"}, lastSeq: 10, startedAt: asked, filter: filter}
		l := &replicaSource{node: "n1", next: func() (stream.Message, error, bool) {
			return stream.Message{Sequence: 12, At: asked.Add(time.Millisecond)}, nil, true
		}}
		l.head.Pending = 1
		if err := r.advanceSource(l, 0); err != nil || l.hasHead != handedOut {
			t.Errorf("filter %q: handed out %v, %v", filter, l.hasHead, err)
		}
	}
}

// TestReplicaThatMissedAPartIsMissing: a replica that was opened again after others had gone on is not one that was compared.
func TestReplicaThatMissedAPartIsMissing(t *testing.T) {
	open := &replicaSource{stop: func() {}}
	r := replicaReader{nodes: []string{"n1", "n2", "n3"}, sources: map[string]*replicaSource{"n1": open, "n3": open}}
	r.markSkipped(r.nodes)
	r.sources["n2"] = open
	r.markSkipped(r.nodes)
	out := Comparison{Nodes: r.nodes}
	out.keepNodes(r.endPass())
	if !slices.Equal(out.Nodes, []string{"n1", "n3"}) || !slices.Equal(out.Missing, []string{"n2"}) {
		t.Errorf("%+v", out)
	}
}

// TestFullListOfDifferencesIsContinued: if a list of differences is full, the comparison must go on after its last sequence.
func TestFullListOfDifferencesIsContinued(t *testing.T) {
	full := func(first uint64) (seqs []uint64) {
		for n := range uint64(maxSequences) {
			seqs = append(seqs, first+n)
		}
		return seqs
	}
	found := map[finding][]uint64{{faultyNode: "n1"}: {3, 4}}
	if got := firstUnrecorded(found); got != 0 {
		t.Errorf("a short list is continued at %d", got)
	}
	found[finding{faultyNode: "n2"}] = full(501)
	found[finding{faultyNode: "n3"}] = full(11)
	if got := firstUnrecorded(found); got != 100_011 {
		t.Errorf("the lists are continued at %d", got)
	}
}
