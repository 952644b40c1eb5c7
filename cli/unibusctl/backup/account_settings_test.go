package backup

import (
	"encoding/json"
	"testing"
)

func TestInterestBeginsAfterAllConsumers(t *testing.T) {
	explicit := streamConsumer{Config: json.RawMessage(`{"ack_policy":"explicit"}`)}
	ofMirror := streamConsumer{Config: json.RawMessage(`{"ack_policy":"flow_control"}`)}
	for name, c := range map[string]struct {
		retention string
		consumers []streamConsumer
		want      any
	}{
		"two consumers": {"interest", []streamConsumer{explicit, explicit}, "limits"},
		"one consumer":  {"interest", []streamConsumer{explicit}, nil},
		"a mirror":      {"interest", []streamConsumer{explicit, ofMirror}, nil},
		"a work queue":  {"workqueue", []streamConsumer{explicit, explicit}, nil},
	} {
		s := &savedStream{ConsumerStates: c.consumers}
		s.settings.Retention = c.retention
		if got := interimSettings(s, false)["retention"]; got != c.want {
			t.Errorf("%s: the interim retention is %v, want %v", name, got, c.want)
		}
	}
}
