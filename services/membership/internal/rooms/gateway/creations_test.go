package gateway

import (
	"testing"
	"time"
)

// A fence must look for every consumer that a server was asked to create, and for no other.
func TestOnlySentCreationsAreRemembered(t *testing.T) {
	var tracker creationTracker
	now := time.Now()
	for name, outcome := range map[string]creationOutcome{"refused": notSent, "made": gotResponse, "late": noResponse} {
		_, finish := tracker.begin("ops", consumerName{"U", name})
		finish(now, sentCreation{outcome: outcome})
	}
	got, err := tracker.await(t.Context(), "ops", now)
	made, isMade := got[consumerName{"U", "made"}]
	if err != nil || len(got) != 2 || !isMade || made.mayAppear() || !got[consumerName{"U", "late"}].mayAppear() {
		t.Errorf("remembered %v, %v", got, err)
	}
}

// A member cannot keep an unanswered creation alive with later requests for the same name.
func TestUnansweredCreationsExpire(t *testing.T) {
	var tracker creationTracker
	name, began := consumerName{"U", "a"}, time.Now()
	for i, outcome := range []creationOutcome{noResponse, gotResponse, gotResponse} {
		now := began.Add(time.Duration(i) * 6 * time.Second)
		_, finish := tracker.begin("ops", name)
		finish(now, sentCreation{outcome: outcome})
		if got, err := tracker.await(t.Context(), "ops", now); err != nil || got[name].mayAppear() != (i < 2) {
			t.Errorf("after %s: %+v, %v", now.Sub(began), got, err)
		}
	}
}

func TestUnencodableTimesAreRefused(t *testing.T) {
	for at, isValid := range map[string]bool{
		"2026-01-01T00:00:00+23:59": true, "0001-01-01T00:00:00Z": true,
		"2026-01-01T00:00:00+24:00": false,
	} {
		for _, field := range []string{"opt_start_time", "pause_until"} {
			c, err := parseCall("CONSUMER.CREATE.ROOM_ops.a", []byte(`{"config":{"`+field+`":"`+at+`"}}`))
			if err == nil {
				_, err = checkConsumerConfig(c.create.Config, "ops", consumerName{"U", "a"})
			}
			if (err == nil) != isValid {
				t.Errorf("%s %s: %v", field, at, err)
			}
		}
	}
}
