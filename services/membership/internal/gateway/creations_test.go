package gateway

import (
	"testing"
	"time"
)

// A fence must look for every consumer that a server was asked to create, and for no other.
func TestOnlySentCreationsAreRemembered(t *testing.T) {
	var tracker creationTracker
	now := time.Now()
	for name, outcome := range map[string]creationOutcome{"refused": notSent, "made": answered, "late": unanswered} {
		_, finish := tracker.begin("ops", consumerName{"U", name})
		finish(now, outcome)
	}
	got, err := tracker.await(t.Context(), "ops", now)
	made, isMade := got[consumerName{"U", "made"}]
	if err != nil || len(got) != 2 || !isMade || made.isUncertain || !got[consumerName{"U", "late"}].isUncertain {
		t.Errorf("remembered %v, %v", got, err)
	}
}
