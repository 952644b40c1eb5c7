package lease

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// fakeClock is a wall clock that a test sets.
type fakeClock struct{ t time.Time }

func (c *fakeClock) now() time.Time { return c.t }

func newTestView(t *testing.T) (*View, *fakeClock) {
	t.Helper()
	c := &fakeClock{time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)}
	v := newView(Config{Service: "authcallout", Node: "n1", Lease: MaxLease, Now: c.now, Log: slog.New(slog.DiscardHandler)})
	v.barriers.self.Boot = "b00t"
	v.data.created, v.isFeedLive = c.t.Add(-time.Hour), true
	return v, c
}

var newKey, encode, goodUser = accesstest.Key, accesstest.Encode, accesstest.User

// putRecord applies a record like the feed. It returns the acknowledgements instead of
// sending them.
func putRecord(t *testing.T, v *View, rev uint64, key string, value []byte) []*pendingAck {
	t.Helper()
	r := stream.Record{Key: key, Revision: rev, At: v.cfg.Now(), Value: value}
	v.data.advance(r)
	v.data.Put(r)
	return v.holds.markReady(v.holds.pendingFor([]access.Change{access.ChangeOf(key, rev)}, v.data.created, "")...)
}

func encodeBarrier(t *testing.T, v *View, boot, token string, released bool) []byte {
	t.Helper()
	return encode(t, barrierRecord{V: stream.FirstLevel, Released: released, Claims: []leaseClaim{
		{Instance: v.Instance(), Boot: boot, Lease: v.cfg.Lease, Token: token},
	}})
}

func deliverBarrier(t *testing.T, v *View, rev uint64, at time.Time, boot, token string) error {
	t.Helper()
	_, err := v.handleBarrier(stream.Record{
		Key: stream.BarrierPrefix + v.Instance() + "." + boot, Revision: rev, At: at,
		Value: encodeBarrier(t, v, boot, token, false),
	})
	return err
}

// A View is proven current only when it has received its own record. The lease counts
// from the start of that barrier.
func TestLeaseNeedsOwnRecord(t *testing.T) {
	v, c := newTestView(t)
	start := c.t
	v.barriers.startOnDemand("mine", v.cfg.Now())
	c.t = c.t.Add(time.Second)
	held := func() bool { _, ok := v.Lease(); return ok }
	if err := errors.Join(deliverBarrier(t, v, 1, c.t, v.barriers.self.Boot, "foreign"),
		deliverBarrier(t, v, 2, c.t, "other", "mine")); err != nil || held() {
		t.Fatalf("a foreign record proves something (%v)", err)
	}
	deliverOwnBarrier(t, v, "mine")
	until, ok := v.Lease()
	if !ok || !until.Equal(start.Add(MaxLease)) {
		t.Fatalf("lease until %v, %v; want ten seconds from the barrier's start", until, ok)
	}
	if !v.IsLeaseValid(until) || v.IsLeaseValid(time.Time{}) {
		t.Error("the lease does not last, or none does")
	}
	c.t = start.Add(MaxLease)
	if held() {
		t.Error("a lease at its end")
	}
	v.barriers.startOnDemand("again", v.cfg.Now())
	deliverOwnBarrier(t, v, "again")
	if !held() || v.IsLeaseValid(until) {
		t.Error("a lease that ran out lasts again when another one is held")
	}
	c.t = start.Add(-3 * time.Second)
	if held() {
		t.Error("a lease after the wall clock was set back")
	}
}

// A barrier proves nothing if the stream's clock differs by more than two seconds.
func TestBarrierRejectsClockSkew(t *testing.T) {
	for _, off := range []time.Duration{-3 * time.Second, 3 * time.Second, -10 * time.Minute, 10 * time.Minute} {
		v, c := newTestView(t)
		v.barriers.startOnDemand("mine", v.cfg.Now())
		if err := deliverBarrier(t, v, 1, c.t.Add(off), v.barriers.self.Boot, "mine"); !errors.Is(err, errUntrusted) {
			t.Errorf("clock off by %s: %v, want the feed to be given up", off, err)
		}
		if !v.barriers.confirmedAt.IsZero() {
			t.Errorf("clock off by %s proves", off)
		}
	}
}

// deliverOwnBarrier delivers an own barrier.
func deliverOwnBarrier(t *testing.T, v *View, token string) {
	t.Helper()
	if err := deliverBarrier(t, v, 1, v.cfg.Now(), v.barriers.self.Boot, token); err != nil {
		t.Fatal(err)
	}
}

// Only one barrier on demand is in flight at a time. It serves no caller who asked
// after its start.
func TestBarriersOnDemandOneAtATime(t *testing.T) {
	v, c := newTestView(t)
	pass := func(d time.Duration) { c.t = c.t.Add(d) }
	ask := func() (served func() bool) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // the View gets the request, and ask does not wait
		if v.Barrier(ctx) == nil {
			t.Fatal("a barrier that nobody wrote")
		}
		asked := c.t
		return func() bool { return !v.barriers.confirmedAt.Before(asked) }
	}
	due := func(when string, want bool, wantRest time.Duration) {
		t.Helper()
		if s := v.barriers.nextStep(c.t); s.startOnDemand != want || (wantRest != 0 && s.wait != wantRest) {
			t.Fatalf("%s: due %v, look again in %s; want %v, %s", when, s.startOnDemand, s.wait, want, wantRest)
		}
	}
	v.barriers.startOnDemand("first-of-all", v.cfg.Now())
	deliverOwnBarrier(t, v, "first-of-all")
	pass(time.Millisecond)
	due("nobody asks", false, 0)
	first := ask()
	due("right behind a proven one", false, minBarrierInterval-time.Millisecond)
	pass(minBarrierInterval)
	due("asked, at rest", true, 0)
	v.barriers.startOnDemand("first", v.cfg.Now())
	due("served by the one under way", false, 0)
	pass(5 * time.Millisecond)
	second := ask()
	pass(barrierTimeout - 6*time.Millisecond)
	due("one is under way", false, 0)
	for range len(v.barriers.wakeCh) {
		<-v.barriers.wakeCh
	}
	deliverOwnBarrier(t, v, "first")
	if !first() || second() {
		t.Errorf("the first barrier serves first %v, second %v; want only who asked before it", first(), second())
	}
	if len(v.barriers.wakeCh) != 1 {
		t.Error("nobody is told that the next barrier may begin")
	}
	due("the one under way is proven", true, 0)
	v.barriers.startOnDemand("lost", v.cfg.Now())
	pass(time.Millisecond)
	third := ask()
	pass(barrierTimeout - time.Millisecond)
	due("the one under way is lost", true, 0)
	v.barriers.startOnDemand("third", v.cfg.Now())
	deliverOwnBarrier(t, v, "third")
	if !second() || !third() {
		t.Errorf("the barrier after a lost one serves second %v, third %v; want both", second(), third())
	}
}

// dropLease ends the lease at once. Barriers that are in flight then prove nothing.
func TestDropLeaseDiscardsInflightBarriers(t *testing.T) {
	v, _ := newTestView(t)
	v.barriers.startOnDemand("old", v.cfg.Now())
	v.dropLease("another stream")
	deliverOwnBarrier(t, v, "old")
	if _, ok := v.Lease(); ok {
		t.Error("a barrier from before the drop gave a lease")
	}
}

// A View caches an Access, and recomputes it after each change of the user, a membership or a room, and when a
// temporary membership expires.
func TestAccessCacheIsInvalidated(t *testing.T) {
	v, c := newTestView(t)
	v.cfg.Lease = 0
	alice, end, rev := newKey(t), c.t.Add(time.Hour), uint64(0)
	apply := func(key string, record any) {
		t.Helper()
		rev++
		if err := v.applyRecord(stream.Record{Key: key, Revision: rev, At: c.t, Value: encode(t, record)}, ""); err != nil {
			t.Fatal(err)
		}
	}
	room := func(id bus.RoomID, s bus.RoomStatus) {
		apply(access.RoomKey(id), bus.Room{V: 1, ID: id, Status: s, Creator: alice})
	}
	member := func(id bus.RoomID, end *time.Time) {
		apply(access.MemberKey(id, alice),
			record.Membership{V: 1, Room: id, User: alice, Role: bus.Writer, Status: bus.Present, ExpiresAt: end})
	}
	var last *access.Access
	for _, step := range []struct {
		what   string
		change func()
		rooms  int
	}{
		{"the user", func() { apply(alice.Hex(), goodUser(alice, "alice")) }, 0},
		{"a membership", func() { room("ops", bus.RoomActive); member("ops", nil) }, 1},
		{"a shift", func() { room("night", bus.RoomActive); member("night", &end) }, 2},
		{"the end of the shift", func() { c.t = end }, 1},
		{"the end of a room", func() { room("ops", bus.RoomArchived) }, 0},
		{"the user again", func() { apply(alice.Hex(), goodUser(alice, "alice")) }, 0},
	} {
		step.change()
		a, err := v.Access(alice)
		if again, _ := v.Access(alice); err != nil || a == last || again != a || len(a.Rooms) != step.rooms {
			t.Errorf("after %s: %+v, %v", step.what, a, err)
		}
		last = a
	}
}

// An acknowledgement waits for every decision about that user that was in flight when
// the change was applied. It does not wait for later ones.
func TestAcknowledgementWaitsForDecisionsInFlight(t *testing.T) {
	v, _ := newTestView(t)
	v.cfg.Lease = 0 // so nothing is sent, and the test checks only the waiting
	alice, bob := newKey(t), newKey(t)
	before, other := v.newHold(alice), v.newHold(bob)
	if ready := putRecord(t, v, 1, alice.Hex(), encode(t, goodUser(alice, "alice"))); len(ready) != 0 {
		t.Fatal("acknowledged while a decision about alice was in flight")
	}
	pending := before.pendingAcks[0]
	after := v.newHold(alice)
	if pending.remaining != 1 || len(after.pendingAcks) != 0 || len(other.pendingAcks) != 0 {
		t.Fatalf("waits for %d holds; a later one or another user's counts", pending.remaining)
	}
	before.release()
	before.release()
	if pending.remaining != 0 {
		t.Errorf("still waiting for %d after the release", pending.remaining)
	}
	if ready := putRecord(t, v, 1, access.RoomKey("ops"), nil); len(ready) != 0 {
		t.Error("a room's change did not wait for the users in flight")
	}
	after.release()
	other.release()
	if ready := putRecord(t, v, 2, alice.Hex(), nil); len(ready) != 1 {
		t.Error("not acknowledged at rest")
	}
}

// A writer waits for every boot that may still decide on the old state.
func TestHoldersAtAChange(t *testing.T) {
	see := func(v *View, rev uint64, at time.Time, boot string, released bool) {
		_, _ = v.recordNewHolders(stream.Record{
			Key: stream.BarrierPrefix + v.Instance() + "." + boot, Revision: rev, At: at,
			Value: encodeBarrier(t, v, boot, "t", released),
		})
	}
	v, c := newTestView(t)
	at := c.t
	see(v, 10, at.Add(-time.Second), "alive", false)
	see(v, 11, at.Add(-11*time.Second), "silent-but-leased", false)
	see(v, 12, at.Add(-13*time.Second), "long-gone", false)
	see(v, 13, at.Add(-time.Second), "stopped", true)
	see(v, 200, at.Add(time.Second), "started-after", false)
	see(v, 300, at.Add(-time.Second), "before-the-stream-was-made-again", false)
	var got []string
	for _, h := range v.holders.activeAt(100, at) {
		got = append(got, h.Boot)
		if want := MaxLease; (h.Boot == "silent-but-leased" && h.leaseLeft != time.Second) ||
			(h.Boot != "silent-but-leased" && h.leaseLeft != want) {
			t.Errorf("%s may decide for another %s", h.Boot, h.leaseLeft)
		}
	}
	want := "alive before-the-stream-was-made-again silent-but-leased"
	if strings.Join(got, " ") != want {
		t.Errorf("holders = %v\nwant      %s", got, want)
	}
}

// A reload acknowledges every record that is newer than the last known state. The
// first load acknowledges none.
func TestReloadAcknowledgesWhatIsNewer(t *testing.T) {
	v, _ := newTestView(t)
	v.cfg.Lease, v.data.created = 0, time.Time{}
	alice, bob := newKey(t), newKey(t)
	var changes []access.Change
	v.cfg.OnChange = func(c access.Change, _ func(EnforcementResult)) { changes = append(changes, c) }
	load := func(revA, revB uint64) {
		d := viewData{Table: access.NewTable(access.Keep{}), created: time.Unix(1, 0)}
		d.Put(stream.Record{Key: alice.Hex(), Revision: revA, Value: encode(t, goodUser(alice, "alice"))})
		d.Put(stream.Record{Key: bob.Hex(), Revision: revB, Value: encode(t, goodUser(bob, "bob"))})
		v.installData(d, activeFeed{})
	}
	if load(1, 2); len(changes) != 0 {
		t.Errorf("first load acknowledges %v", changes)
	}
	if load(1, 7); len(changes) != 1 || changes[0].User != bob || changes[0].Revision != 7 {
		t.Errorf("reload acknowledges %+v, want bob at 7", changes)
	}
}

// The View calls OnChange for each change after it has applied it, also when a reload
// brought the change. The acknowledgement waits until the enforcement is confirmed at
// least once.
func TestAnAcknowledgementWaitsForTheEnforcement(t *testing.T) {
	v, _ := newTestView(t)
	v.cfg.Lease = 0
	alice, bob, carol := newKey(t), newKey(t), newKey(t)
	var changes []access.Change
	var done []func(EnforcementResult)
	v.cfg.OnChange = func(c access.Change, d func(EnforcementResult)) {
		if a, _ := v.Access(c.User); a != nil && a.Revision != c.Revision {
			t.Errorf("told of revision %d while the View says %d", c.Revision, a.Revision)
		}
		changes, done = append(changes, c), append(done, d)
	}
	if err := v.applyRecord(stream.Record{Key: alice.Hex(), Revision: 4, Value: encode(t, goodUser(alice, "alice"))}, ""); err != nil {
		t.Fatal(err)
	}
	if len(changes) != 1 || changes[0].User != alice || changes[0].Revision != 4 {
		t.Fatalf("told of %+v", changes)
	}
	c := access.ChangeOf(bob.Hex(), 5)
	h := v.newHold(bob)
	acks := v.holds.pendingFor([]access.Change{c}, v.data.created, "")
	v.dispatchChanges(acks)
	if acks[0].remaining != 2 {
		t.Fatalf("waits for %d, want the hold and the enforcement", acks[0].remaining)
	}
	h.release()
	if acks[0].remaining != 1 {
		t.Error("acknowledged before the change was enforced")
	}
	done[1](EnforcementResult{Closed: map[string]int{"n1": 3}})
	done[1](EnforcementResult{})
	if acks[0].outcome.Closed["n1"] != 3 {
		t.Errorf("outcome is %+v, want what was said first", acks[0].outcome)
	}
	if acks[0].remaining != 0 {
		t.Errorf("left = %d after the change was enforced", acks[0].remaining)
	}
	fresh := viewData{Table: access.NewTable(access.Keep{}), created: v.data.created}
	fresh.Put(stream.Record{Key: carol.Hex(), Revision: 9, Value: encode(t, goodUser(carol, "carol"))})
	v.installData(fresh, activeFeed{})
	if len(changes) != 4 || changes[2].User != carol || changes[2].Revision != 9 || changes[3].User != alice || changes[3].Revision != 0 {
		t.Errorf("a reload tells %+v, want carol at 9 and alice gone", changes[2:])
	}
}

// Each instance counts the closed connections that it knew. One may not know the newest
// connection of a server yet, and another sees only what is left of a server.
func TestClosedConnectionsAreCountedOnce(t *testing.T) {
	v, _ := newTestView(t)
	r := Proven{}
	w := &changeProof{owner: &Proofs{view: v}, acks: map[string]holderAck{}}
	for boot, closed := range map[string]map[string]int{"a": {"n1": 2, "n2": 1}, "b": {"n1": 1, "n3": 4}, "c": nil} {
		r.Acked = append(r.Acked, Holder{Boot: boot, Service: "authcallout"})
		w.acks[boot] = holderAck{7, EnforcementResult{Closed: closed}}
	}
	if w.summarizeAcks(7, &r); r.Closed != 7 {
		t.Errorf("%d closed, want 7", r.Closed)
	}
}

// A recreated stream counts from one. A View that still receives the old stream has a
// higher sequence than any new acknowledgement, but lacks the new records.
func TestPublishAckGrantsNoLease(t *testing.T) {
	v, _ := newTestView(t)
	v.barriers.startOnDemand("mine", v.cfg.Now())
	v.data.lastSeq = 50
	v.handleBarrierAck(&nats.Msg{Subject: "_INBOX.x.mine", Data: []byte(`{"stream":"x","seq":2}`)})
	if _, held := v.Lease(); held {
		t.Error("an acknowledgement of sequence 2 gave a lease to a View at sequence 50 of another stream")
	}
}

// A decision counts only if the lease has run all the time, also while it was made. Until
// its effect has ended, no change of the user is acknowledged.
func TestDecide(t *testing.T) {
	alice := newKey(t)
	for name, x := range map[string]struct {
		decide func(v *View, c *fakeClock) error
		want   bus.Code
	}{
		"yes":                {func(*View, *fakeClock) error { return nil }, ""},
		"no":                 {func(*View, *fakeClock) error { return bus.E(bus.Forbidden, "no") }, bus.Forbidden},
		"yes, after a pause": {func(_ *View, c *fakeClock) error { c.t = c.t.Add(MaxLease); return nil }, bus.Unavailable},
		"no, after a pause": {func(_ *View, c *fakeClock) error {
			c.t = c.t.Add(MaxLease)
			return bus.E(bus.Forbidden, "no")
		}, bus.Unavailable},
		"yes, with another lease by now": {func(v *View, c *fakeClock) error {
			c.t = c.t.Add(MaxLease)
			v.barriers.startOnDemand("next", c.t)
			deliverOwnBarrier(t, v, "next")
			return nil
		}, bus.Unavailable},
	} {
		v, c := newTestView(t)
		v.barriers.startOnDemand("first", c.t)
		deliverOwnBarrier(t, v, "first")
		release, err := v.Decide(alice, func(access.State) error {
			if len(v.holds.byUser[alice]) != 1 {
				t.Errorf("%s: a change of the user is acknowledged while we decide", name)
			}
			return x.decide(v, c)
		})
		if bus.CodeOf(err) != x.want {
			t.Errorf("%s: %v, want %q", name, err, x.want)
		}
		if held := len(v.holds.byUser[alice]) == 1; held != (err == nil) {
			t.Errorf("%s: held: %t", name, held)
		}
		release()
		if len(v.holds.byUser) != 0 {
			t.Errorf("%s: held for ever", name)
		}
	}
}

// The API server survives a panic in a request, so Decide must release its hold.
func TestDecideReleasesAfterAPanic(t *testing.T) {
	v, _ := newTestView(t)
	func() {
		defer func() { _ = recover() }()
		_, _ = v.Decide(newKey(t), func(access.State) error { panic("no") })
	}()
	if len(v.holds.byUser) != 0 {
		t.Error("held for ever")
	}
}
