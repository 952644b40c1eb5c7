package lease

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file notices a set-back: two servers have come back with old data, as from snapshots
// of their machines, and as a majority they continue from there. No record shows that. But
// whoever has seen a newer record finds that its next barrier gets a sequence which had
// been given away already. docs/security/leases.md explains why that never happens otherwise.

const (
	// setbackKey has the newest statement about a set-back. The record does not expire,
	// because a node may return after months. Older builds take it for a probe.
	setbackKey = stream.BarrierPrefix + "setback.state"
	// setbacksFrom is the level from which services make statements.
	setbacksFrom = 7
	// seenBy stands in the subject of a request for the instance that is asked. Such a
	// request only says what its sender has seen. Older builds do not hear it.
	seenBy = "seen"
	// AcceptCommand makes the services go on.
	AcceptCommand = "unibusctl --direct cluster accept"
)

// Place is a place in the stream of the users. Whatever is written later is stored behind
// it.
type Place struct {
	Created time.Time `json:"created"` // of the stream
	Seq     uint64    `json:"seq"`
	At      time.Time `json:"at"`            // by the clock of the stream
	By      string    `json:"by"`            // the node that has seen it
	Key     string    `json:"key,omitempty"` // of the record there
}

// Memory is what a node should remember of the stream while it is off.
type Memory struct {
	Newest Place `json:"newest"` // that anybody has seen, as far as this node knows
	// Record is the place of the newest record that is no barrier. None ever disappears, so if
	// its key has an older revision, the stream has lost it, however far it has come since.
	Record Place `json:"record"`
	// Checkpoint shows the loss of earlier records too. View.Memory has it from level 8 on.
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
}

// setback states that the stream does not reach a place any more that a service has seen,
// or that an operator has accepted this. It is the value of setbackKey.
type setback struct {
	Seen     Place `json:"seen"`
	Accepted bool  `json:"accepted,omitempty"`
	Damage   bool  `json:"damage,omitempty"` // stored from level 8 on: the stream goes on, but lacks records before Seen

	revision uint64
}

func (s *setback) String() string {
	if s.Damage {
		return damageText(s.Seen)
	}
	return fmt.Sprintf("two nodes have come back with old data: %s remembers records of %s that the cluster has lost: %s",
		s.Seen.By, s.Seen.At.UTC().Format(time.RFC3339), AcceptCommand)
}

// witness knows how far the stream had come, and so notices when the servers have lost a part.
// View.mu guards it.
type witness struct {
	Memory
	node     string
	forgot   bool      // the data lack Record
	lost     *setback  // not nil: the stream does not reach a place any more that somebody has seen
	accepted time.Time // places that were seen until then do not count
}

// forgets reports whether the data lack a record that was seen in this stream.
func (d *data) forgets(r Place) bool { return r.Created.Equal(d.created) && !d.Reaches(r.Key, r.Seq) }

// remember notes the newest record, unless the data have lost an earlier one.
func (w *witness) remember(d *data) {
	w.checkpoint(d)
	if w.forgot = d.forgets(w.Record); !w.forgot {
		key, revision, at := d.Newest()
		w.Record = Place{d.created, revision, at, w.node, key}
	}
}

// saw notes a place. After a set-back the place that is lost stays the newest, until an
// operator accepts that. Some services hear of it later than others, and still tell that place.
func (w *witness) saw(p Place) {
	if w.lost == nil && p.At.After(w.accepted) && (p.Seq > w.Newest.Seq || !p.Created.Equal(w.Newest.Created)) {
		w.Newest = p
	}
}

// past returns the sequence behind which a barrier must be stored that begins now.
func (w *witness) past(created time.Time) uint64 {
	if !w.Newest.Created.Equal(created) {
		return 0
	}
	return w.Newest.Seq
}

// accept notes that an operator has accepted a set-back. It reports whether services may
// decide again that did not because of it.
func (w *witness) accept(s setback, r stream.Record) (again bool) {
	w.accepted = r.At
	if !w.Newest.At.After(r.At) {
		w.Newest = Place{s.Seen.Created, r.Revision, r.At, w.node, ""}
	}
	if !w.Record.At.After(r.At) {
		w.Record, w.forgot = Place{}, false
	}
	if again = w.lost != nil && !w.lost.Seen.At.After(r.At); again {
		w.lost = nil
	}
	return again
}

// unstated returns a set-back that the stream does not state yet, or nil. known is what it
// states.
func (w *witness) unstated(known setback) *setback {
	if w.lost == nil || known.revision != 0 && !known.Accepted {
		return nil
	}
	s := *w.lost
	s.revision = known.revision
	return &s
}

// unstated returns the statement that this View has to write, or nil. The caller holds mu.
func (v *View) unstated() *setback {
	if !v.live || v.levels.proven < setbacksFrom {
		return nil
	}
	s := v.seen.unstated(v.data.setback)
	switch {
	case s == nil:
	case v.cfg.Lease == 0 && !s.Damage: // a set-back names the node that remembers more, and a command is none
		return nil
	case v.levels.proven < stream.Level8:
		s.Damage = false
	}
	return s
}

// Memory returns what must be kept until the next start, for Config.Memory.
func (v *View) Memory() Memory {
	v.mu.RLock()
	defer v.mu.RUnlock()
	m := v.seen.Memory
	if v.levels.marked < stream.Level8 && !v.data.created.IsZero() { // before the first load the level is unknown
		m.Checkpoint = Checkpoint{}
	}
	return m
}

// seenMessage is what a service without a lease tells the others. Older builds read only the Place.
type seenMessage struct {
	Place
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
}

// tellSeen tells all services what a View has seen. A service without a lease repeats it: it may
// be the only one that remembers, and the others must hear it before their first lease. So an
// error does not matter.
func tellSeen(v *View) {
	v.mu.RLock()
	m := seenMessage{v.seen.Newest, v.seen.Checkpoint}
	v.mu.RUnlock()
	value, err := json.Marshal(m)
	if err == nil && v.cfg.Lease != 0 {
		_ = v.cfg.Conn.Publish(askPrefix+seenBy+"."+v.Instance(), value)
	}
}

// seenHeard notes what another View has seen.
func seenHeard(v *View, m *nats.Msg) {
	var p seenMessage
	if json.Unmarshal(m.Data, &p) != nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.seen.Newest.Created.IsZero() || v.seen.Newest.Created.Equal(p.Created) {
		v.seen.saw(p.Place)
	}
	v.seen.adopt(p.Checkpoint)
}

// lose ends the lease until an operator accepts the state of the servers. A command has no
// lease, and goes on: it must be able to repair that state. The caller holds mu.
func (v *View) lose(s setback) {
	if v.seen.lost != nil {
		return
	}
	v.seen.lost = &s
	if v.cfg.Lease != 0 {
		v.drop(s.String())
		v.log.Error("this service decides nothing", "stream", followed, "why", v.fault)
	}
}

// readSetback handles the record under setbackKey. The caller holds mu.
func (v *View) readSetback(d *data, r stream.Record) {
	s := setback{revision: r.Revision}
	if err := json.Unmarshal(r.Value, &s); err != nil {
		v.log.Error("record cannot be decoded", "bucket", stream.Users, "key", r.Key, "revision", r.Revision, "err", err)
		return
	}
	d.setback, d.barrierSum, d.regressed = s, 0, nil // barriers before it may be of services that remember more
	switch {
	case !s.Accepted:
		v.lose(s)
	case v.seen.accept(s, r):
		v.fault = "no barrier yet"
		v.barriers.drop() // those that are under way began when the lost place still counted
		v.log.Warn("an operator has accepted what the servers have", "stream", followed)
		v.wake()
		v.barriers.look()
	}
}

// state writes a statement, unless the stream has a newer one than the caller.
func state(nc *nats.Conn, s setback) error {
	value, err := json.Marshal(s)
	if err != nil {
		return err
	}
	m := nats.NewMsg(stream.Subject(stream.Users, setbackKey))
	m.Data = value
	m.Header.Set("Nats-Expected-Last-Subject-Sequence", strconv.FormatUint(s.revision, 10))
	return nc.PublishMsg(m)
}

// Setback returns what the services say about a set-back or another loss of records that nobody
// has accepted, or "", and the node that has noticed it.
func (v *View) Setback() (what, node string) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if v.seen.lost == nil {
		return "", ""
	}
	return v.seen.lost.String(), v.seen.lost.Seen.By
}

// AcceptSetback states that what the servers have now counts. Then the services decide
// again. It needs the rights of ops.
func (v *View) AcceptSetback(ctx context.Context) error {
	// If this View has found the loss itself, its statement would win against the acceptance.
	if err := v.waitUntil(ctx, func() bool { return v.unstated() == nil }); err != nil {
		return err
	}
	v.mu.RLock()
	lost, revision := v.seen.lost, v.data.setback.revision
	v.mu.RUnlock()
	if lost == nil {
		return bus.E(bus.Conflict, "no service remembers more than the servers have").WithHint("unibusctl cluster status")
	}
	if err := state(v.cfg.Conn, setback{Seen: lost.Seen, Accepted: true, revision: revision}); err != nil {
		return bus.E(bus.Unavailable, "cannot write: %w", err)
	}
	return v.waitUntil(ctx, func() bool { return v.seen.lost == nil })
}
