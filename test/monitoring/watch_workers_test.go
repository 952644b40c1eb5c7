package monitoring

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// repeatingAlert is raised only by TestBusyLookingWorkersAreReported.
const repeatingAlert = "UnibusAppConsumerRepeating"

// Workers that repeat their jobs, put one off for ever, or skip their backlog are in status, and raise alerts. Status also counts
// deleted streams.
func TestBusyLookingWorkersAreReported(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	program := m.startShopProgram(t, "shopper")
	p := m.prometheus(t, shortForDuration)
	program.startBusyLookingWorkers()
	program.addStream(jetstream.StreamConfig{Name: "ORDERS"}, 300)
	successors := map[string]jetstream.DeliverPolicy{"skips": jetstream.DeliverNewPolicy, "resumes": jetstream.DeliverAllPolicy}
	for name := range successors {
		program.addConsumer("ORDERS", jetstream.ConsumerConfig{Durable: name})
	}
	for n := range 12 {
		name := fmt.Sprint("BRIEF", n)
		program.addStream(jetstream.StreamConfig{Name: name, Replicas: 1}, 0)
		program.deleteStreams(name)
	}
	p.waitForAlerts(t, `{alertname="`+repeatingAlert+`",consumer="greedy"}`, `{alertname="UnibusAppConsumerStalled",consumer="retries"}`)

	for name, policy := range successors {
		program.retry("the end of "+name, func(ctx context.Context) error { return program.js.DeleteConsumer(ctx, "ORDERS", name) })
		program.work("ORDERS", jetstream.ConsumerConfig{Durable: name, DeliverPolicy: policy}, jetstream.Msg.Ack)
	}
	p.waitForAlerts(t, `{alertname="UnibusAppConsumerVanished",consumer="skips"}`)
	m.waitForWords(t, "status --verbose", "greedy of shop/JOBS repeats its work", "retries of shop/MAILS is stalled",
		"backlog of 300. It was created again, and skips", "at least 12 streams")
	m.waitForWords(t, "stream show JOBS", "1 repeating", "raise its ack_wait")
	m.waitForWords(t, "stream show ORDERS", "which its successor skips", "with an earlier start")
	if n, err := p.query(`count_over_time(ALERTS{alertname="UnibusAppConsumerVanished",consumer="resumes"}[1h])`); n > 0 || err != nil {
		t.Errorf("%d alerts of the consumer that has got its backlog: %v", n, err)
	}
}

func (p *watchedProgram) startBusyLookingWorkers() {
	p.addStream(jetstream.StreamConfig{Name: "JOBS"}, 0)
	p.work("JOBS", jetstream.ConsumerConfig{Durable: "greedy", AckWait: 3 * time.Second}, func(m jetstream.Msg) error {
		if about, err := m.Metadata(); err != nil || about.NumDelivered < 4 {
			return err
		}
		return m.Ack()
	})
	p.keepPublishing("JOBS", 500*time.Millisecond)

	p.addStream(jetstream.StreamConfig{Name: "MAILS"}, 21)
	p.work("MAILS", jetstream.ConsumerConfig{Durable: "retries", MaxAckPending: 1}, func(m jetstream.Msg) error {
		cluster.Wait(p.t.Context(), 12*time.Second) // its work
		return m.NakWithDelay(12 * time.Second)
	})
}

// The query of the guide's recipe for KEDA gives a consumer's backlog: beside more consumers than have series, with unacknowledged
// jobs, and after the death of its leader.
func TestAutoscalerSeesTheBacklog(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	recipe := regexp.MustCompile("(?s)query: >-\n(.*?)```").FindStringSubmatch(cluster.ReadRepositoryFile(t, "docs/operate/containers.md"))
	if recipe == nil {
		t.Fatal("the guide has no query")
	}
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	program := m.startShopProgram(t, "shopper")
	p := m.prometheus(t, shortForDuration)
	waitFor := func(expr string) {
		t.Helper()
		cluster.WaitFor(t, 2*time.Minute, expr, func() error {
			cluster.Wait(t.Context(), 500*time.Millisecond)
			return p.checkAnswers(expr)
		})
	}
	jobs := jetstream.StreamConfig{Name: "JOBS", Duplicates: time.Hour}
	program.addStream(jobs, 0)
	worker := program.addConsumer("JOBS", jetstream.ConsumerConfig{Durable: "worker", Metadata: map[string]string{"unibus.max_rest": "1h"}})
	waitFor(recipe[1] + " == 0")

	program.addStream(jetstream.StreamConfig{Name: "IDLE", Storage: jetstream.MemoryStorage, Replicas: 1}, 0)
	for n := range 200 {
		program.addConsumer("IDLE", jetstream.ConsumerConfig{Durable: fmt.Sprint("idle", n)})
	}
	waitFor("absent(" + recipe[1] + ")")
	program.addStream(jobs, 100)
	program.retry("a job", func(context.Context) error {
		_, err := worker.Next(jetstream.FetchMaxWait(5 * time.Second))
		return err
	})
	waitFor(recipe[1] + ` == 100 and min(unibus_app_consumer_unacked{consumer="worker"}) > 0`)

	program.deleteStreams("IDLE") // on a dead node its consumers would have a fault, and come first
	waitFor(`max(unibus_app_account_omitted) == 0`)
	m.Kill(slices.IndexFunc(m.Nodes(), func(i int) bool { return m.Node(i) == worker.CachedInfo().Cluster.Leader }) + 1)
	program.addStream(jobs, 120)
	waitFor(recipe[1] + " == 120")
}
