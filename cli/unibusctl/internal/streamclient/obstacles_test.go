package streamclient

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
)

func TestInspectExplainsAConsumerThatGetsNothing(t *testing.T) {
	const (
		orders  = `"subjects":["orders.>"]`
		pulling = `"num_waiting":1`
	)
	for name, tt := range map[string]struct {
		stream, config, state string
		want                  []string
	}{
		"healthy":             {orders, `"filter_subject":"*.new"`, pulling, nil},
		"mistyped filter":     {orders, `"filter_subject":"order.new"`, pulling, []string{"filter_mismatch"}},
		"one of two filters":  {orders, `"filter_subjects":["orders.a","order.b"]`, pulling, []string{"filter_mismatch"}},
		"mirror":              {`"mirror":{"name":"A"}`, `"filter_subject":"a"`, pulling, nil},
		"sources":             {orders + `,"sources":[{"name":"A"}]`, `"filter_subject":"a"`, pulling, nil},
		"transform":           {orders + `,"subject_transform":{"src":"orders.>","dest":"a.>"}`, `"filter_subject":"a.b"`, pulling, nil},
		"never pulled":        {orders, ``, `"num_waiting":0`, []string{"nobody_pulling"}},
		"busy worker":         {orders, ``, `"delivered":{"last_active":"2027-01-01T11:59:55Z"}`, nil},
		"worker that left":    {orders, ``, `"delivered":{"last_active":"2027-01-01T11:00:00Z"}`, []string{"nobody_pulling"}},
		"push":                {orders, `"deliver_subject":"out"`, `"push_bound":true`, nil},
		"push without client": {orders, `"deliver_subject":"out"`, `"push_bound":false`, []string{"nobody_subscribed"}},
		"full ack window":     {orders, `"max_ack_pending":2`, pulling + `,"num_ack_pending":2`, []string{"ack_window_full"}},
		"unlimited window":    {orders, `"max_ack_pending":-1`, pulling + `,"num_ack_pending":2`, nil},
		"paused":              {orders, ``, pulling + `,"paused":true`, []string{"paused"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := &Client{Stream: "ORDERS", Request: func(_ context.Context, subject string, _ []byte) (*nats.Msg, error) {
				if strings.HasPrefix(subject, "$JS.API.CONSUMER.") {
					return &nats.Msg{Data: []byte(`{"ts":"2027-01-01T12:00:00Z","config":{` + tt.config + `},` + tt.state + `}`)}, nil
				}
				return &nats.Msg{Data: []byte(`{"config":{` + tt.stream + `}}`)}, nil
			}}
			c.permissions.Publish.Allow = []string{">"}

			consumer, err := c.Inspect(t.Context(), "worker", 0)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, obstacle := range consumer.Obstacles {
				got = append(got, obstacle.Kind)
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

func TestInspectSaysThatNoStoredMessageMatches(t *testing.T) {
	const (
		stored = `"messages":3,"first_ts":"2027-01-01T11:00:00Z"`
		want   = "The stream has 3 messages, but none matches the filter orders.new."
	)
	for name, tt := range map[string]struct {
		stream, policy, state string
		isReported            bool
	}{
		"other subjects":      {stored, "all", `"num_pending":0`, true},
		"pending messages":    {stored, "all", `"num_pending":1`, false},
		"delivered messages":  {stored, "all", `"delivered":{"consumer_seq":1}`, false},
		"only new messages":   {stored, "new", `"num_pending":0`, false},
		"empty stream":        {`"messages":0`, "all", `"num_pending":0`, false},
		"published meanwhile": {`"messages":3,"first_ts":"2027-01-01T12:00:01Z"`, "all", `"num_pending":0`, false},
	} {
		c := &Client{Stream: "ORDERS", Request: func(_ context.Context, subject string, _ []byte) (*nats.Msg, error) {
			if strings.HasPrefix(subject, "$JS.API.CONSUMER.") {
				config := `{"filter_subject":"orders.new","deliver_policy":"` + tt.policy + `"}`
				return &nats.Msg{Data: []byte(`{"ts":"2027-01-01T12:00:00Z","config":` + config + `,` + tt.state + `}`)}, nil
			}
			return &nats.Msg{Data: []byte(`{"config":{"subjects":["orders.>"]},"state":{` + tt.stream + `}}`)}, nil
		}}
		c.permissions.Publish.Allow = []string{">"}

		consumer, err := c.Inspect(t.Context(), "worker", 0)
		if err != nil {
			t.Fatal(err)
		}
		if slices.ContainsFunc(consumer.Obstacles, func(o Obstacle) bool { return o.Summary == want }) != tt.isReported {
			t.Errorf("%s: %+v", name, consumer.Obstacles)
		}
	}
}
