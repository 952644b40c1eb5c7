package stream

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// While a stream is being scaled up, its configuration already has the new replica count, so Copies counts only current
// replicas.
func TestCopies(t *testing.T) {
	var info jetstream.StreamInfo
	err := json.Unmarshal([]byte(`{"config": {"name": "KV_UNIBUS_users", "num_replicas": 3}, "cluster": {"leader": "n1",
		"replicas": [{"name": "n2", "current": true}, {"name": "n3", "current": false}]}}`), &info)
	if err != nil {
		t.Fatal(err)
	}
	if h := healthFrom(&info); h.Replicas != 3 || h.CurrentReplicas() != 2 {
		t.Errorf("of %d replicas %d are complete, want 2 of 3", h.Replicas, h.CurrentReplicas())
	}
}
