package lease

import (
	"fmt"
	"time"

	"unibus.internal/bus/stream"
)

// This file detects that a replica has lost the newest record of a key, so that an older one resurfaces, such as the
// one from before a revoke. A View has three kinds of proof: the revision sum in a barrier, a Checkpoint, and its own
// previous table. It then reads another replica. If none has the record, it stops deciding as after a rollback
// (rollback.go).

// Checkpoint records the revision sum that a complete replica must have reached at a stream position and at every later
// one.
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

// isComparable reports whether other Views may check their data against d. That ends once a loss is reported, so that a
// loss which an operator accepts does not stop the services again.
func (d *viewData) isComparable() bool {
	return !d.superseded && (d.rollback.revision == 0 || d.rollback.Accepted)
}

// hasReached reports whether d has been read far enough to be checked against c.
func (d *viewData) hasReached(c Checkpoint) bool {
	return c.Place.Created.Equal(d.created) && c.Accepted >= d.rollback.revision && c.Place.Seq <= d.lastSeq
}

// applyCheckpoint stores the sum that a Checkpoint demands.
func (d *viewData) applyCheckpoint(c Checkpoint) {
	if d.hasReached(c) {
		d.barrierSum = max(d.barrierSum, c.Sum)
	}
}

// applyBarrierSum stores the sum of a barrier that the stream has delivered.
func (d *viewData) applyBarrierSum(b barrierRecord) {
	late := b.V >= stream.Level8 && b.Accepted < d.rollback.revision // the writer had not yet read the rollback record
	if b.Created.Equal(d.created) && !late {                         // the writer may not know yet that the stream was recreated
		d.barrierSum = max(d.barrierSum, b.Sum)
	}
}

// findRegressions stores the keys of which an earlier table has a newer record. Later records
// can make up for a loss in the sum, but not here.
func (d *viewData) findRegressions(old *viewData) {
	d.regressed = nil
	if !old.isComparable() || !d.hasReached(Checkpoint{
		Place:    Place{Created: old.created, Seq: old.lastSeq},
		Accepted: old.rollback.revision,
	}) {
		return
	}
	for _, c := range old.Since(d.Table) {
		if c.Revision != 0 {
			d.regressed = append(d.regressed, c.Key)
		}
	}
}

// isOutdated reports whether the data lack a revision that somebody has seen. The stream is
// ordered, so a complete replica delivers that revision before a barrier that counts it.
// During a load the answer means nothing.
func (d *viewData) isOutdated() bool { return d.Sum() < d.barrierSum || len(d.regressed) > 0 }

// updateCheckpoint updates the Checkpoint from complete data.
func (w *lossDetector) updateCheckpoint(d *viewData) {
	key, revision, at := d.Newest()
	c := Checkpoint{Place{d.created, revision, at, w.node, key}, d.Sum(), d.rollback.revision}
	if d.isComparable() && (!w.Checkpoint.Place.Created.Equal(d.created) || c.replaces(w.Checkpoint)) {
		w.Checkpoint = c
	}
}

// mergeCheckpoint notes the Checkpoint of another service.
func (w *lossDetector) mergeCheckpoint(c Checkpoint) {
	if own := w.Checkpoint; own.Place.Created.IsZero() || own.Place.Created.Equal(c.Place.Created) && c.replaces(own) {
		w.Checkpoint = c
	}
}

// stopForLostRecords ends the lease, because no replica has the records that d lacks. The caller holds mu.
func (v *View) stopForLostRecords(d *viewData) {
	if v.lossDetector.rollback != nil {
		return
	}
	if len(d.regressed) > 0 {
		v.log.Error("no replica has the newest record of these keys", "count", len(d.regressed), "keys",
			d.regressed[:min(len(d.regressed), 50)])
	}
	if c := v.lossDetector.Checkpoint; c.Accepted >= d.rollback.revision && d.lacksRecordAt(c.Place) { // the end of the stream is gone
		v.stopForRollback(rollbackRecord{Seen: c.Place})
		return
	}
	v.stopForRollback(rollbackRecord{Seen: Place{d.created, d.lastSeq, d.lastTime, v.cfg.Node, ""}, Damage: true})
}

// describeDamage describes a loss in the middle of the stream.
func describeDamage(seen Place) string {
	return fmt.Sprintf("access records are lost on all replicas, as %s found at %s. Restore a backup or repeat what took access away, then: %s",
		seen.By, seen.At.UTC().Format(time.RFC3339), AcceptCommand)
}
