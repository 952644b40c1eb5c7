package gate

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// The gate waits as long as the node asks for it. After that it warns, unless the next step destroys a store.
func TestGateWaitsForAnEmptyStart(t *testing.T) {
	const line = "n3: it began empty; next: a command"
	for name, c := range map[string]struct {
		waits, isStrict      bool
		except, why, warning string
	}{
		"under way":            {waits: true, why: line},
		"left to the operator": {warning: line},
		"before a move":        {isStrict: true, why: line},
		"the node itself":      {waits: true, isStrict: true, except: "n3"},
	} {
		start := &nodes.Doubts{What: "it began empty", Next: "a command", Waits: c.waits}
		why, warning := checkSuspectReplicas([]nodes.Health{{Node: "n1"}, {Node: "n3", Doubts: start}}, c.except, c.isStrict)
		if why != c.why || warning != c.warning {
			t.Errorf("%s: closed for %q, warning %q", name, why, warning)
		}
	}
}

// A node that is missing messages repairs itself as soon as it notices that a dead peer is back.
func TestGateWaitsUntilANodeNoticesThatItsPeerIsBack(t *testing.T) {
	doubts := &nodes.Doubts{What: "2 of its replicas may lack messages; it waits until both other nodes serve"}
	began := time.Unix(1000, 0)
	for _, c := range []struct {
		isPeerBack bool
		after      time.Duration
		isClosed   bool
	}{{false, 0, false}, {true, 0, true}, {true, time.Minute, false}} {
		health := []nodes.Health{{Node: "n1", Ready: true}, {Node: "n2", Ready: c.isPeerBack}, {Node: "n3", Ready: true, Doubts: doubts}}
		wait := comparisonWait{since: began}
		why, warning := wait.evaluate(health, "n2", false /* isStrict */, began.Add(c.after))
		if (why != "") != c.isClosed || (!c.isClosed && warning != health[2].DescribeDoubts()) {
			t.Errorf("%+v: closed for %q, warning %q", c, why, warning)
		}
	}
}

// One node's suspect replicas must not hide that another node couldn't compare its own.
func TestGateWarnsOfTheNodeThatItStoppedWaitingFor(t *testing.T) {
	health := []nodes.Health{{Node: "n2", Doubts: &nodes.Doubts{What: "2 of its replicas may lack messages"}}, {Node: "n3", IsComparing: true}}
	wait := comparisonWait{since: time.Unix(1000, 0)}
	why, warning := wait.evaluate(health, "n1", false /* isStrict */, wait.since.Add(time.Minute))
	if why != "" || !strings.HasPrefix(warning, "n3 has not been able to compare") {
		t.Errorf("closed for %q, warning %q", why, warning)
	}
}

// The gate waits until the nodes have compared their replicas after an absence. If they cannot, it warns after a minute.
func TestGateWaitsForAComparison(t *testing.T) {
	health := []nodes.Health{{Node: "n1"}, {Node: "n3", IsComparing: true}}
	began := time.Unix(1000, 0)
	var wait comparisonWait
	for _, c := range []struct {
		after           time.Duration
		except          string
		isClosed, warns bool
	}{{0, "", true, false}, {59 * time.Second, "", true, false}, {59 * time.Second, "n3", false, false}, {time.Minute, "", false, true}} {
		if why, warning := wait.evaluate(health, c.except, false, began.Add(c.after)); (why != "") != c.isClosed || (warning != "") != c.warns {
			t.Errorf("%+v: closed for %q, warning %q", c, why, warning)
		}
	}
}
