package health

import (
	"errors"
	"testing"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// A stream's error lasts until the stream is seen with a leader and the right settings.
func TestOnlyALeaderClearsAStreamError(t *testing.T) {
	misconfigured := errors.New("wrong settings")
	deleted := errors.New("deleted")

	var observation streamObservation
	for _, step := range []struct {
		name   string
		report stream.Health
		want   error
	}{
		{"no response", stream.Health{Err: errors.New("timeout")}, nil},
		{"wrong settings", stream.Health{Replicas: 3, Leader: "n1", Err: misconfigured}, misconfigured},
		{"no response after the error", stream.Health{Err: errors.New("timeout")}, misconfigured},
		{"no leader", stream.Health{Replicas: 3}, misconfigured},
		{"healthy", stream.Health{Replicas: 3, Leader: "n2"}, nil},
		{"deleted", stream.Health{Absent: true, Err: deleted}, deleted},
	} {
		observation = observation.updated(step.report, true /* hasNodeStarted */, time.Now())
		if !errors.Is(observation.err, step.want) {
			t.Errorf("%s: the error is %v, want %v", step.name, observation.err, step.want)
		}
	}
}
