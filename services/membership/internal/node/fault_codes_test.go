package node

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

// Nodes understand each other's faults by code, whatever their wording.
func TestFaultCodes(t *testing.T) {
	for _, code := range []bus.FaultCode{
		"restart_for_damage", "restart_after_empty_start", "restart_to_recover", "lacks_streams", "unclassified",
	} {
		p := peer{Faults: []bus.NodeFault{{Code: code, What: "any words"}}}
		if hasFault(p, condition.RestartToRecover) != (code == "restart_to_recover") || keepsServerRunning(p) != (code == "lacks_streams") {
			t.Errorf("%q is misunderstood", code)
		}
		if got := isPermitRequest(p.Faults[0]); got != (code == "restart_for_damage" || code == "restart_after_empty_start") {
			t.Errorf("%q asks for a permit: %v", code, got)
		}
	}
}

// The web UI finds the host on which to run a command by this suffix.
func TestCommandsEndWithTheirHost(t *testing.T) {
	h := serverHealth{node: "n1", writeFailedAt: testStart, hangingSince: testStart.Add(-hangTimeout)}
	faults := h.faults(testStart)
	for _, next := range []string{faults[0].Next, faults[1].Next, bus.Command(clockCommand, "n1")} {
		if !strings.HasSuffix(next, ", on n1") {
			t.Errorf("%q does not end with the host", next)
		}
	}
}
