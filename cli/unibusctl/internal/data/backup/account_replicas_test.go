package backup

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// Each case has a copy of the messages 1 to 100 without 41 to 50, from n1, and what the three nodes report after it.
func TestGapVerdicts(t *testing.T) {
	type held = sys.ReplicaState
	state := func(messages, first, last uint64) held {
		return held{Messages: messages, FirstSeq: first, LastSeq: last}
	}
	copied, whole := state(90, 1, 100), state(100, 1, 100)
	for name, c := range map[string]struct {
		counted      uint64 // the leader's count at the start of the copy
		retention    string
		consumed     uint64
		notCurrent   string
		reports      [][3]held
		what, better string
	}{
		"deleted everywhere":     {reports: [][3]held{{copied, copied, copied}}},
		"deleted a moment later": {reports: [][3]held{{copied, whole, whole}, {copied, copied, whole}, {copied, copied, copied}}},
		"deleted while copied":   {counted: 100, reports: [][3]held{{copied, copied, copied}}},
		"purged since":           {counted: 100, reports: [][3]held{{state(0, 101, 100), state(0, 101, 100), state(0, 101, 100)}}},
		"written since":          {reports: [][3]held{{state(95, 1, 105), state(97, 1, 107), state(90, 1, 100)}}},
		"followers answer later": {reports: append([][3]held{{copied, state(91, 1, 101), state(91, 1, 101)}},
			slices.Repeat([][3]held{{state(95, 1, 105), state(96, 1, 106), state(96, 1, 106)}}, 20)...)},
		"a follower has less":  {reports: [][3]held{{copied, copied, state(70, 1, 100)}}},
		"a follower is behind": {notCurrent: "n3", reports: [][3]held{{copied, copied, whole}}},
		"acknowledged":         {retention: "workqueue", consumed: 50, reports: [][3]held{{copied, whole, whole}}},
		"not acknowledged": {
			retention: "workqueue", consumed: 45, reports: [][3]held{{copied, whole, whole}}, what: "n1 lacks", better: "n2",
		},
		"a lost block":    {reports: [][3]held{{copied, state(95, 1, 100), whole}}, what: "n1 lacks messages that are on n2 and n3", better: "n3"},
		"a lost end":      {reports: [][3]held{{copied, state(95, 1, 105), state(95, 1, 105)}}, what: "n1 lacks", better: "n2"},
		"flipped bits":    {counted: 100, reports: [][3]held{{whole, state(70, 1, 100), whole}}, what: "n1 cannot read 10", better: "n3"},
		"none is better":  {counted: 100, reports: [][3]held{{whole, state(70, 1, 100), state(70, 1, 100)}}, what: "n1 cannot read 10"},
		"two against one": {reports: [][3]held{{copied, copied, whole}}, what: "n3 holds messages that n1 and n2 lack"},
		"a busy bucket": {
			reports: [][3]held{
				{state(90, 1, 200), state(91, 1, 201), state(91, 1, 199)},
				{state(90, 1, 300), state(91, 1, 300), state(91, 1, 300)},
				{state(90, 1, 400), state(91, 1, 402), state(91, 1, 402)},
			},
			what: "n1 lacks", better: "n2",
		},
		"no reports": {reports: [][3]held{{copied}}, what: "could not be compared"},
	} {
		made := &streamCopy{stateAtStart: jsapi.StreamState{Messages: max(c.counted, 90), LastSeq: 100}, snapshotMessages: 90}
		for seq := uint64(1); seq <= 100; seq++ {
			if seq <= 40 || seq > 50 {
				made.sequences.Add(seq)
			}
		}
		check := newCopyCheck(made, nil)
		var found gap
		for _, report := range c.reports {
			now := observation{consumedSeq: c.consumed, replicas: map[string]appstream.Replica{}}
			now.leader.Config.Retention = "limits"
			if c.retention != "" {
				now.leader.Config.Retention = c.retention
			}
			now.leader.State = jsapi.StreamState{Messages: report[0].Messages, FirstSeq: report[0].FirstSeq, LastSeq: report[0].LastSeq}
			now.leader.Cluster.Leader = "n1"
			for i, node := range []string{"n1", "n2", "n3"} {
				if report[i].LastSeq > 0 {
					now.replicas[node] = appstream.Replica{State: report[i]}
				}
				if i > 0 {
					now.leader.Cluster.Replicas = append(now.leader.Cluster.Replicas, jsapi.Peer{Node: node, Current: node != c.notCurrent})
				}
			}
			check.update(now)
			if found = (gap{}); check.isSettled(now) {
				break
			}
			found = check.verdict(now, nil)
		}
		if !strings.Contains(found.description, c.what) || (found.description == "") != (c.what == "") || found.betterNode != c.better {
			t.Errorf("%s: %+v, want %q and %q", name, found, c.what, c.better)
		}
	}
}

// A leader that both followers contradict is replaced, and left out of the next comparison. But if it holds more than they do, it may
// have the last copy of some messages, so the backup keeps its copy and leaves it the leader.
func TestLeaderWithMoreMessagesIsNotOutvoted(t *testing.T) {
	for followersHold, want := range map[[2]uint64]gap{
		{70, 70}: {description: "n1 holds messages that n2 and n3 lack"},
		{95, 95}: {description: "n1 lacks", betterNode: "n2", isLeaderOutvoted: true},
		{70, 95}: {description: "n1 lacks", betterNode: "n3", isLeaderOutvoted: true},
	} {
		made := &streamCopy{stateAtStart: jsapi.StreamState{Messages: 90, LastSeq: 100}, snapshotMessages: 90}
		for seq := uint64(1); seq <= 100; seq++ {
			if seq <= 40 || seq > 50 {
				made.sequences.Add(seq)
			}
		}
		now := observation{replicas: map[string]appstream.Replica{}}
		now.leader.Config.Retention = "limits"
		now.leader.State = jsapi.StreamState{Messages: 90, FirstSeq: 1, LastSeq: 100}
		now.leader.Cluster = jsapi.Cluster{Leader: "n1", Replicas: []jsapi.Peer{{Node: "n2", Current: true}, {Node: "n3", Current: true}}}
		for node, messages := range map[string]uint64{"n1": 90, "n2": followersHold[0], "n3": followersHold[1]} {
			held := appstream.Replica{
				State: sys.ReplicaState{Messages: messages, FirstSeq: 1, LastSeq: 100},
				Bytes: 1000 * messages,
			}
			now.replicas[node] = held
		}
		check := newCopyCheck(made, nil)
		check.update(now)
		found := check.verdict(now, nil)
		if found.isLeaderOutvoted != want.isLeaderOutvoted || found.betterNode != want.betterNode || !strings.HasPrefix(found.description, want.description) {
			t.Errorf("the followers hold %d messages: %+v", followersHold, found)
		}
	}
}
