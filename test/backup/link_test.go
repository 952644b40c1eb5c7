package backup

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Through a link of 4 Mbit/s, a backup and a restore bring back every message and file, and the backup fetches each payload once.
// There are more rooms than a restore works on at once, and more files than it commits together.
func TestBackupThroughASlowLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true})
	nc := team.ConnectRoomsAccount(t, w.Cluster)
	rooms := map[bus.RoomID][]stream.Record{}
	payloadBytes := 0
	for n := range 10 {
		id := bus.RoomID(fmt.Sprint("room-", n))
		rooms[id] = addRoomWithMessages(t, w, nc, id, 0, 100, 100_000*(n+1), 100)
		payloadBytes += 100_000 * (n + 1)
	}
	api := w.SDK(t, w.Admin)
	files := map[bus.BlobName][]byte{}
	for n := range 40 {
		name := bus.BlobName(fmt.Sprint("file-", n))
		files[name] = randomContent(100 * n * n)
		payloadBytes += len(files[name])
		cluster.WaitFor(t, time.Minute, "a file", func() error {
			_, err := api.PutBlob(t.Context(), "room-0", name, bytes.NewReader(files[name]), sdk.BlobOptions{})
			return err
		})
	}

	link := w.StartLink(100*time.Millisecond, 4_000_000)
	key, backup := filepath.Join(t.TempDir(), "key"), filepath.Join(t.TempDir(), "backup")
	team.MustSucceed(t, w.CLI("backup", "key", "--out", key))
	team.MustSucceed(t, link.CLI("backup", "create", "--out", backup, "--recipients-file", key+".pub"))
	if _, down := link.Bytes(); down < int64(payloadBytes) || down > 2*int64(payloadBytes) {
		t.Errorf("the backup has fetched %d bytes for %d", down, payloadBytes)
	}
	for _, i := range w.Nodes() {
		w.Kill(i)
		team.NoError(t, os.RemoveAll(filepath.Join(w.NodeDir(i), "state")))
	}
	for _, i := range w.Nodes() {
		w.StartNode(i)
	}
	w.WaitHealthy(2 * time.Minute)
	team.MustSucceed(t, link.CLI("restore", backup, "--age-identity", key, "--revoked", "none", "--yes"))

	nc = team.ConnectRoomsAccount(t, w.Cluster)
	for id, want := range rooms {
		wantStored(t, nc, id, want, func() {})
	}
	for name, want := range files {
		var got bytes.Buffer
		cluster.WaitFor(t, time.Minute, "a file", func() error {
			got.Reset()
			_, err := api.GetBlob(t.Context(), "room-0", name, &got, sdk.BlobOptions{})
			return err
		})
		if !bytes.Equal(got.Bytes(), want) {
			t.Errorf("%s differs", name)
		}
	}
}

// The read of a room skips nothing if it has to wait for longer than its consumers last, or if the replica that sends the payloads
// lacks a message whose headers the others have sent.
func TestRoomIsReadThroughInterruptions(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	nc := team.ConnectRoomsAccount(t, w.Cluster)
	want := addRoomWithMessages(t, w, nc, "large", slices.Repeat([]int{200_000}, 40)...)
	before := nc.Stats().InBytes
	wantStored(t, nc, "large", want, func() {
		cluster.Hold(t, 25*time.Second, "a reader that waits to fetch little", func() error {
			if fetched := nc.Stats().InBytes - before; fetched > 2<<20 {
				return fmt.Errorf("it has fetched %d bytes", fetched)
			}
			return nil
		})
	})
	wantStored(t, nc, "large", slices.Delete(want, 29, 30), func() {
		if err := history.Remove(t.Context(), nc, "large", 30); err != nil {
			t.Fatal(err)
		}
		w.WaitForReplicas(t, "large", 39)
	})
}

func randomContent(size int) []byte {
	content := make([]byte, size)
	_, _ = rand.Read(content) // never fails
	return content
}

// addRoomWithMessages creates a durable room with messages of these sizes, and returns them without their times. Their headers look like those
// that a server adds.
func addRoomWithMessages(t *testing.T, w *team.World, nc *nats.Conn, id bus.RoomID, sizes ...int) (stored []stream.Record) {
	t.Helper()
	w.AddRoom(id, w.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 16 << 20}})
	for n, size := range sizes {
		m := &nats.Msg{
			Subject: protocol.StoreSubject(id, w.Admin.Key(), "t"), Data: randomContent(size),
			Header: nats.Header{"Status": {"503"}, "Nats-Msg-Size": {"7"}, "Nats-Msg-Id": {fmt.Sprint(n)}},
		}
		cluster.WaitFor(t, time.Minute, "a stored message", func() error {
			_, err := stream.JetStream(nc).PublishMsg(t.Context(), m)
			return err
		})
		stored = append(stored, stream.Record{Key: m.Subject, Revision: uint64(n + 1), Value: m.Data, Header: m.Header})
	}
	return stored
}

// wantStored reads a room, and calls interrupt after its first message.
func wantStored(t *testing.T, nc *nats.Conn, id bus.RoomID, want []stream.Record, interrupt func()) {
	t.Helper()
	var got []stream.Record
	read, err := history.Read(t.Context(), nc, id, func(m stream.Record) error {
		m.At = time.Time{}
		if got = append(got, m); len(got) == 1 {
			interrupt()
		}
		return nil
	})
	if err != nil || len(read.Differences) > 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("room %s has other than its %d messages: %+v, %v", id, len(want), read, err)
	}
}
