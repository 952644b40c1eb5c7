package recorder

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nkeys"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

func newKey(t *testing.T) bus.UserKey {
	t.Helper()
	kp, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	public, err := kp.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	k, err := bus.ParseUserKey(public)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// The messages that wait for their stream are limited for one room and for all, in
// number and in bytes. A room at its limit does not affect another room.
func TestPendingLimits(t *testing.T) {
	r := newRecorder(t)
	begun := time.Unix(1e9, 0)
	full := func(n *room, size int) (in []string) {
		for {
			token, rejection := r.addPending(&pendingMessage{room: n, size: size, sentAt: begun},
				Message{RateKey: bus.UserKey{byte(len(in))}})
			if rejection != nil {
				return in
			}
			in = append(in, token)
		}
	}
	newRoom := func(per rate.Limit, burst int) *room {
		return &room{limiter: rate.NewLimiter(clusterSize*per, clusterSize*burst)}
	}
	a, b := newRoom(rate.Inf, 1), newRoom(rate.Inf, 1)
	first := full(a, 10)
	if len(first) != maxPendingMsgsPerRoom {
		t.Errorf("%d messages of one room, want %d", len(first), maxPendingMsgsPerRoom)
	}
	large := full(b, 1<<20)
	if len(large) != maxPendingBytesPerRoom>>20 {
		t.Errorf("%d MiB of one room", len(large))
	}
	if got := len(full(newRoom(1, 5), 1)); got != 5 {
		t.Errorf("%d messages at a rate of 5 at once", got)
	}
	for r.pendingMsgs < maxPendingMsgs {
		if len(full(newRoom(rate.Inf, 1), 1)) == 0 {
			break
		}
	}
	if r.pendingMsgs != maxPendingMsgs || r.pendingBytes > maxPendingBytes {
		t.Errorf("%d messages, %d bytes of all rooms", r.pendingMsgs, r.pendingBytes)
	}
	for _, token := range append(first, large...) {
		if r.removePending(token) == nil || r.removePending(token) != nil {
			t.Fatal("a message leaves exactly once")
		}
	}
	a.needsStreamCheck = true // to check its stream again must not change the limits
	if a.pendingMsgs+a.pendingBytes+b.pendingMsgs+b.pendingBytes != 0 || len(full(a, 1)) != maxPendingMsgsPerRoom {
		t.Errorf("left: %d and %d messages", a.pendingMsgs, b.pendingMsgs)
	}
}

// A message waits while its room is at the limit, and continues when another message
// is stored. If the queue has waited too long, the message is refused. The messages
// behind it are then refused at once, until the queue is empty.
func TestWaitForCapacity(t *testing.T) {
	view := newRecorder(t).cfg.View
	synctest.Test(t, func(t *testing.T) {
		r := &Recorder{
			cfg: Config{Now: time.Now, View: view}, pending: map[string]*pendingMessage{},
			metrics: newMetrics(prometheus.NewRegistry()),
		}
		n := &room{limiter: rate.NewLimiter(rate.Inf, 1)}
		enter := func() (token string, ok bool) {
			token, rejection := r.addPending(&pendingMessage{room: n, size: 1, sentAt: time.Now()}, Message{})
			return token, rejection == nil
		}
		var in []string
		for range maxPendingMsgsPerRoom {
			token, ok := enter()
			if !ok {
				t.Fatal("the room is full too early")
			}
			in = append(in, token)
		}
		arrives := func(more bool) (waited time.Duration, ok bool) {
			begun := time.Now()
			r.waitForCapacity(n, 1, &n.blockedSince, func() bool { return more })
			_, ok = enter()
			return time.Since(begun), ok
		}
		after := func(d time.Duration, token string) {
			go func() {
				<-time.After(d)
				r.removePending(token)
			}()
		}
		after(300*time.Millisecond, in[0])
		if waited, ok := arrives(true); waited != 300*time.Millisecond || !ok {
			t.Errorf("the first is let in %v after %s", ok, waited)
		}
		if waited, ok := arrives(true); waited != maxQueueWait-300*time.Millisecond || ok {
			t.Errorf("the second is let in %v after %s", ok, waited)
		}
		if waited, ok := arrives(false); waited != 0 || ok {
			t.Errorf("the last of a queue that waited too long is let in %v after %s", ok, waited)
		}
		after(time.Millisecond, in[1])
		if waited, ok := arrives(false); waited != time.Millisecond || !ok {
			t.Errorf("the first of another queue is let in %v after %s", ok, waited)
		}
		r.removePending(in[2])
		if waited, ok := arrives(false); waited != 0 || !ok {
			t.Errorf("with a place free, one is let in %v after %s", ok, waited)
		}
	})
}

// A message that was sent after another was stored gets a higher sequence. If not, the room has lost
// messages, and somebody must be told once.
func TestSequenceResetIsReportedOnce(t *testing.T) {
	now := time.Unix(1e9, 0)
	said := &strings.Builder{}
	r := &Recorder{
		cfg:   Config{Now: func() time.Time { return now }, Log: slog.New(slog.NewTextHandler(said, nil))},
		rooms: map[bus.RoomID]*room{},
	}
	n := &room{id: "ops", lastSeq: 1300}
	r.rooms[n.id] = n
	r.detectSequenceReset(&pendingMessage{room: n, lastSeqAtSend: 1298}, 1299) // a response that was overtaken
	if len(r.Conditions()) > 0 {
		t.Errorf("a whole room: %s", r.Conditions())
	}
	first := &pendingMessage{room: n, lastSeqAtSend: 1300}
	second := &pendingMessage{room: n, lastSeqAtSend: 1300}
	r.detectSequenceReset(first, 1)
	r.detectSequenceReset(second, 2)
	if !strings.Contains(fmt.Sprint(r.Conditions()), "1 durable rooms have lost stored messages") ||
		strings.Count(said.String(), "room=ops") != 1 || n.lastSeq != 1 {
		t.Errorf("%q, last %d, log:\n%s", r.Conditions(), n.lastSeq, said)
	}
	r.setStreamLostLocked(n, true)
	if got := fmt.Sprint(r.Conditions()); !strings.Contains(got, "take no new ones") || strings.Contains(got, "ops") {
		t.Errorf("a closed room, in public: %q", got)
	}
	r.setStreamLostLocked(n, false)
	if now = now.Add(2 * lossReportPeriod); len(r.Conditions()) > 0 {
		t.Errorf("later: %s", r.Conditions())
	}
}
