package storecheck

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/internal/atomicfile"
)

// These tests write the files of a server by hand. The tests on live clusters and test/upstream prove that a real
// server writes the same.

const (
	testStream = "ROOM_ops"
	testGroup  = "S-R3F-test"
)

// fixture is a store with one stream. Its blocks have the messages 1 to 10, 11 to 20 and 21 to 30. Its snapshot ends
// with entry and message 25, and its log has the entries 26 to 30.
type fixture struct {
	t   *testing.T
	dir string
	now time.Time

	account string // of the stream, as nats-server names it
}

func newFixture(t *testing.T, config string) *fixture { return newFixtureIn(t, "BUS", config) }

func newFixtureIn(t *testing.T, account, config string) *fixture {
	f := &fixture{t: t, dir: t.TempDir(), now: time.Unix(1_000_000, 0), account: account}
	f.write(f.stream("meta.inf"), []byte(`{"num_replicas":3,"retention":"limits","discard":"old"`+config+`}`))
	f.write(f.raft("meta.inf"), []byte(`{"Created":"2026-01-01T00:00:00Z","metadata":{"type":"stream","account":"`+account+`","stream":"ROOM_ops"}}`))
	f.write(f.raft("tav.idx"), littleEndian.AppendUint64(nil, 7))
	f.write(f.raft("peers.idx"), append([]byte{3, 0, 0, 0, 3, 0, 0, 0}, make([]byte, 26)...))
	for i := range uint64(3) {
		f.block(int(i+1), 10*i+1, 10*i+10)
	}
	f.snapshot(25, 1, 25)
	f.log()
	return f
}

func (f *fixture) id() string { return streamID(f.account, testStream) }

func (f *fixture) stream(name string) string {
	return filepath.Join(f.dir, "jetstream", f.account, "streams", testStream, name)
}

func (f *fixture) raft(name string) string {
	return filepath.Join(f.dir, "jetstream/SYS/_js_", testGroup, name)
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// write replaces a file by a new one, as the server does.
func (f *fixture) write(path string, data []byte) {
	f.must(os.MkdirAll(filepath.Dir(path), 0o700))
	f.must(atomicfile.Write(path, data, 0o600, atomicfile.SyncNothing))
}

// edit changes a file in place, and leaves its time as it was.
func (f *fixture) edit(path string, change func([]byte) []byte) {
	info, err := os.Stat(path)
	f.must(err)
	data, err := os.ReadFile(path)
	f.must(err)
	f.must(os.WriteFile(path, change(data), 0o600))
	f.must(os.Chtimes(path, info.ModTime(), info.ModTime()))
}

func flipBit(data []byte) []byte { data[len(data)/2] ^= 1; return data }

// keepRecords returns an edit that cuts a block of total equal records after n of them.
func keepRecords(n, total int) func([]byte) []byte {
	return func(data []byte) []byte { return data[:len(data)/total*n] }
}

func withChecksum(key string, data []byte) []byte {
	h := newHash(key)
	_, _ = h.Write(data)
	return littleEndian.AppendUint64(data, h.Sum64())
}

func encodeRecord(key string, seq uint64, at int64, subject string, payload []byte) []byte {
	out := littleEndian.AppendUint32(nil, uint32(recordHeaderLen+len(subject)+len(payload)+checksumLen))
	out = littleEndian.AppendUint64(littleEndian.AppendUint64(out, seq), uint64(at))
	h := newHash(key)
	_, _ = h.Write(append(append(append([]byte{}, out[4:]...), subject...), payload...))
	out = append(append(littleEndian.AppendUint16(out, uint16(len(subject))), subject...), payload...)
	return littleEndian.AppendUint64(out, h.Sum64())
}

func subjectOf(seq uint64) string { return fmt.Sprintf("store.ops.%02d", seq) }

// block writes a block with messages of 142 bytes each.
func (f *fixture) block(index int, first, last uint64) {
	var data []byte
	for seq := first; seq <= last; seq++ {
		data = append(data, encodeRecord(blockKey(testStream, index), seq, f.now.UnixNano(), subjectOf(seq), make([]byte, 100))...)
	}
	f.write(f.stream(fmt.Sprintf("msgs/%d.blk", index)), data)
}

func (f *fixture) snapshot(index, firstSeq, lastSeq uint64, deleted ...SeqRange) {
	data := append(littleEndian.AppendUint32(littleEndian.AppendUint64(littleEndian.AppendUint64(nil, 7), index), 0), 42, 1)
	for _, n := range []uint64{0, 0, firstSeq, lastSeq, 0, uint64(len(deleted))} {
		data = binary.AppendUvarint(data, n)
	}
	for _, r := range deleted {
		data = binary.AppendUvarint(binary.AppendUvarint(append(data, 33), r.First), r.Last-r.First+1)
	}
	f.must(os.RemoveAll(f.raft("snapshots")))
	f.write(f.raft(fmt.Sprint("snapshots/snap.7.", index)), withChecksum(testGroup, data))
}

func (f *fixture) index(lastSeq uint64) {
	f.write(f.stream("msgs/index.db"), withChecksum(testStream, binary.AppendUvarint([]byte{11, 4, 1, 1, 1, 1}, lastSeq)))
}

func messageOperation(subject string, at int64) []byte {
	return append(littleEndian.AppendUint16(littleEndian.AppendUint64(littleEndian.AppendUint64([]byte{4}, 0), uint64(at)), uint16(len(subject))), subject...)
}

// log writes the entries 26 to 30, and then one for each operation.
func (f *fixture) log(more ...[]byte) {
	var operations [][]byte
	for seq := uint64(26); seq <= 30; seq++ {
		operations = append(operations, messageOperation(subjectOf(seq), f.now.UnixNano()))
	}
	f.write(f.raft("msgs/1.blk"), encodeLog(testGroup, 26, append(operations, more...)))
}

// encodeLog returns the first block of a Raft log, with one entry of term 7 for each operation.
func encodeLog(group string, first uint64, operations [][]byte) (data []byte) {
	for i, op := range operations {
		index := first + uint64(i)
		entry := littleEndian.AppendUint64(make([]byte, 8), 7)
		entry = append(littleEndian.AppendUint64(entry, index-1), make([]byte, 16)...)
		entry = append(append(littleEndian.AppendUint32(littleEndian.AppendUint16(entry, 1), uint32(1+len(op))), 0), op...)
		data = append(data, encodeRecord(blockKey(group, 1), index, 0, "", entry)...)
	}
	return data
}

func (f *fixture) open() *Store {
	return Open(f.dir, filepath.Join(f.dir, "report.json"), slog.New(slog.DiscardHandler), func() time.Time { return f.now })
}

// check runs a check as a new process does, and returns the notice of the stream.
func (f *fixture) check() DamageNotice {
	f.t.Helper()
	s := f.open()
	_, err := s.Check(f.t.Context(), time.Minute)
	f.must(err)
	notices, err := s.notices()
	f.must(err)
	return notices[f.id()]
}

// order writes an order that answers the stream's present notice.
func (f *fixture) order(action Action) { f.orderWith(Order{Action: action}) }

func (f *fixture) orderWith(o Order) {
	s := f.open()
	notices, err := s.notices()
	f.must(err)
	o.FoundAt = notices[f.id()].FoundAt
	f.must(WriteOrders(OrdersPath(s.reportPath), Orders{Streams: map[string]Order{f.id(): o}}))
}

func (f *fixture) isHeld() bool { return exists((&replica{raftDir: f.raft("")}).holdFile()) }

func (f *fixture) read(path string) []byte {
	f.t.Helper()
	data, err := os.ReadFile(path)
	f.must(err)
	return data
}

// blocks returns what the block files of the stream hold.
func (f *fixture) blocks() (messages []uint64, highest uint64) {
	f.t.Helper()
	blocks, _, err := blockReader{
		dir: f.stream("msgs"), name: testStream, shouldReread: rereadAll,
		visit: func(_ *block, r *record) { messages = append(messages, r.seq) },
	}.update(nil)
	f.must(err)
	return messages, highestSeq(blocks)
}

// kept returns the files of the stream's notice that match a pattern.
func (f *fixture) kept(pattern string) []string {
	found, err := filepath.Glob(filepath.Join(f.open().noticeDir(f.id()), pattern))
	f.must(err)
	return found
}
