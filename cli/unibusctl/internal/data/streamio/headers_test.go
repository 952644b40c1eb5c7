package streamio

import (
	"hash/maphash"
	"testing"

	"unibus.internal/internal/natsd/snapshot"
)

// A message that is read back may differ from the backup's only as a restore changes it.
func TestOnlyKnownChangesPassForRestored(t *testing.T) {
	const sourced = "NATS/1.0\r\nNats-TTL: 1s\r\nNats-Stream-Source: A 1 > > a id\r\n\r\n"
	want := snapshot.Message{Subject: "a", Seq: 1, Nanos: 1, Header: []byte(sourced), Data: []byte("x")}
	with := func(edit func(*snapshot.Message)) snapshot.Message {
		e := want
		edit(&e)
		return e
	}
	for _, e := range []snapshot.Message{want, withTTLHeaderRenamed(want), WithoutSourceHeader(want), WithoutSourceIdentity(want)} {
		if !IsRestoredAs(want, e) {
			t.Errorf("%q is refused", e.Header)
		}
	}
	for _, e := range []snapshot.Message{
		with(func(e *snapshot.Message) { e.Subject = "b" }), with(func(e *snapshot.Message) { e.Seq++ }), with(func(e *snapshot.Message) { e.Nanos++ }),
		with(func(e *snapshot.Message) { e.Data = nil }), with(func(e *snapshot.Message) { e.Header = nil }),
	} {
		wanted := checksum{seed: maphash.MakeSeed()}
		got := wanted
		wanted.add(want)
		got.add(e)
		if IsRestoredAs(want, e) || got.sum == wanted.sum {
			t.Errorf("%+v is accepted", e)
		}
	}
}
