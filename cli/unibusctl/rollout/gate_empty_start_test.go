package rollout

import (
	"testing"

	"unibus.internal/cli/unibusctl/nodes"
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
		start := &nodes.EmptyStart{What: "it began empty", Next: "a command", Waits: c.waits}
		why, warning := judgeEmptyStarts([]nodes.Health{{Node: "n1"}, {Node: "n3", EmptyStart: start}}, c.except, c.isStrict)
		if why != c.why || warning != c.warning {
			t.Errorf("%s: closed for %q, warning %q", name, why, warning)
		}
	}
}
