package health

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/healthz"
)

// Released clients split the error in /healthz at this separator. If this test fails, restore the text.
func TestFrozenFixSeparator(t *testing.T) {
	f := bus.NodeFault{What: "a problem: its cause", Next: "unibusctl doctor"}
	if line := joinFix(f); line != "a problem: its cause: unibusctl doctor" || healthz.SplitFix(line) != f {
		t.Errorf("%q splits into %+v", line, healthz.SplitFix(line))
	}
}
