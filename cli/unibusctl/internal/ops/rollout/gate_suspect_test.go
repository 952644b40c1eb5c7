package rollout

import (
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
