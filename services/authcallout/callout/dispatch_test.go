package callout

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
)

func replyOf(server, id string) string { return "$SYS._INBOX." + sys.PeerID(server) + "." + id }

func instances(level int, nodes ...string) (out []lease.Holder) {
	for _, n := range nodes {
		out = append(out, lease.Holder{Service: "authcallout", Node: n, Boot: fmt.Sprint("b00t_", level)}, lease.Holder{Service: "membership", Node: n})
	}
	return out
}

// The instance on the server's node comes first, and no two have the same turn.
func TestTurnsPreferTheServersOwnNode(t *testing.T) {
	for _, x := range []struct {
		name, server string
		holders      []lease.Holder
		want         map[string]int
	}{
		{"all run", "n2", instances(8, "n1", "n2", "n3"), map[string]int{"n2": 0, "n3": 1, "n1": 2}},
		{"the own one has no lease", "n2", instances(8, "n1", "n3"), map[string]int{"n1": 0, "n3": 1}},
		{"alone, before its own barrier is seen", "n3", nil, map[string]int{"n1": 0}},
		{"beside an older release", "n2", append(instances(8, "n1", "n2"), instances(7, "n3")...), map[string]int{"n2": 1, "n1": 2}},
		{"its own earlier boot was older", "n1", instances(7, "n1"), map[string]int{"n1": 0}},
		{"seven nodes", "n1", instances(8, "n1", "n2", "n3", "n4", "n5", "n6", "n7"), map[string]int{"n1": 0, "n4": 3, "n7": 3}},
	} {
		for self, want := range x.want {
			if got := turnsOf(self, x.holders).of(replyOf(x.server, "x")); got != want {
				t.Errorf("%s: %s has turn %d for %s, want %d", x.name, self, got, x.server, want)
			}
		}
	}
}

// dispatchStage is the Service of n1 beside those of n2 and n3. Its timers fire by hand.
type dispatchStage struct {
	*stage
	claims []string
	timers []func()
}

func newDispatchStage(t *testing.T) *dispatchStage {
	g := &dispatchStage{stage: newStage(t)}
	s := g.service
	s.cfg.Node, s.joined = "n1", true
	s.dispatch.holders = func() []lease.Holder { return instances(8, "n1", "n2", "n3") }
	s.dispatch.publish = func(_ string, reply []byte) error { g.claims = append(g.claims, string(reply)); return nil }
	s.dispatch.after = func(_ time.Duration, f func()) { g.timers = append(g.timers, f) }
	return g
}

func (g *dispatchStage) want(t *testing.T, when string, queued, claims int) {
	t.Helper()
	if len(g.service.jobs) != queued || len(g.claims) != claims {
		t.Errorf("%s: %d requests are queued and %d claimed, want %d and %d", when, len(g.service.jobs), len(g.claims), queued, claims)
	}
}

func TestAStandbyTakesOnlyUnclaimedRequests(t *testing.T) {
	g := newDispatchStage(t)
	for _, reply := range []string{replyOf("n1", "own"), replyOf("n3", "claimed"), replyOf("n3", "frozen"), replyOf("n3", "left")} {
		g.service.handleRequest(&nats.Msg{Reply: reply})
	}
	g.want(t, "at once", 1, 1)
	g.service.handleClaim(&nats.Msg{Subject: claimPrefix + "n3", Data: []byte(replyOf("n3", "claimed"))})
	g.timers[0]()
	g.want(t, "after the claim of n3", 1, 1)
	g.timers[1]()
	g.want(t, "without a claim", 2, 2)
	g.service.Leave()
	g.timers[2]()
	g.want(t, "without a lease", 2, 2)
}

func TestHangingWorkersClaimNothing(t *testing.T) {
	g := newDispatchStage(t)
	g.service.handleRequest(&nats.Msg{Reply: replyOf("n1", "a")})
	g.service.handleRequest(&nats.Msg{Reply: replyOf("n1", "b")})
	g.want(t, "a short queue", 2, 2)
	g.service.cfg.Now = at(moment.Add(time.Second))
	g.service.handleRequest(&nats.Msg{Reply: replyOf("n1", "c")})
	g.want(t, "nothing has left the queue for a second", 3, 2)
}

// An older release sends no claims. A second answer would be audited twice, and its hold would
// delay changes until it expires.
func TestAStandbySkipsAnAdmittedConnection(t *testing.T) {
	g := newStage(t)
	j := g.job(g.parts(t).message(t))
	j.standby = true
	g.answer(t, j)
	g.wantAdmitted(t)
	c, err := g.service.opener.open(j.msg)
	must(t, err)
	g.service.dispatch.opened.add(effectKey{c.serverID, c.clientID}, moment)
	g.answer(t, j)
	if n := g.count(t, "unibus_auth_takeovers_total"); len(g.replies) != 1 || n != 1 {
		t.Errorf("%d answers and %v takeovers, want one of each", len(g.replies), n)
	}
}

func TestAQueuedStandbyGivesWayToTheServersOwnNodeOnly(t *testing.T) {
	for claimant, answers := range map[string]int{"n3": 0, "n2": 1} {
		g := newDispatchStage(t)
		j := g.job(g.parts(t).message(t))
		j.msg.Reply, j.standby = replyOf("n3", "x"), true
		g.service.handleClaim(&nats.Msg{Subject: claimPrefix + claimant, Data: []byte(j.msg.Reply)})
		if g.answer(t, j); len(g.replies) != answers {
			t.Errorf("after a late claim of %s: %d answers, want %d", claimant, len(g.replies), answers)
		}
	}
}

func TestRecentSetForgetsOldKeys(t *testing.T) {
	var r recentSet[int]
	for n := range 3 {
		r.add(n, moment.Add(time.Duration(n)*5*time.Second))
	}
	if r.has(0) || !r.has(1) || !r.has(2) {
		t.Errorf("has %v, %v, %v; want the last two", r.has(0), r.has(1), r.has(2))
	}
}
