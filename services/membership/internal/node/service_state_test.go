package node

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/node/reporting"
)

// A faulty node is reported as degraded only after its peers have had time to let it leave. Once it has left, it stays
// out of service for as long as its server is stopped.
func TestApplyDecision(t *testing.T) {
	var changes []string
	n := newTestNode(Config{
		Node: "n1", Now: time.Now, Log: slog.New(slog.DiscardHandler),
		OnServiceChange: func(reason string) { changes = append(changes, reason) },
	})
	faults := []fault{{Code: condition.WriteFailed, What: "disk full"}}
	blocked := decision{faults: faults, stayReason: "n2 is down"}
	stopped := bus.NodeFault{Code: condition.ServerHangs, What: "stopped"}

	now := time.Unix(1000, 0)
	for _, step := range []struct {
		name                   string
		decided                decision
		stop                   bus.NodeFault // why the supervisor has stopped the server
		outOfService, degraded string
		code                   bus.FaultCode
	}{
		{name: "healthy"},
		{name: "just blocked", decided: blocked},
		{name: "still blocked", decided: blocked, degraded: "disk full; it stays in service: n2 is down", code: condition.WriteFailed},
		{name: "leaving", decided: decision{faults: faults, outOfService: true}, stop: stopped, outOfService: "disk full", code: condition.WriteFailed},
		{name: "server stopped", decided: blocked, stop: stopped, outOfService: "stopped", code: condition.ServerHangs},
		{name: "blocked again", decided: blocked},
	} {
		now = now.Add(reporting.TTL)
		n.supervisor.recordStop(step.stop.Code, step.stop.What, false /* restartsImmediately */)
		n.applyDecision(now, step.decided)

		if n.OutOfServiceReason() != step.outOfService || n.DegradedReason() != step.degraded || n.CauseCode() != step.code {
			t.Errorf("%s: out of service %q, degraded %q, code %q", step.name, n.OutOfServiceReason(), n.DegradedReason(), n.CauseCode())
		}
	}

	if want := []string{"disk full", ""}; !slices.Equal(changes, want) {
		t.Errorf("OnServiceChange got %q, want %q", changes, want)
	}
}
