package lease

import (
	"log/slog"
	"strings"
	"time"

	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// advance records r as the last record read from the stream.
func (d *viewData) advance(r stream.Record) {
	d.lastSeq = r.Revision
	d.lastTime = r.At
}

// loadRecord adds r to data, a copy of the access records that is being loaded from the stream and isn't in use yet.
// The stream also contains barriers, the markers with which services renew their leases. Those update the list of lease
// holders instead. It returns an error if a recent barrier is in a storage format that this build can't read.
func (v *View) loadRecord(data *viewData, r stream.Record) error {
	data.advance(r)

	// Barriers whose timestamp lay in the future were set aside as undated. They precede r in the stream and so can't
	// be newer, so give them r's time.
	if len(v.dater.undated) > 0 && !isFromFuture(r, v.cfg.Now()) { // only this goroutine changes the dater, so it can read it without the lock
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

	barrier, err := v.recordHolders(r, true /* loading */)

	// A barrier carries the sum of the record revisions that its writer had seen, which reveals records missing from
	// data.
	data.applyBarrierSum(barrier)
	if v.cfg.Now().Sub(r.At) > MaxLease+stream.ClockTolerance {
		return nil // the writer's lease has expired, so it doesn't matter if it uses a later storage format
	}
	return err
}

// installData replaces the View's copy of the access records with newly loaded data, which feed keeps up to date from
// now on. It acknowledges every record that has changed, because its writer may be waiting.
//
// If data is older than the View's current data and the lease is still valid, installData keeps the current data and
// returns false, because the lease was granted for the newer data. Without a lease it accepts data, which may be
// correct because records expire.
//
// A barrier is a marker that a service writes to the stream and reads back, to confirm that its copy is current.
func (v *View) installData(data viewData, feed activeFeed) bool {
	v.mu.Lock()
	if data.lastSeq < v.data.lastSeq {
		if _, held := v.leaseLocked(); held {
			v.mu.Unlock()
			return false
		}
		v.barriers.confirmedAt = time.Time{}
		clear(v.barriers.inflight) // these barriers were started for the previous data
	}
	if data.isOutdated() { // a record that some service has seen is missing, so drop the lease before anybody decides without it
		v.stopForLostRecords(&data)
	}

	// Switch to the new feed, and reset the state of the load and of the barriers that weren't read back yet.
	feed.lastRecordAt = v.cfg.Now()
	v.loadedAt = feed.lastRecordAt
	v.dateLoadedBarriers(feed.lastRecordAt)
	v.progress.loaded = 0
	v.progress.total = 0
	v.feed = feed
	v.barriers.storedBarriers = nil

	var changes []access.Change
	if !v.data.created.IsZero() { // on the first load nobody waits for this process, because it has written no barrier yet
		changes = data.Since(v.data.Table)
	}

	v.data = data
	v.live = true

	// Tell the detector of lost records how far the stream has got.
	v.lossDetector.trackNewestRecord(&v.data)
	v.lossDetector.observePosition(StreamPosition{data.created, data.lastSeq, data.lastTime, v.cfg.Node, ""})
	clear(v.accessCache)
	if v.fault == faultLoading || v.fault == faultAbsent { // the data is there, but no barrier has confirmed it yet
		v.fault = "no barrier yet"
	}

	acks := v.holds.pendingFor(changes, data.created, "")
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
	v.lossDetector.observePosition(StreamPosition{v.data.created, r.Revision, r.At, v.cfg.Node, ""})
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
