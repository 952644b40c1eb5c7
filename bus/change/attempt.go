package change

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// writeLockTimeout is the longest time for which a change waits for earlier changes under the same filter.
const writeLockTimeout = time.Second

// Attempt is a change in progress. While it decides, changes of its caller's access are not acknowledged: see Caller.
// It is not safe for concurrent use.
type Attempt struct {
	*storeCore
	caller      Caller
	onWait      func(lease.Holder, time.Duration)
	releaseHold func() // releases the hold on the caller; nil between decisions
	unlock      func() // releases the write lock; nil if none is held
}

// Begin starts an Attempt on records that no View watches. It locks key against other attempts of this process. Call
// End once the Attempt can have no further effect.
func (s *Store) Begin(ctx context.Context, key string) (a *Attempt, err error) {
	done, err := s.core.lockKey(ctx, key)
	if err != nil {
		return nil, err
	}
	if err := s.core.ensureCurrent(ctx); err != nil {
		done()
		return nil, err
	}
	a = s.newAttempt()
	a.unlock = done
	return a, nil
}

func (s *Store) newAttempt() *Attempt {
	a := &Attempt{storeCore: s.core, caller: s.caller, onWait: s.onWait}
	a.holdCaller()
	return a
}

// Caller returns the caller on whose behalf the Attempt decides.
func (a *Attempt) Caller() Caller { return a.caller }

// holdCaller marks a decision as in flight.
func (a *Attempt) holdCaller() {
	if a.releaseHold == nil {
		a.releaseHold = a.view.Hold(a.caller.Key)
	}
}

// releaseCaller marks the last decision as no longer in flight.
func (a *Attempt) releaseCaller() {
	if a.releaseHold != nil {
		a.releaseHold()
		a.releaseHold = nil
	}
}

// End releases the caller, and lets the next Attempt begin.
func (a *Attempt) End() {
	a.releaseCaller()
	a.unlockWrites()
}

// lockWrites serializes the writers of this process that share a filter. The lock is held from the check until the View
// shows the written record. Without it, all but one of many concurrent writers would lose the compare-and-set, some of
// them every time. The lock is only an optimization: the compare-and-set still protects against other processes, and a
// stuck writer delays the others only briefly, which matters most for a revoke. An Attempt holds one such lock at a
// time.
func (a *Attempt) lockWrites(ctx context.Context, filter string) {
	a.unlockWrites()
	if a.releaseHold != nil { // no decision is in flight while we wait
		a.releaseCaller()
		defer a.holdCaller()
	}
	wait, cancel := context.WithTimeout(ctx, writeLockTimeout)
	defer cancel()
	if turn, err := a.lockKey(wait, filter); err == nil {
		a.unlock = turn
	}
}

func (a *Attempt) unlockWrites() {
	if a.unlock != nil {
		a.unlock()
		a.unlock = nil
	}
}

// writeCondition is the condition of a compare-and-set.
type writeCondition struct {
	revision uint64 // newest revision of the key; 0: the key was never written
	filter   string // if not empty, revision is the newest one under this subject filter
	dedupID  string // if not empty, the message ID by which the stream rejects a second write
}

// allUsersFilter matches every user record, and no other key, because all others have more
// tokens. A write that expects the newest sequence under this filter is atomic over
// all user records. So two admins cannot each remove the other and leave the cluster
// without one.
//
// Every write of a user record uses this filter. nats-server compares the expectation
// with stored records, and keeps simultaneous writes apart only if they expect the
// same filter. Otherwise a write with another filter could overwrite a revoke, and so
// undo it.
const allUsersFilter = "$KV." + stream.Users + ".*"

// beginUserWrite returns the state on which to base a change of a user, and the condition for its write: no user record
// has changed since.
func (a *Attempt) beginUserWrite(ctx context.Context) (access.State, writeCondition) {
	a.lockWrites(ctx, allUsersFilter)
	state := a.State()
	return state, writeCondition{revision: state.LastUserSequence(), filter: allUsersFilter}
}

// beginMembershipWrite returns the state on which to base a change of a membership, and the condition for its write: no
// membership record of the user, readable or not, has changed since. Otherwise two rooms could add a user at the same
// moment and exceed the limit, and the user could no longer connect. Every write of a membership uses this condition,
// for the reason given at allUsersFilter.
//
// With a filter, nats-server scans the members of all rooms for the user's newest record. So from level 7 on, each
// write uses the revision of its predecessor as its message ID, and the stream rejects a duplicate ID for two minutes.
// That is longer than a View with a valid lease can lag. The revision of the key itself protects against writers that
// were paused for longer.
func (a *Attempt) beginMembershipWrite(ctx context.Context, id bus.RoomID, k bus.UserKey) (access.State, writeCondition) {
	filter := stream.Subject(stream.Members, "*."+k.Hex())
	a.lockWrites(ctx, filter)
	state := a.State()
	cond := writeCondition{revision: state.NewestMembership(k), filter: filter}
	if state.Level < stream.Level7 {
		return state, cond
	}
	cond.dedupID = fmt.Sprintf("%.32s %d", k.Hex(), cond.revision)
	if a.allWritersDeduplicate(state) {
		cond.revision, cond.filter = access.RevisionOf(state, access.MemberKey(id, k)), ""
	}
	return state, cond
}

// allWritersDeduplicate reports whether every in-flight membership write carries a deduplication ID. Until then, all
// writers need the same filter. A writer at an older level had a lease that was granted before the level was raised.
func (h *storeCore) allWritersDeduplicate(state access.State) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if state.Level >= stream.Level7 && h.dedupOnlyAfter.IsZero() {
		h.dedupOnlyAfter = state.Now.Add(lease.MaxLease + 2*stream.WriteTimeout)
	}
	return state.Level >= stream.Level7 && state.Now.After(h.dedupOnlyAfter)
}

// writeAndConfirm writes one record of stream.Users and waits until no lease holder decides on the previous one. Before
// waiting, it calls releases to drop the holds on other users.
func (a *Attempt) writeAndConfirm(
	ctx context.Context, key string, record any, cond writeCondition, releases ...func(),
) (Result, error) {
	res := Result{started: a.now(), subject: access.ChangeOf(key, 0)}
	proof := a.proofs.Of(key)
	defer proof.End()
	rev, err := a.write(ctx, stream.Users, key, record, cond)
	if err != nil {
		return Result{}, err
	}
	res.Revision = rev
	committed := a.now()
	if a.unlock != nil { // the next change must see this one, or it would lose the compare-and-set
		seen, cancel := withWriteTimeout(ctx)
		_ = a.view.WaitSeen(seen, rev) // the proof waits again, and longer
		cancel()
		a.unlockWrites()
	}
	// The decision has had its effect. A longer hold would delay our own
	// acknowledgement of the change. The next decision for this caller gets a new
	// hold.
	a.releaseCaller()
	defer a.holdCaller()
	for _, release := range releases {
		release()
	}
	res.Proven, err = proof.Wait(ctx, rev, committed, a.onWait)
	res.Elapsed = a.now().Sub(res.started)
	if u := new(lease.Unproven); errors.As(err, &u) {
		return res, &Unproven{res, u.Waiting}
	}
	return res, err
}

// Write makes one compare-and-set in a bucket that no View watches. revision is that of the previous record, or 0 if
// there was none. The errors are those of write.
func (a *Attempt) Write(ctx context.Context, bucket, key string, record any, revision uint64) (uint64, error) {
	return a.write(ctx, bucket, key, record, writeCondition{revision: revision})
}

// Put stores a value unconditionally in a bucket that no View watches.
func (a *Attempt) Put(ctx context.Context, bucket, key string, value []byte) error {
	if err := a.caller.Allowed(a.view); err != nil {
		return err
	}
	m := nats.NewMsg(stream.Subject(bucket, key))
	m.Data = value
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	_, err := a.js.PublishMsg(ctx, m, jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0))
	return err
}

// Add stores a record copied from another cluster, if its key was never written here.
func (s *Store) Add(ctx context.Context, bucket string, r stream.Record) error {
	return addRecord(ctx, s, bucket, r, writeCondition{})
}

func addRecord(ctx context.Context, s *Store, bucket string, r stream.Record, cond writeCondition) error {
	a := s.newAttempt()
	defer a.End()
	m := nats.NewMsg(stream.Subject(bucket, r.Key))
	if m.Data = r.Value; r.Value == nil {
		m.Header.Set("KV-Operation", "DEL")
	}
	_, err := a.publish(ctx, bucket, r.Key, m, cond)
	return err
}

// ChargeQuota charges additional records to the caller's share of a bucket. The error is Forbidden if that share is used up.
func (a *Attempt) ChargeQuota(bucket string, records, size int) error {
	return a.chargeQuota(a.caller.Key, bucket, false, records, size)
}

// write makes one compare-and-set. The error is Conflict if the record has changed
// meanwhile, and Forbidden if the caller may not fill the bucket any further. It is
// Unavailable without a quorum, or if the answer was lost; the record may then have
// been stored.
func (a *Attempt) write(ctx context.Context, bucket, key string, record any, cond writeCondition) (uint64, error) {
	value, err := json.Marshal(record)
	if err != nil {
		return 0, bus.E(bus.Internal, "encode %s: %w", key, err)
	}
	if err := a.checkSharedBucket(bucket, record); err != nil {
		return 0, err
	}
	if err := a.chargeQuota(a.caller.Key, bucket, isQuotaExempt(previousRecord(a.State(), record), record), 1,
		len(value)); err != nil {
		return 0, err
	}
	m := nats.NewMsg(stream.Subject(bucket, key))
	m.Data = value
	return a.publish(ctx, bucket, key, m, cond)
}

// publish is write for an encoded record.
func (a *Attempt) publish(ctx context.Context, bucket, key string, m *nats.Msg, cond writeCondition) (uint64, error) {
	opts := []jetstream.PublishOpt{jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0)}
	if cond.filter == "" {
		opts = append(opts, jetstream.WithExpectLastSequencePerSubject(cond.revision))
	} else {
		opts = append(opts, jetstream.WithExpectLastSequenceForSubject(cond.revision, cond.filter))
	}
	if cond.dedupID != "" {
		opts = append(opts, jetstream.WithMsgID(cond.dedupID))
	}
	m.Header.Set(lease.WriterHeader, a.view.Instance())
	if err := a.caller.Allowed(a.view); err != nil {
		return 0, err
	}
	wctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	ack, err := a.js.PublishMsg(wctx, m, opts...)
	if err == nil && !ack.Duplicate {
		return ack.Sequence, nil
	}
	if err == nil || stream.IsConflict(err) || stream.IsDuplicateInFlight(err) { // writes are never resent, so a duplicate is another writer's
		return 0, bus.E(bus.Conflict, "%s was changed by somebody else at the same moment", key)
	}
	var api *jetstream.APIError
	if errors.As(err, &api) {
		return 0, bus.E(bus.Unavailable, "the cluster refused the write of %s: %w", key, err)
	}
	return 0, bus.E(bus.Unavailable, "no quorum: the write of %s was not confirmed and may or may not have landed: %w",
		key, err).
		WithHint("repeat the command when unibusctl cluster status shows a quorum")
}

// withWriteTimeout returns a context with the deadline for the part of a change before its commit.
func withWriteTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, stream.WriteTimeout)
}

// ensureCurrent makes sure that the View contains every change that has returned: a valid lease guarantees that, and
// otherwise it writes a barrier.
func (h *storeCore) ensureCurrent(ctx context.Context) error {
	if _, held := h.view.Lease(); !held {
		if err := h.barrier(ctx); err != nil {
			return err
		}
	}
	h.allWritersDeduplicate(h.State()) // start the grace period at any change: users are added before members
	return nil
}

// barrier writes a barrier and waits for it, within the write timeout.
func (h *storeCore) barrier(ctx context.Context) error {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	return h.view.Barrier(ctx)
}

// timestamp returns the current time in the precision of records.
func (h *storeCore) timestamp() time.Time { return h.now().UTC().Truncate(time.Millisecond) }

// requireLevel rejects a feature that services of an earlier release would not understand. what is the start of the
// error message, and ends with its verb.
func requireLevel(state access.State, level stream.Level, what string) error {
	if state.Level >= level {
		return nil
	}
	return bus.E(bus.Conflict, "%s a cluster of level %d, and this one has level %d", what, level, state.Level).
		WithHint("unibusctl cluster status")
}
