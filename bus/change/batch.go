package change

import (
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// The queues in which the batches of one process wait for their turn to write a user record. Revokes have their own, so that
// they never wait behind a crowd of joining hosts.
const (
	enrollmentQueue = "the enrollments"
	revokeQueue     = "the revokes"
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

type committedWrite struct {
	proof    lease.Proof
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

func (b *batch) end() {
	b.End()
	for _, w := range b.unconfirmed {
		w.proof.End()
	}
	b.unconfirmed = nil
}

// commit writes the record that plan returns, and waits until the View shows it. After a lost compare-and-set it calls plan
// again, until ctx ends.
func (b *batch) commit(ctx context.Context, plan func() (plannedWrite, error)) error {
	for {
		b.holdCaller()
		w, err := plan()
		if err == nil && w.record != nil {
			err = retryOnConflict(b.commitOnce(ctx, w))
		}
		b.End()
		if !errors.Is(err, errRaced) {
			return err
		}
		if err := b.barrier(ctx); err != nil {
			return err
		}
	}
}

func (b *batch) commitOnce(ctx context.Context, w plannedWrite) error {
	proof := b.proofs.Of(w.key)
	revision, err := b.write(ctx, stream.Users, w.key, w.record, w.cond)
	if err != nil {
		proof.End()
		return err
	}
	b.unconfirmed = append(b.unconfirmed, committedWrite{proof, revision, b.now()})
	b.result.Revision = revision
	b.releaseCaller()
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	if err := b.view.WaitSeen(ctx, revision); err != nil {
		return bus.E(bus.Unavailable, "the change to %s was stored, but this node hasn't been able to read it back yet: %w",
			w.key, err).WithHint("repeat the command")
	}
	return nil
}

// commitUser is like commit for the user record that plan returns, which may be nil. It first waits in queue. All user records
// share one compare-and-set, so hundreds of concurrent writers would otherwise mostly lose it.
func (b *batch) commitUser(ctx context.Context, queue string, plan func(state access.State) (*bus.User, error)) error {
	done, err := b.lockKey(ctx, queue)
	if err != nil {
		return bus.E(bus.Unavailable, "this node is busy with other user changes; try again shortly").WithHint("repeat the command")
	}
	defer done()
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

// confirm waits until no service uses the state from before any write of the batch. It returns the result of all writes so far.
func (b *batch) confirm(ctx context.Context) (Result, error) {
	defer b.end()
	r := &b.result
	for _, w := range slices.Backward(b.unconfirmed) { // the others are confirmed by the time that the last one is
		proven, err := w.proof.Wait(ctx, w.revision, w.at, b.onWait)
		closed := r.Closed + proven.Closed
		if r.Holders == 0 || len(proven.Expired) > len(r.Expired) {
			r.Proven = proven
		}
		r.Closed = closed
		r.Elapsed = b.now().Sub(r.started)
		if u := new(lease.Unproven); errors.As(err, &u) {
			return *r, &Unproven{*r, u.Waiting}
		}
		if err != nil {
			return *r, err
		}
	}
	return *r, nil
}
