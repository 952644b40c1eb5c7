package gateway

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestConsumerConfig(t *testing.T) {
	const ephemeral, durable = `"name":"U~x",`, `"durable_name":"U~x","name":"U~x",`
	const shared = `"durable_name":"ops~shared-x","name":"ops~shared-x",`
	for _, tt := range []struct{ name, config, want string }{
		{"x", `"num_replicas":1`, ephemeral + `"ack_policy":"none","num_replicas":3,"mem_storage":true`},
		{
			"x", `"inactive_threshold":3600000000000,"max_ack_pending":5,"deliver_subject":"_INBOX_U.a","priority_policy":"none"`,
			ephemeral + `"ack_policy":"none","deliver_subject":"_INBOX_U.a","inactive_threshold":300000000000,` +
				`"num_replicas":3,"mem_storage":true`,
		},
		{
			"x", `"durable_name":"x","ack_policy":"all","mem_storage":true,"num_replicas":1,"max_ack_pending":-1,"max_waiting":9999`,
			durable + `"ack_policy":"all","max_waiting":512,"max_ack_pending":10000,"inactive_threshold":2592000000000000,"num_replicas":0`,
		},
		{
			"shared-x", `"inactive_threshold":5,"filter_subject":"store.ops.*.jobs",` +
				`"metadata":{"a":"b","unibus.start":"{}","_nats.level":"9"}`,
			shared + `"ack_policy":"explicit","filter_subject":"store.ops.*.jobs","num_replicas":0,"metadata":{"a":"b"}`,
		},
		{"x", `"deliver_subject":"_INBOX_V.a"`, "must be in your inbox"},
		{"x", `"deliver_subject":"room.lab.U.x"`, "must be in your inbox"},
		{"shared-x", `"deliver_subject":"_INBOX_ops.a"`, "is a pull consumer"},
		{"shared-x", `"ack_policy":"none"`, "ack_policy explicit"},
		{"x", `"ack_policy":"flow_control"`, "none, all or explicit"},
		{"x", `"filter_subject":"store.lab.>"`, "a filter begins with store.ops."},
		{"x", `"filter_subjects":["store.ops.a","room.ops.>"]`, "a filter begins with store.ops."},
		{"x", `"filter_subjects":[` + strings.Repeat(`"store.ops.a",`, 16) + `"store.ops.b"]`, "at most 16 filters"},
		{"x", `"ack_wait":999999999`, "at least 1s"},
		{"x", `"backoff":[1000000000,1]`, "at least 1s"},
		{"x", `"idle_heartbeat":499999999`, "at least 500ms"},
		{"x", `"sample_freq":"100"`, "not supported"},
		{"x", `"direct":true`, "not supported"},
		{"x", `"sourcing":true`, "not supported"},
		{"x", `"priority_groups":["a"]`, "not supported"},
	} {
		var request consumerConfig
		if err := decodeBody([]byte("{"+tt.config+"}"), &request); err != nil {
			t.Fatal(err)
		}
		config, err := checkConsumerConfig(request, "ops", resolveConsumer("U", "ops", tt.name))
		got, _ := json.Marshal(config)
		if (err == nil && string(got) != "{"+tt.want+"}") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s: %s, %v\nwant %s", tt.config, got, err, tt.want)
		}
	}
}

// A successor skips no message that is not acknowledged, and its user sees and may repeat the original start.
func TestConfigForSuccessor(t *testing.T) {
	created := time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	from := func(seq uint64) startPosition {
		return startPosition{DeliverPolicy: "by_start_sequence", OptStartSeq: seq}
	}
	for _, tt := range []struct {
		policy           string
		floor, delivered uint64
		pending          int
		want             startPosition
	}{
		{"all", 0, 0, 0, startPosition{DeliverPolicy: "all"}},
		{"all", 0, 4, 4, startPosition{DeliverPolicy: "all"}},
		{"all", 2, 9, 1, from(3)},
		{"new", 0, 7, 0, from(8)},
		{"new", 0, 0, 0, startPosition{DeliverPolicy: "by_start_time", OptStartTime: &created}},
		{"new", 0, 8, 1, startPosition{DeliverPolicy: "by_start_time", OptStartTime: &created}},
		{"last", 0, 8, 1, startPosition{DeliverPolicy: "all"}},
		{"last_per_subject", 0, 0, 0, startPosition{DeliverPolicy: "last_per_subject"}},
	} {
		original := startPosition{DeliverPolicy: tt.policy}
		info := consumerInfo{
			Created: created, Config: consumerConfig{startPosition: original, DeliverSubject: "_INBOX_U.a"}, NumAckPending: tt.pending,
			AckFloor: sequenceInfo{Consumer: tt.floor, Stream: tt.floor}, Delivered: sequenceInfo{Stream: tt.delivered},
		}
		moved := consumerInfo{Config: info.configForSuccessor(consumerName{"V", "x"})}
		if c := moved.Config; !c.hasSameStart(tt.want) || c.Durable != "V~x" || c.DeliverSubject != "_INBOX_V.a" {
			t.Errorf("%+v: %+v", tt, c)
		}
		if shown := moved.forClient().Config; shown.startPosition != original || shown.Durable != "x" || len(shown.Metadata) > 0 {
			t.Errorf("%+v is shown as %+v", tt, shown)
		}
		if update := (consumerConfig{startPosition: original}).asUpdateOf(&moved.Config); !update.hasSameStart(tt.want) {
			t.Errorf("%+v is updated to %+v", tt, update)
		}
	}
}
