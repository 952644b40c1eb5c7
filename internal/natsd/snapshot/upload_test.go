package snapshot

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
	w, err := newArchiveWriter(struct{}{})
	if err != nil {
		t.Fatal(err)
	}
	large := bytes.Repeat([]byte("0123456789"), maxChunkBytes/4)
	at := time.Unix(1_795_000_000, 7)
	for _, err := range []error{
		w.write(Message{Subject: "store.ops.a", Nanos: at.UnixNano(), Seq: 300, Header: []byte("NATS/1.0\r\n\r\n"), Data: large}),
		w.write(Message{Subject: "store.ops.b", Nanos: at.UnixNano(), Seq: 301}),
		w.write(Message{}),
		w.encoder.Flush(),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	got, err := io.ReadAll(s2.NewReader(&w.unsent))
	if err != nil {
		t.Fatal(err)
	}
	nanos := binary.AppendVarint(nil, 1_795_000_000_000_000_007)
	want := bytes.Join([][]byte{
		[]byte("NATSARC1\x0a\x00\x00\x00\x02state.json{}"),
		[]byte("\x0b"), nanos, []byte("\xac\x02\x0c"), binary.AppendUvarint(nil, uint64(len(large))),
		[]byte("store.ops.aNATS/1.0\r\n\r\n"), large,
		[]byte("\x0b"), nanos, []byte("\xad\x02\x00\x00store.ops.b"),
		[]byte("\x00\x00\x00\x00\x00"),
	}, nil)
	if !bytes.Equal(got, want) {
		t.Errorf("%d bytes, want %d; they begin with %q, want %q", len(got), len(want), got[:60], want[:60])
	}
}
