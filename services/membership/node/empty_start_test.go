package node

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/emptystart"
)

// Counts that were taken at different moments make busy replicas neither differ nor equal.
func TestCompareSuspect(t *testing.T) {
	holding := func(messages uint64, lastSeqs ...uint64) (h replicaHistory) {
		for _, last := range lastSeqs {
			h = append(h, replicaCounts{Messages: messages, FirstSeq: last - messages + 1, LastSeq: last})
		}
		return h
	}
	whole, short := holding(5, 5, 5), holding(2, 5, 5)
	type seen = emptystart.PeerReplica
	for name, c := range map[string]struct {
		own, leader, follower replicaHistory
		want                  seen
		agree                 bool
	}{
		"equal":         {whole, whole, whole, seen{FirstSeq: 1, IsEqual: true}, true},
		"short":         {short, whole, whole, seen{FirstSeq: 1, HasMore: true}, true},
		"two short":     {short, whole, short, seen{FirstSeq: 1, HasMore: true}, false},
		"last copy":     {whole, short, short, seen{FirstSeq: 4, HasFewer: true}, true},
		"busy":          {holding(5, 10, 20), holding(5, 10, 20), holding(5, 16, 26), seen{FirstSeq: 16}, true},
		"counted once":  {whole[:1], whole, whole[:1], seen{FirstSeq: 1}, false},
		"one is behind": {whole, whole, replicaHistory{whole[0], {IsBehind: true}}, seen{FirstSeq: 1, IsEqual: true}, false},
	} {
		all := map[string]replicaHistory{"n1": c.leader, "n2": c.follower, "n3": c.own}
		got := compareSuspect("n3", "n1", all, func(string) bool { return false })
		c.want.Leads = true
		isSeen := got.Peers[0] == c.want || got.Peers[len(got.Peers)-1] == c.want
		if !isSeen || got.PeersAgree != c.agree {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// Another node is a source only if it serves, and says that its store is older and in no doubt.
func TestPeersOfAnEmptyStart(t *testing.T) {
	now := time.Unix(1000, 0)
	type facts struct{ serve, isEmpty, isNewer, isOlderRelease bool }
	for name, c := range map[string]struct {
		report  *emptyStartReport
		silence time.Duration
		isAway  bool
		want    facts
	}{
		"older store":     {report: &emptyStartReport{At: now.Add(-time.Hour)}, want: facts{serve: true}},
		"in doubt":        {report: &emptyStartReport{HasDoubts: true}, want: facts{serve: true, isEmpty: true}},
		"newer store":     {report: &emptyStartReport{At: now.Add(time.Hour)}, want: facts{serve: true, isEmpty: true, isNewer: true}},
		"earlier release": {want: facts{serve: true, isOlderRelease: true}},
		"silent":          {report: &emptyStartReport{}, silence: reportTTL},
		"out of service":  {report: &emptyStartReport{}, isAway: true},
	} {
		n := &Node{cfg: Config{Node: "n3"}, allNodes: []peer{
			{NodeReport: bus.NodeReport{Node: "n1", Able: true, Away: c.isAway}, lastSeen: now.Add(-c.silence)},
			{NodeReport: bus.NodeReport{Node: "n2", Able: true}, lastSeen: now},
			{NodeReport: bus.NodeReport{Node: "n3", Able: true}, lastSeen: now},
		}}
		n.recovery.peers = map[string]peerCopies{
			"n1": {copyReport: copyReport{EmptyStart: c.report}}, "n2": {copyReport: copyReport{EmptyStart: &emptyStartReport{}}},
		}
		f, isNewer := n.describePeersLocked(now, now)
		if got := (facts{f.PeersServe, f.HasEmptyPeer, isNewer, f.HasOlderPeer}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
