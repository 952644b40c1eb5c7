package snapshot

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/klauspost/compress/s2"
)

func sampleEntries() []Message {
	return []Message{
		{Subject: "orders.new", Nanos: 1, Seq: 4, Header: []byte("NATS/1.0\r\nA: b\r\n\r\n"), Data: []byte("one")},
		{Subject: "orders.\xff", Nanos: 2, Seq: 7, Header: []byte{}, Data: []byte{}},
	}
}

func encodeEntries(entries []Message) (b []byte) {
	for _, e := range entries {
		b = e.AppendTo(b)
	}
	return b
}

func compress(t *testing.T, plain []byte) *bytes.Buffer {
	var out bytes.Buffer
	w := s2.NewWriter(&out)
	if _, err := w.Write(plain); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &out
}

// A snapshot that is cut short is refused, wherever the cut is.
func TestSnapshotMustBeWhole(t *testing.T) {
	entries := slices.Concat([]Message{{Subject: "state.json", Data: []byte("{}")}}, sampleEntries(), []Message{{}})
	whole := append([]byte(archiveMagic), encodeEntries(entries)...)
	var got []Message
	err := ReadArchive(compress(t, whole), func(e Message) error {
		got = append(got, e)
		return nil
	})
	if err != nil || !reflect.DeepEqual(got, sampleEntries()) {
		t.Fatalf("%+v: %v", got, err)
	}
	for size := range whole {
		if ReadArchive(compress(t, whole[:size]), func(Message) error { return nil }) == nil {
			t.Errorf("%d of %d bytes pass for a snapshot", size, len(whole))
		}
	}
}
