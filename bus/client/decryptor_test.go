package client

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// encryptedMessage is a message of an encrypted room.
type encryptedMessage struct {
	from bus.UserKey
	data []byte
}

// withEpoch returns an encrypted message that names another epoch than its own.
func withEpoch(epoch uint64, raw []byte) []byte {
	raw = slices.Clone(raw)
	binary.BigEndian.PutUint64(raw[1:], epoch)
	return raw
}

// subscribeTo subscribes the user to room ops on a server that sends all letters at once.
func (u *testUser) subscribeTo(t testing.TB, letters []encryptedMessage, handler func(Message)) *RoomSubscription {
	t.Helper()
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch words := strings.Fields(line); {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB room.ops."):
			for _, l := range letters {
				say(fmt.Sprintf("MSG %s %s %d\r\n%s", protocol.RoomSubject("ops", l.from, "disk"), words[len(words)-1],
					len(l.data), l.data))
			}
		}
		return true
	})
	conn, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: u.Identity})
	requireNoError(t, err)
	t.Cleanup(conn.Close)
	room := &Room{conn: conn, id: "ops", encrypted: true, keys: u.keys.keysForRoom("ops")}
	h, err := room.Subscribe(t.Context(), SubscribeOptions{}, handler)
	requireNoError(t, err)
	return h
}

// Messages of an encrypted room are decrypted in parallel. The handler still gets them
// one at a time, in the order in which they came, even if some cannot be decrypted.
// Unsubscribe waits only for the running handler.
func TestEncryptedInOrder(t *testing.T) {
	_, alice, bob, carol := newEncryptedRoom(t)
	const messages = 600
	var letters []encryptedMessage
	for n := range messages {
		from := []*testUser{alice, carol}[n%2]
		raw, err := from.seal(t, fmt.Sprint(n, strings.Repeat(" ", n%5*2000))) // larger ones take longer to decrypt
		requireNoError(t, err)
		letters = append(letters, encryptedMessage{from.Key(), raw})
		if n%50 == 0 {
			letters = append(letters, encryptedMessage{alice.Key(), withEpoch(99, raw)})
		}
	}
	var next atomic.Int64
	var busy sync.Mutex
	done := make(chan struct{})
	h := bob.subscribeTo(t, letters, func(m Message) {
		if !busy.TryLock() {
			t.Error("two handlers at once")
			return
		}
		defer busy.Unlock()
		want := next.Load()
		if got := strings.TrimRight(string(m.Data), " "); got != fmt.Sprint(want) {
			t.Errorf("heard %s, want %d", got, want)
		}
		if next.Add(1) == messages-20 { // Unsubscribe must not wait for the last messages
			close(done)
			<-time.After(10 * time.Millisecond)
		}
	})
	select {
	case <-done:
	case <-time.After(20 * time.Second):
		t.Fatalf("%d messages are heard", next.Load())
	}
	h.Unsubscribe()
	heard := next.Load()
	if s := h.Stats(); s.Delivered != uint64(heard) || s.Undecryptable != messages/50 {
		t.Errorf("%+v", s)
	}
}

// One member sends messages that name unknown epochs, and one from before the reader
// joined. The reader still gets the messages of others under a new epoch, and does not
// ask the servers for each false message.
func TestUnknownEpochsDoNotBlockOtherSenders(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	dave := v.user(t, "dave") // he has no keys of earlier epochs
	_, _, err := alice.keys.AddMember(t.Context(), "ops", "dave", bus.Reader)
	requireNoError(t, err)
	nonsense, err := bob.seal(t, "x")
	requireNoError(t, err)
	for _, live := range []bool{true, false} {
		listen, before := dave.keys.keysForRoom("ops").newDecryptor(live), v.keyRequests.Load()
		for n := range 10 * keyRequestBurst {
			for epoch, want := range map[uint64]bus.Code{1: bus.NotFound, 1000 + uint64(n): bus.Forbidden} {
				if _, err := listen.decryptAndCheck(t.Context(), bob.Key(), "disk",
					withEpoch(epoch, nonsense)); bus.CodeOf(err) != want {
					t.Fatalf("epoch %d: %v", epoch, err)
				}
			}
		}
		if n := v.keyRequests.Load() - before; n > 3*keyRequestBurst {
			t.Errorf("the servers were asked %d times", n)
		}
		requireNoError(t, carol.rekey(t, RekeyOptions{Force: true}))
		alice.advanceClock(2 * keyRefreshInterval)
		raw, err := alice.seal(t, "fire")
		requireNoError(t, err)
		got, err := listen.decryptAndCheck(t.Context(), alice.Key(), "disk", raw)
		if err != nil || string(got) != "fire" {
			t.Errorf("live %v: %q, %v", live, got, err)
		}
	}
}

// The first messages of a new epoch can arrive before the reader's key. They wait for
// it, also in a room that is not durable.
func TestNewEpochMessagesWaitForKey(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	requireNoError(t, carol.rekey(t, RekeyOptions{Force: true}))
	alice.advanceClock(2 * keyRefreshInterval)
	raw, err := alice.seal(t, "first")
	requireNoError(t, err)
	late := time.Now().Add(300 * time.Millisecond)
	v.set(func() {
		v.tamperKeys = func(caller bus.UserKey, k *bus.RoomKeys) {
			if n := len(k.Epochs); n > 0 && caller == bob.Key() && time.Now().Before(late) {
				k.Epochs[n-1].Envelope = nil
			}
		}
	})
	heard := make(chan string, 1)
	bob.subscribeTo(t, []encryptedMessage{{alice.Key(), raw}}, func(m Message) { heard <- string(m.Data) })
	select {
	case <-heard:
	case <-time.After(20 * time.Second):
		t.Errorf("it is not heard: %+v", bob.alerts)
	}
}

// BenchmarkEncrypted decrypts messages of 256 bytes: one after the other like
// Room.History, and in parallel like a subscription. -cpu sets the number of
// processors.
func BenchmarkEncrypted(b *testing.B) {
	_, alice, bob, _ := newEncryptedRoom(b)
	sealed := func(b *testing.B) []encryptedMessage {
		letters := make([]encryptedMessage, b.N)
		for i := range letters {
			raw, err := alice.seal(b, strings.Repeat("x", 256))
			requireNoError(b, err)
			letters[i] = encryptedMessage{alice.Key(), raw}
		}
		b.ResetTimer()
		return letters
	}
	b.Run("history", func(b *testing.B) {
		listen := bob.keys.keysForRoom("ops").newDecryptor(true)
		for _, l := range sealed(b) {
			_, err := listen.decryptAndCheck(b.Context(), l.from, "disk", l.data)
			requireNoError(b, err)
		}
	})
	b.Run("subscription", func(b *testing.B) {
		var heard sync.WaitGroup
		heard.Add(b.N)
		h := bob.subscribeTo(b, nil, func(Message) { heard.Done() })
		for _, l := range sealed(b) {
			h.dispatch(b.Context(), Message{Room: "ops", Sender: l.from, Topic: "disk", Data: l.data})
		}
		heard.Wait()
	})
}

// A reader of a room's history continues until a page is empty. So a page that this user cannot
// decrypt must not be empty while readable messages follow. Messages whose key may still arrive are
// not left out.
func TestHistorySkipsUndecryptablePages(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	raw, err := alice.seal(t, "readable")
	requireNoError(t, err)
	stored := []bus.StoredMessage{}
	for n := range uint64(5) {
		data := withEpoch(99, raw)
		if n == 4 {
			data = raw
		}
		stored = append(stored, bus.StoredMessage{Seq: n + 1, Time: time.Now(), Sender: alice.Key(), Topic: "disk", Data: data})
	}
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		after, _ := strconv.Atoi(r.URL.Query().Get("after"))
		_ = json.NewEncoder(w).Encode(messagePage{Messages: stored[after:min(after+2, len(stored))], Last: 5})
	})
	api := f.client(t, bob.Identity)
	defer api.Close()
	var missed []error
	conn := &Conn{
		cfg:       DialConfig{API: api, OnMissed: func(_ bus.RoomID, why error) { missed = append(missed, why) }},
		callbacks: make(chan func(), 9),
	}
	room := &Room{conn: conn, id: "ops", durable: true, encrypted: true, keys: bob.keys.keysForRoom("ops")}
	v.set(func() {
		v.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) {
			if n := len(k.Epochs); n > 0 {
				k.Epochs[n-1].Envelope = nil
			}
		}
	})
	_, err = room.History(t.Context(), MessageQuery{Limit: 2})
	requireError(t, err, bus.Unavailable, "is not there yet")
	v.set(func() { v.tamperKeys = nil })
	page, err := room.History(t.Context(), MessageQuery{Limit: 2})
	if err != nil || len(page) != 1 || string(page[0].Data) != "readable" {
		t.Fatalf("%d messages: %v", len(page), err)
	}
	if (<-conn.callbacks)(); len(conn.callbacks) != 0 || !strings.HasPrefix(missed[0].Error(), "4 messages") {
		t.Errorf("reported: %v, and %d more", missed, len(conn.callbacks))
	}
	if page, err := room.History(t.Context(), MessageQuery{After: 5}); err != nil || len(page) != 0 {
		t.Errorf("behind the last message: %d messages, %v", len(page), err)
	}
}
