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
	// Requests have the subject unibus.ask.<instance>.<boot>: the service that is asked,
	// or allInstances, and the boot that asks.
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
	V        stream.Level `json:"v"`                  // storage level of the writer
	Released bool         `json:"released,omitempty"` // only in a boot's own record: nobody needs to wait for this boot
	Claims   []leaseClaim `json:"claims"`

	Created  time.Time `json:"created,omitzero"`   // creation time of the stream
	Sum      uint64    `json:"sum,omitempty"`      // access.Table.RevisionSum of the writer, or a larger one that it has proof of
	Accepted uint64    `json:"accepted,omitempty"` // from level 8 on: see Checkpoint.Accepted
}

// ownKey returns the key of the barrier records that the claim's process writes only for itself.
func (c leaseClaim) ownKey() string { return stream.BarrierPrefix + c.Instance + "." + c.Boot }

// newBarrierRecord returns a barrier record with the given lease claims and the View's revision sum. The caller holds mu.
func (v *View) newBarrierRecord(claims ...leaseClaim) barrierRecord {
	d := &v.data
	b := barrierRecord{V: v.levels.inMetadata, Claims: claims, Created: d.created}
	if d.isComparable() {
		b.Sum = max(d.RevisionSum(), d.barrierSum) // the proof of a loss must outlast the barrier that brought it
		if b.V >= stream.Level8 {
			b.Accepted = d.rollback.revision
		}
	}
	return b
}

// Barrier blocks until the View has applied all records that were committed before the call. It does so by writing a record
// and waiting to read it back; concurrent callers share these writes. Without a quorum it returns a bus.Unavailable error.
func (v *View) Barrier(ctx context.Context) error {
	asked := v.cfg.Now()
	for {
		v.mu.Lock()
		if !v.barriers.demandPending {
			v.barriers.demandPending = true
			v.barriers.wakeLoop()
		}
		v.mu.Unlock()
		try, cancel := context.WithTimeout(ctx, barrierTimeout) // the barrier that we wait for may be lost
		err := v.waitUntil(try, func() bool { return !v.barriers.confirmedAt.Before(asked) })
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

// Snapshot returns a copy of all records that includes every write committed before the call. It requires Config.Keep.Raw.
func (v *View) Snapshot(ctx context.Context) (Snapshot, error) {
	if !v.cfg.Keep.Raw {
		return Snapshot{}, bus.E(bus.Internal, "a snapshot needs a View with Keep.Raw")
	}
	asked := v.cfg.Now()
	if err := v.Barrier(ctx); err != nil {
		return Snapshot{}, err
	}
	v.mu.RLock()
	defer v.mu.RUnlock()
	if v.barriers.confirmedAt.Before(asked) {
		return Snapshot{}, bus.E(bus.Unavailable, "the records were loaded again meanwhile").WithHint("repeat the command")
	}
	return Snapshot{v.data.At(v.cfg.Now(), v.levels.confirmedLevel), v.data.created, v.data.lastSeq}, nil
}

// keepLease runs the lease renewal loop, and calls Config.OnLease when the lease is gained or lost. When ctx is done, it
// releases the lease, so that writers do not wait for this process.
func (v *View) keepLease(ctx context.Context) {
	handlers := map[string]nats.MsgHandler{v.barriers.inbox + ".*": v.handleBarrierAck}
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
	held := false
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
		v.watchFeed(now, server)
		next := renewStep{wait: renewInterval} // installData wakes us
		if v.live {
			next = v.barriers.nextStep(now)
		}
		if len(v.barriers.storedBarriers) > 0 && v.feed.isRemoteIdle(now) {
			next.wait = min(next.wait, remoteFeedStallTimeout/4)
		}
		unreported := v.unreportedRollback()
		until, holds := v.leaseLocked()
		if holds {
			next.wait = min(next.wait, until.Sub(now)+time.Millisecond)
		} else if held {
			v.wake()
		}
		v.mu.Unlock()
		if holds != held {
			held = holds
			v.log.Info("lease", "held", held, "why", v.Fault())
			if v.cfg.OnLease != nil {
				v.cfg.OnLease(held)
			}
		}
		if !holds && now.Sub(lastPublished) >= renewRetryInterval {
			lastPublished = now
			publishPosition(v)
		}
		err := v.runStep(next)
		if unreported != nil {
			err = errors.Join(err, writeRollbackRecord(v.cfg.Conn, *unreported))
		}
		if err != nil {
			v.setFault(bus.E(bus.Unavailable, "not connected to NATS: %w", err).Msg)
			next.wait = max(next.wait, minBarrierInterval)
		}
		timer.Reset(next.wait) // zero after a step: continue at once
	}
}

// runStep performs one step of the renewal loop. The caller must not hold mu.
func (v *View) runStep(s renewStep) error {
	if s.wait > 0 {
		return nil
	}
	token := randomHex(8)
	v.mu.Lock()
	b := &v.barriers
	now := v.cfg.Now()
	b.minSeq = v.lossDetector.minBarrierSeq(v.data.created)
	switch {
	case s.startOnDemand:
		c := b.startOnDemand(token, now)
		b.unansweredSince = now
		r := v.newBarrierRecord(c)
		v.mu.Unlock()
		return writeBarrier(v.cfg.Conn, c.ownKey(), v.barriers.inbox+"."+token, r)
	case s.requestRenewal:
		c, to := b.startRenewal(token, now)
		v.mu.Unlock()
		if to == v.Instance() {
			return nil
		}
		return publishClaim(v.cfg.Conn, c, to)
	default:
		r := v.newBarrierRecord(b.sharedClaims(now)...)
		own := b.renewToken
		boot := b.self.Boot
		b.unansweredSince = now
		v.mu.Unlock()
		// Each connection uses its own key. A late record of the previous connection
		// would otherwise replace a newer one.
		key := fmt.Sprintf("%s%s-%d", sharedPrefix, boot, v.cfg.Conn.Stats().Reconnects)
		return writeBarrier(v.cfg.Conn, key, v.barriers.inbox+"."+own, r)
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

// handleRenewRequest queues another service's lease renewal request, so that one barrier record can renew both leases. A
// request with a zero lease duration announces that the sender has released its lease.
func (v *View) handleRenewRequest(m *nats.Msg) {
	var c leaseClaim
	if json.Unmarshal(m.Data, &c) != nil || !strings.HasSuffix(m.Subject, "."+c.Boot) {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case c.Boot == v.barriers.self.Boot:
	case c.Lease == 0:
		v.barriers.removeBoot(c)
		if h := v.holders[c.Boot]; h != nil && h.releasedAt.IsZero() {
			h.releasedAt = v.cfg.Now()
			v.wake()
		}
	default:
		v.barriers.addRequest(c, v.cfg.Now())
	}
}

// handleBarrierAck handles JetStream's publish acknowledgement of a barrier record. The acknowledgement does not confirm that
// the View is current. It only shows why a write failed, or which records the View's consumer must now deliver.
func (v *View) handleBarrierAck(m *nats.Msg) {
	var ack struct {
		Error *struct {
			Description string `json:"description"`
		} `json:"error"`
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.barriers.unansweredSince = time.Time{}
	v.barriers.wakeLoop()
	switch {
	case m.Header.Get("Status") == "503":
		v.fault = "no answer from the stream: no leader"
	case json.Unmarshal(m.Data, &ack) != nil:
	case ack.Error != nil:
		v.fault = "barrier refused: " + ack.Error.Description
	case v.live:
		v.barriers.markStored(m.Subject[strings.LastIndex(m.Subject, ".")+1:], v.cfg.Now())
	}
}

// handleBarrier processes a barrier record that the View's consumer has delivered. If the record has this process's token, the
// View has applied all records from before the token was created, provided that the stream's clock and the local clock agree.
// moved reports whether that is the case; barriers of other processes wake no waiters. The caller holds mu.
func (v *View) handleBarrier(r stream.Record) (moved bool, err error) {
	b, err := v.recordHolders(r, false)
	if err != nil {
		return false, err
	}
	v.data.applyBarrierSum(b)
	v.data.applyCheckpoint(v.lossDetector.Checkpoint)
	switch {
	case !v.data.isOutdated():
	case v.feed.incompleteReplicas < stream.Replicas || v.feed.onlySuspected:
		v.dropLease(errRecordsLost.Error())
		return false, errReplicaOutdated
	default: // no replica is complete
		v.stopForLostRecords(&v.data)
	}
	now := v.cfg.Now()
	for _, c := range b.Claims {
		if c.Token == "" {
			continue
		}
		v.barriers.markPeerContact(c, now)
		if v.barriers.requests[c.Boot].Token == c.Token {
			delete(v.barriers.requests, c.Boot)
		}
		if c.Boot != v.barriers.self.Boot {
			continue
		}
		if v.cfg.Lease != 0 && v.levels.confirmedLevel >= rollbackMinLevel {
			switch {
			case v.barriers.isSeqReused(c.Token, r.Revision):
				v.stopForRollback(rollbackRecord{Seen: v.lossDetector.Newest})
			case v.lossDetector.recordMissing:
				v.stopForRollback(rollbackRecord{Seen: v.lossDetector.Record})
			}
		}
		proves, err := v.barriers.markDelivered(c.Token, r.At, now)
		if err != nil {
			v.dater.isSkewed = true
			return false, err
		}
		if proves {
			v.dater = barrierDater{confirmedSeq: r.Revision, confirmedAt: v.barriers.confirmedAt}
			v.feed.deliveredBarrier = true
			moved = true
			v.fault = "no barrier within the lease"
		}
	}
	return moved, nil
}
