package client

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// scriptedRoom returns a durable room, and a context for it. Its server calls publish for each
// message, which can answer that one or an earlier one by its first line.
func scriptedRoom(t *testing.T, publish func(line string, answer func(line, text string))) (context.Context, *Room) {
	t.Helper()
	var inboxes inboxes
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.HasPrefix(line, "HPUB "):
			publish(line, func(line, text string) { inboxes.answer(say, line, text) })
		}
		return true
	})
	f := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"room":{"room":"d","durable":true},"user":{"rooms":[{"room":"d","role":"writer","durable":true}]}}`)
	})
	id := newIdentity(t)
	api := f.client(t, id)
	t.Cleanup(api.Close)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	conn, err := Dial(ctx, DialConfig{URLs: []string{url}, TLS: trust, Identity: id, API: api})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	room, err := conn.Room(ctx, "d")
	if err != nil {
		t.Fatal(err)
	}
	return ctx, room
}

// An overdue message is repeated while its first attempt still waits, and the refusal of a copy
// does not end that attempt.
func TestOverdueMessageIsRepeatedEarly(t *testing.T) {
	t.Parallel()
	previous := ""
	ctx, room := scriptedRoom(t, func(line string, answer func(line, text string)) {
		if previous != "" { // a client that gives up before it repeats never gets this response
			answer(line, `{"code":"unavailable","detail":"not stored; try again"}`)
			answer(previous, `{"seq":7}`)
		}
		previous = line
	})
	if seq, err := room.Publish(ctx, "x", nil); seq != 7 || err != nil {
		t.Errorf("stored as %d: %v", seq, err)
	}
}

// A full room is reported as such, and as "may be stored" only if an attempt had no response.
func TestFullRoomIsReportedBeforeTheDeadline(t *testing.T) {
	const full = `{"code":"conflict","detail":"you have filled your part"}`
	for name, tt := range map[string]struct {
		answer func(n int) string // to attempt n, from 1
		code   bus.Code
		says   string
	}{
		"every node refuses": {
			func(int) string { return full }, bus.Conflict,
			"room d refuses the message: you have filled your part",
		},
		"another node has space": {func(n int) string {
			return map[bool]string{true: full, false: `{"seq":1}`}[n < 10]
		}, "", ""},
		"one answer is unreadable": {func(n int) string {
			return map[bool]string{true: full, false: `?`}[n > 1]
		}, bus.Unavailable, "may or may not be stored: room d refuses the message: you have filled your part"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			attempts := 0
			ctx, room := scriptedRoom(t, func(line string, answer func(line, text string)) {
				attempts++
				answer(line, tt.answer(attempts))
			})
			_, err := room.Publish(ctx, "x", nil)
			if bus.CodeOf(err) != tt.code || errors.Is(err, ErrRoomFull) != (tt.code != "") || ctx.Err() != nil ||
				(err != nil && !strings.Contains(err.Error(), tt.says)) {
				t.Errorf("%s: %v; context: %v", bus.CodeOf(err), err, ctx.Err())
			}
		})
	}
}
