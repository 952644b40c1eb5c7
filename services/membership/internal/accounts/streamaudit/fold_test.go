package streamaudit

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
)

// threeNodes runs the folders of three nodes. All requests arrive at the server of a fourth.
type threeNodes struct {
	now     time.Time
	folders [3]*requestGrouper
	isDown  [3]bool
	log     []string // NODE: DETAIL
}

func newThreeNodes() *threeNodes {
	return &threeNodes{now: time.Unix(1_800_000_000, 0), folders: [3]*requestGrouper{newRequestGrouper(), newRequestGrouper(), newRequestGrouper()}}
}

func (n *threeNodes) request(nkey, action, stream string) {
	for _, f := range n.folders {
		f.add(request{account: "shop", nkey: nkey, node: "n0", action: action, stream: stream}, n.now)
	}
}

func (n *threeNodes) pass(d time.Duration) {
	for end := n.now.Add(d); n.now.Before(end); {
		n.now = n.now.Add(time.Second)
		for i := range n.folders {
			if !n.isDown[i] {
				n.tick(i)
			}
		}
	}
}

func (n *threeNodes) tick(node int) {
	var holders []lease.Holder
	for i := range 4 {
		holders = append(holders, lease.Holder{Service: "membership", Node: fmt.Sprint("n", i)})
	}
	firsts, entries := n.folders[node].takeDue(n.now, false, func(receiver string) time.Duration {
		return writeDelay(holders, fmt.Sprint("n", node+1), receiver)
	})
	for _, first := range firsts {
		entries = append(entries, first.entry)
		for i, f := range n.folders {
			if i != node {
				f.markWrittenByPeer(first.id, n.now)
			}
		}
	}
	for _, e := range entries {
		n.log = append(n.log, fmt.Sprintf("n%d: %s", node+1, e.Detail))
	}
}

func (n *threeNodes) wantLog(t *testing.T, want ...string) {
	t.Helper()
	if got := strings.Join(n.log, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("the log has:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
	}
}

func TestRequestIsWrittenOnce(t *testing.T) {
	n := newThreeNodes()
	for range 1000 {
		n.request(aliceKey, bus.AuditStreamDelete, "A")
	}
	n.pass(70 * time.Second)
	n.request(aliceKey, bus.AuditStreamDelete, "A")
	n.pass(5 * time.Minute)
	n.wantLog(t, "n1: account shop, stream A", "n1: account shop, 999 more within 1m0s, stream A", "n1: account shop, stream A")
	for _, f := range n.folders {
		if len(f.groups)+len(f.claimedByPeerUntil)+len(f.nameLimiters) > 0 {
			t.Errorf("%d groups, %d IDs and %d budgets are left", len(f.groups), len(f.claimedByPeerUntil), len(f.nameLimiters))
		}
	}
}

func TestAnotherNodeTakesOver(t *testing.T) {
	n := newThreeNodes()
	n.isDown[0] = true
	n.request(aliceKey, bus.AuditStreamDelete, "A")
	n.pass(30 * time.Second)
	n.isDown[0] = false // it was only frozen
	n.pass(5 * time.Minute)
	n.wantLog(t, "n2: account shop, stream A")
}

// A node that is out of service for long does not write afterwards what another has written meanwhile.
func TestNodeWithoutLeaseRepeatsNothing(t *testing.T) {
	n := newThreeNodes()
	n.request(aliceKey, bus.AuditStreamDelete, "A")
	n.folders[0].postpone(n.now.Add(time.Hour))
	n.pass(2 * time.Hour)
	n.wantLog(t, "n2: account shop, stream A")
}

// An hour of requests for ever new streams costs few entries, and hides nothing of another user or of another action.
func TestFloodIsFolded(t *testing.T) {
	n := newThreeNodes()
	for second := range 3600 {
		for i := range 10 {
			n.request(aliceKey, bus.AuditStreamPurge, fmt.Sprint("S", second, "-", i))
		}
		n.pass(time.Second)
	}
	n.request(aliceKey, bus.AuditStreamDelete, "MINE")
	n.request(bobKey, bus.AuditStreamPurge, "HIS")
	n.pass(2 * time.Minute)
	all := strings.Join(n.log, "\n")
	if len(n.log) > 400 || !strings.Contains(all, "stream MINE") || !strings.Contains(all, "stream HIS") || !strings.Contains(all, "too many streams to name") {
		t.Errorf("%d entries, the last ones:\n%s", len(n.log), strings.Join(n.log[len(n.log)-5:], "\n"))
	}
}
