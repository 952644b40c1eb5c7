package accounts

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Streams that remove messages in every intended way cause no gap in a backup, and keep their leaders.
func TestBackupFindsNoGapInBusyStreams(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const backups = 12
	s := startBackupSite(t, "shop streams=40")
	shop := s.enter(t, 1, "shop")
	stepDowns, err := shop.Conn().SubscribeSync("$JS.API.STREAM.LEADER.STEPDOWN.*")
	noError(t, err)
	working, stop := context.WithCancel(t.Context())
	var programs sync.WaitGroup
	defer programs.Wait()
	defer stop()
	// A step may fail, because the programs disturb each other.
	repeat := func(step func(ctx context.Context, n int)) {
		programs.Go(func() {
			for n := 0; working.Err() == nil; n++ {
				ctx, cancel := context.WithTimeout(working, 5*time.Second)
				step(ctx, n)
				cancel()
			}
		})
	}
	written := map[string]jetstream.Stream{}
	for _, config := range []jetstream.StreamConfig{
		{Name: "JOBS", Retention: jetstream.WorkQueuePolicy},
		{Name: "INTEREST", Retention: jetstream.InterestPolicy},
		{Name: "LOCKS", MaxMsgsPerSubject: 1, MaxAge: time.Second},
		{Name: "BUCKET", MaxMsgsPerSubject: 2},
		{Name: "MARKERS", AllowMsgTTL: true, AllowRollup: true, SubjectDeleteMarkerTTL: time.Second, MaxAge: time.Second},
		{Name: "ROLLING", MaxMsgs: 50},
		{Name: "PURGED"},
		{Name: "SCALED", MaxMsgs: 200},
	} {
		config.Replicas = 3
		written[config.Name] = fillStream(t, shop, config, 0)
		repeat(func(ctx context.Context, n int) {
			_, _ = shop.Publish(ctx, fmt.Sprint(config.Name, ".", n%70), numberedMessage(n))
		})
	}
	for _, name := range []string{"JOBS", "INTEREST"} {
		worker, err := written[name].CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "worker", AckWait: time.Second})
		noError(t, err)
		repeat(func(ctx context.Context, n int) {
			if m, err := worker.Next(jetstream.FetchMaxWait(time.Second)); err == nil && n%10 > 0 {
				_ = m.DoubleAck(ctx)
			}
		})
	}
	repeat(func(ctx context.Context, n int) {
		if info, err := written["PURGED"].Info(ctx); err == nil && n%20 > 0 {
			_ = written["PURGED"].DeleteMsg(ctx, info.State.LastSeq-1)
		} else {
			_ = written["PURGED"].Purge(ctx)
		}
	})
	scaled := written["SCALED"].CachedInfo().Config
	repeat(func(ctx context.Context, n int) {
		scaled.Replicas = 1 + n%2*2
		_, _ = shop.UpdateStream(ctx, scaled)
		<-ctx.Done()
	})
	repeat(func(ctx context.Context, n int) {
		name := fmt.Sprint("BRIEF", n%2)
		if made, err := shop.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: 3}); err == nil {
			_, _ = shop.Publish(ctx, name, nil)
			_, _ = made.CreateConsumer(ctx, workerConfig)
		}
		_ = shop.DeleteStream(ctx, fmt.Sprint("BRIEF", (n+1)%2))
	})
	for n := range backups {
		began := time.Now()
		if r := s.want(t, 0, s.create(fmt.Sprint(n))); strings.Contains(r.Stderr, "WARNING") {
			t.Errorf("backup %d says:\n%s", n, r.Stderr)
		}
		t.Logf("backup %d: %s", n, time.Since(began))
	}
	if moved, _, _ := stepDowns.Pending(); moved > 0 {
		t.Errorf("the backups have moved %d leaders", moved)
	}
	stop()
	programs.Wait()
	s.want(t, 0, s.read("drill", fmt.Sprint(backups-1), "--nats-server", filepath.Join(s.Bin, "nats-server")))
}

// A backup into a pipe is complete even if the reader pauses, as an upload in parts does.
func TestBackupIntoSlowPipe(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const (
		partBytes = 10 << 20
		pause     = 22 * time.Second // longer than anybody waits for a server, or a server for anybody
	)
	s := startBackupSite(t, "shop")
	random := rand.NewChaCha8([32]byte{})
	data := make([]byte, 12<<20)
	_, _ = random.Read(data)
	file := filepath.Join(s.dir, "data")
	noError(t, os.WriteFile(file, data[:6<<20], 0o600))
	mustRun(t, s.World, "room", "create", "ops", "--durable")
	mustRun(t, s.World, "room", "put", "ops", file)
	lines := strings.Repeat(strings.Repeat("x", 50_000)+"\n", 250)
	if r := s.CLIEnvironment(nil, strings.NewReader(lines), "pub", "ops"); r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	store, err := s.enter(t, 1, "shop").CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: "files", Replicas: 3})
	noError(t, err)
	_, err = store.PutBytes(t.Context(), "data", data)
	noError(t, err)

	// The pauses come in the room's messages, in its file, and in the object store.
	parts := []int64{1 << 20, 2 * partBytes, partBytes / 2}
	size := s.createThroughPipe(t, "piped.backup", parts, func() { cluster.Hold(t, pause, "the pause", func() error { return nil }) })
	// A second attempt at the stream would hide the effect of one pause, but would not help if every attempt met a
	// pause. So the backup's size must show that there was only one attempt.
	if most := (len(lines) + 6<<20 + len(data)) * 4 / 3 * 101 / 100; size > most {
		t.Errorf("the backup has %d bytes, and so has something twice; want at most %d", size, most)
	}
	s.want(t, 0, s.read("verify", "piped.backup"), "250 messages of 1 rooms, 1 files", "stream OBJ_files: 97 messages")
}
