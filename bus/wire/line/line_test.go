package line

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"reflect"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// encodeFrames returns frames as they are sent.
func encodeFrames(t testing.TB, frames ...Frame) []byte {
	t.Helper()
	near, far := net.Pipe()
	o := NewOutbox(near, 1<<20)
	for _, f := range frames {
		if !o.Put(f) {
			t.Fatal("a frame is not taken")
		}
	}
	go o.Finish(func() { _ = near.Close() })
	sent, err := io.ReadAll(far)
	if err != nil {
		t.Fatal(err)
	}
	return sent
}

// Frames put into an Outbox arrive unchanged and in order.
func TestFrames(t *testing.T) {
	messages := []Message{
		{
			ID: 1, Room: "ops", Topic: "log.n1",
			Header: map[string][]string{"Unibus-Msg-Id": {"a"}, "Unibus-Order": {"s 1 1"}}, Data: []byte("hello"),
		},
		{ID: 1 << 60, Room: "ops", Topic: "x", Header: map[string][]string{}, Data: bytes.Repeat([]byte{0, 255}, MaxPayload/2)},
		{Header: map[string][]string{}, Data: []byte{}},
	}
	in := bufio.NewReader(bytes.NewReader(encodeFrames(t, messages[0], messages[1], messages[2])))
	for _, want := range messages {
		frame, err := Read(in, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ReadMessage(frame); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%v %+v, want %+v", err, got.ID, want.ID)
		}
	}
	if _, err := Read(in, nil); err != io.EOF { //nolint:errorlint // package io promises it
		t.Errorf("after the last frame: %v", err)
	}
	answers := []Ack{
		{7, protocol.Recorded{Seq: 42, Duplicate: true, Leader: "n1"}},
		{8, protocol.Recorded{Code: bus.Unavailable, Detail: "try again"}},
	}
	in = bufio.NewReader(bytes.NewReader(encodeFrames(t, answers[0], answers[1])))
	for _, want := range answers {
		frame, err := Read(in, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ReadAck(frame); err != nil || got != want {
			t.Errorf("%v %+v, want %+v", err, got, want)
		}
	}
}

// An Outbox never blocks on a peer that does not read, and rejects frames when it is full.
func TestAnOutboxDoesNotWait(t *testing.T) {
	near, far := net.Pipe()
	o := NewOutbox(near, 1000)
	a := Ack{1, protocol.Recorded{Code: bus.Invalid, Detail: string(make([]byte, 90))}}
	began, taken := time.Now(), 0
	for taken < 1000 && o.Put(a) {
		taken++
	}
	if taken < 10 || taken > 30 || time.Since(began) > writeTimeout/2 {
		t.Errorf("%d frames taken within %s", taken, time.Since(began))
	}
	_ = far.Close()
}

// An oversized frame is rejected before any memory is allocated for it.
func TestOversizedFrameIsRejected(t *testing.T) {
	long := encodeFrames(t, Message{Header: map[string][]string{}, Data: make([]byte, maxFrameSize)})
	if _, err := Read(bufio.NewReader(bytes.NewReader(long)), nil); err == nil {
		t.Error("read")
	}
	if _, err := ReadMessage(long[4 : MaxPayload+12]); err == nil {
		t.Error("a long payload is read")
	}
}

// No input makes a frame reader panic, and every accepted frame survives a round trip.
func FuzzFrames(f *testing.F) {
	f.Add(encodeFrames(f, Message{ID: 3, Room: "ops", Topic: "a.b", Header: map[string][]string{"Unibus-A": {"b"}}, Data: []byte("x")}))
	f.Add(encodeFrames(f, Ack{3, protocol.Recorded{Seq: 9, Leader: "n1"}}, Ack{4, protocol.Recorded{Code: bus.Forbidden}}))
	f.Add([]byte{0, 0, 0, 5, 1, 255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, raw []byte) {
		in := bufio.NewReader(bytes.NewReader(raw))
		for {
			waits := HasBufferedFrame(in)
			frame, err := Read(in, nil)
			if err != nil && waits {
				t.Fatalf("a frame that was there is not read: %v", err)
			}
			if err != nil {
				return
			}
			if m, err := ReadMessage(frame); err == nil {
				again, err := ReadMessage(m.appendTo(nil))
				if err != nil || !reflect.DeepEqual(again, m) {
					t.Fatalf("%+v becomes %+v, %v", m, again, err)
				}
			}
			if a, err := ReadAck(frame); err == nil {
				if again, err := ReadAck(a.appendTo(nil)); err != nil || again != a {
					t.Fatalf("%+v becomes %+v, %v", a, again, err)
				}
			}
		}
	})
}
