package change

import (
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// The queues in which the batches of one process wait for their turn to write a user record. Revocations have their own
// queue, so that they never wait behind a crowd of joining hosts.
const (
	enrollmentQueue      = "the enrollments"
	revocationWriteQueue = "the revokes"
)

// writesPerPause is the number of queued writes after which a process pauses for one barrier. A writer on another node needs a
// barrier after each lost compare-and-set, so it would never win against an unbroken series of writes.
const writesPerPause = 16

// batch writes several records of the users bucket, and waits once for all their confirmations. A node that does not respond
// then delays the change by one lease, and not by one for each record. A batch is not safe for concurrent use.
type batch struct {
	*Attempt
	result      Result
	unconfirmed []committedWrite
}

// committedWrite is a stored write that the services have yet to confirm.
type committedWrite struct {
	proof    lease.Proof // collects the services' acknowledgements
	revision uint64
	at       time.Time
}

// plannedWrite is a record with the condition of its compare-and-set. A nil record means that there is nothing to write.
type plannedWrite struct {
	key    string
	record any
	cond   writeCondition
}

// newBatch starts a batch. The caller must call end.
func (s *Store) newBatch() *batch {
	return &batch{Attempt: &Attempt{storeCore: s.core, caller: s.caller, onWait: s.onWait}, result: Result{started: s.core.now()}}
}

// end releases the batch's locks and holds, and stops collecting acknowledgements for its unconfirmed writes.
func (b *batch) end() {
	b.End()
	for _, w := range b.unconfirmed {
		w.proof.End()
	}
	b.unconfirmed = nil
}

// commit writes the record that plan returns, if any, and waits until the View shows it. After a lost compare-and-set
// it refreshes the View and calls plan again, until ctx is canceled.
func (b *batch) commit(ctx context.Context, plan func() (plannedWrite, error)) error {
	for {
		if err := b.tryCommit(ctx, plan); !errors.Is(err, errRaced) {
			return err
		}

		if err := b.barrier(ctx); err != nil { // refreshes the View
			return err
		}
	}
}

// tryCommit calls plan once, and writes the record that it returns, if any. A lost compare-and-set gives errRaced.
func (b *batch) tryCommit(ctx context.Context, plan func() (plannedWrite, error)) error {
	b.holdCaller() // delays changes to the caller's own access while plan decides
	defer b.End()  // releases the hold on the caller, and any write lock that plan took

	planned, err := plan()
	if err != nil || planned.record == nil {
		return err
	}
	return retryOnConflict(b.commitOnce(ctx, planned))
}

// commitOnce makes one attempt at the planned write, and waits until this process's View (its cached records) shows the
// record. It adds the write to b.unconfirmed, so that the confirm method can later wait for the other services to
// acknowledge it.
func (b *batch) commitOnce(ctx context.Context, planned plannedWrite) error {
	proof := b.proofs.Of(planned.key) // starts collecting acknowledgements
	revision, err := b.write(ctx, stream.Users, planned.key, planned.record, planned.cond)
	if err != nil {
		proof.End()
		return err
	}

	b.unconfirmed = append(b.unconfirmed, committedWrite{proof, revision, b.now()})
	b.result.Revision = revision
	b.releaseCaller() // the write is stored, so stop delaying changes to the caller's own access

	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	if err := b.view.WaitSeen(ctx, revision); err != nil {
		return bus.E(bus.Unavailable, "the change to %s was stored, but this node hasn't been able to read it back yet: %w",
			planned.key, err).WithHint("repeat the command")
	}
	return nil
}

// commitUser writes the user record that plan returns, and plans again after a lost compare-and-set. If plan returns
// nil, nothing is written.
//
// It first waits for its turn among this process's writers that use the same queue name. All user records share one
// compare-and-set, so hundreds of concurrent writers would otherwise mostly lose it.
func (b *batch) commitUser(ctx context.Context, queue string, plan func(state access.State) (*record.User, error)) error {
	leaveQueue, err := b.lockKey(ctx, queue)
	if err != nil {
		return bus.E(bus.Unavailable, "this node is busy with other user changes; try again shortly").WithHint("repeat the command")
	}
	defer leaveQueue()

	// Pause now and then, so that writers on other nodes can win the compare-and-set too. The barrier, a round trip
	// through the stream, serves as the pause.
	if b.queuedWrites.Add(1)%writesPerPause == 0 {
		if err := b.barrier(ctx); err != nil {
			return err
		}
	}

	return b.commit(ctx, func() (plannedWrite, error) {
		state, cond := b.beginUserWrite(ctx)
		u, err := plan(state)
		if u == nil || err != nil {
			return plannedWrite{}, err
		}
		return plannedWrite{u.Key.Hex(), *u, cond}, nil
	})
}

// confirm waits until every service has acknowledged the batch's writes or lost its lease, so that none still uses the
// old records. It returns the combined result of all writes so far, with an *Unproven error if it has to stop waiting
// early.
func (b *batch) confirm(ctx context.Context) (Result, error) {
	defer b.end()
	result := &b.result

	// Visit every write, because each has its own count of closed connections. Start with the newest. Once that is
	// confirmed, so are the earlier ones, and their Wait returns at once.
	for _, write := range slices.Backward(b.unconfirmed) {
		acks, err := write.proof.Wait(ctx, write.revision, write.at, b.onWait)

		// The result can hold the acknowledgements (Proven) of only one write. Keep the worst: the one for which the
		// most services failed to respond (Expired).
		totalClosed := result.Closed + acks.Closed                          // computed first, because Closed is a field of Proven
		if result.Holders == 0 || len(acks.Expired) > len(result.Expired) { // no holders means that nothing has been kept yet
			result.Proven = acks
		}
		result.Closed = totalClosed
		result.Elapsed = b.now().Sub(result.started)

		if timeout := new(lease.Unproven); errors.As(err, &timeout) {
			return *result, &Unproven{*result, timeout.Waiting}
		}
		if err != nil {
			return *result, err
		}
	}
	return *result, nil
}
