package accounts

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Streams that depend on others or on their consumers keep working after a restore, and a large stream is restored too.
func TestRestoredStreamsGoOn(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const many = 100_000
	ctx := t.Context()
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	origin := fillStream(t, shop, jetstream.StreamConfig{Name: "ORIGIN", Replicas: 3, Compression: jetstream.S2Compression, FirstSeq: 100}, 5)
	_, err := origin.CreatePushConsumer(ctx, jetstream.ConsumerConfig{Durable: "pushed", DeliverSubject: "pushed", DeliverPolicy: jetstream.DeliverNewPolicy})
	noError(t, err)
	_, err = origin.CreateConsumer(ctx, jetstream.ConsumerConfig{Name: "named", InactiveThreshold: time.Hour})
	noError(t, err)
	fillStream(t, shop, jetstream.StreamConfig{Name: "QUEUE", Replicas: 3, Retention: jetstream.WorkQueuePolicy}, 5)
	for _, config := range []jetstream.StreamConfig{
		{Name: "DRAINED", Sources: []*jetstream.StreamSource{{Name: "QUEUE"}}},
		{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ORIGIN"}},
		{Name: "SOURCED", Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}}, Replicas: 3},
	} {
		_, err := shop.CreateStream(ctx, config)
		noError(t, err)
	}
	wantCopies := func(count uint64) {
		t.Helper()
		for _, name := range []string{"MIRROR", "SOURCED", "DRAINED"} {
			cluster.WaitFor(t, 2*time.Minute, "the messages in "+name, func() error {
				copied, err := shop.Stream(ctx, name)
				if err == nil && copied.CachedInfo().State.Msgs != count {
					err = fmt.Errorf("%+v", copied.CachedInfo().State)
				}
				return err
			})
		}
	}
	wantCopies(5)
	interest := fillStream(t, shop, jetstream.StreamConfig{Name: "INTEREST", Replicas: 3, Retention: jetstream.InterestPolicy}, 0)
	acknowledge(t, interest, 0, 0)
	_, err = shop.Publish(ctx, "INTEREST.one", nil)
	noError(t, err)
	fillStream(t, shop, jetstream.StreamConfig{Name: "PLACED", MaxBytes: 1 << 20, Placement: &jetstream.Placement{Cluster: shop.Conn().ConnectedClusterName()}}, 1)
	fillStream(t, shop, jetstream.StreamConfig{Name: "LARGE", Replicas: 3}, 0)
	for n := range many {
		_, err := shop.PublishAsync("LARGE.x", make([]byte, 128))
		noError(t, err)
		if n%1000 == 999 {
			<-shop.PublishAsyncComplete()
		}
	}
	fillStream(t, shop, jetstream.StreamConfig{Name: "BRIEF", AllowMsgTTL: true}, 1)
	_, err = shop.Publish(ctx, "BRIEF.soon", nil, jetstream.WithMsgTTL(20*time.Second))
	noError(t, err)
	began := time.Now()
	s.want(t, 0, s.create("kinds.backup"))
	t.Logf("backup: %s", time.Since(began))
	s.want(t, 0, s.read("drill", "kinds.backup", "--nats-server", filepath.Join(s.Bin, "nats-server")))
	cluster.WaitFor(t, time.Minute, "the end of the TTL", func() error {
		if left := dumpStream(t, shop, "BRIEF"); len(left) != 2 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})

	before := dumpStream(t, shop, "ORIGIN")
	for _, name := range []string{"MIRROR", "SOURCED", "DRAINED", "QUEUE", "ORIGIN", "INTEREST", "PLACED", "LARGE", "BRIEF"} {
		noError(t, shop.DeleteStream(ctx, name))
	}
	began = time.Now()
	r := s.want(t, 0, s.restore("kinds.backup", "--account", "shop"),
		fmt.Sprintf("LARGE: %d messages, 0 consumers written, read back", many), "INTEREST: 1 messages, 1 consumers written, read back",
		"ORIGIN: 5 messages, 2 consumers written, read back", "PLACED: 1 messages, 0 consumers written, read back")
	t.Logf("restore: %s", time.Since(began))
	if hadBoth := strings.Contains(r.Stdout, "BRIEF: 2 messages"); hadBoth && !strings.Contains(r.Stdout, "have removed 1 of them since") {
		t.Errorf("the expired message is not mentioned:\n%s", r.Stdout)
	}
	if after := dumpStream(t, shop, "ORIGIN"); !slices.Equal(after, before) {
		t.Errorf("%q, want %q", after, before)
	}
	pushed, err := shop.Conn().SubscribeSync("pushed")
	noError(t, err)
	_, err = shop.Publish(ctx, "ORIGIN.later", []byte("later"))
	noError(t, err)
	_, err = shop.Publish(ctx, "QUEUE.later", nil)
	noError(t, err)
	if m, err := pushed.NextMsg(time.Minute); err != nil || string(m.Data) != "later" {
		t.Errorf("the push consumer delivers %v: %v", m, err)
	}
	_, err = shop.Consumer(ctx, "ORIGIN", "named")
	noError(t, err)
	wantCopies(6)
}

// Many streams of each retention are backed up and restored together. None needs a second attempt, and all replicas are equal.
func TestManyStreamsAreRestoredTogether(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const streams = 150
	s := startBackupSite(t, "shop streams=200")
	shop := s.enter(t, 1, "shop")
	for n := range streams {
		name := fmt.Sprint("S", n)
		fillStream(t, shop, jetstream.StreamConfig{Name: name, Replicas: 3, Retention: jetstream.RetentionPolicy(n % 3)}, 0)
		_, err := shop.CreateConsumer(t.Context(), name, jetstream.ConsumerConfig{Durable: "worker"})
		noError(t, err)
		for range 3 {
			_, err := shop.Publish(t.Context(), name+".0", nil)
			noError(t, err)
		}
	}
	s.mustCreate(t, "many.backup")
	s.loseAllDisks(t)
	began := time.Now()
	r := s.want(t, 0, s.restore("many.backup"))
	t.Logf("the restore has taken %.0f s", time.Since(began).Seconds())
	if strings.Count(r.Stdout, "3 messages, 1 consumers written, read back") != streams || strings.Contains(r.Stderr, "trying again") {
		t.Errorf("%s%s", r.Stdout, r.Stderr)
	}
	s.want(t, 0, []string{"cluster", "check", "--deep"})
	shop = s.enter(t, 1, "shop")
	for n := range streams {
		waitForMessages(t, shop, fmt.Sprint("S", n), 3)
	}
}
