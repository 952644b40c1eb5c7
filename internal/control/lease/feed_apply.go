package lease

import (
	"log/slog"
	"strings"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// advance records r as the last record read from the stream.
func (d *viewData) advance(r stream.Record) {
	d.lastSeq = r.Revision
	d.lastTime = r.At
}

// position returns how far d has read the stream, as seen by node.
func (d *viewData) position(node string) StreamPosition {
	return StreamPosition{Created: d.created, Seq: d.lastSeq, At: d.lastTime, By: node}
}

// loadRecord processes r, one entry of the users stream, during a load. An access record is added to data, the copy
// that is being built. The stream also contains barriers, the entries with which services renew their leases. Those
// update the View's list of lease holders.
//
// It returns an error only for a recent barrier that this build can't read.
func (v *View) loadRecord(data *viewData, r stream.Record) error {
	data.advance(r)

	// A lease runs from its barrier's timestamp. Earlier barriers whose timestamp lay in the future were set aside as
	// undated. They can't be newer than r, so if r's time is plausible, use it for them.
	if len(v.dater.undated) > 0 && !isFromFuture(r, v.cfg.Now()) { // only this goroutine changes v.dater, so reading needs no lock
		v.mu.Lock()
		v.dateLoadedBarriers(v.dater.localTime(r, v.cfg.Now()))
		v.mu.Unlock()
	}

	if !strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		data.Put(r)
		return nil
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if r.Key == rollbackKey { // a report of lost data, which shares the barriers' key prefix
		v.applyRollbackRecord(data, r)
		return nil
	}

	// r is a barrier. Note the leases in it. If it is unreadable, barrier is empty.
	barrier, formatErr := v.recordLoadedHolders(r)

	// A barrier carries the sum of the record revisions that its writer had seen, which reveals records missing from
	// data.
	data.applyBarrierSum(barrier)

	// An unreadable barrier, such as one from a newer release, matters only while its writer's lease could still be
	// valid.
	if v.cfg.Now().Sub(r.At) > MaxLease+stream.ClockTolerance {
		return nil
	}
	return formatErr
}

// installData finishes a load. It replaces the View's copy of the access records with data, which feed keeps up to date
// from now on. It also acknowledges each record that differs from the previous copy, because its writer may be waiting
// for that.
//
// It returns false and changes nothing if data is older than the current copy, and the View still holds a lease for
// that copy. (A lease is the permission to make access decisions. It is earned with a barrier: a marker that the View
// writes to the stream and reads back.)
func (v *View) installData(data viewData, feed activeFeed) bool {
	v.mu.Lock()

	// Without a lease, accept data even if it ends at a lower sequence. That can be correct, because the stream's last
	// entries may have expired since. But forget the barriers, which confirm only the previous copy.
	if data.lastSeq < v.data.lastSeq {
		if _, held := v.leaseLocked(); held {
			v.mu.Unlock()
			return false
		}
		v.barriers.confirmedAt = time.Time{}
		clear(v.barriers.inflight)
	}

	if data.lacksKnownRevision() { // a record that some service has seen is missing, so drop the lease before anybody decides without it
		v.stopForLostRecords(&data)
	}

	// Switch to the new feed. Leases from the load that had no usable timestamp count as renewed now.
	feed.lastRecordAt = v.cfg.Now()
	v.reliedOnTimestampsAt = feed.lastRecordAt
	v.dateLoadedBarriers(feed.lastRecordAt)
	v.progress.loaded = 0
	v.progress.total = 0
	v.feed = feed
	v.barriers.unreadBarriers = nil // stop waiting for the old feed to deliver these

	// Find the records that have changed.
	var changes []access.Change
	if !v.data.created.IsZero() { // on the first load nobody waits for this process, because it has written no barrier yet
		changes = data.Since(v.data.Table)
	} else if v.cfg.Lease != 0 { // the first load has nothing to compare with: see first_lease.go
		v.firstLeaseDeadline = feed.lastRecordAt.Add(maxFirstLeaseDelay)
	}

	// Put the data into use.
	v.data = data
	v.isFeedLive = true

	// Tell the detector of lost records how far the stream has got.
	v.lossDetector.trackNewestRecord(&v.data)
	v.lossDetector.observePosition(data.position(v.cfg.Node))

	// Drop what was derived from the previous copy: the cached permissions, and the reason given for having no lease.
	clear(v.accessCache)
	if v.fault == faultLoading || v.fault == faultAbsent { // the data is there, but no barrier has confirmed it yet
		v.fault = "no barrier yet"
	}

	// Prepare an acknowledgement for each change, and wake whoever waits for the data.
	acks := v.holds.pendingFor(changes, data.created, "" /* send to all services */)
	v.wake()
	v.barriers.wakeLoop()
	v.mu.Unlock()

	for _, record := range v.State().UnreadableRecords() {
		logUnreadableRecord(v.log, record.Key, record.Revision, record.Err)
	}
	v.dispatchChanges(acks)
	return true
}

// applyRecord applies a newly delivered record to the View. The record is a data loss report (under rollbackKey), a
// barrier (a marker with which a service renews its lease), or a change to a user, room or membership. writer is the
// service instance that wrote it, or "" if unknown.
func (v *View) applyRecord(r stream.Record, writer string) error {
	v.mu.Lock()
	v.data.advance(r)
	v.lossDetector.observePosition(v.data.position(v.cfg.Node))
	v.feed.lastRecordAt = v.cfg.Now()

	if r.Key == rollbackKey {
		v.applyRollbackRecord(&v.data, r)

		// If this record says that an operator has accepted the loss, mark the table as stale. It may contain records
		// that the servers no longer have.
		v.data.staleAfterAcceptedLoss = v.data.rollback.Accepted && v.data.rollback.revision == r.Revision
		v.wake()
		v.mu.Unlock()
		return nil
	}

	if strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		isConfirmed, err := v.handleBarrier(r)
		if isConfirmed {
			v.wake()
		}
		v.mu.Unlock()
		return err
	}

	// An access record has changed. Apply it, and acknowledge it to its writer once it has been enforced.
	v.progress.extend(recordTimeout)
	v.data.Table = v.data.Clone() // others may still be reading the current table
	v.data.Put(r)
	v.lossDetector.trackNewestRecord(&v.data)

	change := access.ChangeOf(r.Key, r.Revision)
	state := v.data.At(v.cfg.Now(), v.levels.confirmedLevel)
	for _, u := range state.Affected(change) {
		delete(v.accessCache, u)
	}

	acks := v.holds.pendingFor([]access.Change{change}, v.data.created, writer)
	v.wake()
	v.mu.Unlock()

	if err := state.Unreadable(r.Key); err != nil {
		logUnreadableRecord(v.log, r.Key, r.Revision, err)
	}
	v.dispatchChanges(acks)
	return nil
}

// logUnreadableRecord logs an undecodable record, which needs an operator.
func logUnreadableRecord(log *slog.Logger, key string, revision uint64, err error) {
	log.Error("record cannot be decoded; its key is denied", "bucket", stream.Users, "key", key, "revision", revision, "err", err)
}
