package recorder

import (
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/lease"
)

// newRecorder returns a Recorder without a server, so it never has a lease.
func newRecorder(t *testing.T) *Recorder {
	t.Helper()
	nc, err := nats.Connect("nats://127.0.0.1:1", nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1),
		nats.ReconnectBufSize(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	view, err := lease.New(lease.Config{Conn: nc, Service: "membership", Node: "n1", Lease: lease.MaxLease})
	if err != nil {
		t.Fatal(err)
	}
	r := New(Config{
		IsFenced: func(bus.RoomID) bool { return true },
		Conn:     nc, View: view, Log: slog.New(slog.DiscardHandler), Now: time.Now, Metrics: prometheus.NewRegistry(),
		Rate: 1000, Burst: 1000, SenderRate: 1 << 20, SenderBurst: 1 << 20,
	})
	return r
}

// newRoom returns a room that was measured just now, and is empty.
func newRoom() *room {
	return &room{id: "ops", limiter: rate.NewLimiter(rate.Inf, 1), usage: roomUsage{measuredAt: time.Now()}}
}

// A full room drops messages that are older than its minimum age. It refuses a new
// message if a younger one would have to be dropped.
func TestFullRoomKeepsRetainedMessages(t *testing.T) {
	now := time.Unix(1e9, 0)
	retention := bus.Retention{MaxBytes: 1 << 20, MinAgeSeconds: 60}
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	for what, c := range map[string]struct {
		keep bus.Retention
		s    roomUsage
		want bool
	}{
		"not measured yet":               {retention, roomUsage{bytes: 1 << 20}, false},
		"with space":                     {retention, roomUsage{measuredAt: now, bytes: 1 << 19, oldest: ago(time.Second)}, false},
		"full, and young":                {retention, roomUsage{measuredAt: now, bytes: 1 << 20, oldest: ago(59 * time.Second)}, true},
		"full, and old":                  {retention, roomUsage{measuredAt: now, bytes: 1 << 20, oldest: ago(60 * time.Second)}, false},
		"full by what came since":        {retention, roomUsage{measuredAt: now, bytes: 1 << 19, bytesSince: 1 << 18, oldest: ago(time.Second)}, true},
		"full by default, and young":     {bus.Retention{}, roomUsage{measuredAt: now, bytes: 32 << 20, oldest: ago(9 * time.Minute)}, true},
		"full by default, and old":       {bus.Retention{}, roomUsage{measuredAt: now, bytes: 32 << 20, oldest: ago(10 * time.Minute)}, false},
		"as large as the limit, and new": {retention, roomUsage{measuredAt: now}, false},
	} {
		if got := evictsRetained(c.keep, c.s, 1000, now); got != c.want {
			t.Errorf("%s: %v", what, got)
		}
	}
}

// A sender who has filled their part of a room waits until their messages are older than
// the minimum age. Other senders are not affected.
func TestSenderShareLimit(t *testing.T) {
	now := time.Unix(1e9, 0)
	n, retention := &room{}, bus.Retention{MaxBytes: 400, MinAgeSeconds: 60}
	sent := func(who byte) (messages int) {
		for n.shareOfPerson(bus.UserKey{who}, func(k bus.UserKey) bus.UserKey { return k }).reserve(10, retention, now) && messages < 100 {
			messages++
		}
		return messages
	}
	for _, c := range []struct {
		after time.Duration
		want  int
	}{{0, 10}, {59 * time.Second, 0}, {31 * time.Second, 5}, {time.Minute, 7}, {time.Hour, 10}} {
		now = now.Add(c.after)
		if got := sent(1); got != c.want {
			t.Errorf("after another %s %d messages, want %d", c.after, got, c.want)
		}
	}
	if got := sent(2); got != 10 {
		t.Errorf("%d messages of another sender, want 10", got)
	}
}

// A sender who exceeds the rate is refused for a while. Other senders are not
// affected.
func TestSenderRateLimit(t *testing.T) {
	now := time.Unix(1e9, 0)
	r := &Recorder{
		cfg:            Config{Now: func() time.Time { return now }, SenderRate: 1000, SenderBurst: 5000, Rate: 40, Burst: 80},
		metrics:        newMetrics(prometheus.NewRegistry()),
		senderLimiters: map[bus.UserKey]senderLimiter{},
	}
	n := &room{id: "ops", usage: roomUsage{measuredAt: now}}
	sent := func(who byte, size int64) (messages int) {
		for r.checkLimits(n, Message{RateKey: bus.UserKey{who}}, size) == nil && messages < 100 {
			messages++
		}
		return messages
	}
	if a, b := sent(1, 1000), sent(2, 1000); a != 5 || b != 5 {
		t.Errorf("%d and %d messages of 1,000 bytes, and 5,000 bytes may come at once", a, b)
	}
	now = now.Add(2 * time.Second)
	n.usage.measuredAt = now
	if a := sent(1, 1000); a != 2 {
		t.Errorf("%d messages after two seconds, at 1,000 bytes a second", a)
	}
	if a := sent(3, 1); a != 40 {
		t.Errorf("%d small messages at once, and a room takes 80", a)
	}
}

// A message counts with all bytes that it takes in the stream. Otherwise one member could
// fill a room with short messages, whose headers are larger than their payload.
func TestHeadersTakeSpace(t *testing.T) {
	sender := newKey(t)
	r, n := newRecorder(t), newRoom()
	r.storeMessage(n, Message{
		Sender: sender, RateKey: sender, Topic: "x", Header: nats.Header{"Unibus-Msg-Id": {"7"}},
		Data: []byte("hi"),
	}, func(protocol.Recorded) {})
	stored := "store.ops." + sender.NKey() + ".x" + "NATS/1.0\r\n" + "Unibus-Msg-Id: 7\r\n" + "Nats-Msg-Id: " + sender.NKey() + ":7\r\n" + "\r\n" + "hi"
	if want := int64(len(stored) + 34); n.usage.bytesSince != want {
		t.Errorf("a message takes %d bytes, want %d", n.usage.bytesSince, want)
	}
	r.addPending(&pendingMessage{room: n, size: 2, storedSize: 300, sentAt: time.Now()}, Message{RateKey: sender})
	if got := n.shareOfPerson(sender, r.firstKeyOf).current; got != 300 {
		t.Errorf("%d bytes of the sender's share, want 300", got)
	}
}

// Only a message that is stored uses up the share of its sender, however often the sender has to repeat
// it. Without a response it may be stored.
func TestFailedPublishRefundsShare(t *testing.T) {
	r, n, sender := newRecorder(t), newRoom(), newKey(t)
	used := n.shareOfPerson(sender, r.firstKeyOf)
	attempt := func() (token string) {
		token, rejection := r.addPending(&pendingMessage{
			room: n, release: r.cfg.View.Hold(sender),
			onResult: func(protocol.Recorded) {}, storedSize: 300, sentAt: r.cfg.Now(),
		}, Message{RateKey: sender})
		if rejection != nil {
			t.Fatal(rejection)
		}
		return token
	}
	for _, c := range []struct {
		answer nats.Msg
		want   int64
	}{
		{nats.Msg{Header: nats.Header{"Status": {"503"}}}, 0},
		{nats.Msg{Data: []byte(`{"error":{"err_code":10077}}`)}, 0},
		{nats.Msg{Data: []byte(`{"stream":"ROOM_ops","seq":7,"duplicate":true}`)}, 0},
		{nats.Msg{Data: []byte(`{"stream":"ROOM_ops","seq":8}`)}, 300},
	} {
		c.answer.Subject = "x." + attempt()
		if r.handlePubAck(&c.answer); used.current != c.want {
			t.Errorf("%s %v: %d bytes, want %d", c.answer.Data, c.answer.Header, used.current, c.want)
		}
	}
	attempt()
	if r.expirePending(r.cfg.Now().Add(time.Minute)); used.current != 600 {
		t.Errorf("without an answer: %d bytes, want 600", used.current)
	}

	retention, now := bus.Retention{MaxBytes: 400, MinAgeSeconds: 60}, time.Unix(1e9, 0)
	s := &senderUsage{}
	s.reserve(30, retention, now)
	s.reserve(10, retention, now.Add(time.Minute))
	if s.refund(30, now); s.previous != 0 || s.current != 10 {
		t.Errorf("given back in the next period: %+v", s)
	}
}

// Publish stream messages all arrive at one node, so a sender may store three times as many there. Beyond
// that a sender may use idle capacity until another one appears.
func TestPublishStreamRateLimit(t *testing.T) {
	now := time.Unix(1e9, 0)
	r := &Recorder{
		cfg:     Config{Now: func() time.Time { return now }, SenderRate: 1 << 20, SenderBurst: 1 << 20, Rate: 40, Burst: 80},
		metrics: newMetrics(prometheus.NewRegistry()), senderLimiters: map[bus.UserKey]senderLimiter{},
		pending: map[string]*pendingMessage{},
	}
	r.cfg.View = newRecorder(t).cfg.View
	n := &room{id: "ops", limiter: rate.NewLimiter(clusterSize*40, clusterSize*80), usage: roomUsage{measuredAt: now}}
	store := func(who byte, line bool) bool {
		m := Message{RateKey: bus.UserKey{who}, viaStream: line}
		if r.checkLimits(n, m, 1) != nil {
			return false
		}
		token, rejection := r.addPending(&pendingMessage{room: n, sentAt: now}, m)
		if rejection != nil {
			return false
		}
		r.removePending(token)
		return true
	}
	all := func(who byte, line bool) (n int) {
		for n < 1000 && store(who, line) {
			n++
		}
		return n
	}
	if a, b := all(1, false), all(2, true); a != 40 || b != 120 {
		t.Errorf("%d messages of one sender, and %d over a line", a, b)
	}
	now = now.Add(uncontendedAfter + 1)
	n.usage.measuredAt = now
	if got := all(2, true); got != 1000 {
		t.Errorf("%d messages of who is alone", got)
	}
	if !store(1, false) || all(2, true) > clusterSize*40 {
		t.Error("somebody else sends, and there is no limit")
	}
}

// A new key does not give a person a new share of a room.
func TestShareFollowsThePerson(t *testing.T) {
	n, now := newRoom(), time.Now()
	retention := bus.Retention{MaxBytes: 1000 * senderShareDivisor, MinAgeSeconds: 3600}
	firstKey := func(k bus.UserKey) bus.UserKey { return bus.UserKey{k[0]} }
	if !n.shareOfPerson(bus.UserKey{1, 1}, firstKey).reserve(1000, retention, now) {
		t.Fatal("the share is not free")
	}
	if n.shareOfPerson(bus.UserKey{1, 2}, firstKey).reserve(1, retention, now) {
		t.Error("a new key has a new share")
	}
	if !n.shareOfPerson(bus.UserKey{2}, firstKey).reserve(1000, retention, now) {
		t.Error("another person has no share")
	}
}
