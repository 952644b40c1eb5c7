package streamio

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
)

// No consumer is ahead of an unacknowledged message or of its stream's copy, and the consumers of watchers are neither
// saved nor reported as missing.
func TestConsumerPositions(t *testing.T) {
	var list Listing
	err := json.Unmarshal([]byte(`{"missing":["lost","watch2","silent"],"consumers":[
		{"name":"busy","config":{"durable_name":"busy"},"num_ack_pending":2,
			"delivered":{"consumer_seq":8,"stream_seq":8},"ack_floor":{"consumer_seq":5,"stream_seq":5}},
		{"name":"ahead","config":{"durable_name":"ahead","mem_storage":true},
			"delivered":{"consumer_seq":12,"stream_seq":12},"ack_floor":{"consumer_seq":12,"stream_seq":12}},
		{"name":"watch1","config":{"name":"watch1","mem_storage":true}},
		{"config":{"name":"watch2","mem_storage":true}},
		{"config":{"name":"lost","durable_name":"lost"}}]}`), &list)
	if err != nil {
		t.Fatal(err)
	}
	kept, unknown := SelectConsumers(list, 10)
	var got []string
	for _, c := range kept {
		got = append(got, fmt.Sprint(c.Name, c.State))
	}
	if !slices.Equal(got, []string{"busy{{5 5} {5 5}}", "ahead{{12 10} {12 10}}"}) || !slices.Equal(unknown, []string{"lost", "silent"}) {
		t.Errorf("kept %q, unknown %q", got, unknown)
	}
}
