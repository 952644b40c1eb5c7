package lease

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

func threeReplicas(offline string) *jetstream.ClusterInfo {
	return &jetstream.ClusterInfo{Leader: "n2", Replicas: []*jetstream.PeerInfo{
		{Name: "n1", Current: true}, {Name: "n3", Current: offline != "n3", Offline: offline == "n3"},
	}}
}

// A loss stops the whole cluster, so one bad disk must never pass for one, however often its
// replica is read while the others are busy.
func TestOneBadReplicaIsNoLoss(t *testing.T) {
	var p placement
	c := threeReplicas("")
	for range 10 {
		p.ended("n1", "n1", false, false, errLost)
		p.ended("n2", "n1", false, false, context.DeadlineExceeded)
		if next := p.node(c, "n1", false); p.holes(c) != 1 || next == "n1" {
			t.Fatalf("%d holes, and %s is read next", p.holes(c), next)
		}
	}
	p.ended("n2", "n1", false, false, errLost)
	if next := p.node(c, "n1", false); p.holes(c) != 2 || next != "n3" {
		t.Errorf("two replicas lack a record: %d holes, and %s is read next", p.holes(c), next)
	}
	if p.holes(threeReplicas("n3")) != stream.Replicas {
		t.Error("the View waits for a node that is off, and nobody can accept the loss")
	}
	for range maxMisses {
		p.ended("n3", "n1", true, false, errWithheld)
	}
	if p.holes(c) != stream.Replicas {
		t.Error("the View waits for a replica that does not follow")
	}
	if p.ended("n1", "n1", true, true, errMoved); p.holes(c) != 0 || p.node(c, "n1", false) != "n1" {
		t.Errorf("after a feed that worked: %+v", p)
	}
}

// While the stream has no leader, healthy replicas look incomplete too. Together with one bad disk
// that is no loss.
func TestSuspectedReplicasMakeNoLoss(t *testing.T) {
	var p placement
	c := threeReplicas("")
	for _, node := range []string{"n1", "n2", "n3"} {
		p.ended(node, "n1", false, false, errLost)
	}
	v, clock := newTestView(t)
	v.following = following{holes: p.holes(c), suspected: !p.outdated}
	more := barrierRecord{V: stream.FirstLevel, Created: v.data.created, Sum: 8}
	_, err := v.sawBarrier(stream.Record{Key: sharedPrefix + "other-0", Revision: 9, At: clock.t, Value: encode(t, more)})
	p.ended("n1", "n1", true, false, err)
	p.ended("n2", "n1", false, false, errLost)
	if lost, _ := v.Setback(); lost != "" || p.holes(c) != 1 {
		t.Errorf("%d holes: %q", p.holes(c), lost)
	}
}

func TestAFeedPrefersItsOwnNode(t *testing.T) {
	c := threeReplicas("")
	for _, x := range []struct{ own, failed, want string }{{"n1", "n1", "n2"}, {"n1", "n3", "n1"}, {"n4", "n3", ""}} {
		var p placement
		if p.ended(x.failed, x.own, true, true, errWithheld); p.node(c, x.own, false) != x.want {
			t.Errorf("on %s, after %s has withheld a barrier: %q, want %q", x.own, x.failed, p.node(c, x.own, false), x.want)
		}
	}
}

// After an election little is left of the lease, so a feed from another node gets little time.
func TestASilentRemoteFeedIsGivenUpSoon(t *testing.T) {
	for node, want := range map[string]bool{"n1": false, "n2": true} {
		v, c := newTestView(t)
		v.following = following{tail: &stream.Reader{Node: node}, server: "n1", heard: c.t}
		c.t = c.t.Add(7 * time.Second)
		v.barriers.ask("mine", c.t)
		v.barriers.answered("mine", c.t)
		if got := v.withholds(c.t.Add(500 * time.Millisecond)); got != want {
			t.Errorf("a feed from %s is given up: %v, want %v", node, got, want)
		}
	}
}

func TestEveryMemberCountsInAProof(t *testing.T) {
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
		got, err := countedNodes(slices.Clone(peers), x.members, x.deciding)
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
	}{{0, 2 * time.Second, "no quorum"}, {60, 65 * time.Second, "still loading, 60 of 100 records"}} {
		synctest.Test(t, func(t *testing.T) {
			v, _ := newTestView(t)
			began := time.Now()
			ctx, cancel := v.WithLoadDeadline(t.Context(), began.Add(2*time.Second), nil)
			defer cancel()
			for n := range uint64(x.records) { //nolint:gosec // small
				_ = stream.Pause(ctx, time.Second)
				v.noteProgress(n+1, 99-n)
			}
			if err := v.WaitSeen(ctx, 100); time.Since(began) != x.after || err == nil || !strings.HasPrefix(err.Error(), x.says) {
				t.Errorf("%d records: after %s: %v; want %s and %q", x.records, time.Since(began), err, x.after, x.says)
			}
		})
	}
}
