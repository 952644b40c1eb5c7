package programs

import (
	"errors"
	"fmt"
	"regexp"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The exporter of NATS, run on each node as the guide to monitoring says, shows the lag of a consumer in an account.
func TestExporterShowsConsumerLag(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	exporter := program{t: t, path: external.Find(t, "prometheus-nats-exporter", "")}
	a := startAccount(t)
	js := a.jetStream()
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders"}, Replicas: 3})
	a.must(err)
	_, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "billing"})
	a.must(err)
	for range 7 {
		_, err := js.Publish(t.Context(), "orders", nil)
		a.must(err)
	}

	var pages []string
	for _, node := range a.Nodes() {
		port := cluster.FreePort(t)
		exporter.start("-addr", "127.0.0.1", "-port", fmt.Sprint(port), "-jsz=all", a.MonitorURL(node))
		pages = append(pages, "http://"+cluster.Loopback(port)+"/metrics")
	}
	lag := regexp.MustCompile(`(?m)^jetstream_consumer_num_pending\{account="APP_shop".*consumer_name="billing".*is_consumer_leader="true".*\} 7$`)
	cluster.WaitFor(t, waitTimeout, "the lag at the consumer's leader", func() error {
		var seen []error
		for _, page := range pages {
			_, metrics, err := cluster.Get(t.Context(), page)
			if lag.MatchString(metrics) {
				return nil
			}
			seen = append(seen, err, fmt.Errorf("%s has %q", page, regexp.MustCompile(`.*num_pending\{.*`).FindString(metrics)))
		}
		return errors.Join(seen...)
	})
}
