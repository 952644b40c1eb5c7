package lease

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// This file writes barriers, and handles JetStream's responses and the renewal requests of other services.

const (
	// A renewal request has the subject unibus.ask.<instance>.<boot>, where <instance> is the recipient or
	// allInstances, and <boot> is the sender's boot ID.
	requestPrefix = "unibus.ask."
	allInstances  = "all"
	// sharedPrefix is the key prefix of barrier records that renew the leases of several services at once. A record that a
	// process writes only for itself has its instance name in the key instead.
	sharedPrefix = stream.BarrierPrefix + "shared."

	barrierTTL = 5 * time.Minute
)

// barrierRecord is the record that a View writes and reads back to confirm that it is current. A process writes its own under
// the key _barrier.<instance>.<boot>, and those for several services under _barrier.shared.<boot>-<n>.
type barrierRecord struct {
	V        stream.Level `json:"v"`                  // the writer's storage format level
	Released bool         `json:"released,omitempty"` // only in a boot's own record: nobody needs to wait for this boot
	Claims   []leaseClaim `json:"claims"`

	Created  time.Time `json:"created,omitzero"`   // creation time of the stream
	Sum      uint64    `json:"sum,omitempty"`      // the writer's access.Table.RevisionSum, or a larger sum that it has evidence of
	Accepted uint64    `json:"accepted,omitempty"` // see Checkpoint.Accepted; barriers from before level 8 lack it
}

// ownKey returns the key of the barrier records that the claim's process writes only for itself.
func (c leaseClaim) ownKey() string { return stream.BarrierPrefix + c.Instance + "." + c.Boot }

// newBarrierRecord builds a barrier: the record that a View writes to the stream and reads back, to confirm that it is
// current and to renew the leases in claims.
//
// A barrier also helps other Views to detect lost data. It carries the sum of the revisions of all access records, and
// a View with a smaller sum must be missing a record. The caller holds mu.
func (v *View) newBarrierRecord(claims ...leaseClaim) barrierRecord {
	data := &v.data

	// V is the storage format level. Created is the stream's creation time, which tells it from a recreated stream.
	b := barrierRecord{V: v.levels.inMetadata, Claims: claims, Created: data.created}

	// Leave out the sum if this View's data are affected by a reported loss. It would stop the services again after an
	// operator has accepted that loss.
	if data.isValidReference() {
		// expectedSum is the largest sum seen in earlier barriers. If it exceeds this View's own, pass it on, so that
		// the evidence of a loss doesn't expire with those barriers.
		b.Sum = max(data.RevisionSum(), data.expectedSum)

		// Say after which accepted data loss the sum was computed, so that readers can ignore a sum from before a later
		// one. The value is the revision of the operator's acceptance, or 0 if there was none.
		b.Accepted = data.rollback.revision
	}
	return b
}

// Barrier blocks until the View has applied all records that were committed before the call. It does so by writing a record
// and waiting to read it back; concurrent callers share these writes. Without a quorum it returns a bus.Unavailable error.
func (v *View) Barrier(ctx context.Context) error {
	calledAt := v.cfg.Now()
	for {
		// Ask the renewal loop to write a barrier.
		v.mu.Lock()
		if !v.barriers.demandPending {
			v.barriers.demandPending = true
			v.barriers.wakeLoop()
		}
		v.mu.Unlock()

		// Wait for a barrier that started after this call. It may get lost, so ask again after a timeout.
		attemptCtx, cancel := context.WithTimeout(ctx, barrierTimeout)
		err := v.waitUntil(attemptCtx, func() bool { return !v.barriers.confirmedAt.Before(calledAt) })
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// Snapshot is a consistent copy of all records in the users stream at one moment.
type Snapshot struct {
	access.State
	Created time.Time // creation time of the stream
	LastSeq uint64    // sequence of the newest record
}

// Snapshot returns a copy of all records that includes every write committed before the call. The View must keep its
// records as stored (Config.Keep.Raw).
func (v *View) Snapshot(ctx context.Context) (Snapshot, error) {
	if !v.cfg.Keep.Raw {
		return Snapshot{}, bus.E(bus.Internal, "a snapshot needs a View with Keep.Raw")
	}

	calledAt := v.cfg.Now()
	if err := v.Barrier(ctx); err != nil {
		return Snapshot{}, err
	}

	v.mu.RLock()
	defer v.mu.RUnlock()

	// Barrier has just advanced confirmedAt. It can only be earlier again if the View has reloaded its records or
	// dropped its lease since then.
	if v.barriers.confirmedAt.Before(calledAt) {
		return Snapshot{}, bus.E(bus.Unavailable, "the records were loaded again meanwhile").WithHint("repeat the command")
	}
	return Snapshot{v.data.At(v.cfg.Now(), v.levels.confirmedLevel), v.data.created, v.data.lastSeq}, nil
}

// LeasedSnapshot returns the View's records without waiting, and whether a lease shows that they are current.
func (v *View) LeasedSnapshot() (_ Snapshot, isCurrent bool) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	_, isCurrent = v.leaseLocked()
	return Snapshot{v.data.At(v.cfg.Now(), v.levels.confirmedLevel), v.data.created, v.data.lastSeq}, isCurrent
}

// keepLease is the loop that keeps this service's lease, its permission to make access decisions. The lease is renewed
// with barriers: records that are written to the stream and read back through the View's consumer. Besides renewing,
// each iteration:
//   - checks that the consumer is still delivering
//   - calls Config.OnLease if the lease was gained or lost
//   - reports any data loss that the View has detected
//
// When ctx is canceled, keepLease releases the lease, so that writers don't wait for this process.
func (v *View) keepLease(ctx context.Context) {
	for subject, handler := range v.leaseHandlers() {
		sub, err := v.cfg.Conn.Subscribe(subject, handler)
		if err != nil {
			v.log.Error("cannot listen", "subject", subject, "err", err)
			continue
		}
		defer func() { _ = sub.Unsubscribe() }()
	}

	timer := time.NewTimer(0)
	defer timer.Stop()
	hadLease := false
	var lastPublished time.Time // time of the last publishPosition
	for {
		select {
		case <-ctx.Done():
			v.stop()
			_ = v.cfg.Conn.FlushTimeout(time.Second)
			return
		case <-v.barriers.wakeCh:
		case <-timer.C:
		}

		server := v.cfg.Conn.ConnectedServerName() // called without mu, because it waits for a running dial
		v.mu.Lock()
		now := v.cfg.Now()
		v.watchFeed(now, server) // restarts the consumer if it has stalled
		step := v.chooseStep(now)
		unreportedLoss := v.unreportedLoss()
		leaseExpiry, hasLease := v.leaseLocked()
		if hasLease {
			step.wait = min(step.wait, leaseExpiry.Sub(now)+time.Millisecond) // wake up when the lease expires
		} else if hadLease {
			v.wake() // tell waiters that the lease is lost
		}
		v.mu.Unlock()

		// Report a change of the lease.
		if hasLease != hadLease {
			hadLease = hasLease
			v.log.Info("lease", "held", hadLease, "why", v.Fault())
			if v.cfg.OnLease != nil {
				v.cfg.OnLease(hadLease)
			}
		}

		// Without a lease, tell the other services how far this View has seen the stream get. If their stream ends
		// earlier, it has been rolled back.
		if !hasLease && now.Sub(lastPublished) >= renewRetryInterval {
			lastPublished = now
			publishPosition(v)
		}

		// Perform the step, and write any detected loss to the stream so that all services learn of it.
		err := v.runStep(step)
		if unreportedLoss != nil {
			err = errors.Join(err, writeRollbackRecord(v.cfg.Conn, *unreportedLoss))
		}
		if err != nil {
			v.setFault(bus.E(bus.Unavailable, "not connected to NATS: %w", err).Msg)
			step.wait = max(step.wait, minBarrierInterval)
		}
		timer.Reset(step.wait) // zero after an action, so the loop continues immediately
	}
}

// leaseHandlers returns the message handlers that the lease renewal loop needs, by subject.
func (v *View) leaseHandlers() map[string]nats.MsgHandler {
	// JetStream acknowledges this process's barriers to its inbox.
	handlers := map[string]nats.MsgHandler{v.barriers.inbox + ".*": v.handleBarrierAck}

	// A View that takes a lease also receives other services' renewal requests and stream positions.
	if v.cfg.Lease != 0 {
		handlers[requestPrefix+allInstances+".*"] = v.handleRenewRequest
		handlers[requestPrefix+v.Instance()+".*"] = v.handleRenewRequest
		handlers[requestPrefix+positionRecipient+".*"] = func(m *nats.Msg) { handlePosition(v, m) }
	}
	return handlers
}

// chooseStep returns the next step of the lease renewal loop: an action, or a time to sleep. The caller holds mu.
func (v *View) chooseStep(now time.Time) renewStep {
	step := renewStep{wait: renewInterval} // just sleep until the records are loaded and confirmed: see first_lease.go
	if v.isFeedLive {
		if isDelayed := v.updateFirstLeaseDelay(now); !isDelayed {
			step = v.barriers.nextStep(now)
		}
	}

	// Wake up sooner if a consumer on another node seems to be stalling: it is silent although a barrier is waiting to
	// be read.
	if len(v.barriers.unreadBarriers) > 0 && v.feed.isRemoteIdle(now) {
		step.wait = min(step.wait, remoteFeedStallTimeout/4)
	}
	return step
}

// runStep performs the action that the lease renewal loop has chosen. A lease is renewed with a barrier: a record with
// a token, which is written to the stream and read back. The three actions are:
//   - startOnDemand: write a barrier for this process alone, because a caller is waiting for a current View.
//   - requestRenewal: send a new token to the service that writes the next shared barrier.
//   - writeShared: write that shared barrier, with the tokens of all services that have asked.
//
// The caller must not hold mu.
func (v *View) runStep(step renewStep) error {
	if step.wait > 0 { // the step is only a pause
		return nil
	}

	token := randomHex(8) // a new token, for the first two actions
	v.mu.Lock()
	tracker := &v.barriers
	now := v.cfg.Now()

	// The barrier must be stored after every sequence number seen so far, or else the stream has been rolled back.
	tracker.minSeq = v.lossDetector.minBarrierSeq(v.data.created)

	// Each case updates the tracker, and releases the lock before it sends anything.
	switch {
	case step.startOnDemand:
		claim := tracker.startOnDemand(token, now)
		tracker.unansweredSince = now // until JetStream acknowledges the write
		record := v.newBarrierRecord(claim)
		v.mu.Unlock()
		return writeBarrier(v.cfg.Conn, claim.ownKey(), v.barriers.inbox+"."+token, record)
	case step.requestRenewal:
		claim, recipient := tracker.startRenewal(token, now)
		v.mu.Unlock()
		if recipient == v.Instance() {
			return nil // no need to send it to itself; a later writeShared step serves the request
		}
		return publishClaim(v.cfg.Conn, claim, recipient)
	default: // step.writeShared
		record := v.newBarrierRecord(tracker.sharedClaims(now)...)
		renewToken := tracker.renewToken // from this service's earlier requestRenewal step
		boot := tracker.self.Boot        // identifies this run of the process
		tracker.unansweredSince = now
		v.mu.Unlock()
		// Use a new key after each reconnect. Otherwise a delayed write from the previous connection could replace a
		// newer record.
		key := fmt.Sprintf("%s%s-%d", sharedPrefix, boot, v.cfg.Conn.Stats().Reconnects)
		return writeBarrier(v.cfg.Conn, key, v.barriers.inbox+"."+renewToken, record)
	}
}

// publishClaim publishes the lease claim c to the service instance to, which may be allInstances.
func publishClaim(nc *nats.Conn, c leaseClaim, to string) error {
	value, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return nc.Publish(requestPrefix+to+"."+c.Boot, value)
}

// writeBarrier publishes r under key in the users stream, to expire after barrierTTL. It doesn't wait for JetStream's
// acknowledgement, which arrives on the subject reply.
func writeBarrier(nc *nats.Conn, key, reply string, r barrierRecord) error {
	value, err := json.Marshal(r)
	if err != nil {
		return err
	}

	m := nats.NewMsg(stream.Subject(stream.Users, key))
	m.Data = value
	m.Reply = reply
	m.Header.Set("Nats-TTL", barrierTTL.String())
	return nc.PublishMsg(m)
}

// handleRenewRequest queues another service's lease renewal request, so that one write to the users stream (a barrier
// record) can renew both leases. A request with a zero lease duration announces that the sender has released its lease.
func (v *View) handleRenewRequest(m *nats.Msg) {
	var c leaseClaim

	// Boot identifies one run of the sending process, and must match the last token of the subject.
	if json.Unmarshal(m.Data, &c) != nil || !strings.HasSuffix(m.Subject, "."+c.Boot) {
		return
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case c.Boot == v.barriers.self.Boot: // our own request
	case c.Lease == 0: // the sender has released its lease
		v.barriers.removeBoot(c)
		if h := v.holders[c.Boot]; h != nil && h.releasedAt.IsZero() {
			h.releasedAt = v.cfg.Now()
			v.wake()
		}
	default:
		v.barriers.addRequest(c, v.cfg.Now())
	}
}

// handleBarrierAck handles JetStream's publish acknowledgement of a barrier, a record that the View writes and reads
// back to confirm that it is current. The acknowledgement alone confirms nothing. It only shows why a write failed, or
// that the barrier is stored and the View's consumer must now deliver it.
func (v *View) handleBarrierAck(m *nats.Msg) {
	var ack struct {
		Error *struct {
			Description string `json:"description"`
		} `json:"error"`
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	v.barriers.unansweredSince = time.Time{} // the stream has answered, so stop backing off
	v.barriers.wakeLoop()

	switch {
	case m.Header.Get("Status") == "503":
		v.fault = "no answer from the stream: no leader"
	case json.Unmarshal(m.Data, &ack) != nil: // ignore a malformed acknowledgement
	case ack.Error != nil:
		v.fault = "barrier refused: " + ack.Error.Description
	case v.isFeedLive: // the View's records are loaded and its consumer works
		// The last token of the reply subject is the barrier's token.
		v.barriers.markStored(m.Subject[strings.LastIndex(m.Subject, ".")+1:], v.cfg.Now())
	}
}

// handleBarrier processes a newly delivered barrier: a record that services write to the stream and read back, to renew
// their leases. It notes the leases of other services, checks for lost data, and renews this process's lease if the
// barrier has its token.
//
// isConfirmed is true if the barrier had a token that this process was waiting for. The View then contains every change
// from before that token was issued. An error means that the consumer must be replaced. The caller holds mu.
func (v *View) handleBarrier(r stream.Record) (isConfirmed bool, err error) {
	barrier, err := v.recordNewHolders(r)
	if err != nil {
		return false, err
	}
	if err := v.checkForLostRecords(barrier); err != nil {
		return false, err
	}

	// The barrier may be the one that a starting service is waiting for.
	now := v.cfg.Now()
	v.updateFirstLeaseDelay(now)

	// A barrier has one claim for each process whose lease it renews. Boot identifies the process, and Token its
	// request.
	for _, claim := range barrier.Claims {
		if claim.Token == "" {
			continue // repeated from an earlier record
		}
		v.barriers.markPeerContact(claim, now)

		// The request has been served, so it needn't be included in a later barrier.
		if v.barriers.requests[claim.Boot].Token == claim.Token {
			delete(v.barriers.requests, claim.Boot)
		}
		if claim.Boot != v.barriers.self.Boot {
			continue
		}

		wasAwaited, err := v.handleOwnToken(claim.Token, r, now)
		if err != nil {
			return false, err
		}
		isConfirmed = isConfirmed || wasAwaited
	}
	return isConfirmed, nil
}

// checkForLostRecords checks that the View's record revisions add up to at least the sum in barrier, and the sum that
// this service has saved as a checkpoint. If they don't, it ends the lease. An error means that another replica should
// be loaded. The caller holds mu.
func (v *View) checkForLostRecords(barrier barrierRecord) error {
	v.data.applyBarrierSum(barrier)
	v.data.applyCheckpoint(v.lossDetector.Checkpoint)
	if !v.data.lacksKnownRevision() {
		return nil
	}

	anotherMayBeComplete := v.feed.incompleteReplicas < stream.Replicas || v.feed.isLossOnlySuspected
	if anotherMayBeComplete {
		v.dropLease(errRecordsLost.Error())
		return errConfirmedLoss
	}

	// No replica has the records. Stop making access decisions, but keep reading the stream, where an operator's
	// acceptance of the loss will arrive.
	v.stopForLostRecords(&v.data)
	return nil
}

// handleOwnToken renews this process's lease, because the barrier r has come back with token, from one of its requests.
// wasAwaited reports whether the process was still waiting for that token. The caller holds mu.
func (v *View) handleOwnToken(token string, r stream.Record, now time.Time) (wasAwaited bool, err error) {
	// First check that the stream hasn't been rolled back. If it has, stopForRollback blocks the lease until an operator
	// accepts the loss, even though the barrier is processed below. Seen is the position that has vanished.
	if v.cfg.Lease != 0 {
		switch {
		case v.barriers.isSeqReused(token, r.Revision): // the barrier got a sequence number that was already used
			v.stopForRollback(rollbackRecord{Seen: v.lossDetector.Newest}) // the furthest position seen in the stream
		case v.lossDetector.recordMissing: // the newest access record that this service has seen is gone
			v.stopForRollback(rollbackRecord{Seen: v.lossDetector.Record})
		}
	}

	wasAwaited, err = v.barriers.markDelivered(token, r.At, now)
	if err != nil { // the stream's clock and the local clock differ too much
		v.dater.isStreamClockWrong = true
		return false, err
	}
	if !wasAwaited {
		return false, nil
	}

	// Use this barrier as the reference for checking the timestamps of later ones.
	v.dater = barrierDater{ownBarrierSeq: r.Revision, ownBarrierAt: v.barriers.confirmedAt}
	v.feed.deliveredBarrier = true

	// Prepare the explanation for the next outage. View.Fault reports it only while there is no lease.
	v.fault = "no barrier within the lease"
	return true, nil
}
