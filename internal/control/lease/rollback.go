package lease

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// This file detects a rollback: two servers have restarted with old data, for example from VM snapshots, and continue
// from there as a majority. No record shows that. But a View that has seen a newer record finds that its next barrier
// gets a sequence number that was already used. That never happens otherwise, because a new write always lands after
// everything that was committed before it.

const (
	// rollbackKey is the key of the newest rollback record. The record does not expire, because a node may return after
	// months.
	rollbackKey = stream.BarrierPrefix + "setback.state"
	// positionRecipient replaces the recipient in the subject of a message that only reports its sender's stream position.
	positionRecipient = "seen"
	// AcceptCommand is the command with which an operator accepts a data loss, so that the services resume.
	AcceptCommand = "unibusctl --direct cluster accept"
)

// StreamPosition is a position in the users stream. Later writes get higher sequence numbers.
type StreamPosition struct {
	Created time.Time `json:"created"` // creation time of the stream
	Seq     uint64    `json:"seq"`
	At      time.Time `json:"at"`            // storage time, by the clock of the stream
	By      string    `json:"by"`            // the node that has seen it
	Key     string    `json:"key,omitempty"` // key of the record at this position
}

// PersistedState is the stream position that a node persists across restarts, to detect lost records.
type PersistedState struct {
	Newest StreamPosition `json:"newest"` // the newest position that any service has seen, as far as this node knows
	// Record is the position of the newest record that is not a barrier. Such records are never deleted, so if its
	// key has an older revision, the stream has lost the record, however far it has advanced since.
	Record StreamPosition `json:"record"`
	// Checkpoint detects the loss of records older than Record.
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
}

// rollbackRecord reports a data loss: the stream no longer contains a position that a service has seen. If Accepted is set, an
// operator has accepted the loss. The record is stored under rollbackKey.
type rollbackRecord struct {
	Seen     StreamPosition `json:"seen"`
	Accepted bool           `json:"accepted,omitempty"`
	Damage   bool           `json:"damage,omitempty"` // the stream reaches Seen, but lacks earlier records

	revision uint64
}

func (r *rollbackRecord) String() string {
	if r.Damage {
		return describeDamage(r.Seen)
	}
	return fmt.Sprintf("two nodes have come back with old data: %s remembers records of %s that the cluster has lost: %s",
		r.Seen.By, r.Seen.At.UTC().Format(time.RFC3339), AcceptCommand)
}

// lossDetector remembers how far the stream has advanced, in order to detect that the servers have lost records. View.mu
// guards it.
type lossDetector struct {
	PersistedState
	node          string
	recordMissing bool            // the loaded data lack the remembered Record
	rollback      *rollbackRecord // not nil: the stream no longer reaches a position that a service has seen
	acceptedAt    time.Time       // positions seen before this time are ignored
}

// lacksRecordAt reports whether d is missing the record that was seen at position r of the same stream.
func (d *viewData) lacksRecordAt(r StreamPosition) bool {
	return r.Created.Equal(d.created) && !d.HasRevision(r.Key, r.Seq)
}

// trackNewestRecord remembers the position of the newest record in d as l.Record, so that its later loss can be
// detected. If d is missing the record that l.Record already refers to, that loss has happened: it keeps l.Record and
// sets l.recordMissing instead. It also updates the checkpoint, which detects the loss of older records.
func (l *lossDetector) trackNewestRecord(d *viewData) {
	l.updateCheckpoint(d)
	l.recordMissing = d.lacksRecordAt(l.Record)
	if !l.recordMissing {
		key, revision, at := d.Newest()
		l.Record = StreamPosition{d.created, revision, at, l.node, key}
	}
}

// observePosition sets l.Newest to p if p is a later stream position. After a rollback, the lost position remains the newest
// until an operator accepts the loss. Positions from before the acceptance are ignored, because services that learn of it late
// still publish them.
func (l *lossDetector) observePosition(p StreamPosition) {
	if l.rollback == nil && p.At.After(l.acceptedAt) && (p.Seq > l.Newest.Seq || !p.Created.Equal(l.Newest.Created)) {
		l.Newest = p
	}
}

// minBarrierSeq returns the highest sequence number seen in the stream with the given creation time, or 0. A barrier written
// from now on must get a higher one.
func (l *lossDetector) minBarrierSeq(created time.Time) uint64 {
	if !l.Newest.Created.Equal(created) {
		return 0
	}
	return l.Newest.Seq
}

// acceptRollback applies an operator's decision to accept a data loss in the stream. acceptance is the decoded
// decision, and storedAcceptance the stream record that holds it. It reports whether a service that stopped for the
// loss may make access decisions again.
//
// The detector finds losses by remembering stream positions that it has seen. Those seen up to the time of the
// acceptance may be gone for good, so they are forgotten. Anything seen later still counts.
func (l *lossDetector) acceptRollback(acceptance rollbackRecord, storedAcceptance stream.Record) (canResume bool) {
	l.acceptedAt = storedAcceptance.At

	// Newest is the furthest position seen, of any kind of entry. Unless it was seen later, reset it to the position of
	// the acceptance itself.
	if !l.Newest.At.After(storedAcceptance.At) {
		l.Newest = StreamPosition{Created: acceptance.Seen.Created, Seq: storedAcceptance.Revision, At: storedAcceptance.At, By: l.node}
	}

	// Record is the position of the last access record seen, which must be present after every reload. Unless it was
	// seen later, forget it.
	if !l.Record.At.After(storedAcceptance.At) {
		l.Record = StreamPosition{}
		l.recordMissing = false
	}

	// l.rollback is the loss for which this service has stopped, if any. Clear it, unless it concerns a position that
	// was seen later.
	canResume = l.rollback != nil && !l.rollback.Seen.At.After(storedAcceptance.At)
	if canResume {
		l.rollback = nil
	}
	return canResume
}

// lossToReport returns the data loss that this service has detected and should now report in the stream, or nil. The
// stream holds one report at a time. lastReport is that report, and has revision 0 if there is none.
func (l *lossDetector) lossToReport(lastReport rollbackRecord) *rollbackRecord {
	if l.rollback == nil || // no loss was detected
		(lastReport.revision != 0 && !lastReport.Accepted) {
		return nil
	}

	// The new report replaces the last one with a compare-and-set, which needs that one's revision.
	record := *l.rollback
	record.revision = lastReport.revision
	return &record
}

// unreportedLoss returns a report of the data loss that this View has detected, for the caller to write to the stream.
// It returns nil if there is nothing to write. The caller holds mu.
//
// There are two kinds of loss. In a rollback, the end of the stream is gone. If Damage is set, the end is intact but
// earlier records are missing.
func (v *View) unreportedLoss() *rollbackRecord {
	if !v.isFeedLive { // the data aren't loaded yet
		return nil
	}

	record := v.lossDetector.lossToReport(v.data.rollback)
	if record == nil { // no loss, or it is already reported
		return nil
	}

	// A process without a lease is a CLI command. It doesn't report a rollback, because such a report must name the
	// node that saw the missing end.
	if v.cfg.Lease == 0 && !record.Damage {
		return nil
	}
	return record
}

// PersistedState returns what the View knows about how far the users stream has advanced. The process should save it
// and pass it as Config.Memory at its next start, so that it can detect lost records after a restart.
func (v *View) PersistedState() PersistedState {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.lossDetector.PersistedState
}

// positionMessage is the message in which a service without a lease publishes the newest stream position it knows.
type positionMessage struct {
	StreamPosition
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
}

// publishPosition sends the newest position of the users stream that v knows to all services, so that they can detect a
// rollback before they get their first lease. A service without a lease calls it repeatedly, because it may be the only
// one that remembers the position. A failed attempt is therefore ignored.
func publishPosition(v *View) {
	v.mu.RLock()
	m := positionMessage{v.lossDetector.Newest, v.lossDetector.Checkpoint}
	v.mu.RUnlock()
	value, err := json.Marshal(m)
	if err == nil && v.cfg.Lease != 0 { // Lease is 0 in a CLI command, which doesn't publish
		_ = v.cfg.Conn.Publish(requestPrefix+positionRecipient+"."+v.Instance(), value)
	}
}

// handlePosition records the stream position and checkpoint that another View has published, so that this View can
// detect a rollback. It ignores a position from a stream with another creation time, which is a different stream with
// the same name.
func handlePosition(v *View, m *nats.Msg) {
	var position positionMessage
	if json.Unmarshal(m.Data, &position) != nil {
		return
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lossDetector.Newest.Created.IsZero() || v.lossDetector.Newest.Created.Equal(position.Created) {
		v.lossDetector.observePosition(position.StreamPosition)
	}
	v.lossDetector.mergeCheckpoint(position.Checkpoint)
}

// stopForRollback records a data loss, and drops the lease so that this service makes no access decisions until an
// operator accepts the loss. A CLI command has no lease (cfg.Lease is 0) and keeps working, because it must be able to
// repair the state. The caller holds mu.
func (v *View) stopForRollback(record rollbackRecord) {
	if v.lossDetector.rollback != nil { // already stopped
		return
	}

	v.lossDetector.rollback = &record
	if v.cfg.Lease != 0 {
		v.dropLease(record.String())
		v.log.Error("this service decides nothing", "stream", usersStream, "why", v.fault)
	}
}

// applyRollbackRecord applies r, a record that reports that the users stream has lost data, or that an operator has
// accepted such a loss. A report drops the lease, so that this service stops making access decisions. An acceptance
// lets the View get a new lease. The caller holds mu.
func (v *View) applyRollbackRecord(d *viewData, r stream.Record) {
	record := rollbackRecord{revision: r.Revision}
	if err := json.Unmarshal(r.Value, &record); err != nil {
		v.log.Error("record cannot be decoded", "bucket", stream.Users, "key", r.Key, "revision", r.Revision, "err", err)
		return
	}

	d.rollback = record
	// Whichever it is, the loss is now known. Discard the evidence gathered so far, or the same loss would be detected
	// again.
	d.expectedSum = 0     // the revision sum that other services had, possibly including the lost records
	d.regressedKeys = nil // the keys that fell back to an older revision

	switch {
	case !record.Accepted: // a report
		v.stopForRollback(record)
	// An acceptance. acceptRollback applies it, and returns true if that lets this stopped service resume. The service
	// then needs a new lease, which it gets by writing a marker (a barrier) and reading it back.
	case v.lossDetector.acceptRollback(record, r):
		v.fault = "no barrier yet" // the reason for having no lease until then
		v.barriers.reset()         // barriers in flight started while the lost position still counted
		v.log.Warn("an operator has accepted what the servers have", "stream", usersStream)
		v.wake()
		v.barriers.wakeLoop()
	}
}

// writeRollbackRecord publishes record under rollbackKey. The server rejects the write unless the key is still at revision
// record.revision.
func writeRollbackRecord(nc *nats.Conn, record rollbackRecord) error {
	value, err := json.Marshal(record)
	if err != nil {
		return err
	}

	m := nats.NewMsg(stream.Subject(stream.Users, rollbackKey))
	m.Data = value
	m.Header.Set("Nats-Expected-Last-Subject-Sequence", strconv.FormatUint(record.revision, 10))
	return nc.PublishMsg(m)
}

// DetectedRollback describes a rollback or other loss of records that no operator has accepted yet, and returns the node that
// detected it. Both are empty if there is none.
func (v *View) DetectedRollback() (what, node string) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if v.lossDetector.rollback == nil {
		return "", ""
	}
	return v.lossDetector.rollback.String(), v.lossDetector.rollback.Seen.By
}

// AcceptRollback accepts the servers' current data after they have lost records (a rollback), so that the services make
// access decisions again. It needs the operator (ops) credentials.
func (v *View) AcceptRollback(ctx context.Context) error {
	// If this View detected the loss itself, wait until it has reported the loss in the stream. A report that arrived
	// later would override the acceptance.
	if err := v.waitUntil(ctx, func() bool { return v.unreportedLoss() == nil }); err != nil {
		return err
	}

	v.mu.RLock()
	lost := v.lossDetector.rollback
	revision := v.data.rollback.revision
	v.mu.RUnlock()
	if lost == nil {
		return bus.E(bus.Conflict,
			"there is no loss to accept: no service has seen newer records than those the servers store").WithHint("unibusctl cluster status")
	}

	if err := writeRollbackRecord(v.cfg.Conn, rollbackRecord{Seen: lost.Seen, Accepted: true, revision: revision}); err != nil {
		return bus.E(bus.Unavailable, "cannot write: %w", err)
	}
	return v.waitUntil(ctx, func() bool { return v.lossDetector.rollback == nil })
}
