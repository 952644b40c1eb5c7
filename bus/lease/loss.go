package lease

import (
	"fmt"
	"time"

	"unibus.internal/bus/stream"
)

// This file notices that a replica has lost the newest record of a key, so that an older one
// takes its place, such as the one from before a revoke. A View has three kinds of proof: the
// sum in a barrier, a Checkpoint, and its own previous table. It then reads another replica.
// If none has the record, it stops deciding as after a set-back (setback.go).

// Checkpoint says what a complete replica holds at a place in the stream, and at every later one.
type Checkpoint struct {
	Place Place  `json:"place"` // of the newest record that is no barrier
	Sum   uint64 `json:"sum"`   // access.Table.Sum
	// Accepted is the revision at which an operator last accepted a loss before; 0: never. The
	// next such acceptance makes the Checkpoint void.
	Accepted uint64 `json:"accepted,omitempty"`
}

// replaces reports whether c demands more of a replica than old, in the same stream.
func (c Checkpoint) replaces(old Checkpoint) bool {
	return c.Accepted > old.Accepted || c.Accepted == old.Accepted && c.Sum > old.Sum
}

// comparable reports whether others may measure their data against these. That ends when a loss
// is stated: what an operator accepts must not stop the services again.
func (d *data) comparable() bool {
	return !d.superseded && (d.setback.revision == 0 || d.setback.Accepted)
}

// applies reports whether the data have come far enough to be measured against c.
func (d *data) applies(c Checkpoint) bool {
	return c.Place.Created.Equal(d.created) && c.Accepted >= d.setback.revision && c.Place.Seq <= d.lastSeq
}

// noteCheckpoint stores the sum that a Checkpoint demands.
func (d *data) noteCheckpoint(c Checkpoint) {
	if d.applies(c) {
		d.barrierSum = max(d.barrierSum, c.Sum)
	}
}

// noteSum stores the sum of a barrier that the stream has delivered.
func (d *data) noteSum(b barrierRecord) {
	late := b.V >= stream.Level8 && b.Accepted < d.setback.revision // its writer had not read the statement yet
	if b.Created.Equal(d.created) && !late {                        // the writer may not know yet that the stream was recreated
		d.barrierSum = max(d.barrierSum, b.Sum)
	}
}

// noteRegressions stores the keys of which an earlier table has a newer record. Later records
// can make up for a loss in the sum, but not here.
func (d *data) noteRegressions(old *data) {
	d.regressed = nil
	if !old.comparable() || !d.applies(Checkpoint{Place: Place{Created: old.created, Seq: old.lastSeq}, Accepted: old.setback.revision}) {
		return
	}
	for _, c := range old.Since(d.Table) {
		if c.Revision != 0 {
			d.regressed = append(d.regressed, c.Key)
		}
	}
}

// outdated reports whether the data lack a revision that somebody has seen. The stream is
// ordered, so a complete replica delivers that revision before a barrier that counts it.
// During a load the answer means nothing.
func (d *data) outdated() bool { return d.Sum() < d.barrierSum || len(d.regressed) > 0 }

// checkpoint notes what complete data hold.
func (w *witness) checkpoint(d *data) {
	key, revision, at := d.Newest()
	c := Checkpoint{Place{d.created, revision, at, w.node, key}, d.Sum(), d.setback.revision}
	if d.comparable() && (!w.Checkpoint.Place.Created.Equal(d.created) || c.replaces(w.Checkpoint)) {
		w.Checkpoint = c
	}
}

// adopt notes the Checkpoint of another service.
func (w *witness) adopt(c Checkpoint) {
	if own := w.Checkpoint; own.Place.Created.IsZero() || own.Place.Created.Equal(c.Place.Created) && c.replaces(own) {
		w.Checkpoint = c
	}
}

// loseRecords ends the lease, because no replica is better than these outdated data. The caller
// holds mu.
func (v *View) loseRecords(d *data) {
	if v.seen.lost != nil {
		return
	}
	if len(d.regressed) > 0 {
		v.log.Error("no replica has the newest record of these keys", "count", len(d.regressed), "keys", d.regressed[:min(len(d.regressed), 50)])
	}
	if c := v.seen.Checkpoint; c.Accepted >= d.setback.revision && d.forgets(c.Place) { // the end of the stream is gone
		v.lose(setback{Seen: c.Place})
		return
	}
	v.lose(setback{Seen: Place{d.created, d.lastSeq, d.lastTime, v.cfg.Node, ""}, Damage: true})
}

// damageText describes a loss in the middle of the stream.
func damageText(seen Place) string {
	return fmt.Sprintf("access records are lost on all replicas, as %s found at %s. Restore a backup or repeat what took access away, then: %s",
		seen.By, seen.At.UTC().Format(time.RFC3339), AcceptCommand)
}
