package storecheck

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
)

// newAccountFixture returns a store whose stream is in the account shop, as its server leaves it after a clean stop:
// the snapshot and the index have all 30 messages, and the log is empty.
func newAccountFixture(t *testing.T, config string) *fixture {
	f := newFixtureIn(t, "APP_shop", `,"Created":"2026-01-01T00:00:00Z"`+config)
	f.snapshot(30, 1, 30)
	f.logAfterSnapshot()
	f.age(f.stream("meta.inf"), f.stream("msgs/1.blk"), f.stream("msgs/2.blk"), f.stream("msgs/3.blk"))
	f.indexBlocks(1, 2, 3)
	return f
}

// newSingleFixture is newAccountFixture for a stream with one replica.
func newSingleFixture(t *testing.T, config string) *fixture {
	f := newAccountFixture(t, `,"num_replicas":1`+config)
	f.remove(f.raft(""))
	return f
}

// age makes files an hour older than those that are written next.
func (f *fixture) age(paths ...string) {
	for _, path := range paths {
		f.must(os.Chtimes(path, time.Time{}, time.Now().Add(-time.Hour)))
	}
}

// logAfterSnapshot writes a log whose entries begin with 31.
func (f *fixture) logAfterSnapshot(operations ...[]byte) {
	f.write(f.raft("msgs/1.blk"), encodeLog(testGroup, 31, operations))
}

// indexBlocks writes an index that names these blocks, with ten messages each.
func (f *fixture) indexBlocks(numbers ...uint64) {
	newest := numbers[len(numbers)-1]
	data := binary.AppendVarint([]byte{11, 4, 30, 1, 1}, f.now.UnixNano())
	data = append(binary.AppendUvarint(data, 10*newest), 0, 1, 1, 's', 1, 1, 1, byte(len(numbers)))
	for _, n := range numbers {
		data = append(binary.AppendUvarint(append(data, byte(n), 1), 10*n-9), 0)
		data = append(binary.AppendUvarint(data, 10*n), 0, 0, 0, 0)
	}
	f.write(f.stream("msgs/index.db"), withChecksum(testStream, append(append(data, byte(newest)), make([]byte, 8)...)))
}

// compress rewrites a block as the server does.
func (f *fixture) compress(number int) {
	path := f.stream(fmt.Sprintf("msgs/%d.blk", number))
	data := f.read(path)
	out := bytes.NewBuffer(binary.AppendUvarint([]byte(compressedMagic), uint64(len(data))))
	w := s2.NewWriter(out)
	_, _ = w.Write(data[:len(data)-checksumLen])
	f.must(w.Close())
	f.write(path, append(out.Bytes(), data[len(data)-checksumLen:]...))
}

// watch runs one check beside the server, and returns the report with the notice of the stream.
func (f *fixture) watch(w *watcher) (Report, DamageNotice) {
	f.t.Helper()
	f.now = f.now.Add(maxInterval)
	r := w.checkAll(f.t.Context())
	if r.Problem != "" {
		f.t.Fatal(r.Problem)
	}
	for _, n := range r.Notices {
		if n.Stream == f.id() {
			return r, n
		}
	}
	return r, DamageNotice{}
}
