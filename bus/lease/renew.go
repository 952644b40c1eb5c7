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
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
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
	Accepted uint64    `json:"accepted,omitempty"` // from level 8 on: see Checkpoint.Accepted
}

// ownKey returns the key of the barrier records that the claim's process writes only for itself.
func (c leaseClaim) ownKey() string { return stream.BarrierPrefix + c.Instance + "." + c.Boot }

// newBarrierRecord returns a barrier (a record that the View writes and reads back to confirm that it is current) with
// the given lease claims. It includes the sum of the revisions of the View's records, so that a View with a smaller sum
// can tell that it is missing records. The sum is left out once a loss has been reported. The caller holds mu.
func (v *View) newBarrierRecord(claims ...leaseClaim) barrierRecord {
	data := &v.data
	b := barrierRecord{V: v.levels.inMetadata, Claims: claims, Created: data.created} // V is the storage format level
	if data.isValidReference() {
		// Pass on a larger sum from an earlier barrier, because evidence of a loss must outlast the barrier that
		// revealed it.
		b.Sum = max(data.RevisionSum(), data.barrierSum)
		if b.V >= stream.Level8 {
			b.Accepted = data.rollback.revision // the revision at which an operator last accepted a data loss
		}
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

	// Barrier has just advanced confirmedAt. It can only be earlier again if the View has reloaded its records since
	// then.
	if v.barriers.confirmedAt.Before(calledAt) {
		return Snapshot{}, bus.E(bus.Unavailable, "the records were loaded again meanwhile").WithHint("repeat the command")
	}
	return Snapshot{v.data.At(v.cfg.Now(), v.levels.confirmedLevel), v.data.created, v.data.lastSeq}, nil
}

// keepLease runs the lease renewal loop, and calls Config.OnLease when the lease is gained or lost. When ctx is
// canceled, it releases the lease, so that writers don't wait for this process.
func (v *View) keepLease(ctx context.Context) {
	handlers := map[string]nats.MsgHandler{v.barriers.inbox + ".*": v.handleBarrierAck}

	// A View that takes a lease also receives other services' renewal requests and stream positions.
	if v.cfg.Lease != 0 {
		handlers[requestPrefix+allInstances+".*"] = v.handleRenewRequest
		handlers[requestPrefix+v.Instance()+".*"] = v.handleRenewRequest
		handlers[requestPrefix+positionRecipient+".*"] = func(m *nats.Msg) { handlePosition(v, m) }
	}
	for subject, handler := range handlers {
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

		// Decide on the next step, and how long to sleep.
		server := v.cfg.Conn.ConnectedServerName() // called without mu, because it waits for a running dial
		v.mu.Lock()
		now := v.cfg.Now()
		v.watchFeed(now, server)               // check that the consumer is still delivering
		step := renewStep{wait: renewInterval} // nothing to do until the data are loaded; installData then wakes this loop
		if v.isFeedLive {
			step = v.barriers.nextStep(now)
		}
		if len(v.barriers.unreadBarriers) > 0 && v.feed.isRemoteIdle(now) { // check more often whether the remote consumer has stalled
			step.wait = min(step.wait, remoteFeedStallTimeout/4)
		}
		unreportedLoss := v.unreportedRollback()
		leaseExpiry, hasLease := v.leaseLocked()
		if hasLease {
			step.wait = min(step.wait, leaseExpiry.Sub(now)+time.Millisecond) // wake up when the lease expires
		} else if hadLease {
			v.wake() // tell waiters that the lease is lost
		}
		v.mu.Unlock()

		if hasLease != hadLease {
			hadLease = hasLease
			v.log.Info("lease", "held", hadLease, "why", v.Fault())
			if v.cfg.OnLease != nil {
				v.cfg.OnLease(hadLease)
			}
		}

		// Without a lease, announce the newest known stream position, so that other services can detect a rollback.
		if !hasLease && now.Sub(lastPublished) >= renewRetryInterval {
			lastPublished = now
			publishPosition(v)
		}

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

// runStep performs one step of the lease renewal loop. A lease is renewed by writing a record (a barrier) and reading
// it back. The step either writes a barrier that a caller is waiting for, asks the responsible service for a renewal,
// or writes the shared barrier that renews all requested leases. The caller must not hold mu.
func (v *View) runStep(step renewStep) error {
	if step.wait > 0 {
		return nil
	}

	token := randomHex(8) // identifies the barrier when it is read back
	v.mu.Lock()
	tracker := &v.barriers
	now := v.cfg.Now()

	// The barrier must be stored after every sequence number seen so far, or else the stream has been rolled back.
	tracker.minSeq = v.lossDetector.minBarrierSeq(v.data.created)

	switch {
	case step.startOnDemand:
		claim := tracker.startOnDemand(token, now)
		tracker.unansweredSince = now
		record := v.newBarrierRecord(claim)
		v.mu.Unlock()
		return writeBarrier(v.cfg.Conn, claim.ownKey(), v.barriers.inbox+"."+token, record)
	case step.requestRenewal:
		claim, recipient := tracker.startRenewal(token, now)
		v.mu.Unlock()
		if recipient == v.Instance() {
			return nil // this service writes the shared record itself
		}
		return publishClaim(v.cfg.Conn, claim, recipient)
	default: // step.writeShared
		record := v.newBarrierRecord(tracker.sharedClaims(now)...)
		renewToken := tracker.renewToken
		boot := tracker.self.Boot // identifies this run of the process
		tracker.unansweredSince = now
		v.mu.Unlock()
		// Each connection uses its own key. A late record of the previous connection
		// would otherwise replace a newer one.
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

// handleBarrier processes a barrier (a record that a service writes and reads back to renew its lease) that the View's
// consumer has delivered. If it is this process's own barrier, the View has applied all records from before the barrier
// was started, provided that the stream's clock and the local clock agree. isConfirmed reports whether that is the
// case, so that the caller wakes waiters only then. The caller holds mu.
func (v *View) handleBarrier(r stream.Record) (isConfirmed bool, err error) {
	barrier, err := v.recordHolders(r, false /* loading */)
	if err != nil {
		return false, err
	}

	// Check that this View has every record that the barrier's writer had.
	v.data.applyBarrierSum(barrier)
	v.data.applyCheckpoint(v.lossDetector.Checkpoint)
	switch {
	case !v.data.lacksKnownRevision(): // nothing is missing
	case v.feed.incompleteReplicas < stream.Replicas || v.feed.isLossOnlySuspected: // another replica may be complete, so reload
		v.dropLease(errRecordsLost.Error())
		return false, errConfirmedLoss
	default: // no replica is complete
		v.stopForLostRecords(&v.data)
	}

	// A barrier has one claim for each process whose lease it renews. Boot identifies the process, and Token its
	// request.
	now := v.cfg.Now()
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

		// This is our own barrier. Before it renews the lease, check that the stream hasn't been rolled back.
		if v.cfg.Lease != 0 && v.levels.confirmedLevel >= rollbackMinLevel {
			switch {
			case v.barriers.isSeqReused(claim.Token, r.Revision): // the barrier got a sequence number that was already used
				v.stopForRollback(rollbackRecord{Seen: v.lossDetector.Newest})
			case v.lossDetector.recordMissing: // a record that this View saw earlier is gone
				v.stopForRollback(rollbackRecord{Seen: v.lossDetector.Record})
			}
		}

		wasInFlight, err := v.barriers.markDelivered(claim.Token, r.At, now)
		if err != nil { // the stream's clock and the local clock differ too much
			v.dater.isStreamClockWrong = true
			return false, err
		}
		if wasInFlight {
			v.dater = barrierDater{ownBarrierSeq: r.Revision, ownBarrierAt: v.barriers.confirmedAt} // the reference point for dating later barriers
			v.feed.deliveredBarrier = true
			isConfirmed = true
			v.fault = "no barrier within the lease" // the reason to report if this lease runs out
		}
	}
	return isConfirmed, nil
}
