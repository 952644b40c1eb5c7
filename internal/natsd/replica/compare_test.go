package replica

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/internal/natsd/sys"
)

// TestCompare: Compare names a replica that has lost something, also while the stream
// is being written. Normal differences between healthy replicas do not count.
func TestCompare(t *testing.T) {
	type states = [][3]uint64 // {messages, first sequence, last sequence}, oldest first
	idle := states{{9, 1, 10}, {9, 1, 10}, {9, 1, 10}}
	for _, c := range []struct {
		name       string
		n1, n2, n3 states
		node       string // the damaged one; "none": no difference
	}{
		{"alike", idle, idle, idle, "none"},
		{"one message lost", idle, idle, states{{8, 1, 10}, {8, 1, 10}, {8, 1, 10}}, "n3"},
		{"the first one lost", states{{8, 2, 10}, {8, 2, 10}, {8, 2, 10}}, idle, idle, "n1"},
		{"everything lost", idle, states{{0, 11, 10}, {0, 11, 10}, {0, 11, 10}}, idle, "n2"},
		{"the stream lost", idle, idle, nil, "n3"},
		{"lost a moment ago: not certain yet", idle, idle, states{{9, 1, 10}, {8, 1, 10}, {8, 1, 10}}, "none"},
		{"expired between two questions", idle, states{{9, 1, 10}, {9, 1, 10}, {8, 2, 10}}, idle, "none"},
		{
			"asked at other moments of a busy room",
			states{{10, 1, 10}, {20, 1, 20}, {30, 1, 30}},
			states{{13, 1, 13}, {23, 1, 23}, {33, 1, 33}},
			states{{17, 1, 17}, {27, 1, 27}, {37, 1, 37}},
			"none",
		},
		{
			"one lost in a busy room",
			states{{10, 1, 10}, {20, 1, 20}, {30, 1, 30}},
			states{{12, 1, 13}, {22, 1, 23}, {32, 1, 33}},
			states{{17, 1, 17}, {27, 1, 27}, {37, 1, 37}},
			"n2",
		},
		{
			"one lost in a bucket with barriers",
			states{{64, 7, 100}, {64, 7, 110}, {64, 7, 120}},
			states{{64, 7, 103}, {64, 7, 113}, {64, 7, 123}},
			states{{63, 7, 101}, {63, 7, 111}, {63, 7, 121}},
			"n3",
		},
		{
			"timers of retention that run at other moments",
			states{{100, 1, 100}, {100, 51, 150}, {100, 101, 200}},
			states{{102, 1, 102}, {102, 51, 152}, {102, 101, 202}},
			states{{100, 2, 101}, {100, 52, 151}, {100, 102, 201}},
			"none",
		},
		{
			"one lost while retention runs",
			states{{100, 1, 100}, {100, 11, 110}, {100, 21, 120}},
			states{{99, 1, 100}, {99, 11, 110}, {99, 21, 120}},
			states{{100, 2, 101}, {100, 12, 111}, {100, 22, 121}},
			"n2",
		},
		{"one lags", idle, idle, states{{3, 1, 3}, {4, 1, 4}, {5, 1, 5}}, "n3"},
		{"one is a moment behind", idle, idle, states{{3, 1, 3}, {4, 1, 4}, {9, 1, 10}}, "none"},
		{"a new node says little yet", idle, idle, states{{8, 1, 10}}, "none"},
		{"the stream lost by the others", states{{8, 1, 10}, {8, 1, 10}, {8, 1, 10}}, nil, nil, ""},
		{"lost by the others", idle, states{{8, 1, 10}, {8, 1, 10}, {8, 1, 10}}, states{{8, 1, 10}, {8, 1, 10}, {8, 1, 10}}, ""},
		{"all differ", idle, states{{8, 1, 10}, {8, 1, 10}, {8, 1, 10}}, states{{7, 1, 10}, {7, 1, 10}, {7, 1, 10}}, ""},
		{"being made", idle, states{{9, 1, 10}}, states{}, "none"},
	} {
		reports := map[string][]Report{}
		for node, all := range map[string]states{"n1": c.n1, "n2": c.n2, "n3": c.n3} {
			for _, s := range all {
				state := sys.ReplicaState{Messages: s[0], FirstSeq: s[1], LastSeq: s[2], Expires: strings.Contains(c.name, "retention")}
				reports[node] = append(reports[node], Report{"ROOM_ops": state})
			}
			if all == nil {
				reports[node] = []Report{{}, {}, {}}
			}
		}
		got := Compare(reports, 3)
		switch {
		case c.node == "none" && len(got) == 0:
		case len(got) == 1 && got[0].Node == c.node && got[0].Stream == "ROOM_ops" && strings.Contains(got[0].Found, "n1 holds "):
			if got[0].Lags != (c.name == "one lags") {
				t.Errorf("%s: %+v", c.name, got)
			}
		default:
			t.Errorf("%s: %+v, want %q", c.name, got, c.node)
		}
	}
	// If only two nodes report and differ, Compare names neither.
	got := Compare(map[string][]Report{
		"n1": {
			{"s": {Messages: 3, FirstSeq: 1, LastSeq: 3}},
			{"s": {Messages: 3, FirstSeq: 1, LastSeq: 3}},
			{"s": {Messages: 3, FirstSeq: 1, LastSeq: 3}},
		},
		"n2": {
			{"s": {Messages: 2, FirstSeq: 1, LastSeq: 3}},
			{"s": {Messages: 2, FirstSeq: 1, LastSeq: 3}},
			{"s": {Messages: 2, FirstSeq: 1, LastSeq: 3}},
		},
	}, 3)
	if len(got) != 1 || got[0].Node != "" {
		t.Errorf("two nodes: %+v", got)
	}
	// In a cluster of four, one node has no replica. What the others have still counts.
	full := Report{"s": {Messages: 3, FirstSeq: 1, LastSeq: 3}}
	less := Report{"s": {Messages: 2, FirstSeq: 1, LastSeq: 3}}
	four := map[string][]Report{"n1": {full, full, full}, "n2": {full, full, full}, "n3": {full, full, full}, "n4": {{}, {}, {}}}
	if got := Compare(four, 4); len(got) > 0 {
		t.Errorf("four nodes: %+v", got)
	}
	four["n3"] = []Report{less, less, less}
	if got := Compare(four, 4); len(got) != 1 || got[0].Node != "n3" {
		t.Errorf("four nodes, and n3 has lost a message: %+v", got)
	}
}

// The records of the users bucket are compared, although its message counts say nothing.
func TestCompareRecordsFindsOneLostRecord(t *testing.T) {
	counts := func(records uint64, lastSeqs ...uint64) (out []Report) {
		for _, last := range lastSeqs {
			out = append(out, Report{UserRecords: {Messages: records, FirstSeq: last + 1 - records, LastSeq: last}})
		}
		return out
	}
	reports := map[string][]Report{"n1": counts(40, 100, 460, 820), "n2": counts(40, 130, 490, 850), "n3": counts(39, 200, 560, 920)}
	if got := CompareRecords(reports); len(got) != 1 || got[0].Node != "n3" || got[0].Stream != "KV_UNIBUS_users" {
		t.Errorf("n3 has lost a record: %+v", got)
	}
	reports["n3"] = counts(30, 50, 60, 70)
	if got := CompareRecords(reports); len(got) != 0 {
		t.Errorf("n3 has not counted for a while: %+v", got)
	}
}

// In a state room the first sequence jumps with each write. Only the number of messages shows a loss.
func TestCompareStateRoom(t *testing.T) {
	for messages, want := range map[uint64]int{5: 0, 4: 1} {
		reports := map[string][]Report{}
		for i := range uint64(ReportsPerNode) {
			for node, s := range map[string]sys.ReplicaState{
				"n1": {Messages: 5, FirstSeq: 90 + 10*i, LastSeq: 100 + 10*i},
				"n2": {Messages: 5, FirstSeq: 91 + 10*i, LastSeq: 101 + 10*i},
				"n3": {Messages: messages, FirstSeq: 96 + 10*i, LastSeq: 102 + 10*i},
			} {
				s.IsStateRoom = true
				reports[node] = append(reports[node], Report{"ROOM_fleet": s})
			}
		}
		if got := Compare(reports, 3); len(got) != want {
			t.Errorf("with %d messages on n3: %+v, want %d differences", messages, got, want)
		}
	}
}

// A replica that has kept two expired markers has more gaps than the others, but also more messages. It isn't the one
// that is missing something.
func TestReplicaWithMoreMessagesIsNotBlamed(t *testing.T) {
	reportsOf := func(state sys.ReplicaState) []Report {
		return slices.Repeat([]Report{{"KV_UNIBUS_room_keys": state}}, ReportsPerNode)
	}
	clean := reportsOf(sys.ReplicaState{Messages: 1, FirstSeq: 16, LastSeq: 16})
	withMarkers := reportsOf(sys.ReplicaState{Messages: 3, FirstSeq: 5, LastSeq: 16})

	differences := Compare(map[string][]Report{"n1": clean, "n2": clean, "n3": withMarkers}, 3 /* servers */)
	if len(differences) != 1 || differences[0].Node != "" {
		t.Errorf("got %+v, want one difference without a node", differences)
	}
}
