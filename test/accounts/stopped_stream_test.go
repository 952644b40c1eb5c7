package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A storage fault stops all replicas of some streams. They are reported as unavailable, with the server's whole error, and the backup
// points to the runbook. After its steps, each has every acknowledged message and its consumer's position, and accepts new messages.
func TestStoppedStreamIsReportedAndRecovered(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()

	const consumed = 3
	streams := map[string]*consumption{}
	for name, retention := range map[string]jetstream.RetentionPolicy{
		"LIMITS": jetstream.LimitsPolicy, "INTEREST": jetstream.InterestPolicy, "QUEUE": jetstream.WorkQueuePolicy,
	} {
		// The small limit gives the stream small blocks, so it soon needs a new file.
		createStream(t, js, jetstream.StreamConfig{Name: name, Retention: retention, Replicas: 3, MaxBytes: 120_000}, 0)
		retryBriefly(t, "a consumer", func(ctx context.Context) error {
			_, err := js.CreateOrUpdateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: "c"})
			return err
		})

		c := newConsumption(js, name, "c")
		for range 10 {
			noError(t, publishBlockFiller(t, c))
		}
		noError(t, c.take(t.Context(), consumed))
		streams[name] = c
	}

	// No replica can create its second block, because a directory has that name.
	blockedFile := func(store, stream string) string { return filepath.Join(store, stream, "msgs", "2.blk") }
	storeOf := func(node string) string {
		return filepath.Join(l.dir, node, "state", "jetstream", "jetstream", "APP_shop", "streams")
	}
	for name, c := range streams {
		for _, node := range []string{"n1", "n2", "n3"} {
			noError(t, os.Mkdir(blockedFile(storeOf(node), name), 0o700))
		}
		for publishBlockFiller(t, c) == nil {
			if len(c.confirmed) > 100 {
				t.Fatalf("the fault has not stopped %s", name)
			}
		}
	}

	for name := range streams {
		l.waitForStream(name, func(s bus.AppStreamInfo) bool {
			return s.Condition == bus.AppUnavailable && strings.Contains(s.WriteError, "write error") && strings.Contains(s.WriteError, "2.blk")
		})
	}
	l.run(0, "stream show shop/QUEUE", "2.blk", "help stream-failures")
	key := filepath.Join(l.home, "key")
	l.run(0, "backup key --out "+key)
	l.run(3, "--direct backup create --dir "+t.TempDir()+" --recipients-file "+key+".pub", "stream QUEUE of account shop", "help stream-failures")

	// Follow "All replicas of a stream have stopped". All replicas have stopped at the same message.
	saved := t.TempDir()
	savedStreams := filepath.Join(saved, "jetstream", "$G", "streams")
	noError(t, os.CopyFS(savedStreams, os.DirFS(storeOf("n2"))))
	for name := range streams {
		noError(t, os.Remove(blockedFile(savedStreams, name)))
	}
	l.reduceToOneReplica(savedStreams)
	temporary := l.startTemporaryServer(saved)

	for name, c := range streams {
		retryBriefly(t, "the deletion of "+name, func(ctx context.Context) error {
			if err := js.DeleteStream(ctx, name); !errors.Is(err, jetstream.ErrStreamNotFound) {
				return err
			}
			return nil
		})
		l.run(0, "migrate copy shop --from nats://"+temporary+" --stream "+name+" --final --yes")

		clear(c.got)
		noError(t, publishBlockFiller(t, c))
		if missing := c.drain(t); !slices.Equal(missing, []uint64{1, 2, consumed}) {
			t.Errorf("of %d messages in %s, the consumer didn't get %v", len(c.confirmed), name, missing)
		}
		l.waitForStream(name, func(s bus.AppStreamInfo) bool { return s.Condition == bus.AppOK && s.CurrentReplicas == 3 })
	}
}

// startTemporaryServer starts a single nats-server on storeDir, and returns its address.
func (l localCluster) startTemporaryServer(storeDir string) string {
	l.t.Helper()
	conf := writeOldFile(l.t, l.t.TempDir(), "empty.conf", "")
	return external.StartPlainNATS(l.t, filepath.Join(l.bin, "nats-server"), conf, "--jetstream", "--store_dir", storeDir)
}

// reduceToOneReplica changes the settings of the streams in dir, so that a single server can load them. The settings
// have a checksum, so it lets a server write them, as the runbook does.
func (l localCluster) reduceToOneReplica(dir string) {
	t := l.t
	t.Helper()
	emptyStore := t.TempDir()
	nc, err := nats.Connect(l.startTemporaryServer(emptyStore))
	noError(t, err)
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	noError(t, err)

	streams, err := os.ReadDir(dir)
	noError(t, err)
	for _, stream := range streams {
		settings, err := os.ReadFile(filepath.Join(dir, stream.Name(), "meta.inf"))
		noError(t, err)
		var config jetstream.StreamConfig
		noError(t, json.Unmarshal(settings, &config))
		config.Replicas = 1
		_, err = js.CreateStream(t.Context(), config)
		noError(t, err)

		for _, file := range []string{"meta.inf", "meta.sum"} {
			written, err := os.ReadFile(filepath.Join(emptyStore, "jetstream", "$G", "streams", stream.Name(), file))
			noError(t, err)
			noError(t, os.WriteFile(filepath.Join(dir, stream.Name(), file), written, 0o600))
		}
	}
}

// publishBlockFiller publishes 1 kB to a stream, and records the acknowledgement.
func publishBlockFiller(t *testing.T, c *consumption) error {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()

	ack, err := c.js.Publish(ctx, c.stream, make([]byte, 1000))
	if err == nil {
		c.confirm(ack.Sequence)
	}
	return err
}

// waitForStream waits until "stream list" reports a state of a stream in the account shop that passes a check.
func (l localCluster) waitForStream(name string, check func(bus.AppStreamInfo) bool) {
	l.t.Helper()
	cluster.WaitFor(l.t, 2*time.Minute, "the status of "+name, func() error {
		var shown struct{ Streams []bus.AppStreamInfo }
		decode(l.t, l.run(0, "stream list --json"), &shown)
		if !slices.ContainsFunc(shown.Streams, func(s bus.AppStreamInfo) bool { return s.Name == name && check(s) }) {
			cluster.Wait(l.t.Context(), time.Second) // the API limits the rate of requests
			return fmt.Errorf("%+v", shown.Streams)
		}
		return nil
	})
}

// The stream has one replica, so that a bug in the proxy couldn't stop it.
func (w loginWorld) proxyRejectsLastMsgID() {
	t := w.t
	p := team.StartProxy(t, "--account", "shop", "--credential", w.addShopMachine("conditional"))
	for _, options := range [][]nats.Option{nil, {nats.UseOldRequestStyle()}} {
		js, err := jetstream.New(p.Connect(options...), jetstream.WithDefaultTimeout(patience))
		noError(t, err)
		createStream(t, js, jetstream.StreamConfig{Name: "CONDITIONAL"}, 1)

		// The condition holds, so only the proxy can have rejected the message.
		_, err = js.Publish(t.Context(), "CONDITIONAL", nil, jetstream.WithExpectLastMsgID("0"))
		if apiErr, ok := errors.AsType[*jetstream.APIError](err); !ok || apiErr.ErrorCode != jetstream.JSErrCodeBadRequest {
			t.Errorf("the publisher got %v", err)
		}

		ack, err := js.Publish(t.Context(), "CONDITIONAL", nil, jetstream.WithExpectLastSequence(1))
		if err != nil || ack.Sequence != 2 {
			t.Errorf("a condition on the sequence: %+v, %v", ack, err)
		}
		noError(t, js.DeleteStream(t.Context(), "CONDITIONAL"))
	}
}
