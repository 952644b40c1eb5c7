package lease

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// lossScene is a stream in which bob was added at 7 and revoked at 8, and a room was made at 9.
type lossScene struct {
	t       *testing.T
	clock   *clock
	created time.Time
	records []stream.Record
}

func newLossScene(t *testing.T) *lossScene {
	v, c := newTestView(t)
	bob := newKey(t)
	revoked := goodUser(bob, "bob")
	revoked.Status, revoked.RevokedAt = bus.Revoked, &c.t
	return &lossScene{t, c, v.data.created, []stream.Record{
		{Key: bob.Hex(), Revision: 7, At: c.t, Value: encode(t, goodUser(bob, "bob"))},
		{Key: bob.Hex(), Revision: 8, At: c.t, Value: encode(t, revoked)},
		{Key: access.RoomKey("ops"), Revision: 9, At: c.t, Value: encode(t, bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Creator: bob})},
	}}
}

func (s *lossScene) start(level stream.Level, m Memory) *View {
	v, _ := newTestView(s.t)
	v.cfg.Now, v.seen.Memory, v.levels = s.clock.now, m, levels{marked: level, proven: level}
	return v
}

// damaged returns the records without the revoke, and then more.
func (s *lossScene) damaged(more ...stream.Record) []stream.Record {
	return append([]stream.Record{s.records[0], s.records[2]}, more...)
}

// load does what consume does with the last replica that is left to try.
func (s *lossScene) load(v *View, records []stream.Record) {
	s.t.Helper()
	d := data{Table: access.NewTable(access.Keep{}), created: s.created}
	for _, r := range records {
		if err := v.load(&d, r); err != nil {
			s.t.Fatal(err)
		}
	}
	d.noteRegressions(&v.data)
	d.noteCheckpoint(v.seen.Checkpoint)
	if !v.install(d, following{holes: stream.Replicas}) {
		s.t.Fatal("not installed")
	}
}

// decides reports whether a new barrier gives the View a lease.
func (s *lossScene) decides(v *View) bool {
	s.clock.t = s.clock.t.Add(time.Second)
	v.barriers.begin("mine", s.clock.t)
	prove(s.t, v, "mine")
	_, held := v.Lease()
	return held
}

func (s *lossScene) barrierOf(v *View, revision uint64) stream.Record {
	return stream.Record{Key: sharedPrefix + "other-0", Revision: revision, At: s.clock.t, Value: encode(s.t, v.record())}
}

func (s *lossScene) statement(revision uint64, of setback) stream.Record {
	return stream.Record{Key: setbackKey, Revision: revision, At: s.clock.t, Value: encode(s.t, of)}
}

// Whatever proves that all replicas have lost a revoke, the service does not decide on the record
// before it, not even under the lease that it has.
func TestLostRecordsEndTheLease(t *testing.T) {
	for name, find := range map[string]func(s *lossScene, complete *View) *View{
		"the sum of a barrier": func(s *lossScene, complete *View) *View {
			v := s.start(8, Memory{})
			s.load(v, s.damaged(s.barrierOf(complete, 10)))
			return v
		},
		"a later barrier": func(s *lossScene, complete *View) *View {
			v := s.start(8, Memory{})
			s.load(v, s.damaged())
			if err := v.apply(s.barrierOf(complete, 10), ""); err != nil {
				s.t.Fatal(err)
			}
			return v
		},
		"its own table, although a later record makes up for the sum": func(s *lossScene, complete *View) *View {
			s.load(complete, s.damaged(stream.Record{Key: access.RoomKey("dev"), Revision: 10}))
			return complete
		},
		"its memory on disk": func(s *lossScene, complete *View) *View {
			var m Memory
			if err := json.Unmarshal(encode(s.t, complete.Memory()), &m); err != nil {
				s.t.Fatal(err)
			}
			v := s.start(8, m)
			s.load(v, s.damaged())
			return v
		},
		"the memory of another service": func(s *lossScene, complete *View) *View {
			v := s.start(8, Memory{})
			seenHeard(v, &nats.Msg{Data: encode(s.t, seenMessage{Checkpoint: complete.seen.Checkpoint})})
			s.load(v, s.damaged())
			return v
		},
	} {
		s := newLossScene(t)
		complete := s.start(8, Memory{})
		s.load(complete, s.records)
		if s.load(complete, s.records); !s.decides(complete) {
			t.Fatalf("%s: complete data: %s", name, complete.Fault())
		}
		v := find(s, complete)
		if _, held := v.Lease(); held || s.decides(v) {
			t.Errorf("%s: the service decides on the record from before a revoke", name)
			continue
		}
		if why := v.Fault(); !strings.Contains(why, "access records are lost") || !strings.HasSuffix(why, AcceptCommand) || v.unstated() == nil {
			t.Errorf("%s: it says %q, and states %v", name, why, v.unstated())
		}
	}
}

// The statement stops a service that has no other proof. After the acceptance no proof from before
// counts, wherever it comes from, but a new loss does.
func TestALossLastsUntilItIsAccepted(t *testing.T) {
	s := newLossScene(t)
	complete, finder := s.start(8, Memory{}), s.start(8, Memory{})
	s.load(complete, s.records)
	late, memory := s.barrierOf(complete, 13), complete.Memory()
	s.load(finder, s.damaged(s.barrierOf(complete, 10)))
	loss := *finder.unstated()
	restarted := s.start(8, Memory{})
	if s.load(restarted, s.damaged(s.statement(11, loss))); s.decides(restarted) || !strings.Contains(restarted.Fault(), "access records are lost") {
		t.Errorf("after a restart: %q", restarted.Fault())
	}
	accepted := s.statement(12, setback{Seen: loss.Seen, Accepted: true})
	if err := errors.Join(complete.apply(s.statement(11, loss), ""), complete.apply(accepted, "")); err != nil || !complete.data.superseded || complete.record().Sum != 0 {
		t.Errorf("a service that has the lost record does not reload, or goes on demanding it: %v", err)
	}
	for name, v := range map[string]*View{"complete": complete, "finder": finder, "restarted": restarted, "was off": s.start(8, memory)} {
		if s.load(v, s.damaged(accepted, late)); !s.decides(v) {
			t.Errorf("%s: after the acceptance: %s", name, v.Fault())
		}
	}
	again := s.start(8, finder.Memory())
	if s.load(again, []stream.Record{s.records[2], accepted, late}); s.decides(again) {
		t.Error("an earlier acceptance covers a new loss")
	}
}

// Older releases run beside this one until level 8. The first one knows no statements, so there
// the barriers keep the proof.
func TestALossIsStoredInTheFormatOfTheLevel(t *testing.T) {
	for _, level := range []stream.Level{6, 7} {
		s := newLossScene(t)
		complete, v := s.start(level, Memory{}), s.start(level, Memory{})
		s.load(complete, s.records)
		s.load(v, s.damaged(s.barrierOf(complete, 10)))
		stated := v.unstated()
		if s.decides(v) || (stated != nil) != (level == 7) || stated != nil && stated.Damage || v.record().Sum != 17 || complete.Memory().Checkpoint != (Checkpoint{}) {
			t.Errorf("level %d: %q, states %+v, writes %+v, keeps %+v", level, v.Fault(), stated, v.record(), complete.Memory())
		}
	}
}

// A checkpoint from further on in the stream, or from another stream, says nothing about these data.
func TestACheckpointBlamesNoReplicaThatIsBehind(t *testing.T) {
	s := newLossScene(t)
	complete := s.start(8, Memory{})
	s.load(complete, s.records)
	ahead, foreign := complete.seen.Checkpoint, Checkpoint{Place: Place{Created: s.clock.t, Seq: 1}, Sum: 1000}
	for _, c := range []Checkpoint{ahead, foreign} {
		v := s.start(8, Memory{Checkpoint: c})
		if s.load(v, s.records[:1]); !s.decides(v) {
			t.Errorf("%+v: %s", c, v.Fault())
		}
	}
}
