package change

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/quorum"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// writeAndConfirm writes one record to the users bucket, and waits until no service uses the previous one any more. Between
// the write and the wait it calls each function in releases, which should undo the caller's View.Hold calls for other users.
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

// Write stores record under key by compare-and-set, and returns the new revision. revision is the expected current revision,
// or 0 for a new key. bucket must not be one that a lease.View caches.
//
// Write returns a bus.Conflict error if the record has changed, and bus.Forbidden if the caller may not fill the bucket any
// further. It returns bus.Unavailable without a quorum or a response; the record may then have been stored.
func (a *Attempt) Write(ctx context.Context, bucket, key string, record any, revision uint64) (uint64, error) {
	return a.write(ctx, bucket, key, record, writeCondition{revision: revision})
}

// Put stores value under key without a compare-and-set. bucket must not be one that a lease.View caches.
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
	m.Data = r.Value
	if r.Value == nil {
		m.Header.Set("KV-Operation", "DEL")
	}
	_, err := a.publish(ctx, bucket, r.Key, m, cond)
	return err
}

// ChargeQuota counts the given number of additional records, with size bytes in total, against the caller's share of bucket.
// It returns a bus.Forbidden error if that share is exhausted.
func (a *Attempt) ChargeQuota(bucket string, records, size int) error {
	return a.chargeQuota(a.caller.Key, bucket, false, records, size)
}

// write stores record under key if cond holds, and returns the new revision. It returns a bus.Conflict error if the record has
// changed meanwhile, and bus.Forbidden if the caller may not fill the bucket any further. It returns bus.Unavailable without a
// quorum, or if the response was lost; the record may then have been stored.
func (a *Attempt) write(ctx context.Context, bucket, key string, record any, cond writeCondition) (uint64, error) {
	value, err := json.Marshal(record)
	if err != nil {
		return 0, bus.E(bus.Internal, "encode %s: %w", key, err)
	}
	if err := a.checkSharedBucket(ctx, bucket, record); err != nil {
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

// publish rechecks the caller's permission, and publishes the encoded record m with the compare-and-set condition cond. Unlike
// write, it checks no quota.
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
	return 0, bus.E(bus.Unavailable, "%s: the write of %s was not confirmed and may or may not be stored: %w",
		quorum.Fault(err), key, err).
		WithHint("repeat the command when unibusctl cluster status shows a quorum")
}

// withWriteTimeout returns a context that times out after stream.WriteTimeout, the limit for the steps of a change up to its
// commit.
func withWriteTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, stream.WriteTimeout)
}
