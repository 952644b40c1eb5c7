package history

import (
	"bytes"
	"encoding/binary"
	"io"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
)

// A reader of s2 gets the entries of an archive as they were written, even those that
// are larger than a block.
func TestArchive(t *testing.T) {
	r := &Restore{}
	r.archive = newArchive(&r.unsent)
	large := bytes.Repeat([]byte("0123456789"), restoreChunkSize/4)
	at := time.Unix(1_795_000_000, 7)
	for _, err := range []error{
		r.writeEntry("state.json", time.Time{}, 0, nil, []byte("{}")),
		r.writeEntry("store.ops.a", at, 300, []byte("NATS/1.0\r\n\r\n"), large),
		r.writeEntry("store.ops.b", at, 301, nil, nil),
		r.writeEntry("", time.Time{}, 0, nil, nil),
		r.archive.Close(),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	got, err := io.ReadAll(s2.NewReader(&r.unsent))
	if err != nil {
		t.Fatal(err)
	}
	nanos := binary.AppendVarint(nil, 1_795_000_000_000_000_007)
	want := bytes.Join([][]byte{
		[]byte("\x0a\x00\x00\x00\x02state.json{}"),
		[]byte("\x0b"), nanos, []byte("\xac\x02\x0c"), binary.AppendUvarint(nil, uint64(len(large))),
		[]byte("store.ops.aNATS/1.0\r\n\r\n"), large,
		[]byte("\x0b"), nanos, []byte("\xad\x02\x00\x00store.ops.b"),
		[]byte("\x00\x00\x00\x00\x00"),
	}, nil)
	if !bytes.Equal(got, want) {
		t.Errorf("%d bytes, want %d; they begin with %q, want %q", len(got), len(want), got[:60], want[:60])
	}
}
