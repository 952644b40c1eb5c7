package lease

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// simCluster simulates Views that share barriers without a network. log holds the records that they wrote, and the test
// decides which View reads them, and when.
type simCluster struct {
	t           *testing.T
	clock       *fakeClock
	views       []*View
	log         []stream.Record
	numRead     []int // for each View, the number of records that it has read
	feedBlocked map[int]bool
	numRequests int // requests that arrived
}

func newSimCluster(t *testing.T, names ...string) *simCluster {
	w := &simCluster{t: t, feedBlocked: map[int]bool{}}
	for i, name := range names {
		v, c := newTestView(t)
		if w.clock == nil {
			w.clock = c
		}
		v.cfg.Now = w.clock.now
		v.barriers.self.Instance = name + "-n1"
		v.barriers.self.Boot = fmt.Sprintf("boot%d", i)
		w.views = append(w.views, v)
	}
	w.numRead = make([]int, len(names))
	return w
}

// runStep lets a View do its next step, and returns that step.
func (sc *simCluster) runStep(n int) renewStep {
	v := sc.views[n]
	s := v.barriers.nextStep(v.cfg.Now())
	switch token := fmt.Sprintf("%d-%d", n, sc.clock.t.UnixNano()); {
	case s.requestRenewal:
		c, to := v.barriers.startRenewal(token, v.cfg.Now())
		for i, other := range sc.views {
			if i != n && (to == allInstances || to == other.Instance()) {
				other.handleRenewRequest(&nats.Msg{Subject: requestPrefix + to + "." + v.barriers.self.Boot, Data: encode(sc.t, c)})
				sc.numRequests++
			}
		}
	case s.writeShared:
		r := v.newBarrierRecord(v.barriers.sharedClaims(v.cfg.Now())...)
		sc.log = append(sc.log, stream.Record{
			Key:      sharedPrefix + v.barriers.self.Boot + "-0",
			Revision: uint64(len(sc.log) + 1), At: sc.clock.t, Value: encode(sc.t, r),
		})
	}
	return s
}

// advance advances the clock. Each View acts and reads once per millisecond.
func (sc *simCluster) advance(d time.Duration) (writes int) {
	for end := sc.clock.t.Add(d); sc.clock.t.Before(end); sc.clock.t = sc.clock.t.Add(time.Millisecond) {
		for n, v := range sc.views {
			for s := sc.runStep(n); s.requestRenewal || s.writeShared; s = sc.runStep(n) {
				if s.writeShared {
					writes++
				}
			}
			for ; !sc.feedBlocked[n] && sc.numRead[n] < len(sc.log); sc.numRead[n]++ {
				if _, err := v.handleBarrier(sc.log[sc.numRead[n]]); err != nil {
					sc.t.Fatal(err)
				}
			}
		}
	}
	return writes
}

func (sc *simCluster) leaseHolders() (who []int) {
	for n, v := range sc.views {
		if _, ok := v.Lease(); ok {
			who = append(who, n)
		}
	}
	return who
}

// One record per second renews the leases of all services.
func TestOneBarrierRenewsAllLeases(t *testing.T) {
	w := newSimCluster(t, "a", "b", "c", "d", "e", "f")
	w.advance(100 * time.Millisecond)
	if got := w.leaseHolders(); len(got) != 6 {
		t.Fatalf("after 100 ms %v hold a lease, want all", got)
	}
	if writes := w.advance(10 * time.Second); writes < 9 || writes > 11 {
		t.Errorf("%d records in 10 s, want one a second", writes)
	}
	if w.numRequests > 6*5+10*5+5 {
		t.Errorf("%d requests have arrived, want five a second: only one service writes", w.numRequests)
	}
	if got := w.leaseHolders(); len(got) != 6 {
		t.Errorf("%v hold a lease, want all", got)
	}
}

// One record per second is also enough if the clocks of the nodes differ by 200 ms.
func TestDifferentClocksShareABarrier(t *testing.T) {
	w := newSimCluster(t, "a", "b", "c", "d", "e", "f")
	for i, v := range w.views {
		v.cfg.Now = func() time.Time { return w.clock.t.Add(time.Duration(i%3) * 100 * time.Millisecond) }
	}
	w.advance(3 * time.Second)
	if writes := w.advance(10 * time.Second); writes < 9 || writes > 11 {
		t.Errorf("%d records in 10 s, want one a second", writes)
	}
	if got := w.leaseHolders(); len(got) != 6 {
		t.Errorf("%v hold a lease, want all", got)
	}
}

// If the first service in the order is dead or paused, or its feed delivers nothing,
// the next one writes the barrier.
func TestBarrierWriterFailsOver(t *testing.T) {
	w := newSimCluster(t, "a", "b", "c")
	w.advance(100 * time.Millisecond)
	w.feedBlocked[0], w.feedBlocked[1] = true, true
	w.advance(MaxLease + time.Second)
	if got := w.leaseHolders(); !slices.Equal(got, []int{2}) {
		t.Errorf("%v hold a lease, want only the one that reads", got)
	}
	if b := w.views[1].barriers; b.servedRenewToken == "" {
		t.Error("a service that never hears its own token has not written it itself, and cannot know that its feed is at fault")
	}
}

// A barrier record replaces the previous one. So it must also name the services in the
// previous record whose leases may still run. A View that loads now knows them only
// from it.
func TestBarrierIncludesPreviousHolders(t *testing.T) {
	w := newSimCluster(t, "a", "b")
	w.advance(100 * time.Millisecond)
	gone := w.views[1]
	w.views = w.views[:1] // b is paused or cut off: it requests no renewal, but still decides
	asked := w.clock.t
	for w.clock.t.Before(asked.Add(MaxLease + 10*time.Second)) {
		w.advance(500 * time.Millisecond)
		fresh, _ := newTestView(t)
		fresh.cfg.Now = w.clock.now
		_, _ = fresh.recordLoadedHolders(w.log[len(w.log)-1])
		knows := slices.ContainsFunc(fresh.holders.activeAt(1000, w.clock.t), func(h Holder) bool {
			return h.Boot == gone.barriers.self.Boot
		})
		if _, held := gone.Lease(); held && !knows {
			t.Fatalf("%s after its last ask a new View does not know of a service that holds a lease", w.clock.t.Sub(asked))
		}
		if since := w.clock.t.Sub(asked); since > MaxLease+4*time.Second && knows {
			t.Fatalf("still waited for after %s", since)
		}
	}
}

// A shared record shows writers that the leases of other services are renewed. But
// only the service itself can release its lease.
func TestOnlyOwnRecordReleasesLease(t *testing.T) {
	v, c := newTestView(t)
	other := leaseClaim{Instance: "membership-n2", Boot: "other", Lease: 10 * time.Second, Token: "t"}
	see := func(key string, released bool) bool {
		_, _ = v.recordNewHolders(stream.Record{
			Key: key, Revision: 1, At: c.t,
			Value: encode(t, barrierRecord{V: stream.FirstLevel, Released: released, Claims: []leaseClaim{other}}),
		})
		return len(v.holders.activeAt(9, c.t)) == 1
	}
	own := stream.BarrierPrefix + "membership-n2.other"
	if !see(sharedPrefix+"b00t", true) {
		t.Error("a shared record releases another service")
	}
	if see(own, true) || see(sharedPrefix+"b00t", false) {
		t.Error("a service that has released its lease is waited for")
	}
}

// A feed ends if it does not deliver a stored barrier for two seconds. The oldest one
// counts, because another one is stored every second. Sequence numbers do not matter,
// because a recreated stream counts from one.
func TestStalledFeedIsDetected(t *testing.T) {
	v, c := newTestView(t)
	v.feed = activeFeed{reader: new(stream.Reader), lastRecordAt: c.t}
	v.data.lastSeq = 5000
	for seq := 1; seq <= 3; seq++ {
		if v.isFeedStalled(c.t) {
			t.Fatalf("given up at the barrier %d", seq)
		}
		token := fmt.Sprint(seq)
		v.barriers.startRenewal(token, c.t)
		v.handleBarrierAck(&nats.Msg{Subject: "_INBOX.x." + token, Data: fmt.Appendf(nil, `{"stream":"KV_UNIBUS_users","seq":%d}`, seq)})
		c.t = c.t.Add(renewInterval)
	}
	if !v.isFeedStalled(c.t) {
		t.Error("a feed that has kept back a barrier for three seconds is believed")
	}
	if err := deliverBarrier(t, v, 5001, c.t, v.barriers.self.Boot, "3"); err != nil {
		t.Fatal(err)
	}
	if v.isFeedStalled(c.t) {
		t.Error("a feed that has delivered everything is given up")
	}
}

// A lost barrier on demand is repeated as long as somebody waits for it. This also
// holds for a command that has no lease and renews none.
func TestALostBarrierIsRepeated(t *testing.T) {
	v, _ := newTestView(t)
	v.cfg.Lease, v.barriers.self.Lease, v.barriers.isService, v.cfg.Now = 0, 0, false, time.Now
	ctx, cancel := context.WithCancel(t.Context())
	answered := make(chan error, 1)
	go func() { answered <- v.Barrier(ctx) }()
	for written := 0; written < 2; {
		<-v.barriers.wakeCh
		v.mu.Lock()
		if s := v.barriers.nextStep(time.Now()); s.startOnDemand {
			written++
			v.barriers.startOnDemand(fmt.Sprint(written), v.cfg.Now()) // and lost
		} else {
			time.AfterFunc(s.wait, v.barriers.wakeLoop)
		}
		v.mu.Unlock()
	}
	cancel()
	if <-answered == nil {
		t.Error("a barrier that nobody delivered")
	}
}

// A leader that is cut off stores each barrier and answers none. So it gets only one
// per second, however many callers wait. After an answer the next one is sent at once.
func TestBarriersBackOffWithoutResponse(t *testing.T) {
	v, c := newTestView(t)
	v.cfg.Lease, v.barriers.self.Lease, v.barriers.isService = 0, 0, false
	written := 0
	for range 5000 {
		v.barriers.demandPending = true // many unknown clients
		if s := v.barriers.nextStep(c.t); s.startOnDemand {
			v.barriers.startOnDemand(fmt.Sprint(written), v.cfg.Now())
			v.barriers.unansweredSince = c.t
			written++
		}
		c.t = c.t.Add(time.Millisecond)
	}
	if written != 5 {
		t.Errorf("%d barriers in 5 s for a stream that answers none", written)
	}
	v.handleBarrierAck(&nats.Msg{Subject: "_INBOX.x." + fmt.Sprint(written-1), Header: nats.Header{"Status": {"503"}}})
	if s := v.barriers.nextStep(c.t); !s.startOnDemand {
		t.Errorf("no barrier right after the answer that there is no leader: %+v", s)
	}
}

// If a service of another build may hold a lease, this build cannot read its record.
// So this service takes no lease, and reports the reason.
func TestIncompatibleBarrierDropsLease(t *testing.T) {
	v, c := newTestView(t)
	_, err := v.handleBarrier(stream.Record{
		Key: stream.BarrierPrefix + "membership-n2.x", Revision: 1, At: c.t,
		Value: []byte(`{"v":1,"instance":"membership-n2","boot":"x"}`),
	})
	if !errors.Is(err, errUntrusted) || !strings.Contains(err.Error(), "membership-n2") {
		t.Errorf("the barrier of another build: %v", err)
	}
	load := func(age time.Duration) error {
		return v.loadRecord(&v.data, stream.Record{
			Key: stream.BarrierPrefix + "membership-n2.x", Revision: 1,
			At: c.t.Add(-age), Value: []byte(`{"v":1}`),
		})
	}
	if load(time.Second) == nil || load(time.Minute) != nil {
		t.Error("a service of another build is overlooked while it may hold a lease, or for ever in the way")
	}
}

// If a feed loads a replica that lags, the View keeps the old table as long as the
// lease runs, because the lease was proven for newer records.
func TestLaggingReplicaIsNotInstalled(t *testing.T) {
	v, c := newTestView(t)
	v.barriers.startOnDemand("mine", v.cfg.Now())
	deliverOwnBarrier(t, v, "mine")
	v.data.lastSeq = 50
	known := v.data
	behind := viewData{Table: access.NewTable(access.Keep{}), created: v.data.created, lastSeq: 49}
	if v.installData(behind, activeFeed{}) || v.data.Table != known.Table || v.data.lastSeq != known.lastSeq {
		t.Fatal("a replica that is behind answers under the lease of a newer one")
	}
	c.t = c.t.Add(MaxLease)
	if !v.installData(behind, activeFeed{}) {
		t.Error("without a lease nothing is loaded either, so that there is never a barrier again")
	}
	if _, held := v.Lease(); held {
		t.Error("a lease without a new proof")
	}
}

// If a View loads an older replica, its older tokens prove nothing: records that it
// had applied and acknowledged may be missing again.
func TestOlderReplicaDiscardsInflightBarriers(t *testing.T) {
	v, _ := newTestView(t)
	v.barriers.startOnDemand("before", v.cfg.Now())
	v.data.lastSeq = 100 // a revoke, acknowledged
	behind := viewData{Table: access.NewTable(access.Keep{}), created: v.data.created, lastSeq: 85}
	if !v.installData(behind, activeFeed{}) {
		t.Fatal("nothing is loaded without a lease")
	}
	deliverOwnBarrier(t, v, "before")
	if _, held := v.Lease(); held {
		t.Error("a lease over a table without the revoke that this View has acknowledged")
	}
}

// TestClaimEncoding: reading a claim returns what was written. A record of another build never
// counts as a probe, even if it contains a similar claim.
func TestClaimEncoding(t *testing.T) {
	for text, want := range map[string]leaseClaim{
		"authcallout-n1 6f0c2a9be4d1773a 10s 0f8e6c21b5a94d77": {
			Instance: "authcallout-n1", Boot: "6f0c2a9be4d1773a",
			Lease: 10 * time.Second, Token: "0f8e6c21b5a94d77",
		},
		"membership-n3 91d0c7ff2ab64e08 10s +4.012s": {
			Instance: "membership-n3", Boot: "91d0c7ff2ab64e08",
			Lease: 10 * time.Second, Age: 4012 * time.Millisecond,
		},
		"unibusctl-direct 91d0c7ff2ab64e08 0s": {Instance: "unibusctl-direct", Boot: "91d0c7ff2ab64e08"},
	} {
		var got leaseClaim
		if err := got.UnmarshalText([]byte(text)); err != nil || got != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
		if out, err := want.MarshalText(); err != nil || string(out) != text {
			t.Errorf("%+v: %s, %v", want, out, err)
		}
	}
	v, _ := newTestView(t)
	for value, foreign := range map[string]bool{
		`{"v":2,"claims":[{"instance":"membership-n2","boot":"b","lease_ms":10000,"token":"t"}]}`:                 true,
		`{"v":2,"released":true,"claims":[{"instance":"membership-n2","boot":"b","lease_ms":10000,"token":"t"}]}`: false,
		`{"v":6,"claims":["membership-n2 b ten t"]}`:                                                              true,
		`{"v":6,"claims":["membership-n2 b 10s t"]}`:                                                              false,
		`probe`: false,
	} {
		_, err := v.recordNewHolders(stream.Record{Key: sharedPrefix + "b-0", Revision: 1, Value: []byte(value)})
		if errors.Is(err, errUntrusted) != foreign {
			t.Errorf("%s: %v", value, err)
		}
	}
}

// Nobody waits for a service that has released its lease. So it releases the lease
// only when no decision under that lease is in flight, and decides nothing afterwards.
func TestOutOfServiceNodeReleasesLease(t *testing.T) {
	w := newSimCluster(t, "a", "b")
	w.advance(100 * time.Millisecond)
	leaves, writer := w.views[0], w.views[1]
	boot := leaves.barriers.self.Boot
	awaited := func() bool {
		return slices.ContainsFunc(writer.holders.activeAt(1000, w.clock.t), func(h Holder) bool { return h.Instance == leaves.Instance() })
	}
	until, held := leaves.Lease()
	if !held || !awaited() {
		t.Fatal("no lease, or nobody knows of it")
	}
	hold := leaves.newHold(newKey(t))
	leaves.SetOutOfService("its disk is full")
	if _, held := leaves.Lease(); held || leaves.IsLeaseValid(until) {
		t.Error("a service decides on the lease that it has given up")
	}
	if len(hold.pendingAcks) != 1 || hold.pendingAcks[0].releasedBoot != boot {
		t.Error("it has released the lease while a decision was under way")
	}
	hold.release()
	writer.handleRenewRequest(&nats.Msg{
		Subject: requestPrefix + allInstances + "." + boot,
		Data:    encode(t, leaseClaim{Instance: leaves.Instance(), Boot: boot}),
	})
	if awaited() {
		t.Error("a change waits for a service that has released its lease")
	}
	w.advance(MaxLease) // the other service continues
	if awaited() || slices.Contains(w.leaseHolders(), 0) {
		t.Error("a service takes a lease while its node is out of service")
	}

	// A barrier from the time without a lease claims none, so no change waits for it.
	leaves.barriers.startOnDemand("demanded", w.clock.t)
	deliverOwnBarrier(t, leaves, "demanded")
	leaves.SetOutOfService("")
	if _, held := leaves.Lease(); held {
		t.Error("a lease that no writer knows of")
	}
	w.advance(2 * time.Second)
	if !slices.Contains(w.leaseHolders(), 0) || !awaited() || leaves.barriers.self.Boot == boot {
		t.Error("no new lease, or a writer does not know of it")
	}
}

// A service that stops while a write is in flight must not release its lease before
// that write has ended. Otherwise a revoke would return, and the write appear after it.
func TestAStopReleasesTheLeaseAfterTheLastWrite(t *testing.T) {
	v, _ := newTestView(t)
	hold := v.newHold(newKey(t))
	v.stop()
	if len(hold.pendingAcks) != 1 || hold.pendingAcks[0].releasedBoot != v.barriers.self.Boot {
		t.Fatal("it has released the lease while a decision was under way")
	}
	if hold.release(); hold.pendingAcks[0].remaining != 0 {
		t.Error("it never releases the lease")
	}
}
