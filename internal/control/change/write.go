package change

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/natsd/stream"
)

// writeAndConfirm writes one record to the users bucket, and waits until the change is confirmed: every service has
// acknowledged it or lost its lease, so none uses the old record any more. It returns an *Unproven error if the record
// is stored, but the wait ends early.
//
// While a change is being decided, this process "holds" the users whose access the decision relies on, which means that
// it acknowledges no changes to them. The Attempt holds its caller. releases are the functions that lift any further
// holds, and are called right after the write.
func (a *Attempt) writeAndConfirm(
	ctx context.Context, key string, record any, cond writeCondition, releases ...func(),
) (Result, error) {
	res := Result{started: a.now(), subject: access.ChangeOf(key, 0)}
	acks := a.proofs.Of(key) // starts collecting acknowledgements, before any can arrive
	defer acks.End()

	rev, err := a.write(ctx, stream.Users, key, record, cond)
	if err != nil {
		return Result{}, err
	}
	res.Revision = rev
	committedAt := a.now()

	// If the Attempt has taken this process's write lock, keep it until the local copy of the records (the View) shows
	// the write. Otherwise the next writer would start from old records, and lose its compare-and-set.
	if a.unlock != nil {
		seenCtx, cancel := withWriteTimeout(ctx)
		_ = a.view.WaitSeen(seenCtx, rev) // a timeout is harmless, because the wait below covers this too
		cancel()
		a.unlockWrites()
	}
	// Lift the holds before waiting. This process must acknowledge the change too, so it could otherwise be waiting for
	// itself.
	a.releaseCaller()
	defer a.holdCaller() // the Attempt may go on to make another write
	for _, release := range releases {
		release()
	}

	// Wait. res.Proven gets the summary of who has responded.
	res.Proven, err = acks.Wait(ctx, rev, committedAt, a.onWait)
	res.Elapsed = a.now().Sub(res.started)
	if timeout := new(lease.Unproven); errors.As(err, &timeout) {
		return res, &Unproven{res, timeout.Waiting}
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

// Put stores value under key without a compare-and-set, after checking that the caller is still allowed to make the
// change. It doesn't wait for other services to see the write, so bucket must not be one that a lease.View caches.
func (a *Attempt) Put(ctx context.Context, bucket, key string, value []byte) error {
	if err := a.caller.Allowed(a.view); err != nil {
		return err
	}

	msg := nats.NewMsg(stream.Subject(bucket, key))
	msg.Data = value
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	_, err := a.js.PublishMsg(ctx, msg, jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0))
	if errors.Is(err, nats.ErrMaxPayload) {
		return tooLargeError(key, err)
	}
	return err
}

// tooLargeError reports that the record with this key exceeds the servers' max_payload. It wasn't sent, and a retry
// would fail too.
func tooLargeError(key string, err error) error {
	return bus.E(bus.Invalid, "the record %s is larger than the servers accept: %w", key, err).
		WithHint("ask an operator to raise max_payload in nats.conf or local.conf")
}

// Add stores a record copied from another cluster, if its key was never written here.
func (s *Store) Add(ctx context.Context, bucket string, r stream.Record) error {
	return addRecord(ctx, s, bucket, r, writeCondition{})
}

// addRecord writes r, a record that was copied from elsewhere, to bucket exactly as it is, if the compare-and-set
// condition cond holds. A record without a value is written as a delete marker. It checks no quota.
func addRecord(ctx context.Context, s *Store, bucket string, r stream.Record, cond writeCondition) error {
	a := s.newAttempt()
	defer a.End()

	msg := nats.NewMsg(stream.Subject(bucket, r.Key))
	msg.Data = r.Value
	if r.Value == nil {
		msg.Header.Set("KV-Operation", "DEL")
	}
	_, err := a.publish(ctx, bucket, r.Key, msg, cond)
	return err
}

// ChargeQuota counts the given number of additional records, with size bytes in total, against the caller's share of bucket.
// It returns a bus.Forbidden error if that share is exhausted.
func (a *Attempt) ChargeQuota(bucket string, records, size int) error {
	return a.chargeQuota(a.caller.Key, bucket, false /* exempt */, records, size)
}

// write stores record under key if cond holds, and returns the new revision. cond is a compare-and-set condition. It
// returns a bus.Conflict error if the record has changed meanwhile, and bus.Forbidden if the caller may not fill the
// bucket any further. It returns bus.Unavailable without a quorum, or if the response was lost; the record may then
// have been stored.
func (a *Attempt) write(ctx context.Context, bucket, key string, record any, cond writeCondition) (uint64, error) {
	record, err := prepareRecord(a.State(), record)
	if err != nil {
		return 0, err
	}

	value, err := json.Marshal(record)
	if err != nil {
		return 0, bus.E(bus.Internal, "encode %s: %w", key, err)
	}

	if err := a.checkSharedBucket(ctx, bucket, record); err != nil {
		return 0, err
	}

	// Count one record against the caller's quota. A write that removes access or completes an operation may exceed it.
	if err := a.chargeQuota(a.caller.Key, bucket, isQuotaExempt(previousRecord(a.State(), record), record), 1,
		len(value)); err != nil {
		return 0, err
	}

	msg := nats.NewMsg(stream.Subject(bucket, key))
	msg.Data = value
	return a.publish(ctx, bucket, key, msg, cond)
}

// publish rechecks the caller's permission, publishes the encoded record msg with the compare-and-set condition cond,
// and returns its revision. It returns a bus.Conflict error if the condition fails, bus.Invalid if the record exceeds
// max_payload, and bus.Unavailable if the publish fails in any other way. It checks no quota.
func (a *Attempt) publish(ctx context.Context, bucket, key string, msg *nats.Msg, cond writeCondition) (uint64, error) {
	opts := []jetstream.PublishOpt{jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0)}
	if cond.filter == "" {
		opts = append(opts, jetstream.WithExpectLastSequencePerSubject(cond.revision))
	} else {
		opts = append(opts, jetstream.WithExpectLastSequenceForSubject(cond.revision, cond.filter))
	}
	if cond.dedupID != "" {
		opts = append(opts, jetstream.WithMsgID(cond.dedupID))
	}
	msg.Header.Set(lease.WriterHeader, a.view.Instance())

	if err := a.caller.Allowed(a.view); err != nil {
		return 0, err
	}

	writeCtx, cancel := withWriteTimeout(ctx)
	defer cancel()
	ack, err := a.js.PublishMsg(writeCtx, msg, opts...)
	if err == nil && !ack.Duplicate {
		return ack.Sequence, nil
	}

	// Writes are never resent, so a duplicate message ID means that another writer came first.
	if err == nil || stream.IsConflict(err) || stream.IsDuplicateInFlight(err) {
		return 0, bus.E(bus.Conflict, "%s was changed by somebody else at the same moment", key)
	}
	if errors.Is(err, nats.ErrMaxPayload) {
		return 0, tooLargeError(key, err)
	}
	if _, ok := errors.AsType[*jetstream.APIError](err); ok {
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
