package bench

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

const (
	distantRoundTrip     = 100 * time.Millisecond
	distantBitsPerSecond = 20_000_000
)

// distantData is what a cluster holds: some rooms or streams, each with count random messages or files of one size.
type distantData struct{ places, count, size int }

func (d distantData) bytes() int { return d.places * d.count * d.size }

// BenchmarkDistance backs a cluster up and restores it into an empty one, first beside it and then through a slow link. The link allows
// the time in which the payloads cross it: once for a backup, and twice for a restore, which reads them back. The cases with next to no
// data show the round trips that no bandwidth saves. Each runs once, regardless of b.N.
func BenchmarkDistance(b *testing.B) {
	total := sized(16<<20, 2<<20)
	split := func(places, size int) distantData { return distantData{places, total / places / size, size} }
	table{os.Stdout}.head("The operator is %s away, on %d Mbit/s.", distantRoundTrip, distantBitsPerSecond/1_000_000)
	for _, c := range []struct {
		name  string
		start func(*testing.B, distantData) *cluster.Cluster
		data  distantData
	}{
		{"room-64KB", startWithRooms, split(1, 64<<10)},
		{"room-1KB", startWithRooms, split(1, 1<<10)},
		{"rooms-20", startWithRooms, split(20, 8<<10)},
		{"rooms-20-tiny", startWithRooms, distantData{20, 5, 100}},
		{"file-large", startWithFiles, split(1, total)},
		{"files-256KB", startWithFiles, split(4, 256<<10)},
		{"users-1000", startWithUsers, distantData{count: 1000}},
		{"stream-64KB", startWithStreams, split(1, 64<<10)},
		{"stream-1KB", startWithStreams, split(1, 1<<10)},
		{"streams-20", startWithStreams, split(20, 8<<10)},
		{"streams-20-tiny", startWithStreams, distantData{20, 5, 100}},
	} {
		b.Run(c.name, func(b *testing.B) { measureDistance(b, c.name, c.start(b, c.data), c.data.bytes()) })
	}
}

func measureDistance(b *testing.B, name string, c *cluster.Cluster, payloadBytes int) {
	link := c.StartLink(distantRoundTrip, distantBitsPerSecond)
	beside := func(args ...string) cluster.Result { return c.CLI(append([]string{"--direct"}, args...)...) }
	seconds := func(run func(...string) cluster.Result, args []string) float64 {
		began := time.Now()
		if r := run(args...); r.Code != 0 {
			b.Fatalf("unibusctl %v, after %s: %s", args, time.Since(began), r.Stderr)
		}
		return time.Since(began).Seconds()
	}
	compare := func(crossings int, prepare func(), args ...string) {
		prepare()
		near := seconds(beside, args)
		prepare()
		upBefore, downBefore := link.Bytes()
		far := seconds(link.CLI, args)
		up, down := link.Bytes()
		allowed := float64(8*crossings*payloadBytes) / distantBitsPerSecond
		out := table{os.Stdout}
		if allowed < distantRoundTrip.Seconds() {
			out.row(name+", "+args[0]+": round trips", "", "%.0f", (far-near)/distantRoundTrip.Seconds())
		} else {
			out.row(name+", "+args[0]+": far / (2 x link + near)", "at most 1", "%.2fx", far/(2*allowed+near))
		}
		out.row("  seconds: far, link, near", "", "%.1f, %.1f, %.1f", far, allowed, near)
		out.row("  MiB on the link: up, down", "", "%.1f, %.1f", float64(up-upBefore)/(1<<20), float64(down-downBefore)/(1<<20))
	}
	key := filepath.Join(b.TempDir(), "key")
	file := filepath.Join(b.TempDir(), "unibus.backup")
	seconds(c.CLI, []string{"backup", "key", "--out", key})
	compare(1, func() { must(b, os.RemoveAll(file)) }, "backup", "create", "--out", file, "--recipients-file", key+".pub")
	compare(2, func() { emptyCluster(b, c) }, "restore", file, "--age-identity", key, "--revoked", "none", "--yes")
}

func emptyCluster(b *testing.B, c *cluster.Cluster) {
	for _, i := range c.Nodes() {
		c.Kill(i)
		must(b, os.RemoveAll(filepath.Join(c.NodeDir(i), "state")))
	}
	for _, i := range c.Nodes() {
		c.StartNode(i)
	}
	c.WaitHealthy(2 * time.Minute)
}

func randomPayload(size int) []byte {
	payload := make([]byte, size)
	_, _ = rand.Read(payload) // never fails
	return payload
}

// startWithRooms gives each room a queue too.
func startWithRooms(b *testing.B, d distantData) *cluster.Cluster {
	const windowBytes = 256 << 10
	w, ctx := newWorld(b, cluster.Options{}), b.Context()
	for n := range d.places {
		id := bus.RoomID(fmt.Sprint("room-", n))
		w.AddRoom(id, w.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 32 << 20, Jobs: true}})
		conn := w.Connect(b, w.Admin, func(*sdk.DialConfig) {})
		room, err := conn.Room(ctx, id)
		must(b, err)
		cluster.WaitFor(b, stallTimeout, "a queue", func() error {
			_, err := room.CreateQueue(ctx, sdk.QueueConfig{Name: "work"})
			return err
		})
		for left := d.count; left > 0; {
			var sent []*sdk.PublishFuture
			for ; left > 0 && len(sent)*d.size < windowBytes; left-- {
				sent = append(sent, room.PublishAsync(ctx, sdk.OutgoingMessage{Topic: "work", Data: randomPayload(d.size)}))
			}
			for _, future := range sent {
				_, err := future.Wait(ctx)
				must(b, err)
			}
		}
		conn.Close()
	}
	return w.Cluster
}

func startWithFiles(b *testing.B, d distantData) *cluster.Cluster {
	w := newWorld(b, cluster.Options{})
	api := w.SDK(b, w.Admin)
	for n := range d.places {
		id := bus.RoomID(fmt.Sprint("room-", n))
		w.AddRoom(id, w.Admin, bus.RoomOptions{})
		for k := range d.count {
			content := randomPayload(d.size)
			cluster.WaitFor(b, stallTimeout, "a file", func() error {
				_, err := api.PutBlob(b.Context(), id, bus.BlobName(fmt.Sprint("file-", k)), bytes.NewReader(content), sdk.BlobOptions{})
				return err
			})
		}
	}
	return w.Cluster
}

func startWithUsers(b *testing.B, d distantData) *cluster.Cluster {
	w := newWorld(b, cluster.Options{})
	w.AddRoom("all", w.Admin, bus.RoomOptions{})
	w.AddUsers(d.count, "user", "all")
	return w.Cluster
}

// startWithStreams gives each stream of an application account a consumer too.
func startWithStreams(b *testing.B, d distantData) *cluster.Cluster {
	r := newRestoreBench(b, 64)
	for n := range d.places {
		name := fmt.Sprint("STREAM", n)
		r.fill(name, d.count, d.size)
		_, err := r.js.CreateConsumer(b.Context(), name, jetstream.ConsumerConfig{Durable: "work"})
		must(b, err)
	}
	return r.c
}
