package assignments

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/s2"
)

// entry is an operation in the metadata log.
type entry struct {
	op   byte
	data string
}

func streamEntry(op byte, name string) entry {
	return entry{op, fmt.Sprintf(`{"client":{"acc":"A"},"stream":{"name":%q},"group":{"name":"S-%[1]s"}}`, name)}
}

func consumerEntry(op byte, name, group string, maxDeliver int) entry {
	const format = `{"client":{"acc":"A"},"name":%q,"stream":"S","consumer":{"max_deliver":%d},"group":{"name":%q}}`
	return entry{op, fmt.Sprintf(format, name, maxDeliver, group)}
}

// snapshotWith returns a snapshot of the stream S with these consumers, each in the Raft group of its own name.
func snapshotWith(consumers ...string) []byte {
	var list []string
	for _, name := range consumers {
		list = append(list, consumerEntry(assignConsumerOp, name, name, 1).data)
	}
	const format = `[{"client":{"acc":"A"},"stream":{"name":"S"},"group":{"name":"S-S"},"Consumers":[%s]}]`
	return s2.Encode(nil, fmt.Appendf(nil, format, strings.Join(list, ","))) //nolint:staticcheck // nats-server writes S2
}

func replay(t testing.TB, index uint64, snapshot []byte, entries ...entry) Listing {
	t.Helper()
	r, err := NewReplay(index, snapshot)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		r.NextEntry()
		if err := r.Apply(e.op, []byte(e.data)); err != nil {
			t.Fatal(err)
		}
	}
	return r.Listing()
}

func TestReplayListsEachIndex(t *testing.T) {
	var compressed bytes.Buffer
	writer := s2.NewWriter(&compressed)
	_, _ = writer.Write([]byte(consumerEntry(assignConsumerOp, "c", "c", 1).data))
	_ = writer.Close()

	steps := []struct {
		entry
		want string
	}{
		{consumerEntry(assignConsumerOp, "b", "b", 1), "A/S A/S/a A/S/b"},
		{consumerEntry(removeConsumerOp, "b", "earlier", 1), "A/S A/S/a A/S/b"},
		{consumerEntry(removeConsumerOp, "a", "a", 1), "A/S A/S/b"},
		{entry{assignCompressedConsumerOp, compressed.String()}, "A/S A/S/b A/S/c"},
		{streamEntry(updateStreamOp, "S"), "A/S A/S/b A/S/c"},
		{streamEntry(removeStreamOp, "S"), ""},
		{streamEntry(updateStreamOp, "S"), ""},
		{consumerEntry(assignConsumerOp, "late", "late", 1), ""},
		{streamEntry(assignStreamOp, "S"), "A/S"},
		{entry{assignStreamOp, `{"client":{"acc":"A","svc":"B"},"stream":{"name":"T"}}`}, "A/S B/T"},
	}
	var entries []entry
	for _, step := range steps {
		entries = append(entries, step.entry)
	}

	listing := replay(t, 10, snapshotWith("a"), entries...)
	for i, step := range steps {
		if got := strings.Join(slices.Sorted(maps.Values(listing.namesAt(uint64(11+i)))), " "); got != step.want {
			t.Errorf("after entry %d: %q, want %q", i, got, step.want)
		}
	}
	if listing.covers(9) || !listing.covers(10) || !listing.covers(20) || listing.covers(21) {
		t.Errorf("it covers %d to %d", listing.First, listing.Last)
	}
}

func TestSnapshotAndLogGiveTheSameDigest(t *testing.T) {
	fromLog := replay(t, 0, nil, streamEntry(assignStreamOp, "S"), consumerEntry(assignConsumerOp, "a", "a", 1), consumerEntry(assignConsumerOp, "a", "a", 2))
	fromSnapshot := replay(t, 2, snapshotWith("a"))
	if fromLog.digestAt(2) != fromSnapshot.digestAt(2) {
		t.Error("the same assignments have different digests")
	}
	if fromLog.digestAt(3) == fromLog.digestAt(2) {
		t.Error("an update leaves the digest unchanged")
	}
}

func FuzzReplay(f *testing.F) {
	f.Add(snapshotWith("a"), byte(removeConsumerOp), []byte(consumerEntry(removeConsumerOp, "a", "a", 1).data))
	f.Fuzz(func(_ *testing.T, snapshot []byte, op byte, data []byte) {
		if size, err := s2.DecodedLen(snapshot); err == nil && size > 1<<20 { // the caller has verified the file's checksum
			return
		}
		if r, err := NewReplay(1, snapshot); err == nil {
			r.NextEntry()
			_ = r.Apply(op, data)
		}
	})
}
