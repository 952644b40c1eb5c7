package programs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func (a *account) startProxy(flags ...string) *team.Proxy {
	a.t.Helper()
	file := filepath.Join(a.t.TempDir(), "token")
	a.must(os.WriteFile(file, []byte(a.token), 0o600))
	return team.StartTokenProxy(a.t, a.Cluster, accountName, file, flags...)
}

func (a *account) bothAPIs(nc *nats.Conn) (nats.JetStreamContext, jetstream.JetStream) {
	a.t.Helper()
	older, err := nc.JetStream(nats.MaxWait(waitTimeout))
	a.must(err)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(waitTimeout))
	a.must(err)
	return older, js
}

func dropResult[T any](_ T, err error) error { return err }

// declaredSubjects has a subject of each stream that declareAll makes.
var declaredSubjects = map[string]string{
	"ADDED": "ADDED", "UPDATED": "UPDATED", "KV_older": "$KV.older.key", "OBJ_older": "$O.older.C.chunk",
	"CREATED": "CREATED", "EITHER": "EITHER", "KV_created": "$KV.created.key", "KV_either": "$KV.either.key",
	"JS": "JS", "KV_js": "$KV.js.key", "CLI": "CLI", "KV_cli": "$KV.cli.key",
}

// declareAll declares streams in thirteen ways, none of which names a number of replicas.
func (a *account) declareAll(p *team.Proxy) {
	a.t.Helper()
	ctx := a.t.Context()
	older, js := a.bothAPIs(p.Connect())
	a.must(errors.Join(
		dropResult(older.AddStream(&nats.StreamConfig{Name: "ADDED", MaxAge: 9000 * time.Hour})),
		dropResult(older.AddStream(&nats.StreamConfig{Name: "UPDATED"})),
		dropResult(older.UpdateStream(&nats.StreamConfig{Name: "UPDATED"})),
		dropResult(older.CreateKeyValue(&nats.KeyValueConfig{Bucket: "older"})),
		dropResult(older.CreateObjectStore(&nats.ObjectStoreConfig{Bucket: "older"})),
		dropResult(js.CreateStream(ctx, jetstream.StreamConfig{Name: "CREATED"})),
		dropResult(js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "EITHER"})),
		dropResult(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "created"})),
		dropResult(js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "either"})),
	))
	address := "NATS_URL=" + p.URL()
	nodeScript(a.t, "stores/declare.cjs").with(address).run()
	cli := natsCLI(a.t, []string{address})
	cli.run("stream", "add", "CLI", "--subjects", "CLI", "--defaults")
	cli.run("kv", "add", "cli")
}

func (a *account) wantReplicas(js jetstream.JetStream, name string, want int) {
	a.t.Helper()
	stream, err := js.Stream(a.t.Context(), name)
	a.must(err)
	if got := stream.CachedInfo().Config.Replicas; got != want {
		a.t.Errorf("%s has %d replicas, want %d", name, got, want)
	}
}

// Behind --replicas 3, unchanged programs declare their streams at each start. These keep and take messages without any one node.
func TestProxyRaisesReplicas(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	a := startAccountWith(t, cluster.Options{Long: true})
	p := a.startProxy("--replicas", "3")
	_, js := a.bothAPIs(p.Connect())
	for range 2 {
		a.declareAll(p)
		for name := range declaredSubjects {
			a.wantReplicas(js, name, 3)
		}
	}
	a.extendStreams(js, 1)
	for _, node := range a.Nodes() {
		a.Kill(node)
		a.extendStreams(js, uint64(node)+1)
		a.StartNode(node)
		a.WaitHealthy(time.Minute)
	}
	if strings.Contains(p.Log.String(), "has one replica") {
		t.Error("the log has a fallback")
	}
}

// extendStreams reads the last message of each declared stream, and stores the next.
func (a *account) extendStreams(js jetstream.JetStream, next uint64) {
	a.t.Helper()
	retry := func(what string, try func(context.Context) error) {
		cluster.WaitFor(a.t, waitTimeout, what, func() error {
			ctx, cancel := context.WithTimeout(a.t.Context(), 3*time.Second) // a request during an election gets no response
			defer cancel()
			return try(ctx)
		})
	}
	for name, subject := range declaredSubjects {
		retry("the last message of "+name, func(ctx context.Context) error {
			stream, err := js.Stream(ctx, name)
			if err != nil || next == 1 {
				return err
			}
			return dropResult(stream.GetMsg(ctx, next-1))
		})
		retry("a new message in "+name, func(ctx context.Context) error {
			ack, err := js.Publish(ctx, subject, []byte("x"), jetstream.WithMsgID(fmt.Sprint(next)))
			if err == nil && ack.Sequence != next {
				a.t.Errorf("%s has stored message %d as %d", name, next, ack.Sequence)
			}
			return err
		})
	}
}

// Where three replicas are refused, the proxy neither creates a stream with one nor shrinks one. Streams that already have one
// replica, and consumers that ask for one, keep working.
func TestProxyNeverFallsBackToOneReplica(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	cluster.NatsCLI(t)
	a := startAccountWith(t, cluster.Options{Long: true}, "disk=1GB")
	p := a.startProxy("--replicas", "3")
	_, direct := a.bothAPIs(a.startProxy().Connect())
	ctx := t.Context()
	for _, style := range []nats.Option{nats.Name("one inbox"), nats.UseOldRequestStyle()} {
		older, js := a.bothAPIs(p.Connect(style))
		for _, config := range []jetstream.StreamConfig{{Name: "LARGE", MaxBytes: 500 << 20}, {Name: "ALL", Subjects: []string{">"}, NoAck: true}} {
			if _, err := js.CreateOrUpdateStream(ctx, config); err == nil {
				t.Fatalf("%s was created, although three replicas are impossible", config.Name)
			}
			a.must(dropResult(direct.CreateStream(ctx, config)))
			config.MaxMsgs = 7
			a.must(dropResult(js.CreateOrUpdateStream(ctx, config)))
			if config.Name == "LARGE" { // the server rejects the other's settings before it looks for the stream
				a.must(dropResult(js.CreateStream(ctx, config)))
			}
			a.wantReplicas(js, config.Name, 1)
			a.must(js.DeleteStream(ctx, config.Name))
		}

		a.must(dropResult(js.CreateStream(ctx, jetstream.StreamConfig{Name: "GROWN"})))
		_, err := js.UpdateStream(ctx, jetstream.StreamConfig{Name: "GROWN", MaxBytes: 500 << 20})
		if refusal, ok := errors.AsType[*jetstream.APIError](err); !ok || refusal.ErrorCode != 10047 {
			t.Errorf("a limit that fits only one replica: %v", err)
		}
		a.wantReplicas(js, "GROWN", 3)

		a.must(dropResult(js.CreateStream(ctx, jetstream.StreamConfig{Name: "ASYNC", PersistMode: jetstream.AsyncPersistMode})))
		a.wantReplicas(js, "ASYNC", 1)
		a.must(errors.Join(js.DeleteStream(ctx, "GROWN"), js.DeleteStream(ctx, "ASYNC")))

		a.must(dropResult(js.CreateStream(ctx, jetstream.StreamConfig{Name: "EVENTS", Retention: jetstream.InterestPolicy})))
		a.must(dropResult(older.SubscribeSync("EVENTS", nats.OrderedConsumer())))
		a.must(dropResult(js.OrderedConsumer(ctx, "EVENTS", jetstream.OrderedConsumerConfig{MaxResetAttempts: 1})))
		a.must(dropResult(js.CreateStream(ctx, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy})))
		a.must(dropResult(js.CreateConsumer(ctx, "JOBS", jetstream.ConsumerConfig{Durable: "worker", Replicas: 1})))
		a.wantReplicas(js, "JOBS", 3)
		if _, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "JOBS"}); !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
			t.Errorf("another stream of the same name: %v", err)
		}
		a.must(errors.Join(js.DeleteStream(ctx, "EVENTS"), js.DeleteStream(ctx, "JOBS")))
	}
	p.WaitForLog(`the server rejected stream "LARGE" with three replicas`)
	p.WaitForLog(`a consumer of stream "JOBS" has the replicas of its stream`)

	_, js := a.bothAPIs(p.Connect())
	a.declareAll(a.startProxy())
	for name := range declaredSubjects {
		a.wantReplicas(js, name, 1)
	}
	a.declareAll(p)
	a.wantReplicas(js, "ADDED", 1)
	a.wantReplicas(js, "UPDATED", 3)
}
