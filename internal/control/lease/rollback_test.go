package lease

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// A barrier stored before a position that a service had already seen shows that the servers have lost records. The
// service then decides nothing until an operator accepts the loss. A healthy stream never triggers this.
func TestRollbackEndsLease(t *testing.T) {
	for _, x := range []struct {
		name           string
		seen           uint64 // before the barrier began
		meanwhile      uint64 // told by another service while the barrier was under way
		stored         uint64
		another, since bool // another stream; an operator has accepted a rollback since
		lost           bool
	}{
		{name: "healthy", seen: 100, stored: 101},
		{name: "two nodes with old data", seen: 100, stored: 41, lost: true},
		{name: "one record is lost", seen: 100, stored: 100, lost: true},
		{name: "a barrier that is older than what another has seen", seen: 100, meanwhile: 110, stored: 105},
		{name: "a stream that was made again", seen: 100, stored: 2, another: true},
		{name: "accepted while this node was off", seen: 100, stored: 42, since: true},
	} {
		v, c := newTestView(t)
		of := v.data.created
		if x.another {
			of = of.Add(-time.Hour)
		}
		v.lossDetector.Newest = StreamPosition{of, x.seen, c.t, "n3", ""}
		c.t = c.t.Add(time.Minute)
		applyRollback := func(revision uint64, s rollbackRecord) {
			t.Helper()
			if err := v.applyRecord(stream.Record{Key: rollbackKey, Revision: revision, At: c.t, Value: encode(t, s)}, ""); err != nil {
				t.Fatal(err)
			}
		}
		if x.since {
			applyRollback(41, rollbackRecord{Seen: StreamPosition{of, 90, c.t.Add(-time.Hour), "n3", ""}, Accepted: true})
		}
		begin := func() {
			v.barriers.minSeq = v.lossDetector.minBarrierSeq(v.data.created)
			v.barriers.startOnDemand("mine", c.t)
		}
		barrier := func(revision uint64) {
			t.Helper()
			r := barrierRecord{
				V: stream.NewestLevel,
				Claims: []leaseClaim{{
					Instance: v.Instance(), Boot: v.barriers.self.Boot, Lease: v.cfg.Lease,
					Token: "mine",
				}},
			}
			if err := v.applyRecord(stream.Record{
				Key: sharedPrefix + "b00t-0", Revision: revision, At: c.t,
				Value: encode(t, r),
			}, ""); err != nil {
				t.Fatal(err)
			}
		}
		begin()
		v.lossDetector.observePosition(StreamPosition{of, x.meanwhile, c.t, "n2", ""})
		barrier(x.stored)
		if _, held := v.Lease(); held == x.lost || x.lost != strings.Contains(v.Fault(), "n3 remembers") ||
			x.lost != (v.lossDetector.lossToReport(v.data.rollback) != nil) {
			t.Errorf("%s: lease %v, %q", x.name, held, v.Fault())
		}
		if !x.lost || v.lossDetector.rollback == nil {
			continue
		}
		begin()
		barrier(200) // the old data have grown beyond what was seen
		applyRollback(201, *v.lossDetector.lossToReport(v.data.rollback))
		if _, held := v.Lease(); held || v.lossDetector.lossToReport(v.data.rollback) != nil {
			t.Errorf("%s: a lease although nobody has accepted the loss, or stated twice", x.name)
		}
		v.lossDetector.Newest.Seq = 300 // so much was lost
		late := v.lossDetector.Newest
		begin()
		c.t = c.t.Add(time.Minute)
		applyRollback(202, rollbackRecord{Seen: late, Accepted: true})
		barrier(203)                         // which began before
		v.lossDetector.observePosition(late) // by a service that has not read it yet
		begin()
		barrier(204)
		if _, held := v.Lease(); !held {
			t.Errorf("%s: no lease after an operator has accepted the loss: %s", x.name, v.Fault())
		}
	}
}

// While the node that saw more was down, the others have written past its last position. It still remembers the newest
// record, and finds an older revision of that key.
func TestRollbackDetectedFromNewestRecord(t *testing.T) {
	for _, x := range []struct {
		name     string
		revision uint64 // of the revoked user, in the stream
		another  bool   // stream
		lost     bool
	}{
		{name: "healthy", revision: 100},
		{name: "changed since", revision: 120},
		{name: "from before the revoke", revision: 50, lost: true},
		{name: "the user is unknown", lost: true},
		{name: "a stream that was made again", revision: 50, another: true},
	} {
		v, c := newTestView(t)
		key := newKey(t)
		of := v.data.created
		if x.another {
			of = of.Add(-time.Hour)
		}
		v.lossDetector.Record = StreamPosition{of, 100, c.t, "n3", key.String()}
		c.t = c.t.Add(time.Minute)
		d := viewData{Table: access.NewTable(v.cfg.Keep), created: v.data.created, lastSeq: 200}
		if x.revision > 0 {
			d.Put(stream.Record{Key: key.String(), Revision: x.revision, At: c.t, Value: encode(t, goodUser(key, "alice"))})
		}
		if d.lacksRecordAt(v.PersistedState().Record) != x.lost {
			t.Errorf("%s: another replica is not asked, or needlessly", x.name)
		}
		v.installData(d, activeFeed{})
		prove := func(revision uint64) {
			t.Helper()
			v.barriers.startOnDemand("mine", c.t)
			r := barrierRecord{V: 7, Claims: []leaseClaim{{
				Instance: v.Instance(), Boot: v.barriers.self.Boot,
				Lease: v.cfg.Lease, Token: "mine",
			}}}
			if err := v.applyRecord(stream.Record{
				Key: sharedPrefix + "b00t-0", Revision: revision, At: c.t,
				Value: encode(t, r),
			}, ""); err != nil {
				t.Fatal(err)
			}
		}
		prove(201)
		if _, held := v.Lease(); held == x.lost || x.lost != strings.Contains(v.Fault(), "n3 remembers") {
			t.Errorf("%s: lease %v, %q", x.name, held, v.Fault())
		}
		if !x.lost {
			continue
		}
		say := rollbackRecord{Seen: v.lossDetector.rollback.Seen, Accepted: true}
		if err := v.applyRecord(stream.Record{Key: rollbackKey, Revision: 202, At: c.t, Value: encode(t, say)}, ""); err != nil {
			t.Fatal(err)
		}
		prove(203)
		if _, held := v.Lease(); !held || v.lossDetector.Record.Seq == 100 {
			t.Errorf("%s: no lease after an operator has accepted the loss: %s", x.name, v.Fault())
		}
	}
}
