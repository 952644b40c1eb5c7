package lease

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// lossFixture is a stream in which bob was added at 7 and revoked at 8, and a room was made at 9.
type lossFixture struct {
	t       *testing.T
	clock   *fakeClock
	created time.Time
	records []stream.Record
}

func newLossFixture(t *testing.T) *lossFixture {
	v, c := newTestView(t)
	bob := newKey(t)
	revoked := goodUser(bob, "bob")
	revoked.Status, revoked.RevokedAt = bus.Revoked, &c.t
	return &lossFixture{t, c, v.data.created, []stream.Record{
		{Key: bob.Hex(), Revision: 7, At: c.t, Value: encode(t, goodUser(bob, "bob"))},
		{Key: bob.Hex(), Revision: 8, At: c.t, Value: encode(t, revoked)},
		{
			Key: access.RoomKey("ops"), Revision: 9, At: c.t,
			Value: encode(t, bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Creator: bob}),
		},
	}}
}

func (f *lossFixture) newView(m PersistedState) *View {
	v, _ := newTestView(f.t)
	v.cfg.Now = f.clock.now
	v.lossDetector.PersistedState = m
	return v
}

// withoutRevoke returns the records without the revoke, and then more.
func (f *lossFixture) withoutRevoke(more ...stream.Record) []stream.Record {
	return append([]stream.Record{f.records[0], f.records[2]}, more...)
}

// load does what consume does with the last replica that is left to try.
func (f *lossFixture) load(v *View, records []stream.Record) {
	f.t.Helper()
	d := viewData{Table: access.NewTable(access.Keep{}), created: f.created}
	for _, r := range records {
		if err := v.loadRecord(&d, r); err != nil {
			f.t.Fatal(err)
		}
	}
	d.findRegressions(&v.data)
	d.applyCheckpoint(v.lossDetector.Checkpoint)
	if !v.installData(d, activeFeed{incompleteReplicas: stream.Replicas}) {
		f.t.Fatal("not installed")
	}
}

// getsLease reports whether a new barrier gives the View a lease.
func (f *lossFixture) getsLease(v *View) bool {
	f.clock.t = f.clock.t.Add(time.Second)
	v.barriers.startOnDemand("mine", f.clock.t)
	deliverOwnBarrier(f.t, v, "mine")
	_, held := v.Lease()
	return held
}

func (f *lossFixture) barrierRecordFrom(v *View, revision uint64) stream.Record {
	return stream.Record{Key: sharedPrefix + "other-0", Revision: revision, At: f.clock.t, Value: encode(f.t, v.newBarrierRecord())}
}

func (f *lossFixture) newRollbackRecord(revision uint64, of rollbackRecord) stream.Record {
	return stream.Record{Key: rollbackKey, Revision: revision, At: f.clock.t, Value: encode(f.t, of)}
}

// With any kind of proof that all replicas have lost a revoke, the service stops deciding on the older record, even
// under its current lease.
func TestLostRecordsEndTheLease(t *testing.T) {
	for name, find := range map[string]func(s *lossFixture, complete *View) *View{
		"the sum of a barrier": func(s *lossFixture, complete *View) *View {
			v := s.newView(PersistedState{})
			s.load(v, s.withoutRevoke(s.barrierRecordFrom(complete, 10)))
			return v
		},
		"a later barrier": func(s *lossFixture, complete *View) *View {
			v := s.newView(PersistedState{})
			s.load(v, s.withoutRevoke())
			if err := v.applyRecord(s.barrierRecordFrom(complete, 10), ""); err != nil {
				s.t.Fatal(err)
			}
			return v
		},
		"its own table, although a later record makes up for the sum": func(s *lossFixture, complete *View) *View {
			s.load(complete, s.withoutRevoke(stream.Record{Key: access.RoomKey("dev"), Revision: 10}))
			return complete
		},
		"its memory on disk": func(s *lossFixture, complete *View) *View {
			var m PersistedState
			if err := json.Unmarshal(encode(s.t, complete.PersistedState()), &m); err != nil {
				s.t.Fatal(err)
			}
			v := s.newView(m)
			s.load(v, s.withoutRevoke())
			return v
		},
		"the memory of another service": func(s *lossFixture, complete *View) *View {
			v := s.newView(PersistedState{})
			handlePosition(v, &nats.Msg{Data: encode(s.t, positionMessage{Checkpoint: complete.lossDetector.Checkpoint})})
			s.load(v, s.withoutRevoke())
			return v
		},
	} {
		s := newLossFixture(t)
		complete := s.newView(PersistedState{})
		s.load(complete, s.records)
		if s.load(complete, s.records); !s.getsLease(complete) {
			t.Fatalf("%s: complete data: %s", name, complete.Fault())
		}
		v := find(s, complete)
		if _, held := v.Lease(); held || s.getsLease(v) {
			t.Errorf("%s: the service decides on the record from before a revoke", name)
			continue
		}
		if why := v.Fault(); !strings.Contains(why, "access records are lost") ||
			!strings.HasSuffix(why, AcceptCommand) || v.unreportedLoss() == nil {
			t.Errorf("%s: it says %q, and states %v", name, why, v.unreportedLoss())
		}
	}
}

// The rollback record stops a service that has no other proof. After an operator accepts the loss, earlier proofs from
// any source are ignored, but a new loss is detected.
func TestALossLastsUntilItIsAccepted(t *testing.T) {
	s := newLossFixture(t)
	complete, finder := s.newView(PersistedState{}), s.newView(PersistedState{})
	s.load(complete, s.records)
	late, memory := s.barrierRecordFrom(complete, 13), complete.PersistedState()
	s.load(finder, s.withoutRevoke(s.barrierRecordFrom(complete, 10)))
	loss := *finder.unreportedLoss()
	restarted := s.newView(PersistedState{})
	if s.load(restarted, s.withoutRevoke(s.newRollbackRecord(11, loss))); s.getsLease(restarted) ||
		!strings.Contains(restarted.Fault(), "access records are lost") {
		t.Errorf("after a restart: %q", restarted.Fault())
	}
	accepted := s.newRollbackRecord(12, rollbackRecord{Seen: loss.Seen, Accepted: true})
	if err := errors.Join(complete.applyRecord(s.newRollbackRecord(11, loss), ""),
		complete.applyRecord(accepted, "")); err != nil || !complete.data.staleAfterAcceptedLoss ||
		complete.newBarrierRecord().Sum != 0 {
		t.Errorf("a service that has the lost record does not reload, or goes on demanding it: %v", err)
	}
	for name, v := range map[string]*View{"complete": complete, "finder": finder, "restarted": restarted, "was off": s.newView(memory)} {
		if s.load(v, s.withoutRevoke(accepted, late)); !s.getsLease(v) {
			t.Errorf("%s: after the acceptance: %s", name, v.Fault())
		}
	}
	again := s.newView(finder.PersistedState())
	if s.load(again, []stream.Record{s.records[2], accepted, late}); s.getsLease(again) {
		t.Error("an earlier acceptance covers a new loss")
	}
}

// A checkpoint from further on in the stream, or from another stream, says nothing about these data.
func TestCheckpointIgnoresLaggingReplica(t *testing.T) {
	s := newLossFixture(t)
	complete := s.newView(PersistedState{})
	s.load(complete, s.records)
	ahead := complete.lossDetector.Checkpoint
	foreign := Checkpoint{Place: StreamPosition{Created: s.clock.t, Seq: 1}, Sum: 1000}
	for _, c := range []Checkpoint{ahead, foreign} {
		v := s.newView(PersistedState{Checkpoint: c})
		if s.load(v, s.records[:1]); !s.getsLease(v) {
			t.Errorf("%+v: %s", c, v.Fault())
		}
	}
}
