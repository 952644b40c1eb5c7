package client

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// restorableRoom is a durable room d with a feed. A test can restore an older state of it.
type restorableRoom struct {
	*testing.T
	sender   bus.UserKey
	pageSize int // cuts pages short, as large messages do; 0: never
	lag      int // how many messages are missing at the end of a page of the newest ones

	mu         sync.Mutex
	messages   []bus.StoredMessage
	feed       func(seq uint64, at time.Time, text string) // sends to the subscriber; nil: nobody has subscribed
	disconnect bool
}

func (rr *restorableRoom) serve(w http.ResponseWriter, r *http.Request) {
	rr.mu.Lock()
	defer rr.mu.Unlock()
	say := func(doc any) { _ = json.NewEncoder(w).Encode(doc) }
	switch q := r.URL.Query(); r.URL.Path {
	case "/v1/rooms/d":
		say(map[string]any{"room": map[string]any{"room": "d", "durable": true}})
	case "/v1/rooms/d/messages":
		after, _ := strconv.ParseUint(q.Get("after"), 10, 64)
		since, _ := time.Parse(time.RFC3339Nano, q.Get("since"))
		limit, _ := strconv.Atoi(q.Get("limit"))
		page := []bus.StoredMessage{}
		for _, m := range rr.messages {
			if m.Seq > after && !m.Time.Before(since) {
				page = append(page, m)
			}
		}
		if limit = min(limit, len(page), cmp.Or(rr.pageSize, limit)); q.Get("newest") == "true" {
			page = page[len(page)-limit:]
			limit -= min(limit, rr.lag)
		}
		last := uint64(0)
		if n := len(rr.messages); n > 0 {
			last = rr.messages[n-1].Seq
		}
		say(map[string]any{"room": "d", "messages": page[:limit], "last": last, "hidden": []uint64{}})
	default:
		say(map[string]any{"user": map[string]any{"rooms": []any{map[string]any{"room": "d", "role": "writer", "durable": true}}}})
	}
}

// publish stores a message in the room, and sends it to the subscriber.
func (rr *restorableRoom) publish(text string) {
	rr.mu.Lock()
	defer rr.mu.Unlock()
	at := time.Now().UTC()
	seq := uint64(len(rr.messages) + 1)
	rr.messages = append(rr.messages, bus.StoredMessage{
		Seq: seq, Time: at, Sender: rr.sender, NKey: rr.sender.NKey(),
		Topic: "x", Headers: []bus.MessageHeader{}, Data: []byte(text),
	})
	if rr.feed != nil {
		rr.feed(seq, at, text)
	}
}

// restore keeps only the first messages. If cut is true, the subscriber loses its
// connection.
func (rr *restorableRoom) restore(first int, cut bool) {
	rr.mu.Lock()
	defer rr.mu.Unlock()
	rr.messages = slices.Clone(rr.messages[:first])
	if cut {
		rr.disconnect, rr.feed = true, nil
	}
}

// open connects to the room. The channel receives what DialConfig.OnMissed is told.
func (rr *restorableRoom) open() (*Room, chan error) {
	t := rr.T
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		rr.mu.Lock()
		defer rr.mu.Unlock()
		if rr.disconnect {
			rr.disconnect = false
			return false
		}
		if line == "PING" {
			say("PONG")
		}
		if words := strings.Fields(line); strings.HasPrefix(line, "SUB feed.d.") {
			rr.feed = func(seq uint64, at time.Time, text string) {
				header := fmt.Sprintf("NATS/1.0\r\n%s: %d\r\n%s: %s\r\n\r\n", protocol.SequenceHeader, seq, protocol.TimeHeader,
					at.Format(time.RFC3339Nano))
				say(fmt.Sprintf("HMSG feed.d.%s.x %s %d %d\r\n%s%s", rr.sender.NKey(), words[len(words)-1], len(header),
					len(header)+len(text), header, text))
			}
		}
		return true
	})
	f, id := newFakeNode(t, rr.serve), newIdentity(t)
	api := f.client(t, id)
	t.Cleanup(api.Close)
	told := make(chan error, 9)
	conn, err := Dial(t.Context(), DialConfig{
		URLs: []string{url}, TLS: trust, Identity: id, API: api,
		OnMissed: func(_ bus.RoomID, why error) { told <- why },
	})
	requireNoError(t, err)
	t.Cleanup(conn.Close)
	room, err := conn.Room(t.Context(), "d")
	requireNoError(t, err)
	return room, told
}

// A cursor moves back only if a message that was stored after the cursor's time has a sequence number that the cursor has passed.
func TestRewindCursor(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	minute := func(n int) time.Time { return start.Add(time.Duration(n) * time.Minute) }
	room := &restorableRoom{T: t, sender: newIdentity(t).Key()}
	for i, stored := range []int{1, 2, 10, 11} { // restored after message 2, between minutes 5 and 10
		room.messages = append(room.messages, bus.StoredMessage{Seq: uint64(i + 1), Time: minute(stored), Sender: room.sender})
	}
	api := newFakeNode(t, room.serve).client(t, newIdentity(t))
	t.Cleanup(api.Close)
	for name, c := range map[string]struct {
		next uint64
		at   time.Time
		want uint64
	}{
		"within the backup":          {2, minute(1), 2},
		"at the end of the backup":   {3, minute(2), 3},
		"after one lost message":     {4, minute(3), 3},
		"beyond the end of the room": {9, minute(5), 3},
		"taken after the restore":    {4, minute(10), 4},
		"at the end of the room":     {5, minute(11), 5},
		"without a time":             {9, time.Time{}, 9},
	} {
		if got, err := api.RewindCursor(t.Context(), "d", c.next, c.at); err != nil || got != c.want {
			t.Errorf("%s: got %d, %v, want %d", name, got, err, c.want)
		}
	}
}

// If an older state of a durable room is restored, subscribers receive the messages that are stored
// after that, although their sequence numbers were in use before. OnMissed is called. The same holds
// for a program that was not running meanwhile and continues at its stored cursor.
func TestSubscriptionSurvivesRestore(t *testing.T) {
	s := &restorableRoom{T: t, sender: newIdentity(t).Key()}
	room, told := s.open()
	heard := make(chan Message, 99)
	var newest Message
	hears := func(texts ...string) {
		t.Helper()
		for _, want := range texts {
			select {
			case newest = <-heard:
				if string(newest.Data) != want {
					t.Fatalf("heard %q, want %q", newest.Data, want)
				}
			case <-time.After(20 * time.Second):
				t.Fatalf("%q is not heard", want)
			}
		}
	}
	isTold := func() {
		t.Helper()
		select {
		case why := <-told:
			requireError(t, why, bus.Conflict, "an older state of room d was restored")
		case <-time.After(20 * time.Second):
			t.Fatal("nothing is told")
		}
	}
	for _, text := range []string{"1", "2", "3", "4"} {
		s.publish(text)
	}
	h, err := room.Subscribe(t.Context(), SubscribeOptions{From: FromStart()}, func(m Message) { heard <- m })
	requireNoError(t, err)
	hears("1", "2", "3", "4")

	s.restore(2, false)
	s.publish("new 3")
	s.publish("new 4")
	hears("new 3", "new 4")
	isTold()

	s.restore(1, true) // more messages are sent than were lost, before a client is back
	for _, text := range []string{"newer 2", "newer 3", "newer 4", "newer 5", "newer 6"} {
		s.publish(text)
	}
	_ = room.conn.liveConn().nc.Flush()
	hears("newer 2", "newer 3", "newer 4", "newer 5", "newer 6")
	isTold()

	h.Unsubscribe()
	place := FromCursor(newest.Next, newest.Time)
	s.restore(3, false)
	s.publish("newest 4")
	h, err = room.Subscribe(t.Context(), SubscribeOptions{From: place}, func(m Message) { heard <- m })
	requireNoError(t, err)
	defer h.Unsubscribe()
	s.publish("newest 5")
	hears("newest 4", "newest 5")
	isTold()
	if len(heard) > 0 || len(told) > 0 {
		t.Errorf("%d messages and %d words too many", len(heard), len(told))
	}
}

// The messages before a start position may fill more than one page. Those of the later pages are not mistaken for
// the messages of a restored room.
func TestShortPageIsNoRestore(t *testing.T) {
	s := &restorableRoom{T: t, sender: newIdentity(t).Key(), pageSize: 2}
	room, told := s.open()
	for n := range 6 {
		s.publish(strconv.Itoa(n + 1))
	}
	heard := make(chan uint64, 99)
	sub, err := room.Subscribe(t.Context(), SubscribeOptions{From: FromSequence(5)}, func(m Message) { heard <- m.Seq })
	requireNoError(t, err)
	defer sub.Unsubscribe()
	hears := func(want uint64) {
		t.Helper()
		select {
		case seq := <-heard:
			if seq != want {
				t.Fatalf("heard message %d, want %d", seq, want)
			}
		case <-time.After(20 * time.Second):
			t.Fatalf("message %d is not heard", want)
		}
	}
	hears(5)
	hears(6)
	if len(told) > 0 {
		t.Fatalf("told %v", <-told)
	}

	s.restore(2, false)
	s.publish("new 3")
	hears(3)
	requireError(t, receive(t, told, "the report of the restore"), bus.Conflict, "an older state of room d was restored")
}

// A replica that lags leaves the newest message out when a subscription begins. After a reconnect, that message is not
// mistaken for one of a restored room.
func TestLaggingReplicaIsNoRestore(t *testing.T) {
	s := &restorableRoom{T: t, sender: newIdentity(t).Key(), lag: 1}
	room, told := s.open()
	s.publish("1")
	s.publish("2")
	heard := make(chan uint64, 99)
	sub, err := room.Subscribe(t.Context(), SubscribeOptions{}, func(m Message) { heard <- m.Seq })
	requireNoError(t, err)
	defer sub.Unsubscribe()

	s.restore(2, true) // loses nothing but the connection
	s.publish("3")
	_ = room.conn.liveConn().nc.Flush()
	if seq := receive(t, heard, "a message"); seq != 3 || len(told) > 0 {
		t.Errorf("heard message %d after %d reports, want message 3 and none", seq, len(told))
	}
}
