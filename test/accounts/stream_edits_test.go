package accounts

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// applicationStreams has the settings that nats-server completes or changes when it stores them.
var applicationStreams = []jetstream.StreamConfig{
	{Name: "ORDERS", Subjects: []string{"orders.>", "returns.>"}, Replicas: 3},
	{Name: "PLAIN"},
	{Name: "SHORT", MaxAge: time.Minute, Storage: jetstream.MemoryStorage, Placement: &jetstream.Placement{}},
	{Name: "MARKED", SubjectDeleteMarkerTTL: time.Minute, DenyPurge: true, Metadata: map[string]string{"team": "shop"}},
	{Name: "LOUD", Subjects: []string{"loud.>"}, RePublish: &jetstream.RePublish{Destination: "heard.>"}, AllowDirect: true},
	{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "LOUD"}},
	{Name: "MERGED", Sources: []*jetstream.StreamSource{{Name: "ORDERS"}, {Name: "PLAIN"}}},
}

// startApplication does what an application does at each start, through the given node.
func (w loginWorld) startApplication(node int, secret string) jetstream.JetStream {
	w.t.Helper()
	nc, err := w.Dial(node, nats.Token(secret))
	noError(w.t, err)
	w.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	noError(w.t, err)

	ctx := w.t.Context()
	for _, config := range applicationStreams {
		_, err := js.CreateOrUpdateStream(ctx, config)
		noError(w.t, err)
	}
	_, err = js.CreateOrUpdateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "billing", FilterSubject: "orders.*"})
	noError(w.t, err)
	ephemeral, err := js.CreateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{})
	noError(w.t, err)
	noError(w.t, js.DeleteConsumer(ctx, "ORDERS", ephemeral.CachedInfo().Name))

	bucket, err := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "carts", TTL: time.Hour})
	noError(w.t, err)
	watcher, err := bucket.WatchAll(ctx) // uses an ordered consumer
	noError(w.t, err)
	noError(w.t, watcher.Stop())
	return js
}

// The audit log says who has changed a stream and how, and who has deleted a durable consumer. An application's ordinary starts
// leave no entry, also after the services have restarted and know the streams only from the servers.
func TestStreamEditsAreAudited(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	secret, id := w.machine("app")
	js := w.startApplication(1, secret)
	w.startApplication(2, secret)

	ctx := t.Context()
	lowered := applicationStreams[0]
	lowered.MaxMsgs = 1
	for _, config := range []jetstream.StreamConfig{lowered, lowered, applicationStreams[0]} {
		_, err := js.UpdateStream(ctx, config)
		noError(t, err)
	}
	_, err := js.CreateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "brief"})
	noError(t, err)
	noError(t, js.DeleteConsumer(ctx, "ORDERS", "brief"))
	w.waitForRemovals("app", 3)

	for _, i := range w.Nodes() {
		w.Term(i, cluster.Membership)
		w.StartNode(i, cluster.Membership)
		w.WaitHealthy(time.Minute)
	}
	for _, i := range w.Nodes() {
		js = w.startApplication(i, secret)
	}
	_, err = js.UpdateStream(ctx, jetstream.StreamConfig{Name: "PLAIN", MaxAge: time.Hour})
	noError(t, err)
	noError(t, js.DeleteConsumer(ctx, "ORDERS", "billing"))
	w.waitForRemovals("app", 5)

	// A node writes what the others have left after 12 s.
	want := []string{
		"stream.consumer.delete: account shop, stream ORDERS, consumer billing",
		"stream.consumer.delete: account shop, stream ORDERS, consumer brief",
		"stream.update: account shop, stream ORDERS, max_msgs 1 to unlimited",
		"stream.update: account shop, stream ORDERS, max_msgs unlimited to 1",
		"stream.update: account shop, stream PLAIN, max_age unlimited to 1h0m0s",
	}
	cluster.Hold(t, 15*time.Second, "exactly these entries", func() error {
		var got []string
		for _, r := range w.auditRecords("--actor", "app", "--action", "stream.*") {
			got = append(got, r.Action+": "+strings.TrimSuffix(r.Detail, ", token "+id))
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Fatalf("the audit log has:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		cluster.Wait(ctx, time.Second) // each look reads the whole log
		return nil
	})
	if copies := w.auditRecords("--access", "--action", "stream.*"); len(copies) > 0 {
		t.Errorf("the log of access changes has %+v", copies)
	}
}
