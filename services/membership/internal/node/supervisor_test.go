package node

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/catchup"
	"unibus.internal/services/membership/internal/node/repair"
)

func TestOnlyTheStartCommandMayWaitForACatchUpRun(t *testing.T) {
	if got := timeoutOf("start"); got <= catchup.MaxDuration {
		t.Errorf("a start is limited to %s, but its catch-up run may take %s", got, catchup.MaxDuration)
	}
	if got := timeoutOf("stop"); got != repair.StopTimeout {
		t.Errorf("a stop is limited to %s, want %s", got, repair.StopTimeout)
	}
}

// A server that was stopped for an order starts again at once. A start that does not help is soon repeated less often.
func TestRestartedServerStartsAtOnce(t *testing.T) {
	for _, code := range []bus.FaultCode{condition.RestartForDamage, condition.RestartToCopy, condition.RestartToRecover} {
		now := testStart
		s := newSupervisor(Config{ServerCommand: []string{"true"}, Now: func() time.Time { return now }})
		s.requestStopOrStart(decision{faults: restartRequest(code), outOfService: true}, &serverHealth{})
		<-s.actions
		down := &serverHealth{unreachableSince: now.Add(2 * time.Second)}
		var starts []int
		for second := 2; second <= 42; second += 2 {
			now = testStart.Add(time.Duration(second) * time.Second)
			if s.requestStopOrStart(decision{}, down); len(s.actions) > 0 && <-s.actions == "start" {
				starts = append(starts, second)
			}
		}
		if len(starts) < 2 || starts[0] != 2 || starts[len(starts)-1]-starts[len(starts)-2] != 10 {
			t.Errorf("%s: starts after %v seconds", code, starts)
		}
	}
}
