package bench

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

// fileStore is one way to store a file.
type fileStore struct {
	put    func(io.ReadSeeker) error
	find   func() error
	get    func(io.Writer) error
	remove func() error
}

// BenchmarkFiles compares the upload and download of 512 MiB with JetStream's object store with three replicas, and with the
// services of olderRelease, in alternating rounds. It runs once, regardless of b.N.
func BenchmarkFiles(b *testing.B) {
	rounds, size, t := sized(5, 2), sized[int64](512<<20, 32<<20), table{os.Stdout}
	content, err := os.Create(filepath.Join(b.TempDir(), "content"))
	must(b, err)
	defer func() { _ = content.Close() }()
	_, err = io.CopyN(content, rand.NewChaCha8([32]byte{}), size)
	must(b, err)
	var sides []func() [2]float64
	for _, s := range []fileStore{
		startObjectStore(b, size),
		startRoomFiles(b, cluster.Options{}),
		startRoomFiles(b, cluster.Options{Bin: cluster.Released(b, olderRelease)}),
	} {
		sides = append(sides, func() [2]float64 { return s.measure(b, io.NewSectionReader(content, 0, size)) })
	}
	t.head("%d alternating rounds with a file of %d MiB.", rounds, size>>20)
	results := alternate(rounds, sides...)
	for direction, name := range []string{"upload", "download"} {
		rates := make([][]float64, len(results))
		for side, all := range results {
			for _, r := range all {
				rates[side] = append(rates[side], r[direction])
			}
		}
		t.ratioRow(name+" of a file / object store", "", rates[1], rates[0])
		t.ratioRow(name+" of a file / object store"+olderLabel, "", rates[2], rates[0])
		t.row("  object store / this build / older release", "", "%.0f / %.0f / %.0f MiB/s",
			median(rates[0]), median(rates[1]), median(rates[2]))
	}
}

// measure returns the rates of an upload and a download, in MiB a second. Both clients verify the digest.
func (s fileStore) measure(b *testing.B, content *io.SectionReader) [2]float64 {
	rate := func(transfer func() error) float64 {
		began := time.Now()
		must(b, transfer())
		return float64(content.Size()) / (1 << 20) / time.Since(began).Seconds()
	}
	upload := rate(func() error { return s.put(content) })
	cluster.WaitFor(b, time.Minute, "the file on all replicas", func() (err error) {
		for n := 0; n < 30 && err == nil; n++ { // any replica of the object store responds, even one that lags
			err = s.find()
		}
		return err
	})
	download := rate(func() error { return s.get(io.Discard) })
	must(b, s.remove())
	return [2]float64{upload, download}
}

func startRoomFiles(b *testing.B, o cluster.Options) fileStore {
	w, ctx := newWorld(b, o), b.Context()
	w.AddRoom("files", w.Admin, bus.RoomOptions{})
	api := w.SDK(b, w.Admin)
	cluster.WaitReady(b, time.Minute, "the store of files", func() error { _, err := api.Blobs(ctx, "files"); return err })
	return fileStore{
		put: func(r io.ReadSeeker) error {
			_, err := api.PutBlob(ctx, "files", "f", r, sdk.BlobOptions{})
			return err
		},
		find:   func() error { _, err := api.Blobs(ctx, "files"); return err },
		get:    func(w io.Writer) error { _, err := api.GetBlob(ctx, "files", "f", w, sdk.BlobOptions{}); return err },
		remove: func() error { _, err := api.DeleteBlob(ctx, "files", "f"); return err },
	}
}

// startObjectStore starts three nats-servers with the configuration of unibus, and one user who may do everything.
func startObjectStore(b *testing.B, size int64) fileStore {
	p, ctx := team.NewPerson(b, "bare"), b.Context()
	c := cluster.Start(b, cluster.Options{Edit: editAccounts(func(text []byte) ([]byte, error) {
		text, err := withStaticUsers(text, []*team.Person{p})
		before, rest, _ := bytes.Cut(text, []byte(p.Key().NKey()))
		_, after, found := bytes.Cut(rest, []byte("\n"))
		if err == nil && !found {
			err = errors.New("accounts.conf lacks the user")
		}
		return fmt.Appendf(nil, "%s%s }\n%s", before, p.Key().NKey(), after), err
	})})
	trust, err := wire.LoadTLSConfig(c.CA())
	must(b, err)
	nc := (&team.World{Cluster: c, T: b, TLSConfig: trust}).ConnectNATS(b, 1, p)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Hour))
	must(b, err)
	var store jetstream.ObjectStore
	cluster.WaitReady(b, time.Minute, "the object store", func() (err error) {
		store, err = js.CreateOrUpdateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "bare", Replicas: 3, MaxBytes: 2 * size})
		return err
	})
	return fileStore{
		put: func(r io.ReadSeeker) error {
			_, err := store.Put(ctx, jetstream.ObjectMeta{Name: "f"}, pacedReader{r, b, nc, nc.Stats()})
			return err
		},
		find: func() error { _, err := store.GetInfo(ctx, "f"); return err },
		get: func(w io.Writer) error {
			r, err := store.Get(ctx, "f")
			if err != nil {
				return err
			}
			_, err = io.Copy(w, r)
			return errors.Join(err, r.Close())
		},
		remove: func() error { return store.Delete(ctx, "f") },
	}
}

// maxUnackedChunks is 32 MiB. Without a limit nats.go sends 500 MiB ahead, and fails if the next ack then takes 200 ms.
const maxUnackedChunks = 256

// pacedReader waits while too many of the messages that nc has sent since start have no response.
type pacedReader struct {
	io.Reader
	b     *testing.B
	nc    *nats.Conn
	start nats.Statistics
}

func (p pacedReader) Read(buf []byte) (int, error) {
	for {
		now := p.nc.Stats()
		if now.OutMsgs-p.start.OutMsgs <= now.InMsgs-p.start.InMsgs+maxUnackedChunks {
			return p.Reader.Read(buf)
		}
		cluster.Wait(p.b.Context(), 5*time.Millisecond)
	}
}
