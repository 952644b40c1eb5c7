package upstream

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// skippingRoom is the stream of a restored room on bare servers. It has a gap of about 10^15 sequence numbers.
type skippingRoom struct {
	reportCluster
	stored  []uint64 // the messages that it must have
	lastSeq uint64
}

const (
	skippingStream  = "ROOM_ops"
	skippingSubject = "store.ops.a.t"
)

// startSkippingRoom restores the messages 1 to 5 on three servers. extra is added to their configuration.
func startSkippingRoom(t *testing.T, extra string) *skippingRoom {
	t.Parallel()
	s := start(t, 3, "jetstream { store_dir: '$STORE', sync_interval: always }\n"+extra)
	r := &skippingRoom{reportCluster: reportCluster{s, s.js(0)}, stored: []uint64{1, 2, 3, 4, 5}, lastSeq: 5}
	for i := range 3 {
		s.limitMemory(i)
	}
	r.putStream(jetstream.StreamConfig{Name: "READY"})
	r.restore("")
	return r
}

// limitMemory makes a server that fills its memory exit before it harms the machine.
func (s *servers) limitMemory(i int) {
	const limit = 768 << 20
	if err := unix.Prlimit(s.cmds[i].Process.Pid, unix.RLIMIT_DATA, &unix.Rlimit{Cur: limit, Max: limit}, nil); err != nil {
		s.t.Fatal(err)
	}
}

// restore creates the stream with the messages r.stored, as the restore of a backup does.
func (r *skippingRoom) restore(skipped bus.Sequences) {
	ctx := r.t.Context()
	saved := stream.Extent{Messages: uint64(len(r.stored)), FirstSeq: r.stored[0], LastSeq: r.lastSeq, Skipped: skipped}
	extent := history.ExtentToRestore(saved, "", stream.NewestLevel, time.Now())

	var restore *history.Restore
	cluster.WaitReady(r.t, time.Minute, "the restore to begin", func() (err error) {
		restore, err = history.BeginRestore(ctx, r.client.Conn(), "ops", bus.Retention{}, extent, stream.NewestLevel)
		return err
	})
	for _, seq := range r.stored {
		r.must(restore.Write(ctx, stream.Record{Key: skippingSubject, Revision: seq, At: time.Now(), Value: []byte("old")}))
	}
	r.must(restore.Finish(ctx))
	r.lastSeq = extent.LastSeq
}

func (r *skippingRoom) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *skippingRoom) publishOne() {
	r.lastSeq++
	r.stored = append(r.stored, r.lastSeq)
	r.retry("a new message", func(ctx context.Context) error {
		ack, err := r.client.Publish(ctx, skippingSubject, []byte("new"), jetstream.WithMsgID(fmt.Sprint(r.lastSeq)))
		if err == nil && ack.Sequence != r.lastSeq {
			r.t.Fatalf("the new message has number %d, want %d", ack.Sequence, r.lastSeq)
		}
		return err
	})
}

func (r *skippingRoom) delete(index int) {
	r.retry("a deletion", func(ctx context.Context) error { return history.Remove(ctx, r.client.Conn(), "ops", r.stored[index]) })
	r.stored = slices.Delete(r.stored, index, index+1)
}

// restartAfter stops a server, removes the files of the stream that match patterns, and starts the server again.
func (r *skippingRoom) restartAfter(stop func(int), server int, patterns ...string) {
	stop(server)
	for _, pattern := range patterns {
		found, err := filepath.Glob(filepath.Join(r.store(server), "jetstream", pattern))
		r.must(err)
		for _, path := range found {
			r.must(os.RemoveAll(path))
		}
	}
	r.restart(server)
	r.limitMemory(server)
}

// wantStored waits until every replica has exactly the expected messages.
func (r *skippingRoom) wantStored(after string) {
	r.t.Helper()
	r.js(0)
	system := r.connect(r.t, 0, "sys")
	defer system.Close()
	cluster.WaitFor(r.t, time.Minute, "the replicas after "+after, func() error {
		replicas, err := sys.Replicas(r.t.Context(), system, "BUS", skippingStream, 3)
		if err != nil || len(replicas) < 3 {
			return fmt.Errorf("%+v: %w", replicas, err)
		}
		for _, state := range replicas {
			if state.LastSeq != r.lastSeq || state.Messages != uint64(len(r.stored)) {
				return fmt.Errorf("%+v, want %v up to %d", replicas, r.stored, r.lastSeq)
			}
		}

		var got []uint64
		read, err := history.Read(r.t.Context(), r.client.Conn(), "ops", func(m stream.Record) error {
			got = append(got, m.Revision)
			return nil
		})
		if err != nil || !slices.Equal(got, r.stored) || len(read.Differences)+len(read.Missing) > 0 {
			return fmt.Errorf("read %v, want %v: %+v: %w", got, r.stored, read, err)
		}
		return nil
	})
}

// A restored room skips about 10^15 sequence numbers. The servers must pass over such a gap in one step when they store,
// delete, start, replay and catch up, whether it ends the stream or lies inside it. Otherwise they would hang.
func TestServersPassOverSkippedSequences(t *testing.T) {
	tier.Long(t)
	r := startSkippingRoom(t, "")
	random := rand.New(rand.NewPCG(tier.Seed(t), 0))
	failures := []struct {
		name string
		run  func()
	}{
		{"a restart", func() { r.restartAfter(r.stop, random.IntN(3)) }},
		{"a lost index", func() { r.restartAfter(r.stop, random.IntN(3), "BUS/streams/ROOM_ops/msgs/index.db") }},
		{"a lost replica", func() { r.restartAfter(r.stop, 1+random.IntN(2), "BUS/streams/ROOM_ops", "SYS/_js_/S-*") }},
		{"a crash of all servers", func() {
			r.kill(1)
			r.kill(2)
			r.restartAfter(r.kill, 0)
			r.restartAfter(func(int) {}, 1)
			r.restartAfter(func(int) {}, 2)
		}},
	}

	for _, change := range []struct {
		name string
		run  func()
	}{
		{"the restore", func() {}},
		{"deleting the message before the gap", func() { r.delete(4) }},
		{"new messages", func() { r.publishOne(); r.publishOne() }},
		{"deleting all new messages", func() { r.delete(4); r.delete(4) }},
		{"a second restore", func() {
			r.publishOne()
			r.must(history.Drop(t.Context(), r.client.Conn(), "ops"))
			r.restore(bus.SequenceRange(6, r.lastSeq-3))
		}},
		{"deleting all old messages", func() {
			for len(r.stored) > 0 {
				r.delete(random.IntN(len(r.stored)))
			}
		}},
	} {
		change.run()
		r.wantStored(change.name)
		for _, i := range random.Perm(len(failures)) {
			failures[i].run()
			r.wantStored(change.name + " and " + failures[i].name)
		}
	}
	r.publishOne()
	r.wantStored("the last message")
}

// checkBucket copies the stream, which must have six messages, into a bucket with the same gap, and uses that.
func (r *skippingRoom) checkBucket() {
	ctx := r.t.Context()
	config := jetstream.StreamConfig{Name: "KV_copy", Replicas: 3, MaxMsgsPerSubject: 64, Mirror: &jetstream.StreamSource{
		Name: skippingStream, SubjectTransforms: []jetstream.SubjectTransformConfig{{Source: skippingSubject, Destination: "$KV.copy.key"}},
	}}
	mirror := createReplicatedStream(r.t, r.client, config)
	r.retry("the bucket to be filled", func(ctx context.Context) error {
		_, err := mirror.GetMsg(ctx, r.lastSeq)
		return err
	})
	config.Mirror, config.Subjects = nil, []string{"$KV.copy.>"}
	_, err := r.client.UpdateStream(ctx, config)
	r.must(err)

	bucket, err := r.client.KeyValue(ctx, "copy")
	r.must(err)
	revision, err := bucket.Update(ctx, "key", []byte("newer"), r.lastSeq)
	r.must(err)
	cluster.WaitFor(r.t, time.Minute, "the key's history", func() error {
		entries, err := bucket.History(ctx, "key")
		if err != nil || len(entries) != 7 || entries[6].Revision() != revision {
			return fmt.Errorf("%d entries: %w", len(entries), err)
		}
		return nil
	})
}

// Mirrors, sources and buckets on disk follow a stream across a gap, also at a site.
func TestCopiesAcrossSkippedSequences(t *testing.T) {
	tier.Long(t)
	hub := cluster.Loopback(cluster.FreePort(t))
	r := startSkippingRoom(t, "")
	r.stop(0)
	r.append(t, 0, fmt.Sprintf("leafnodes { listen: %q }\n", hub))
	r.restart(0)
	r.limitMemory(0)
	r.wantStored("a restart")

	site := start(t, 1, fmt.Sprintf("server_name: site\njetstream { store_dir: '$STORE', domain: site }\n"+
		"leafnodes { remotes: [ { url: %q, account: BUS } ] }\n", "nats://bus:bus@"+hub))
	site.limitMemory(0)
	siteClient := site.js(0)

	// The hub has no domain, so the site reaches its API through a prefix that this relay serves.
	_, err := r.client.Conn().Subscribe("hub.API.>", func(m *nats.Msg) {
		_ = r.client.Conn().PublishRequest("$JS."+strings.TrimPrefix(m.Subject, "hub."), m.Reply, m.Data)
	})
	r.must(err)
	origin := &jetstream.StreamSource{Name: skippingStream}
	remoteOrigin := &jetstream.StreamSource{Name: skippingStream, External: &jetstream.ExternalStream{APIPrefix: "hub.API"}}

	copies := map[string]jetstream.Stream{
		"a mirror": createReplicatedStream(t, r.client, jetstream.StreamConfig{Name: "MIRROR", Mirror: origin}),
		"a source": createReplicatedStream(t, r.client, jetstream.StreamConfig{Name: "SOURCED", Sources: []*jetstream.StreamSource{origin}}),
	}
	copies["a site's mirror"], err = siteClient.CreateStream(t.Context(), jetstream.StreamConfig{Name: "MIRROR", Mirror: remoteOrigin})
	r.must(err)
	r.publishOne()
	for name, copied := range copies {
		cluster.WaitFor(t, 2*time.Minute, name+" to have all messages", func() error {
			info, err := copied.Info(t.Context())
			if err == nil && info.State.Msgs != 6 {
				return fmt.Errorf("%+v", info.State)
			}
			return err
		})
	}

	r.checkBucket()
}
