package upstream

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The servers paginate large responses, and abort a restore that is idle for 5 s. So unibus
// requests all pages and keeps a restore active. Otherwise the total size of files would be
// unavailable, and a backup on a slow disk could not be restored.
func TestLargeResponsesAndSlowRestores(t *testing.T) {
	t.Parallel()
	nc := start(t, 3, "").connect(t, 0, "bus")
	ctx := t.Context()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js,
		jetstream.StreamConfig{Name: files.Stream, Subjects: []string{"$O.UNIBUS_blobs.>"}, MaxMsgsPerSubject: 1, AllowDirect: true})

	said := []stream.Record{
		{Key: "store.ops.a.t", Revision: 7, At: time.Now().Add(-time.Hour), Value: []byte("one")},
		{Key: "store.ops.a.t", Revision: 9, At: time.Now(), Value: []byte("two")},
	}

	// In their first seconds, the servers replace duplicate routes, and briefly consider each other offline.
	var restore *history.Restore
	cluster.WaitFor(t, cluster.Patience, "the restore to begin", func() (err error) {
		restore, err = history.BeginRestore(ctx, nc, "ops",
			bus.Retention{}, stream.Extent{Messages: 2, FirstSeq: 7, LastSeq: 9}, stream.NewestLevel)
		return err
	})
	if err := restore.Write(ctx, said[0]); err != nil {
		t.Fatal(err)
	}
	paused := time.Now()

	view, err := lease.New(lease.Config{Conn: nc, Service: "unibusctl", Node: "test"})
	if err != nil {
		t.Fatal(err)
	}
	var rooms []bus.Room
	for i := range 30 {
		id := bus.RoomID(fmt.Sprintf("r%d", i))
		d, err := json.Marshal(record.BlobDirectory{V: record.BlobDirectoryVersion, Room: id, Blobs: []record.StoredBlob{{Name: bus.BlobName(strings.Repeat("n", 400_000)), Size: 1000}}})
		if err != nil {
			t.Fatal(err)
		}
		cluster.WaitFor(t, cluster.Patience, "the directory of "+string(id)+" to be stored", func() error {
			_, err := js.Publish(ctx, "$O.UNIBUS_blobs.D."+string(id), d) // a repeated one replaces the first
			return err
		})
		rooms = append(rooms, bus.Room{ID: id})
	}
	if size, err := files.Open(files.Config{Conn: nc, View: view}).Size(ctx, rooms); err != nil || size != 30_000 {
		t.Errorf("the files have %d bytes, %v", size, err)
	}
	if all, err := stream.Subjects(ctx, nc, files.Stream, "$O.UNIBUS_blobs.D.*"); err != nil || len(all) != 30 {
		t.Errorf("%d subjects, %v", len(all), err)
	}

	cluster.Hold(t, 6*time.Second-time.Since(paused), "the pause of a slow disk", func() error { return nil })
	if err := restore.Write(ctx, said[1]); err != nil {
		t.Fatal(err)
	}
	if err := restore.Finish(ctx); err != nil { // which reads everything back
		t.Fatal(err)
	}
}

// A restore that is given up leaves an empty stream on two servers, and none on the third. The
// next restore, and every backup, must be able to read the two, whichever they are.
func TestBackupAfterAbandonedRestores(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	nc := start(t, 3, "").connect(t, 0, "bus")
	createReplicatedStream(t, stream.JetStream(nc), jetstream.StreamConfig{Name: "ready"})
	var all sync.WaitGroup
	for i := range 8 { // the servers choose which one lacks it
		all.Go(func() {
			id := bus.RoomID(fmt.Sprint("r", i))
			restore, err := history.BeginRestore(t.Context(), nc, id, bus.Retention{},
				stream.Extent{Messages: 2, FirstSeq: 1, LastSeq: 2}, stream.NewestLevel)
			if err == nil {
				restore.Abandon()
				_, err = history.Read(t.Context(), nc, id, func(stream.Record) error { return nil })
			}
			if err != nil {
				t.Errorf("room %s: %v", id, err)
			}
		})
	}
	all.Wait()
}

// The limit of an account counts the limit of each stream once for each replica, and a message
// takes a fixed frame. Otherwise a repair, or the raise of the level, would ask for a size that the
// servers refuse, or for one that does not hold the records.
func TestSpaceOfStreams(t *testing.T) {
	t.Parallel()
	js := stream.JetStream(start(t, 3, "").connect(t, 0, "small"))
	first := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "first", MaxBytes: 1 << 20})
	if free := stream.SpaceFor(t.Context(), js, "second"); free != 3<<20 {
		t.Errorf("%d bytes are free, want 3 MiB", free)
	}
	var refused *jetstream.APIError
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "second", Replicas: 3, MaxBytes: 3<<20 + 1}); !errors.As(err, &refused) {
		t.Errorf("a byte more than is free: %v", err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "second", MaxBytes: 3 << 20})
	if _, err := js.Publish(t.Context(), "first", []byte("four")); err != nil {
		t.Fatal(err)
	}
	if info, err := first.Info(t.Context()); err != nil || info.State.Bytes != 5+4+stream.MessageOverhead {
		t.Errorf("one message: %+v, %v", info, err)
	}
}

// A stream that refuses new messages when it is full keeps all of them when its limit is lowered below their size.
// Otherwise a node that gives back reserved space during another node's upload would delete the oldest files.
func TestALowerLimitDeletesNothing(t *testing.T) {
	t.Parallel()
	js := stream.JetStream(start(t, 3, "").connect(t, 0, "small"))
	files := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "files", MaxBytes: 1 << 20, Discard: jetstream.DiscardNew})
	const stored = 4
	for range stored {
		if _, err := js.Publish(t.Context(), "files", make([]byte, 1000)); err != nil {
			t.Fatal(err)
		}
	}
	lower := files.CachedInfo().Config
	lower.MaxBytes = 2000
	if _, err := js.UpdateStream(t.Context(), lower); err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "files", make([]byte, 1000)); !stream.IsFull(err) {
		t.Errorf("a message beyond the lower limit: %v", err)
	}
	if info, err := files.Info(t.Context()); err != nil || info.State.Msgs != stored || info.State.FirstSeq != 1 {
		t.Errorf("want all %d messages: %+v, %v", stored, info, err)
	}
}
