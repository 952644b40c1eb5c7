package node

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/services/membership/internal/node/reporting"
)

var testStart = time.Date(2026, 12, 17, 12, 0, 0, 0, time.UTC)

// A node leaves service only for a fault that stops its work now, and only while two others serve and have
// agreed.
func TestLeavingServiceNeedsPeerAgreement(t *testing.T) {
	disk := []fault{{bus.NodeFault{What: "disk"}, true}}
	healthy := func(name string, change func(*peer)) peer {
		p := peer{Node: name, Able: true, Grant: "n3", lastSeen: testStart, hasClockOffset: true}
		if change != nil {
			change(&p)
		}
		return p
	}
	off := func(by time.Duration) func(*peer) { return func(p *peer) { p.clockOffset = by } }
	long := testStart.Add(-time.Minute)
	for _, c := range []struct {
		name     string
		faults   []fault
		disputed time.Time
		n1, n2   peer
		away     bool
		says     string // expected part of the fault, or of the reason why the node stays in service
	}{
		{"all is well", nil, time.Time{}, healthy("n1", nil), healthy("n2", nil), false, ""},
		{"a write failed", disk, time.Time{}, healthy("n1", nil), healthy("n2", nil), true, "disk"},
		{"one has not agreed", disk, time.Time{}, healthy("n1", nil), healthy("n2", func(p *peer) { p.Grant = "" }), false, "n2 has not agreed"},
		{"one lets another go", disk, time.Time{}, healthy("n1", func(p *peer) { p.Grant = "n2" }), healthy("n2", nil), false, "n1 has not agreed"},
		{"one is away", disk, time.Time{}, healthy("n1", func(p *peer) { p.Away = true }), healthy("n2", nil), false, "n1 does not serve"},
		{"one is starting", disk, time.Time{}, healthy("n1", nil), healthy("n2", func(p *peer) { p.Able = false }), false, "n2 does not serve"},
		{"one is silent", disk, time.Time{}, healthy("n1", nil), healthy("n2", func(p *peer) { p.lastSeen = testStart.Add(-reporting.TTL) }), false, "n2 does not report"},
		{"one is gone", disk, time.Time{}, healthy("n1", nil), healthy("n2", func(p *peer) { p.lastSeen = testStart.Add(-time.Hour) }), false, "fewer than two"},
		{"two contradict the clock", nil, long, healthy("n1", off(5*time.Minute)), healthy("n2", off(5*time.Minute+time.Second)), true, "5m0s behind n1 and n2"},
		{"it is ahead", nil, long, healthy("n1", off(-5*time.Minute)), healthy("n2", off(-5*time.Minute)), true, "5m0s ahead of n1 and n2"},
		{"they do so since now", nil, time.Time{}, healthy("n1", off(time.Hour)), healthy("n2", off(time.Hour)), false, ""},
		{"one contradicts it", nil, long, healthy("n1", off(time.Hour)), healthy("n2", nil), false, ""},
		{"all three differ", nil, long, healthy("n1", off(time.Hour)), healthy("n2", off(time.Minute)), false, ""},
		{"they differ by what is allowed", nil, long, healthy("n1", off(time.Second)), healthy("n2", off(2*time.Second)), false, ""},
		{"one of two has not been heard for long", nil, long, healthy("n1", off(time.Hour)), healthy("n2", func(p *peer) { p.clockOffset, p.lastSeen = time.Hour, testStart.Add(-time.Minute) }), false, ""},
	} {
		v := evaluate(healthInput{
			now: testStart, node: "n3", operational: true, faults: c.faults,
			peers: []peer{c.n1, c.n2}, skewSince: c.disputed,
		})
		said := v.stayReason
		if v.outOfService {
			said = v.faults[0].What
		}
		if v.outOfService != c.away || !strings.Contains(said, c.says) || (c.says == "" && said != "") {
			t.Errorf("%s: away %v, %q", c.name, v.outOfService, said)
		}
	}
}

// Three nodes fail and recover at random, lose reports and restart. Two of them must never have left
// service at the same time.
func TestAtMostOneNodeLeavesService(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	const step = 250 * time.Millisecond
	left := 0
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		type machine struct {
			healthInput
			verdict decision
			report  protocol.NodeReport
			ill     bool
		}
		nodes, cut := []*machine{}, [3][3]bool{}
		for i := range 3 {
			nodes = append(nodes, &machine{node: fmt.Sprintf("n%d", i+1), operational: true})
		}
		for now := testStart; now.Before(testStart.Add(5 * time.Minute)); now = now.Add(step) {
			for i, m := range nodes {
				if random.IntN(60) == 0 {
					m.ill = !m.ill
				}
				if random.IntN(800) == 0 { // a restart, after which it remembers nothing
					m.healthInput, m.verdict = healthInput{node: m.node, operational: true}, decision{}
				}
				m.now, m.faults, m.permit, m.skewSince = now, nil, m.verdict.permit, m.verdict.skewSince
				if m.ill {
					m.faults = []fault{{bus.NodeFault{What: "ill"}, true}}
				}
				was := m.verdict.outOfService
				m.verdict = evaluate(m.healthInput)
				m.report = protocol.NodeReport{
					Node: m.node, Able: len(m.verdict.faults) == 0, Away: m.verdict.outOfService,
					Grant: m.verdict.permit.holderIfValid(now),
				}
				for _, f := range m.verdict.faults {
					m.report.Faults = append(m.report.Faults, f.NodeFault)
				}
				for j, to := range nodes {
					if random.IntN(50) == 0 {
						cut[i][j] = !cut[i][j] && random.IntN(3) == 0
					}
					if i == j || cut[i][j] || random.IntN(4) == 0 {
						continue
					}
					k := 0
					for k < len(to.peers) && to.peers[k].Node != m.node {
						k++
					}
					if k == len(to.peers) {
						to.peers = append(to.peers, peer{})
					}
					to.peers[k] = peer{NodeReport: m.report, lastSeen: now, hasClockOffset: true}
				}
				if !m.verdict.outOfService {
					continue
				}
				if !was {
					left++
				}
				for _, o := range nodes {
					if o != m && o.verdict.outOfService {
						t.Fatalf("seed %d, after %s: %s and %s are both away", seed, now.Sub(testStart), m.node, o.node)
					}
				}
			}
		}
	}
	if left < 200 {
		t.Errorf("only %d nodes have left: the test shows nothing", left)
	}
}

// A node gets a grant at once if it fails again soon after it has recovered. Another
// node must wait until the first one knows that its grant has ended.
func TestLeaveGrantRenewal(t *testing.T) {
	report := func(node string, ill bool, at time.Time) peer {
		p := peer{Node: node, Able: !ill, lastSeen: at, hasClockOffset: true}
		if ill {
			p.Faults = []bus.NodeFault{{What: "ill"}}
		}
		return p
	}
	var g drainPermit
	for _, c := range []struct {
		after  time.Duration
		n2, n3 bool // ill
		holder string
	}{
		{0, false, true, "n3"},
		{2 * time.Second, false, false, "n3"},
		{9 * time.Second, false, false, ""},
		{10 * time.Second, true, false, ""},
		{11 * time.Second, false, true, "n3"},
		{13 * time.Second, true, false, "n3"},
		{25 * time.Second, true, false, ""},
		{26 * time.Second, true, false, "n2"},
	} {
		now := testStart.Add(c.after)
		g = evaluate(healthInput{
			now: now, node: "n1", operational: true, permit: g,
			peers: []peer{report("n2", c.n2, now), report("n3", c.n3, now)},
		}).permit
		if got := g.holderIfValid(now); got != c.holder {
			t.Errorf("after %s: %q may leave, want %q", c.after, got, c.holder)
		}
	}
}
