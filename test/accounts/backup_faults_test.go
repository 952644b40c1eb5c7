package accounts

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// With a frozen or dead node, a backup lacks only what no other node has. The backup says so, and --keep then keeps
// the last complete backup.
func TestBackupWithoutANode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop", "full connections=1")
	shop := s.enter(t, 1, "shop")
	shared := fillStream(t, shop, jetstream.StreamConfig{Name: "SHARED", Replicas: 3}, 20)
	acknowledge(t, shared, 5, 0)
	lonely, err := shared.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "lonely", Replicas: 1})
	noError(t, err)
	var lost int
	_, err = fmt.Sscanf(lonely.CachedInfo().Cluster.Leader, "n%d", &lost)
	noError(t, err)
	// The servers spread streams over the nodes, so soon there is one stream on the consumer's node,
	// and one on another node.
	byIsLost := map[bool]string{}
	for n := 0; len(byIsLost) < 2; n++ {
		name := fmt.Sprint("SINGLE", n)
		byIsLost[nodeOfStream(t, fillStream(t, shop, jetstream.StreamConfig{Name: name}, 3)) == lost] = name
	}
	removeBackstop(t, s.World, 20, 1)
	full := s.enter(t, 1, "full")
	fillStream(t, full, jetstream.StreamConfig{Name: "ANY", Replicas: 3}, 1)
	cluster.WaitFor(t, 2*time.Minute, "a backup that finds no free connection", func() error {
		file := fmt.Sprint("full", time.Now().UnixNano())
		r := s.CLI(s.create(file)...)
		if r.Code != 3 || !strings.Contains(r.Stderr, "the streams of account full") || !strings.Contains(r.Stderr, "no connection left") {
			return fmt.Errorf("%+v", r)
		}
		s.want(t, 0, s.read("verify", file), "stream SHARED: 20 messages, 2 consumers")
		return nil
	})

	older := filepath.Join(s.dir, "nightly", "unibus-20200101T000000Z.backup")
	noError(t, os.MkdirAll(filepath.Dir(older), 0o700))
	noError(t, os.WriteFile(older, nil, 0o600))
	for _, fault := range []struct {
		name  string
		begin func(int, ...cluster.Service)
	}{{"frozen", s.Pause}, {"dead", s.Kill}} {
		fault.begin(lost)
		var r cluster.Result
		cluster.WaitFor(t, 3*time.Minute, "a backup with a node that is "+fault.name, func() error {
			if r = s.runNightly(t, "--skip-account", "full"); r.Code == 3 && r.Stdout == "" {
				return fmt.Errorf("%+v", r) // the records need a leader
			}
			return nil
		})
		lacks := []string{"not in the backup: stream " + byIsLost[true] + " of account shop", "consumer lonely of stream SHARED"}
		wantOutput(t, r, 3, lacks...)
		files, err := filepath.Glob(filepath.Join(s.dir, "nightly", "*.backup"))
		if err != nil || files[0] != older {
			t.Fatalf("an older backup is removed: %q, %v", files, err)
		}
		newest := filepath.Join("nightly", filepath.Base(files[len(files)-1]))
		s.want(t, 0, s.read("verify", newest, s.signer(t)...),
			append(lacks, "stream SHARED: 20 messages, 1 consumers", "stream "+byIsLost[false]+": 3 messages")...)
	}
}

// A backup made during writes has every key of a bucket and a gapless stream. A restore of it that is
// killed can be repeated.
func TestBackupAmidWrites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const keys, largeKeys = 20, 160
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	kv, err := shop.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "hot"})
	noError(t, err)
	// The snapshot takes long to get past these, and meanwhile the other keys are replaced.
	random := rand.NewChaCha8([32]byte{})
	large := make([]byte, 512<<10)
	for n := range largeKeys {
		_, _ = random.Read(large)
		_, err := kv.Put(t.Context(), fmt.Sprint("large", n), large)
		noError(t, err)
	}
	for n := range keys {
		_, err := kv.PutString(t.Context(), fmt.Sprint("key", n), "first")
		noError(t, err)
	}
	fillStream(t, shop, jetstream.StreamConfig{Name: "LOG", Replicas: 3}, 50)
	writing, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	writers.Go(func() {
		for n := 0; writing.Err() == nil; n++ {
			_, _ = kv.PutString(writing, fmt.Sprint("key", n%keys), "later")
		}
	})
	writers.Go(func() {
		for writing.Err() == nil {
			_, _ = shop.Publish(writing, "LOG.more", nil)
		}
	})
	r := s.CLI(s.create("busy.backup")...)
	stop()
	writers.Wait()
	wantOutput(t, r, 0)

	for _, name := range []string{"KV_hot", "LOG"} {
		noError(t, shop.DeleteStream(t.Context(), name))
	}
	begun, err := shop.Conn().SubscribeSync("$JS.SNAPSHOT.RESTORE.KV_hot.*")
	noError(t, err)
	noError(t, shop.Conn().Flush())
	restore := s.CLICommand(nil, s.restore("busy.backup", "--account", "shop")...)
	noError(t, restore.Start())
	_, err = begun.NextMsg(time.Minute)
	noError(t, restore.Process.Kill())
	_ = restore.Wait() // it was killed
	noError(t, err)
	noError(t, begun.Unsubscribe())
	cluster.WaitFor(t, 2*time.Minute, "the servers to give the restore up", func() error {
		if r := s.CLI(s.restore("busy.backup", "--dry-run")...); r.Code != 1 || !strings.Contains(r.Stderr, "add --replace-empty") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	s.want(t, 0, s.restore("busy.backup", "--replace-empty"))

	if restored, err := kv.Keys(t.Context()); err != nil || len(restored) != keys+largeKeys {
		t.Errorf("the bucket has %d keys, want %d: %v", len(restored), keys+largeKeys, err)
	}
	log, err := shop.Stream(t.Context(), "LOG")
	noError(t, err)
	if state := log.CachedInfo().State; state.Msgs < 50 || state.Msgs != state.LastSeq {
		t.Errorf("the stream has %d messages up to %d", state.Msgs, state.LastSeq)
	}
}

// A restore succeeds although a node dies with the only replica of a stream, or while that is scaled. The node gets its replica when it
// is back.
func TestRestoreWithoutANode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	shop := s.enter(t, 1, "shop")
	acknowledge(t, fillStream(t, shop, jetstream.StreamConfig{Name: "JOBS", Replicas: 3, Retention: jetstream.WorkQueuePolicy}, 5), 0, 0)
	before := dumpStream(t, shop, "JOBS")
	s.mustCreate(t, "jobs.backup")
	waitForHolders := func(isEnough func(count int) bool) (holders []int) {
		cluster.WaitFor(t, time.Minute, "the replicas of JOBS", func() error {
			holders = slices.DeleteFunc(s.Nodes(), func(node int) bool {
				_, err := os.Stat(filepath.Join(s.StoreDir(node), "jetstream", "APP_shop", "streams", "JOBS"))
				return err != nil
			})
			if !isEnough(len(holders)) {
				return fmt.Errorf("they are on %d", holders)
			}
			return nil
		})
		return holders
	}
	for _, replicas := range []int{1, 3} {
		noError(t, shop.DeleteStream(t.Context(), "JOBS"))
		waitForHolders(func(count int) bool { return count == 0 })
		var output bytes.Buffer
		restore := s.CLICommand(nil, s.restore("jobs.backup", "--account", "shop")...)
		restore.Stdout, restore.Stderr = &output, &output
		noError(t, restore.Start())
		lost := waitForHolders(func(count int) bool { return count > 0 })[0]
		waitForHolders(func(count int) bool { return count >= replicas })
		s.Kill(lost)
		if err := restore.Wait(); err != nil || !strings.Contains(output.String(), "it has 2 of its 3 replicas") {
			t.Fatalf("with %d replicas, n%d has died: %v\n%s", replicas, lost, err, &output)
		}
		t.Log(&output)
		s.StartNode(lost)
		s.WaitHealthy(2 * time.Minute)
		shop = s.enter(t, lost, "shop")
		makeLeader(t, shop, "JOBS", lost)
		if after := dumpStream(t, shop, "JOBS"); !slices.Equal(after, before) {
			t.Errorf("n%d has %q, want %q", lost, after, before)
		}
	}
}

// Each of the backups that run while a node dies or freezes is complete.
func TestBackupsSurviveAFailingNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const concurrentBackups = 6
	s := startBackupSite(t, "shop")
	fillStream(t, s.enter(t, 1, "shop"), jetstream.StreamConfig{Name: "LOG", Replicas: 3}, 20)
	mustRun(t, s.World, "room", "create", "log", "--durable")
	s.mustCreate(t, "first.backup")
	for i, fail := range []func(int, ...cluster.Service){s.Kill, s.Pause, s.Kill} {
		node := i + 1
		var begun atomic.Int32
		var hasFailed atomic.Bool
		var backups sync.WaitGroup
		finish := func() {
			hasFailed.Store(true)
			backups.Wait()
		}
		t.Cleanup(finish)
		for range concurrentBackups {
			backups.Go(func() {
				for !hasFailed.Load() {
					output, err := s.CLICommand(nil, s.create(fmt.Sprint(node, "-", begun.Add(1)))...).CombinedOutput()
					if err != nil || !bytes.Contains(output, []byte("with 20 messages")) {
						t.Errorf("while n%d fails: %v: %s", node, err, output)
					} else if bytes.Contains(output, []byte("begins again")) {
						t.Logf("%s", output)
					}
				}
			})
		}
		cluster.WaitReady(t, 2*time.Minute, "backups at different steps", func() error {
			if count := begun.Load(); count < concurrentBackups*3/2 {
				return fmt.Errorf("%d have begun", count)
			}
			return nil
		})
		fail(node)
		finish()
		s.Kill(node)
		s.StartNode(node)
		s.WaitHealthy(2 * time.Minute)
	}
}
