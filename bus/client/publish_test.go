package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/protocol"
)

// Publish returns nil only when the server has the message. It returns Forbidden if
// the server refuses the message, and Unavailable if the connection breaks.
func TestPublishWaitsForServerReceipt(t *testing.T) {
	t.Parallel()
	var sent, taken atomic.Int64
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		words := strings.Fields(line)
		switch {
		case strings.HasPrefix(line, "HPUB room.quiet."):
			say(fmt.Sprintf("-ERR 'Permissions Violation for Publish to %q'", words[1]))
		case strings.HasPrefix(line, "HPUB room.cut."):
			return false
		case strings.HasPrefix(line, "HPUB "):
			sent.Add(1)
		case line == "PING":
			taken.Store(sent.Load())
			say("PONG")
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for n := range int64(20) {
		if err := c.Publish(t.Context(), "ops", "x", []byte("x")); err != nil || taken.Load() != n+1 {
			t.Fatalf("message %d: %v, and the server has %d", n+1, err, taken.Load())
		}
	}
	for range 2 { // each call retries first, because the right may still be on its way
		if err := c.Publish(t.Context(), "quiet", "x", nil); bus.CodeOf(err) != bus.Forbidden {
			t.Errorf("into a room that is not theirs to write to: %v", err)
		}
	}
	if err := c.Publish(t.Context(), "ops", "x", nil); err != nil {
		t.Errorf("into another one: %v", err)
	}
	if err := c.Publish(t.Context(), "cut", "x", nil); bus.CodeOf(err) != bus.Unavailable ||
		!strings.Contains(err.Error(), "may or may not have received") {
		t.Errorf("into a connection that breaks: %v", err)
	}
	if err := c.Publish(t.Context(), "ops", "x", nil); err != nil {
		t.Errorf("after that: %v", err)
	}
}

// inboxes answers the messages of a client for a scripted server. It maps the subjects
// of the client's inboxes, without the last token, to the numbers of their subscriptions.
type inboxes struct{ sync.Map }

// add records the subscription in a line SUB <subject> <number>.
func (i *inboxes) add(line string) {
	words := strings.Fields(line)
	i.Store(strings.TrimSuffix(words[1], "*"), words[len(words)-1])
}

// answer answers the message that begins with the line HPUB <subject> <inbox> ....
func (i *inboxes) answer(say func(string), line, text string) {
	to := strings.Fields(line)[2]
	if number, ok := i.Load(to[:strings.LastIndex(to, ".")+1]); ok {
		say(fmt.Sprintf("MSG %s %s %d\r\n%s", to, number, len(text), text))
	}
}

// The error of an unconfirmed message gives the reason why the last attempt failed, and
// the command that shows whether the message is stored.
func TestUnconfirmedPublishReportsCause(t *testing.T) {
	t.Parallel()
	var inboxes inboxes
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.HasPrefix(line, "HPUB room.leaderless."):
			inboxes.answer(say, line, `{"code":"unavailable","detail":"the room has no leader"}`)
		}
		return true
	})
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if id, ok := strings.CutPrefix(r.URL.Path, "/v1/rooms/"); ok {
			_, _ = fmt.Fprintf(w, `{"room":{"room":%q,"durable":true}}`, id)
			return
		}
		_, _ = io.WriteString(w, `{"user":{"rooms":[{"room":"leaderless","role":"writer","durable":true},{"room":"silent","role":"writer","durable":true}]}}`)
	})
	id := newIdentity(t)
	api := f.client(t, id)
	defer api.Close()
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: id, API: api})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for name, why := range map[string]string{"leaderless": "the room has no leader", "silent": "no node has confirmed it"} {
		room, err := c.Room(t.Context(), bus.RoomID(name))
		if err != nil {
			t.Fatal(err)
		}
		timeout := time.Second
		if name == "leaderless" { // allow time for a refusal
			timeout = 5 * time.Second
		}
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		_, err = room.Publish(ctx, "x", []byte("x"))
		cancel()
		var e *bus.Error
		if !errors.As(err, &e) || e.Code != bus.Unavailable || !errors.Is(err, context.DeadlineExceeded) ||
			e.Msg != "the message may or may not be stored: "+why || e.Hint != "unibusctl room history "+name {
			t.Errorf("%s: %v, %+v", name, err, e)
		}
	}
}

// The servers accept only small messages from a user who may publish in no room. If the
// user becomes a writer, a larger message must wait for the next connection.
func TestNewWriterCanPublishLargeMessage(t *testing.T) {
	for _, id := range []bus.RoomID{"d", "plain"} {
		t.Run(string(id), func(t *testing.T) {
			t.Parallel()
			var connects atomic.Int64
			var inboxes inboxes
			url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
				switch {
				case strings.HasPrefix(line, "CONNECT "):
					connects.Add(1)
				case line == "PING":
					say("PONG")
				case strings.HasPrefix(line, "SUB "):
					inboxes.add(line)
					if connects.Load() == 1 {
						say(`INFO {"server_id":"NX","version":"2.15.2","proto":1,"headers":true,"max_payload":1024}`)
					}
				case strings.HasPrefix(line, "HPUB room.d."):
					inboxes.answer(say, line, `{"seq":7}`)
				}
				return true
			})
			f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/v1/rooms/") {
					_, _ = fmt.Fprintf(w, `{"room":{"room":%q,"durable":%v}}`, id, id == "d")
					return
				}
				_, _ = fmt.Fprintf(w, `{"user":{"rooms":[{"room":%q,"role":"writer"}]}}`, id)
			})
			user := newIdentity(t)
			api := f.client(t, user)
			defer api.Close()
			c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: user, API: api})
			requireNoError(t, err)
			defer c.Close()
			room, err := c.Room(t.Context(), id)
			requireNoError(t, err)
			if _, err := room.Publish(t.Context(), "x", make([]byte, 2048)); err != nil || connects.Load() == 1 {
				t.Errorf("%v, after %d connects", err, connects.Load())
			}
		})
	}
}

// After a message that is larger than the server takes, nats.go closes the connection permanently. The
// Conn must make a new one.
func TestClosedConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	var connects atomic.Int64
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case strings.HasPrefix(line, "CONNECT "):
			connects.Add(1)
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "HPUB ") && connects.Load() == 1:
			say("-ERR 'Maximum Payload Violation'")
			return false
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	requireNoError(t, err)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := c.Publish(ctx, "ops", "x", nil); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("the message that is too large: %v", err)
	}
	if err := c.Publish(ctx, "ops", "x", nil); err != nil || c.Status() != Connected {
		t.Errorf("the next message: %v, status %s", err, c.Status())
	}
}

// The servers refuse each message of a suspended user. A message to a durable room waits
// until the user is resumed.
func TestPublishWaitsWhileSuspended(t *testing.T) {
	t.Parallel()
	var suspended, cut atomic.Bool
	var inboxes inboxes
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		words := strings.Fields(line)
		switch {
		case cut.CompareAndSwap(true, false):
			return false
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB notice.") && strings.HasSuffix(words[1], "."+string(protocol.NoticeAdmitted)) &&
			suspended.Load():
			say(fmt.Sprintf("-ERR 'Permissions Violation for Subscription to %q'", words[1]))
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.HasPrefix(line, "HPUB ") && suspended.Load():
			say(fmt.Sprintf("-ERR 'Permissions Violation for Publish to %q'", words[1]))
		case strings.HasPrefix(line, "HPUB "):
			inboxes.answer(say, line, `{"seq":7}`)
		}
		return true
	})
	w := newFlakyBus(t)
	w.url, w.trust = url, trust
	c := w.dial(nil, nil)
	defer c.Close()
	room := w.room(c, "d")
	change := func(to bool, want Status) { // the servers close the connection
		suspended.Store(to)
		cut.Store(true)
		_ = c.liveConn().nc.Flush()
		w.waitForStatus(c, want)
	}
	change(true, Suspended)
	sending := room.PublishAsync(t.Context(), OutgoingMessage{Topic: "x"})
	for end := time.Now().Add(20 * time.Second); sending.lastErr.Load() == nil && time.Now().Before(end); runtime.Gosched() {
	}
	if err := c.checkWriteDenied("plain", time.Time{}, errDenied); err != nil {
		// a room in which the user may not write, as far as the API knows
		t.Errorf("after a long time: %v", err)
	}
	change(false, Connected)
	if seq, err := sending.Wait(t.Context()); err != nil || seq != 7 {
		t.Errorf("message %d: %v", seq, err)
	}
}

// The response to a message arrives although the Conn has a new connection since, so the message is
// sent only once.
func TestAckArrivesDuringHandover(t *testing.T) {
	t.Parallel()
	var inboxes inboxes
	asked := make(chan func(), 100) // each function answers one copy of the first message
	w := newFlakyBus(t)
	w.url, w.trust = scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.HasPrefix(line, "HPUB ") && strings.Contains(line, ".second "):
			inboxes.answer(say, line, `{"seq":8}`)
		case strings.HasPrefix(line, "HPUB "):
			asked <- func() { inboxes.answer(say, line, `{"seq":7}`) }
		}
		return true
	})
	c := w.dial(nil, nil)
	defer c.Close()
	room, old := w.room(c, "d"), c.liveConn().nc
	began := time.Now()
	first := room.PublishAsync(t.Context(), OutgoingMessage{Topic: "first"})
	answerFirst := <-asked
	notify(c.handoverSignal)
	for end := time.Now().Add(20 * time.Second); c.liveConn().nc == old && time.Now().Before(end); runtime.Gosched() {
	}
	second := room.PublishAsync(t.Context(), OutgoingMessage{Topic: "second"})
	_, err := second.Wait(t.Context())
	requireNoError(t, err)
	answerFirst()
	// On a slow machine the response is late, and the message is rightly sent again.
	wasInTime := time.Since(began) < attemptTimeout/2
	for {
		select {
		case <-first.Done():
			return
		case answer := <-asked:
			if wasInTime {
				t.Error("the message is sent again")
			}
			answer()
		}
	}
}

// While a handover waits for a server that does not respond, a message ends with its
// context.
func TestPublishHonorsContextDuringHandover(t *testing.T) {
	t.Parallel()
	w := newFlakyBus(t)
	c := w.dial(nil, nil)
	defer c.Close()
	rooms := []*Room{w.room(c, "d"), w.room(c, "plain")}
	c.publishMu.Lock()
	over := time.AfterFunc(time.Minute, c.publishMu.Unlock)
	for _, r := range rooms {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		_, err := r.Publish(ctx, "x", nil)
		cancel()
		requireError(t, err, bus.Unavailable, "deadline exceeded")
	}
	if !over.Stop() {
		t.Fatal("a message waits for the handover")
	}
	c.publishMu.Unlock()
}

// A message that was encrypted during such a handover is still sent. Otherwise its number
// would be missing, and the readers would get an alert.
func TestEncryptedPublishSurvivesHandover(t *testing.T) {
	t.Parallel()
	for _, durable := range []bool{true, false} {
		_, alice, bob, _ := newEncryptedRoom(t)
		var sent atomic.Uint64
		w := newFlakyBus(t)
		w.url, w.trust = scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
			if line == "PING" {
				say("PONG")
			} else if strings.HasPrefix(line, "HPUB room.ops.") {
				sent.Add(1)
			}
			return true
		})
		c := w.dial(alice.Identity, alice.keys)
		defer c.Close()
		room := w.room(c, "ops")
		room.durable = durable
		c.publishMu.Lock()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err := room.Publish(ctx, "x", nil)
		requireError(t, err, bus.Unavailable, "")
		c.publishMu.Unlock()
		for len(room.window) > 0 {
			runtime.Gosched()
		}
		requireNoError(t, c.liveConn().nc.Flush())
		raw, err := alice.seal(t, "next")
		requireNoError(t, err)
		l := bob.keys.keysForRoom("ops").newDecryptor(false)
		m, err := l.decrypt(alice.Key(), "disk", raw, func(epoch uint64) (seal.Epoch, error) {
			return l.roomKeys.fetchEpoch(t.Context(), alice.Key(), epoch)
		})
		requireNoError(t, err)
		if n := sent.Load(); m.Counter != n+1 {
			t.Errorf("durable %t: %d messages were sent, and the next one has the number %d", durable, n, m.Counter)
		}
	}
}

// A repeated message that the room knows is not stored under its new number. So no other message is
// sent before its response, and the next one does not name that number as missing. Messages with new
// IDs do not wait for each other. A message that cannot be stored uses up no number. The next attempt
// to send a message does not name given up ones as missing.
func TestPossibleDuplicateIsSentAlone(t *testing.T) {
	t.Parallel()
	var inboxes inboxes
	var answer func(text string)
	asked, order := make(chan struct{}), make(chan string, 9)
	w := newFlakyBus(t)
	w.url, w.trust = scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.HasPrefix(line, protocol.OrderHeader):
			order <- line[strings.Index(line, " ")+len(" 1234567890123456789012 "):]
		case strings.HasPrefix(line, "HPUB "):
			answer = func(text string) { inboxes.answer(say, line, text) }
			asked <- struct{}{}
		}
		return true
	})
	c := w.dial(nil, nil)
	defer c.Close()
	room := w.room(c, "d")
	for _, m := range []struct {
		id, answer, order string
		places            int
	}{
		{"", `{"seq":7}`, "1 1", 1},
		{"a", `{"seq":5,"duplicate":true}`, "2 2", maxInFlight},
		{"b", `{"seq":8}`, "3 3", maxInFlight},
		{"c", `{"code":"invalid"}`, "4 4", 1},
		{"d", `{"seq":9}`, "5 5", maxInFlight},
		{"e", `{"seq":6,"duplicate":true}`, "6 6", 1},
		{"f", `{"seq":10}`, "7 7", maxInFlight},
		{"", `{"seq":11}`, "8 8", 1},
	} {
		sending := room.PublishAsync(t.Context(), OutgoingMessage{Topic: "x", ID: m.id})
		<-asked
		if places, got := len(room.window), <-order; places != m.places || got != m.order {
			t.Errorf("message %q has %d places and the order %s, want %d and %s", m.id, places, got, m.places, m.order)
		}
		answer(m.answer)
		<-sending.Done()
	}
	for _, o := range []OutgoingMessage{
		{Topic: "x", Data: make([]byte, 1<<20)},
		{Topic: "x", Header: map[string][]string{"Unibus-A": {"\n"}}},
	} {
		if _, err := room.PublishAsync(t.Context(), o).Wait(t.Context()); bus.CodeOf(err) != bus.Invalid || room.lastNumber != 8 {
			t.Errorf("refused before it is sent: %v, and %d numbers are used", err, room.lastNumber)
		}
	}
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	first := room.PublishAsync(ctx, OutgoingMessage{Topic: "x"})
	<-asked
	<-order
	second := room.PublishAsync(t.Context(), OutgoingMessage{Topic: "x"})
	<-asked
	before := <-order
	giveUp()
	<-first.Done()
	answer(`{"code":"unavailable"}`)
	<-asked
	if after := <-order; before != "10 9" || after != "10 10" {
		t.Errorf("a message has the order %s, and %s after the one before it is given up", before, after)
	}
	answer(`{"seq":12}`)
	<-second.Done()
	if len(room.window) != 0 {
		t.Errorf("%d places are taken", len(room.window))
	}
}

// Publish waits until the key of the newest epoch is there. If its context ends before, the
// error says that the key is missing.
func TestPublishWaitsForTheKey(t *testing.T) {
	t.Parallel()
	v, _, bob, _ := newEncryptedRoom(t)
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		if line == "PING" {
			say("PONG")
		}
		return true
	})
	var without atomic.Int64 // how many answers come without the key
	without.Store(1 << 30)
	v.set(func() {
		v.tamperKeys = func(_ bus.UserKey, k *bus.RoomKeys) {
			if n := len(k.Epochs); n > 0 && without.Add(-1) >= 0 {
				k.Epochs[n-1].Envelope = nil
			}
		}
	})
	c, err := Dial(t.Context(), DialConfig{
		URLs: []string{url}, TLS: trust, Identity: bob.Identity,
		API: bob.keys.cfg.API, Keys: bob.keys,
	})
	requireNoError(t, err)
	defer c.Close()
	room, err := c.Room(t.Context(), "ops")
	requireNoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // long enough for a request for the keys
	defer cancel()
	_, err = room.Publish(ctx, "x", nil)
	if requireError(t, err, bus.Unavailable, "is not there yet"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("it has given up before its context ended: %v", err)
	}
	without.Store(3)
	_, err = room.Publish(t.Context(), "x", nil)
	requireNoError(t, err)
}

// Messages that arrive faster than the handler takes them are counted, and OnMissed is
// called.
func TestDroppedMessagesAreReported(t *testing.T) {
	t.Parallel()
	const messages, size = 200, 1 << 20 // more than maxPendingBytes

	const patience = 10 * time.Minute // the race detector watches each of those bytes
	subject := protocol.RoomSubject("ops", newIdentity(t).Key(), "x")
	body := string(bytes.Repeat([]byte("x"), size))
	// The server sends one message with each PONG. If it sent all messages at once, a PONG behind them could be so
	// late that the client reconnects.
	var sent atomic.Uint64
	var sid atomic.Pointer[string]
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch words := strings.Fields(line); {
		case line == "PING":
			if id := sid.Load(); id != nil && sent.Add(1) <= messages {
				say(fmt.Sprintf("MSG %s %s %d\r\n%s", subject, *id, size, body))
			}
			say("PONG")
		case strings.HasPrefix(line, "SUB room.ops."):
			sid.Store(&words[len(words)-1])
		}
		return true
	})
	told := make(chan error, 100)
	c, err := Dial(t.Context(), DialConfig{
		URLs: []string{url}, TLS: trust, Identity: newIdentity(t),
		OnMissed: func(room bus.RoomID, why error) { told <- why },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	goOn := make(chan struct{})
	var heard atomic.Uint64
	sub, err := c.Subscribe("ops", func(Message) { heard.Add(1); <-goOn })
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for sent.Load() < messages {
		if err := c.Flush(ctx); err != nil {
			t.Fatal(err)
		}
	}
	select {
	case why := <-told:
		if bus.CodeOf(why) != bus.Unavailable || !strings.Contains(why.Error(), "were dropped") {
			t.Errorf("told: %v", why)
		}
	case <-ctx.Done():
		t.Fatal("nothing is told")
	}
	close(goOn)
	for heard.Load()+sub.Dropped() < messages && ctx.Err() == nil {
		<-time.After(10 * time.Millisecond)
	}
	sub.Unsubscribe()
	if h, d := heard.Load(), sub.Dropped(); h+d != messages || d == 0 || sub.Err() == nil {
		t.Errorf("heard %d, dropped %d of %d: %v", h, d, messages, sub.Err())
	}
}

// Messages that are encrypted together do not depend on each other: if the context of one
// ends while the room's key is awaited, the others are still sent. A large message is
// encrypted alone.
func TestBatchEncryptionKeepsMessagesIndependent(t *testing.T) {
	keys := &roomKeys{roomID: "ops", lockCh: make(chan struct{}, 1)}
	keys.lockCh <- struct{}{} // somebody asks for the keys
	r := &Room{id: "ops", encrypted: true, keys: keys, window: make(chan struct{}, 3)}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	var messages []unencryptedMessage
	for range 3 {
		r.window <- struct{}{}
		messages = append(messages, unencryptedMessage{ctx: t.Context(), future: &PublishFuture{room: r, done: make(chan struct{})}})
	}
	first, second, third := messages[0].future, messages[1].future, messages[2].future
	messages[0].ctx = ended
	soon, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	messages[1].ctx = soon
	if rest := r.encryptAndSend(t.Context(), messages); len(rest) != 1 || rest[0].future != third || len(r.window) != 1 {
		t.Errorf("%d messages are left, and %d places taken", len(rest), len(r.window))
	}
	for _, s := range []*PublishFuture{first, second} {
		if _, err := s.Wait(t.Context()); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("a message whose context has ended: %v", err)
		}
	}
	if r.encryptAndSend(ended, []unencryptedMessage{{ctx: t.Context(), future: third}}); len(r.window) != 0 {
		t.Error("a closed connection waits for the keys")
	}

	small := unencryptedMessage{}
	large := unencryptedMessage{plaintext: seal.Plaintext{Payload: make([]byte, maxSharedSignatureSize+1)}}
	for want, waiting := range map[int][]unencryptedMessage{
		0: nil, 1: {large, small}, 2: {small, small, large, small}, seal.MaxBatchSize: slices.Repeat([]unencryptedMessage{small}, 40),
	} {
		if got := encryptionBatchSize(waiting); got != want {
			t.Errorf("%d of %d messages are encrypted together, want %d", got, len(waiting), want)
		}
	}
}
