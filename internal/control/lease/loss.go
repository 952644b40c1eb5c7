package lease

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// This file detects that a replica has lost the newest record of a key, so that an older one resurfaces, such as the
// one from before a revocation. A View has three kinds of evidence: the revision sum in a barrier, a Checkpoint, and
// its own previous table. It then reads another replica. If none has the record, it stops making decisions, as after a
// rollback (rollback.go).

// Checkpoint is used to detect lost records. It stores the sum of all record revisions at one stream position. A replica with
// a smaller sum at that position or a later one is incomplete.
type Checkpoint struct {
	Place StreamPosition `json:"place"` // position of the newest record that is not a barrier
	Sum   uint64         `json:"sum"`   // sum of all revisions: see access.Table.RevisionSum
	// Accepted is the revision at which an operator had last accepted a data loss, or 0 if never. A later acceptance
	// invalidates the Checkpoint.
	Accepted uint64 `json:"accepted,omitempty"`
}

// replaces reports whether c supersedes old, a checkpoint of the same stream: c follows a later accepted data loss, or follows
// the same one and has a larger sum.
func (c Checkpoint) replaces(old Checkpoint) bool {
	return c.Accepted > old.Accepted || (c.Accepted == old.Accepted && c.Sum > old.Sum)
}

// isValidReference reports whether other Views may use d as a reference to detect lost records. It is false once a loss has been
// reported, so that a loss that an operator accepts does not stop the services again.
func (d *viewData) isValidReference() bool {
	return !d.staleAfterAcceptedLoss && (d.rollback.revision == 0 || d.rollback.Accepted)
}

// hasReached reports whether d has been read far enough to be checked against c.
func (d *viewData) hasReached(c Checkpoint) bool {
	return c.Place.Created.Equal(d.created) && c.Accepted >= d.rollback.revision && c.Place.Seq <= d.lastSeq
}

// applyCheckpoint raises the revision sum that d is expected to have to c.Sum, if d has been read up to c's position.
func (d *viewData) applyCheckpoint(c Checkpoint) {
	if d.hasReached(c) {
		d.expectedSum = max(d.expectedSum, c.Sum)
	}
}

// applyBarrierSum raises the revision sum that d is expected to have to the sum in the barrier record b. It ignores a record
// whose writer had missed a recreation or rollback of the stream.
func (d *viewData) applyBarrierSum(b barrierRecord) {
	missedRollback := b.V >= stream.Level8 && b.Accepted < d.rollback.revision // the writer had not yet read the rollback record
	if !b.Created.Equal(d.created) || missedRollback {                         // the writer may not know yet that the stream was recreated
		return
	}
	d.expectedSum = max(d.expectedSum, b.Sum)

	// A CLI command claims no lease. It has only just loaded the records, so its sum doesn't confirm them.
	if slices.ContainsFunc(b.Claims, func(c leaseClaim) bool { return c.Lease > 0 }) {
		d.lastServiceSum = b.Sum
	}
}

// findRegressions detects lost records by comparing the newly loaded d with old, the View's previous data. For example,
// if old has revision 12 of a key and d has only revision 7, the replica has lost revision 12. It stores such keys in
// d.regressedKeys.
//
// This complements the check of the sum of all revisions, in which later writes can make up for a loss.
func (d *viewData) findRegressions(old *viewData) {
	d.regressedKeys = nil

	// Skip the comparison if old is affected by a loss that was already reported, because that loss would be found
	// again. Also skip it unless d has reached old's position: the same stream, read at least as far, with no loss
	// accepted by an operator in between.
	if !old.isValidReference() || !d.hasReached(Checkpoint{
		Place:    StreamPosition{Created: old.created, Seq: old.lastSeq},
		Accepted: old.rollback.revision,
	}) {
		return
	}

	// old.Since(d) lists the records that are newer in old. That is backwards from the usual direction, because
	// normally there should be none.
	for _, c := range old.Since(d.Table) {
		if c.Revision != 0 { // revision 0 means that the key exists only in d
			d.regressedKeys = append(d.regressedKeys, c.Key)
		}
	}
}

// lacksKnownRevision reports whether d is missing a record revision that some service has seen. The stream is ordered, so a complete
// replica delivers a revision before any barrier whose revision sum includes it. The result is meaningless while d is loading.
func (d *viewData) lacksKnownRevision() bool {
	return d.RevisionSum() < d.expectedSum || len(d.regressedKeys) > 0
}

// updateCheckpoint advances l.Checkpoint to the newest record and revision sum of d, which must be fully loaded.
func (l *lossDetector) updateCheckpoint(d *viewData) {
	key, revision, at := d.Newest()
	c := Checkpoint{StreamPosition{d.created, revision, at, l.node, key}, d.RevisionSum(), d.rollback.revision}
	if d.isValidReference() && (!l.Checkpoint.Place.Created.Equal(d.created) || c.replaces(l.Checkpoint)) {
		l.Checkpoint = c
	}
}

// mergeCheckpoint adopts c, the Checkpoint of another service, if l has none or c supersedes it.
func (l *lossDetector) mergeCheckpoint(c Checkpoint) {
	local := l.Checkpoint
	isSameStream := local.Place.Created.Equal(c.Place.Created)
	if local.Place.Created.IsZero() || (isSameStream && c.replaces(local)) {
		l.Checkpoint = c
	}
}

// stopForLostRecords handles the worst case: the loaded data lack access records, and no replica has them. It drops the
// lease, so that this service makes no access decisions until an operator accepts the loss. It also prepares a report
// of what kind of loss it is. The caller holds mu.
func (v *View) stopForLostRecords(loaded *viewData) {
	if v.lossDetector.rollback != nil {
		return // already stopped
	}

	if len(loaded.regressedKeys) > 0 {
		v.log.Error("no replica has the newest record of these keys", "count", len(loaded.regressedKeys), "keys",
			loaded.regressedKeys[:min(len(loaded.regressedKeys), 50)])
	}

	// First kind: the end of the stream is gone, as after a rollback. The checkpoint remembers the position (Place) of
	// the newest record that this service has seen, so report that position.
	if checkpoint := v.lossDetector.Checkpoint; checkpoint.Accepted >= loaded.rollback.revision && // no loss was accepted since the checkpoint
		loaded.lacksRecordAt(checkpoint.Place) {
		v.stopForRollback(rollbackRecord{Seen: checkpoint.Place})
		return
	}

	// Second kind (Damage): the stream has its end, but records in the middle are lost. Report how far it reaches.
	v.stopForRollback(rollbackRecord{Seen: loaded.position(v.cfg.Node), Damage: true})
}

// describeDamage returns the message that tells an operator that records in the middle of the stream are lost.
func describeDamage(seen StreamPosition) string {
	return fmt.Sprintf("access records are lost on all replicas, as %s found at %s. Restore a backup or repeat what took access away, then: %s",
		seen.By, seen.At.UTC().Format(time.RFC3339), AcceptCommand)
}
