package lease

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

func threeReplicas(offline string) *jetstream.ClusterInfo {
	return &jetstream.ClusterInfo{Leader: "n2", Replicas: []*jetstream.PeerInfo{
		{Name: "n1", Current: true}, {Name: "n3", Current: offline != "n3", Offline: offline == "n3"},
	}}
}

// Reporting a data loss stops the whole cluster, so one bad disk must never count as one, however often its replica is
// read while the others are busy.
func TestOneBadReplicaIsNotDataLoss(t *testing.T) {
	var p replicaPicker
	c := threeReplicas("")
	for range 10 {
		p.recordFeedEnd("n1", "n1", false, false, errRecordsLost)
		p.recordFeedEnd("n2", "n1", false, false, context.DeadlineExceeded)
		if next := p.chooseNode(c, "n1", false); p.countIncomplete(c) != 1 || next == "n1" {
			t.Fatalf("%d holes, and %s is read next", p.countIncomplete(c), next)
		}
	}
	p.recordFeedEnd("n2", "n1", false, false, errRecordsLost)
	if next := p.chooseNode(c, "n1", false); p.countIncomplete(c) != 2 || next != "n3" {
		t.Errorf("two replicas lack a record: %d holes, and %s is read next", p.countIncomplete(c), next)
	}
	if p.countIncomplete(threeReplicas("n3")) != stream.Replicas {
		t.Error("the View waits for a node that is off, and nobody can accept the loss")
	}
	for range maxFailedAttempts {
		p.recordFeedEnd("n3", "n1", true, false, errFeedStalled)
	}
	if p.countIncomplete(c) != stream.Replicas {
		t.Error("the View waits for a replica that does not follow")
	}
	if p.recordFeedEnd("n1", "n1", true, true, errServerChanged); p.countIncomplete(c) != 0 || p.chooseNode(c, "n1", false) != "n1" {
		t.Errorf("after a feed that worked: %+v", p)
	}
}

// While the stream has no leader, healthy replicas look incomplete too. Together with one bad disk
// that is no loss.
func TestSuspectedReplicasAreNotDataLoss(t *testing.T) {
	var p replicaPicker
	c := threeReplicas("")
	for _, node := range []string{"n1", "n2", "n3"} {
		p.recordFeedEnd(node, "n1", false, false, errRecordsLost)
	}
	v, clock := newTestView(t)
	v.feed = activeFeed{incompleteReplicas: p.countIncomplete(c), isLossOnlySuspected: !p.hasConfirmedLoss}
	more := barrierRecord{V: stream.FirstLevel, Created: v.data.created, Sum: 8}
	_, err := v.handleBarrier(stream.Record{Key: sharedPrefix + "other-0", Revision: 9, At: clock.t, Value: encode(t, more)})
	p.recordFeedEnd("n1", "n1", true, false, err)
	p.recordFeedEnd("n2", "n1", false, false, errRecordsLost)
	if lost, _ := v.DetectedRollback(); lost != "" || p.countIncomplete(c) != 1 {
		t.Errorf("%d holes: %q", p.countIncomplete(c), lost)
	}
}

func TestAFeedPrefersItsOwnNode(t *testing.T) {
	c := threeReplicas("")
	for _, x := range []struct{ own, failed, want string }{{"n1", "n1", "n2"}, {"n1", "n3", "n1"}, {"n4", "n3", ""}} {
		var p replicaPicker
		if p.recordFeedEnd(x.failed, x.own, true, true, errFeedStalled); p.chooseNode(c, x.own, false) != x.want {
			t.Errorf("on %s, after %s has withheld a barrier: %q, want %q", x.own, x.failed, p.chooseNode(c, x.own, false), x.want)
		}
	}
}

// After an election little is left of the lease, so a feed from another node gets little time.
func TestIdleRemoteFeedTimesOutEarly(t *testing.T) {
	for node, want := range map[string]bool{"n1": false, "n2": true} {
		v, c := newTestView(t)
		v.feed = activeFeed{reader: &stream.Reader{Node: node}, localNode: "n1", lastRecordAt: c.t}
		c.t = c.t.Add(7 * time.Second)
		v.barriers.startRenewal("mine", c.t)
		v.barriers.markStored("mine", c.t)
		if got := v.isFeedStalled(c.t.Add(500 * time.Millisecond)); got != want {
			t.Errorf("a feed from %s is given up: %v, want %v", node, got, want)
		}
	}
}

func TestRequiredNodesIncludeAllMembers(t *testing.T) {
	peers := []string{"n2", "n1", "n3"}
	for _, x := range []struct {
		name     string
		members  sys.Members
		deciding []Holder
		want     string
	}{
		{"three nodes", sys.Members{Size: 3}, nil, "n1 n2 n3"},
		{"a silent node without a replica", sys.Members{Size: 4, Names: []string{"n1", "n4", "n2", "n3"}}, nil, "n1 n2 n3 n4"},
		{"an election, and all are known", sys.Members{Size: 4}, []Holder{{Service: "authcallout", Node: "n4"}}, "n1 n2 n3 n4"},
		{"an election, and one is not", sys.Members{Size: 4}, []Holder{{Service: "unibusctl", Node: "desk"}}, ""},
		{"a removed node that still decides", sys.Members{Size: 3}, []Holder{{Service: "membership", Node: "n4"}}, "n1 n2 n3 n4"},
	} {
		got, err := requiredNodes(slices.Clone(peers), x.members, x.deciding)
		if strings.Join(got, " ") != x.want || (err != nil) != (x.want == "") {
			t.Errorf("%s: %q, %v; want %q", x.name, got, err, x.want)
		}
	}
}

// A command waits as long as records arrive. Without any it gives up at its deadline, and a load
// that stands still is not called a lack of a quorum.
func TestTheDeadlineMovesWhileRecordsArrive(t *testing.T) {
	for _, x := range []struct {
		records int
		after   time.Duration
		says    string
	}{{0, 2 * time.Second, "no quorum has answered within the time limit"}, {60, 65 * time.Second, "still loading, 60 of 100 records"}} {
		synctest.Test(t, func(t *testing.T) {
			v, _ := newTestView(t)
			began := time.Now()
			ctx, cancel := v.WithLoadDeadline(t.Context(), began.Add(2*time.Second), nil)
			defer cancel()
			for n := range uint64(x.records) {
				_ = tick.Pause(ctx, time.Second)
				v.updateProgress(n+1, 99-n)
			}
			if err := v.WaitSeen(ctx, 100); time.Since(began) != x.after || err == nil || !strings.HasPrefix(err.Error(), x.says) {
				t.Errorf("%d records: after %s: %v; want %s and %q", x.records, time.Since(began), err, x.after, x.says)
			}
		})
	}
}
