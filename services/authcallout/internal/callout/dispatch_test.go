package callout

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

func replySubject(server, id string) string { return "$SYS._INBOX." + sys.PeerID(server) + "." + id }

func testHolders(nodes ...string) (out []lease.Holder) {
	for _, n := range nodes {
		out = append(out, lease.Holder{Service: "authcallout", Node: n},
			lease.Holder{Service: "membership", Node: n})
	}
	return out
}

// The instance on the server's node comes first, and no two have the same turn.
func TestStandbyOrderPrefersLocalNode(t *testing.T) {
	for _, x := range []struct {
		name, server string
		holders      []lease.Holder
		want         map[string]int
	}{
		{"all run", "n2", testHolders("n1", "n2", "n3"), map[string]int{"n2": 0, "n3": 1, "n1": 2}},
		{"the own one has no lease", "n2", testHolders("n1", "n3"), map[string]int{"n1": 0, "n3": 1}},
		{"alone, before its own barrier is seen", "n3", nil, map[string]int{"n1": 0}},
		{"its own earlier boot", "n1", testHolders("n1"), map[string]int{"n1": 0}},
		{"seven nodes", "n1", testHolders("n1", "n2", "n3", "n4", "n5", "n6", "n7"), map[string]int{"n1": 0, "n4": 3, "n7": 3}},
	} {
		for self, want := range x.want {
			if got := newStandbyOrder(self, x.holders).rankFor(replySubject(x.server, "x")); got != want {
				t.Errorf("%s: %s has turn %d for %s, want %d", x.name, self, got, x.server, want)
			}
		}
	}
}

// dispatchFixture is the Service of n1 beside those of n2 and n3. Its timers fire by hand.
type dispatchFixture struct {
	*serviceFixture
	claims []string
	timers []func()
}

func newDispatchFixture(t *testing.T) *dispatchFixture {
	g := &dispatchFixture{serviceFixture: newServiceFixture(t)}
	s := g.service
	s.cfg.Node, s.joined = "n1", true
	s.dispatch.leaseHolders = func() []lease.Holder { return testHolders("n1", "n2", "n3") }
	s.dispatch.publish = func(_ string, reply []byte) error { g.claims = append(g.claims, string(reply)); return nil }
	s.dispatch.afterFunc = func(_ time.Duration, f func()) { g.timers = append(g.timers, f) }
	return g
}

func (f *dispatchFixture) want(t *testing.T, when string, queued, claims int) {
	t.Helper()
	if f.service.jobs.depth() != queued || len(f.claims) != claims {
		t.Errorf("%s: %d requests are queued and %d claimed, want %d and %d", when, f.service.jobs.depth(), len(f.claims), queued, claims)
	}
}

func TestAStandbyTakesOnlyUnclaimedRequests(t *testing.T) {
	g := newDispatchFixture(t)
	for _, reply := range []string{
		replySubject("n1", "own"), replySubject("n3", "claimed"), replySubject("n3", "frozen"),
		replySubject("n3", "left"),
	} {
		g.service.handleRequest(&nats.Msg{Reply: reply})
	}
	g.want(t, "at once", 1, 1)
	g.service.handleClaim(&nats.Msg{Subject: claimPrefix + "n3", Data: []byte(replySubject("n3", "claimed"))})
	g.timers[0]()
	g.want(t, "after the claim of n3", 1, 1)
	g.timers[1]()
	g.want(t, "without a claim", 2, 2)
	g.service.Leave()
	g.timers[2]()
	g.want(t, "without a lease, it is only observed", 3, 2)
}

func TestStalledWorkersPublishNoClaims(t *testing.T) {
	g := newDispatchFixture(t)
	g.service.handleRequest(&nats.Msg{Reply: replySubject("n1", "a")})
	g.service.handleRequest(&nats.Msg{Reply: replySubject("n1", "b")})
	g.want(t, "a short queue", 2, 2)
	g.service.cfg.Now = fixedClock(testTime.Add(time.Second))
	g.service.handleRequest(&nats.Msg{Reply: replySubject("n1", "c")})
	g.want(t, "nothing has left the queue for a second", 3, 2)
}

// A claim can be late or lost. A second answer would be audited twice, and its hold would
// delay changes until it expires.
func TestAStandbySkipsAnAdmittedConnection(t *testing.T) {
	g := newServiceFixture(t)
	j := g.newJob(g.requestParts(t).message(t))
	j.isStandby = true
	g.handleAndWait(t, j)
	g.wantAdmitted(t)
	c, err := g.service.decoder.open(j.msg)
	must(t, err)
	g.service.dispatch.admittedConns.add(responseKey{c.serverID, c.clientID}, testTime)
	g.handleAndWait(t, j)
	if n := g.counterValue(t, "unibus_auth_takeovers_total"); len(g.replies) != 1 || n != 1 {
		t.Errorf("%d answers and %v takeovers, want one of each", len(g.replies), n)
	}
}

func TestQueuedStandbyYieldsOnlyToLocalNode(t *testing.T) {
	for claimant, answers := range map[string]int{"n3": 0, "n2": 1} {
		g := newDispatchFixture(t)
		j := g.newJob(g.requestParts(t).message(t))
		j.msg.Reply, j.isStandby = replySubject("n3", "x"), true
		g.service.handleClaim(&nats.Msg{Subject: claimPrefix + claimant, Data: []byte(j.msg.Reply)})
		if g.handleAndWait(t, j); len(g.replies) != answers {
			t.Errorf("after a late claim of %s: %d answers, want %d", claimant, len(g.replies), answers)
		}
	}
}

func TestRecentSetForgetsOldKeys(t *testing.T) {
	var r recentSet[int]
	for n := range 3 {
		r.add(n, testTime.Add(time.Duration(n)*5*time.Second))
	}
	if r.has(0) || !r.has(1) || !r.has(2) {
		t.Errorf("has %v, %v, %v; want the last two", r.has(0), r.has(1), r.has(2))
	}
}

// An instance that is only behind keeps its requests. One that has stopped claiming loses them a turn later.
func TestAStandbyWaitsForABusyInstance(t *testing.T) {
	g := newDispatchFixture(t)
	g.service.handleRequest(&nats.Msg{Reply: replySubject("n3", "new")})
	g.service.cfg.Now = fixedClock(testTime.Add(standbyDelay))
	g.service.handleClaim(&nats.Msg{Subject: claimPrefix + "n3", Data: []byte(replySubject("n3", "old"))})
	g.timers[0]()
	g.want(t, "while n3 claims older requests", 0, 0)
	g.timers[1]()
	g.want(t, "after a turn without a claim", 1, 1)
}
