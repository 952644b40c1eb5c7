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

func (v *View) loadRecord(d *viewData, r stream.Record) error {
	d.advance(r)
	if len(v.dater.undated) > 0 && !isFromFuture(r, v.cfg.Now()) { // only this goroutine changes the dater
		v.mu.Lock()
		v.dateLoadedBarriers(v.dater.date(r, v.cfg.Now()))
		v.mu.Unlock()
	}
	if !strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		d.Put(r)
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if r.Key == rollbackKey {
		v.applyRollbackRecord(d, r)
		return nil
	}
	b, err := v.recordHolders(r, true)
	d.applyBarrierSum(b)
	if v.cfg.Now().Sub(r.At) > MaxLease+stream.ClockTolerance {
		return nil // a service without a lease may be of a later level
	}
	return err
}

// installData replaces the View's data with the newly loaded data d. It acknowledges every record that has changed, because
// its writer may be waiting.
//
// If d is older than the View's data and the lease is still valid, installData keeps the current data and returns false: the
// lease was granted for the newer data. Without a lease it accepts d, which may be correct because records expire.
func (v *View) installData(d viewData, f activeFeed) bool {
	v.mu.Lock()
	if d.lastSeq < v.data.lastSeq {
		if _, held := v.leaseLocked(); held {
			v.mu.Unlock()
			return false
		}
		v.barriers.provenAt = time.Time{}
		clear(v.barriers.inflight) // these tokens are older than these data
	}
	if d.isOutdated() { // before anybody can decide on the older record
		v.stopForLostRecords(&d)
	}
	f.lastRecordAt = v.cfg.Now()
	v.loadedAt = f.lastRecordAt
	v.dateLoadedBarriers(f.lastRecordAt)
	v.progress.loaded = 0
	v.progress.total = 0
	v.feed = f
	v.barriers.stored = nil
	var changes []access.Change
	if !v.data.created.IsZero() { // nobody waits for a boot without an earlier barrier
		changes = d.Since(v.data.Table)
	}
	v.data = d
	v.live = true
	v.lossDetector.trackNewestRecord(&v.data)
	v.lossDetector.observePosition(StreamPosition{d.created, d.lastSeq, d.lastTime, v.cfg.Node, ""})
	clear(v.accessCache)
	if v.fault == faultLoading || v.fault == faultAbsent {
		v.fault = "no barrier yet"
	}
	acks := v.holds.pendingFor(changes, d.created, "")
	v.wake()
	v.barriers.wakeLoop()
	v.mu.Unlock()
	for _, b := range v.State().UnreadableRecords() {
		logUnreadableRecord(v.log, b.Key, b.Revision, b.Err)
	}
	v.dispatchChanges(acks)
	return true
}

// applyRecord applies a newly delivered record to the View. writer is the service instance that wrote the record, or "" if
// unknown.
func (v *View) applyRecord(r stream.Record, writer string) error {
	v.mu.Lock()
	v.data.advance(r)
	v.lossDetector.observePosition(StreamPosition{v.data.created, r.Revision, r.At, v.cfg.Node, ""})
	v.feed.lastRecordAt = v.cfg.Now()
	if r.Key == rollbackKey {
		v.applyRollbackRecord(&v.data, r)
		v.data.staleAfterAcceptedLoss = v.data.rollback.Accepted && v.data.rollback.revision == r.Revision
		v.wake()
		v.mu.Unlock()
		return nil
	}
	if strings.HasPrefix(r.Key, stream.BarrierPrefix) {
		moved, err := v.handleBarrier(r)
		if moved {
			v.wake()
		}
		v.mu.Unlock()
		return err
	}
	v.progress.extend(recordTimeout)
	v.data.Table = v.data.Clone() // others may read the present one
	v.data.Put(r)
	v.lossDetector.trackNewestRecord(&v.data)
	c := access.ChangeOf(r.Key, r.Revision)
	state := v.data.At(v.cfg.Now(), v.levels.confirmedLevel)
	for _, u := range state.Affected(c) {
		delete(v.accessCache, u)
	}
	acks := v.holds.pendingFor([]access.Change{c}, v.data.created, writer)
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
