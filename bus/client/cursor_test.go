package client

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"runtime"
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

// fakeDurableRoom fakes the stored messages and the feed of room ops.
type fakeDurableRoom struct {
	t      *testing.T
	room   *Room
	missed chan error
	events chan string // what the subscription reports, in order

	mu        sync.Mutex
	messages  []bus.StoredMessage
	lost      []seqRange
	skipped   []seqRange
	expiredTo uint64 // the last message, once all have expired
	feed      func(bus.StoredMessage)
}

// newFakeDurableRoom opens the room for a reader. It is encrypted if the reader has keys.
func newFakeDurableRoom(t *testing.T, reader *testUser) *fakeDurableRoom {
	d := &fakeDurableRoom{t: t, missed: make(chan error, 999), events: make(chan string, 9999)}
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		if line == "PING" {
			say("PONG")
		}
		if words := strings.Fields(line); strings.HasPrefix(line, "SUB feed.ops.") {
			d.feed = func(m bus.StoredMessage) {
				header := fmt.Sprintf("NATS/1.0\r\n%s: %d\r\n%s: %s\r\n\r\n", protocol.SequenceHeader, m.Seq, protocol.TimeHeader,
					m.Time.Format(time.RFC3339Nano))
				say(fmt.Sprintf("HMSG feed.ops.%s.disk %s %d %d\r\n%s%s", m.Sender.NKey(), words[len(words)-1],
					len(header), len(header)+len(m.Data), header, m.Data))
			}
		}
		return true
	})
	api := newFakeNode(t, d.serve).client(t, reader.Identity)
	t.Cleanup(api.Close)
	conn, err := Dial(t.Context(), DialConfig{
		URLs: []string{url}, TLS: trust, Identity: reader.Identity, API: api,
		OnMissed: func(_ bus.RoomID, why error) { d.missed <- why },
	})
	requireNoError(t, err)
	t.Cleanup(conn.Close)
	d.room = &Room{conn: conn, id: "ops", durable: true, encrypted: reader.keys != nil}
	if d.room.encrypted {
		d.room.keys = reader.keys.keysForRoom("ops")
	}
	return d
}

func (d *fakeDurableRoom) serve(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.URL.Path != "/v1/rooms/ops/messages" {
		_ = json.NewEncoder(w).Encode(map[string]any{"user": bus.UserDetail{Rooms: []bus.RoomGrant{{Room: "ops", Durable: true}}}})
		return
	}
	q := r.URL.Query()
	after, _ := strconv.ParseUint(q.Get("after"), 10, 64)
	since, _ := time.Parse(time.RFC3339Nano, q.Get("since"))
	limit, _ := strconv.Atoi(q.Get("limit"))
	page := messagePage{Lost: d.lost, Skipped: d.skipped}
	for _, m := range d.messages {
		if m.Seq > after && !m.Time.Before(since) && (limit == 0 || len(page.Messages) < limit) {
			page.Messages = append(page.Messages, m)
		}
	}
	if len(d.messages) == 0 && d.expiredTo > after {
		page.ExpiredTo, page.Last = d.expiredTo, d.expiredTo
	}
	_ = json.NewEncoder(w).Encode(page)
}

func (d *fakeDurableRoom) set(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

func (d *fakeDurableRoom) store(from bus.UserKey, data []byte) {
	d.set(func() {
		m := bus.StoredMessage{Seq: d.expiredTo + 1, Time: time.Now().UTC(), Sender: from, Topic: "disk", Data: data}
		if n := len(d.messages); n > 0 {
			m.Seq = d.messages[n-1].Seq + 1
		}
		if d.messages = append(d.messages, m); d.feed != nil {
			d.feed(m)
		}
	})
}

// send stores a message under the newest epoch.
func (d *fakeDurableRoom) send(from *testUser, text string) {
	d.t.Helper()
	raw, err := from.seal(d.t, text)
	requireNoError(d.t, err)
	d.store(from.Key(), raw)
}

func (d *fakeDurableRoom) onGap(g Gap) {
	d.events <- fmt.Sprintf("%s %d-%d", g.Reason, g.First, g.Last)
}

func (d *fakeDurableRoom) subscribe(opts SubscribeOptions) *RoomSubscription {
	d.t.Helper()
	h, err := d.room.Subscribe(d.t.Context(), opts, func(m Message) { d.events <- string(m.Data) })
	requireNoError(d.t, err)
	d.t.Cleanup(h.Unsubscribe)
	return h
}

func (d *fakeDurableRoom) expect(events ...string) {
	d.t.Helper()
	for _, want := range events {
		if got := receive(d.t, d.events, want); got != want {
			d.t.Fatalf("got %q, want %q", got, want)
		}
	}
}

func receive[T any](t *testing.T, from <-chan T, what string) (got T) {
	t.Helper()
	select {
	case got = <-from:
	case <-time.After(time.Minute):
		t.Fatalf("%s does not come", what)
	}
	return got
}

// Keys that change faster than the rate limit of key requests cost no message, even if the
// sender has used up that limit before.
func TestSubscriptionFollowsRapidKeyChanges(t *testing.T) {
	_, alice, bob, _ := newEncryptedRoom(t)
	bob.advanceClock(0) // the clock stands still, so the limit never recovers
	d := newFakeDurableRoom(t, bob)
	d.subscribe(SubscribeOptions{From: FromStart()})
	for n := range 3 * keyRequestBurst {
		requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
		d.send(alice, fmt.Sprint(n))
		d.expect(fmt.Sprint(n))
	}
	raw, err := alice.seal(t, "x")
	requireNoError(t, err)
	for range 2 * keyRequestBurst {
		d.store(alice.Key(), withEpoch(999, raw))
	}
	requireError(t, receive(t, d.missed, "the report"), bus.Invalid, "cannot be decrypted")
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	d.send(alice, "after the limit")
	d.expect("after the limit")
}

// Invalid messages are reported one by one. They do not cost a request or a wait each.
func TestInvalidMessagesDoNotStallASubscription(t *testing.T) {
	v, alice, bob, carol := newEncryptedRoom(t)
	d := newFakeDurableRoom(t, bob)
	raw, err := carol.seal(t, "x")
	requireNoError(t, err)
	var want []string
	for n := range uint64(500) {
		d.store(carol.Key(), withEpoch(100+n, raw))
		want = append(want, fmt.Sprintf("undecryptable %d-%d", n+1, n+1))
	}
	d.send(alice, "fire")
	before := v.keyRequests.Load()
	d.subscribe(SubscribeOptions{From: FromStart(), OnGap: d.onGap})
	for i, event := range append(want, "fire") {
		d.expect(event)
		// Beyond the burst each request takes a second, so check now: a check at the end would wait for minutes.
		if n := v.keyRequests.Load() - before; n > 5*keyRequestBurst {
			t.Fatalf("%d key requests for %d invalid messages", n, i+1)
		}
	}
}

// The rate limit on key requests also holds if each request takes longer than its interval.
func TestSlowKeyRequestsStayRateLimited(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	raw, err := alice.seal(t, "x")
	requireNoError(t, err)
	start, before := time.Now(), v.keyRequests.Load()
	bob.now = func() time.Time {
		return start.Add(time.Duration(v.keyRequests.Load()-before) * 2 * keyRequestInterval)
	}
	l := bob.keys.keysForRoom("ops").newDecryptor(true)
	for range 10 * keyRequestBurst {
		_, err := l.decryptAndCheck(t.Context(), alice.Key(), "disk", withEpoch(999, raw))
		requireError(t, err, bus.Forbidden, "epoch 999")
	}
	if n := v.keyRequests.Load() - before; n > 2*keyRequestBurst {
		t.Errorf("the servers were asked %d times", n)
	}
}

// unwritableTrust fails while broken is set, like a file on a full disk.
type unwritableTrust struct {
	TrustStore
	broken atomic.Bool
}

func (u *unwritableTrust) Update(f func(*Trust) error) error {
	if u.broken.Load() {
		return bus.E(bus.Invalid, "the file cannot be written: %w", os.ErrPermission).WithHint("chmod")
	}
	return u.TrustStore.Update(f)
}

// A key request that fails for any reason skips nothing: the subscription says why it waits,
// and History fails.
func TestFailedKeyRequestIsRetried(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	trust := &unwritableTrust{TrustStore: bob.trust}
	bob.trust = trust
	bob.restart(t, v)
	trust.broken.Store(true)
	d := newFakeDurableRoom(t, bob)
	d.send(alice, "fire")
	_, err := d.room.History(t.Context(), MessageQuery{})
	requireError(t, err, bus.Invalid, "cannot be written")
	d.subscribe(SubscribeOptions{From: FromStart(), OnStall: func(why error) { d.events <- fmt.Sprint("stalled: ", why != nil) }})
	requireError(t, receive(t, d.missed, "the report"), bus.Unavailable, "wait for their key: the file cannot be written")
	trust.broken.Store(false)
	d.expect("stalled: true", "stalled: false", "fire")
}

// After a restore, an epoch can have another key than the one that a reader has cached. Its
// messages wait until the user accepts the restored state.
func TestMessagesUnderAReplacedEpochWait(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	d := newFakeDurableRoom(t, bob)
	d.subscribe(SubscribeOptions{From: FromStart()})
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	d.send(alice, "before")
	d.expect("before")
	v.set(func() { v.rosters, v.raw = v.rosters[:len(v.raw)-1], v.raw[:len(v.raw)-1] })
	requireNoError(t, alice.keys.ForgetRoom(t.Context(), "ops"))
	requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	d.send(alice, "after")
	requireError(t, receive(t, d.missed, "the report"), bus.Unavailable, "a different signed member list")
	requireNoError(t, bob.keys.ForgetRoom(t.Context(), "ops"))
	d.expect("after")
}

// Each way to subscribe or read learns of expired and of lost messages.
func TestGapsAreReported(t *testing.T) {
	reader := &testUser{Identity: newIdentity(t)}
	d := newFakeDurableRoom(t, reader)
	for n := range 9 {
		d.store(reader.Key(), []byte(fmt.Sprint(n+1)))
	}
	d.set(func() {
		d.messages, d.lost = slices.Delete(d.messages[3:], 1, 4), []seqRange{{5, 7}}
	})
	const expired, lost = "messages 2 to 3 of room ops are no longer stored", "messages 5 to 7 of room ops are lost"

	d.subscribe(SubscribeOptions{From: FromSequence(2), OnGap: d.onGap})
	d.expect("expired 2-3", "4", "lost 5-7", "8", "9")

	d.subscribe(SubscribeOptions{From: FromSequence(2)})
	d.expect("4", "8", "9")
	requireError(t, receive(t, d.missed, expired), bus.NotFound, expired)
	requireError(t, receive(t, d.missed, lost), bus.NotFound, lost)

	d.subscribe(SubscribeOptions{From: FromSequence(2), OnLost: func(first, last uint64) {
		d.events <- fmt.Sprint(first, "-", last)
	}})
	d.expect("2-3", "4", "5-7", "8", "9")
	requireError(t, receive(t, d.missed, lost), bus.NotFound, lost)

	_, err := d.room.History(t.Context(), MessageQuery{})
	requireNoError(t, err)
	requireError(t, receive(t, d.missed, lost), bus.NotFound, lost)

	_, gaps, err := d.room.HistoryPage(t.Context(), MessageQuery{After: 1})
	if want := []Gap{{"ops", 2, 3, GapExpired}, {"ops", 5, 7, GapLost}}; err != nil || !slices.Equal(gaps, want) {
		t.Errorf("gaps of a page: %v, %v, want %v", gaps, err, want)
	}
}

// A range of absent messages is split by reason, and deleted messages are no gap.
func TestGapReasons(t *testing.T) {
	page := messagePage{Hidden: []uint64{1, 3, 8}, Lost: []seqRange{{6, 7}, {9, 20}}}
	want := []Gap{{"r", 2, 2, GapExpired}, {"r", 4, 5, GapExpired}, {"r", 6, 7, GapLost}, {"r", 9, 12, GapLost}}
	if got := page.splitGaps("r", 1, 12); !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

// The numbers that a restore has skipped are no gap, even between messages that have expired. Only a reader who had got
// further than the backup is told of the restore.
func TestSkippedSequencesAreNoGap(t *testing.T) {
	const resumeSeq = 1 << 50
	reader := &testUser{Identity: newIdentity(t)}
	for name, c := range map[string]struct {
		from       uint64
		events     []string
		isNotified bool
	}{
		"behind the backup": {4, []string{"expired 4-5", "expired 1125899906842624-1125899906842624", "new"}, false},
		"at its end":        {6, []string{"expired 1125899906842624-1125899906842624", "new"}, false},
		"beyond it":         {9, []string{"expired 1125899906842624-1125899906842624", "new"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			d := newFakeDurableRoom(t, reader)
			d.set(func() { d.skipped, d.expiredTo = []seqRange{{6, resumeSeq - 1}}, resumeSeq })
			d.store(reader.Key(), []byte("new"))
			d.subscribe(SubscribeOptions{From: FromCursor(c.from, time.Now().Add(-time.Hour)), OnGap: d.onGap})
			d.expect(c.events...)
			if c.isNotified {
				requireError(t, receive(t, d.missed, "the notice"), bus.Conflict, "was restored")
			}
			if len(d.missed) > 0 {
				t.Errorf("the reader is also told: %v", <-d.missed)
			}
		})
	}
}

// If all messages of a room have expired, a reader with a cursor is told at once, and only once. A reader from the start
// has missed nothing.
func TestExpiryOfAllMessagesIsReported(t *testing.T) {
	reader := &testUser{Identity: newIdentity(t)}
	d := newFakeDurableRoom(t, reader)
	d.set(func() { d.expiredTo = 5 })
	_, gaps, err := d.room.HistoryPage(t.Context(), MessageQuery{After: 1})
	if want := []Gap{{"ops", 2, 5, GapExpired}}; err != nil || !slices.Equal(gaps, want) {
		t.Errorf("history: %v, %v; want %v", gaps, err, want)
	}
	d.subscribe(SubscribeOptions{From: FromSequence(2), OnGap: d.onGap})
	d.expect("expired 2-5")
	d.store(reader.Key(), []byte("6"))
	d.expect("6")

	d = newFakeDurableRoom(t, reader)
	d.set(func() { d.expiredTo = 5 })
	d.subscribe(SubscribeOptions{From: FromStart(), OnGap: d.onGap})
	d.store(reader.Key(), []byte("6"))
	d.expect("6")
}

// A restored room can reach the subscription's cursor before any node confirms the restore.
// The message with the expected number must not hide those before it.
func TestRestoreIsNoticedInABurst(t *testing.T) {
	reader := &testUser{Identity: newIdentity(t)}
	d := newFakeDurableRoom(t, reader)
	d.store(reader.Key(), []byte("1"))
	burstArrived := make(chan struct{})
	h, err := d.room.Subscribe(t.Context(), SubscribeOptions{From: FromStart()}, func(m Message) {
		if d.events <- string(m.Data); string(m.Data) == "3" {
			<-burstArrived
		}
	})
	requireNoError(t, err)
	defer h.Unsubscribe()
	for h.Stats().Fetched == 0 { // from then on the feed brings the messages
		runtime.Gosched()
	}
	d.store(reader.Key(), []byte("2"))
	d.store(reader.Key(), []byte("3"))
	d.expect("1", "2", "3")
	d.set(func() { d.messages = d.messages[:1] })
	for _, text := range []string{"new 2", "new 3", "new 4"} {
		d.store(reader.Key(), []byte(text))
	}
	for h.watermark.newestStoredAt.Load() < d.messages[3].Time.UnixNano() {
		runtime.Gosched()
	}
	close(burstArrived)
	d.expect("new 2", "new 3", "new 4")
	requireError(t, receive(t, d.missed, "the report"), bus.Conflict, "was restored")
}
