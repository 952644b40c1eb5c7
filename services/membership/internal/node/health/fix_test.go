package health

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
)

// unibusctl splits the error in /healthz at this separator, also in rc.7 and rc.8.
func TestFixSeparator(t *testing.T) {
	f := bus.NodeFault{What: "a problem: its cause", Next: "unibusctl doctor"}
	if line := joinFix(f); line != "a problem: its cause: unibusctl doctor" || healthz.SplitFix(line) != f {
		t.Errorf("%q splits into %+v", line, healthz.SplitFix(line))
	}
}
