package node

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/condition"
)

// Nodes understand each other's faults by code, and those of level 10 by the words of that release.
func TestFaultCodes(t *testing.T) {
	for released, code := range map[string]bus.FaultCode{
		"its nats-server must restart to set damaged files aside":         "restart_for_damage",
		"its nats-server must restart to finish the start of a replica":   "restart_after_wait",
		"its nats-server must restart to copy its interest streams again": "restart_after_empty_start",
		"its nats-server must restart to recover a stream":                "restart_to_recover",
		"its store lacks ROOM_ops":                                        "lacks_streams",
		"its store takes no writes":                                       "unclassified",
	} {
		if got := codeOf(bus.NodeFault{What: released}); got != code {
			t.Errorf("%s: %q, want %q", released, got, code)
		}
		reworded := peer{Faults: []bus.NodeFault{{Code: code, What: "other words"}}}
		if hasFault(reworded, condition.RestartToRecover) != (code == "restart_to_recover") || keepsServerRunning(reworded) != (code == "lacks_streams") {
			t.Errorf("%q is misunderstood in other words", code)
		}
	}
}
