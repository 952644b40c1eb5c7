package storecheck

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file checks the replicas in application accounts before the server starts. They can be any size, so the check
// reads a limited amount of data and leaves the rest to Watch.

const (
	// startReadLimit is how many bytes of new or changed blocks a check reads, with the same limit again for
	// unchanged blocks. Beyond this limit, the check reads what has changed in each stream's Raft log and newest
	// block, which a crash may have left unusable.
	startReadLimit = 256 << 20
	// startConsumersTimeout limits the total time spent on application consumers. The remaining ones go unchecked.
	startConsumersTimeout = 10 * time.Second
)

// accountsCheck holds the state and budgets that Check shares between all replicas in application accounts.
type accountsCheck struct {
	orders        Orders
	thoroughUntil time.Time // unchanged blocks are re-read only until this time

	changedBudget, unchangedBudget int64         // bytes left for reading changed and unchanged blocks
	consumersElapsed               time.Duration // time spent on consumers so far
}

func (a *accountsCheck) mayRead(file fileInfo) bool { return spend(&a.changedBudget, file.Size) }

func (a *accountsCheck) mayReread(b *block) bool {
	return time.Now().Before(a.thoroughUntil) && spend(&a.unchangedBudget, b.File.Size)
}

// spend charges the cost of reading a file of the given size to budget. It returns false if the budget was already used
// up.
func spend(budget *int64, size int64) bool {
	if *budget <= 0 {
		return false
	}
	*budget -= size + fileReadCost
	return true
}

// checkAccounts checks and repairs the replicas in application accounts while the server is stopped. It returns the
// damage notices that it created or changed. Unchanged files are re-read only until thoroughUntil. An error in one
// replica doesn't stop the others from being checked.
func (s *Store) checkAccounts(
	ctx context.Context, orders Orders, notices map[string]DamageNotice, thoroughUntil time.Time,
) (changed []DamageNotice, err error) {
	shared := &accountsCheck{
		orders: orders, thoroughUntil: thoroughUntil,
		changedBudget: startReadLimit, unchangedBudget: startReadLimit, // bytes that may be read, in changed and unchanged blocks
	}

	var errs []error
	for _, r := range s.accountReplicas() {
		if ctx.Err() != nil {
			return changed, errors.Join(append(errs, context.Cause(ctx))...)
		}

		oldNotice := notices[r.id()]
		check := &replicaCheck{
			Store: s, replica: r, notice: oldNotice, order: orders.orderFor(r.id(), oldNotice), shouldReread: shared.mayReread,
		}
		if err := errors.Join(check.runForAccount(shared), check.restoreInterestSettings()); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.id(), err))
		}
		if check.notice.hasNotableChangeFrom(oldNotice) {
			changed = append(changed, check.notice)
		}
	}
	return changed, errors.Join(errs...)
}

// runForAccount checks one replica of an application stream for corruption while the server is stopped, and prepares it
// for the server's start. Corrupt files are moved aside only if the stream can be repaired from its other replicas.
// shared holds the limits on reading that all application streams share.
func (c *replicaCheck) runForAccount(shared *accountsCheck) error {
	r := c.replica

	// c.notice records the replica's known damage, and StateInUse means that the damaged files haven't been dealt with
	// yet. In that case, forget which blocks of the Raft log were verified, so that all are read again. Damage that
	// isn't found again counts as gone.
	if c.notice.State == StateInUse {
		r.Log = nil
	}

	// shouldReread selects the unchanged blocks to verify again, and mayRead limits how many changed ones are read.
	result, err := c.inspectWithinBudget(r, serverStopped, c.shouldReread, shared.mayRead)
	if err != nil {
		return err
	}

	// nextLedger is the state that the inspection found on disk. The application may have scaled or recreated the
	// stream, so take the number of replicas from there, and adjust the notice.
	r.App.Replicas = result.nextLedger.App.Replicas
	if err := c.refreshAccountNotice(); err != nil {
		return err
	}

	// Corrupt files stay in use if the stream has too few replicas or no Raft log.
	if !r.isRepairable() || r.raftDir == "" {
		return c.keepAccountReplica(result, shared)
	}

	consumersErr := c.checkAccountConsumers(shared)
	return errors.Join(c.repairAccountReplica(result, shared), consumersErr)
}

// refreshAccountNotice updates the damage notice after an application has scaled, deleted or recreated the stream. It
// removes an obsolete notice about an earlier stream with the same name.
func (c *replicaCheck) refreshAccountNotice() error {
	notice, isObsolete := c.noticeForStream(c.notice, c.replica)
	if !isObsolete {
		return c.storeNotice(notice)
	}

	c.notice = DamageNotice{}
	c.order = Order{}
	return c.removeNotice(c.replica.id())
}

// repairAccountReplica acts on the inspection of an application stream that has three replicas. It does one of four
// things:
//
//   - It carries out a repair order that the cluster's nodes have agreed on.
//   - It leaves damage alone that the nodes have accepted.
//   - It prepares an intact replica for the server's start.
//   - It repairs damage, whether this inspection or an earlier one has found it.
func (c *replicaCheck) repairAccountReplica(result *inspection, shared *accountsCheck) error {
	if isDone, err := c.executeOrder(); isDone {
		return err
	}

	// c.notice is the record of the replica's known damage. Its state is StateInUse while that damage awaits repair.
	switch {
	case c.notice.isAcceptedDamage(result): // the nodes recovered the stream from this replica, despite the damage
		return nil
	case len(result.findings) > 0: // record the damage, and repair it below
		if err := c.storeNotice(c.notice.withFindings(result)); err != nil {
			return err
		}
	case c.notice.State != StateInUse: // no damage now, and none from before
		return c.prepareAccountReplica(result, shared)
	}

	// There is new damage, or earlier damage still awaits repair.
	return c.repair(result, true /* isInspected */)
}

// keepAccountReplica finishes the check of an application replica whose files must stay in use even if they are
// corrupt, for example because it has no peers to repair from. It records any findings as unrepaired, and prepares the
// replica for the server's start.
func (c *replicaCheck) keepAccountReplica(result *inspection, shared *accountsCheck) error {
	isSettled := c.replica.App.Replicas > 0 // Replicas is 0 while the stream is being scaled
	if isSettled {
		if err := c.storeNotice(c.notice.takeUnrepairedFindings(result)); err != nil {
			return err
		}
	}

	// Clear the findings, so that the replica is prepared as if it were intact.
	result.findings = nil
	return c.prepareAccountReplica(result, shared)
}

// checkAccountConsumers checks and repairs the stream's consumers, unless the time allowed for all application
// consumers has run out.
func (c *replicaCheck) checkAccountConsumers(shared *accountsCheck) error {
	if shared.consumersElapsed > startConsumersTimeout {
		return nil
	}
	began := time.Now()
	defer func() { shared.consumersElapsed += time.Since(began) }()
	return c.checkReplicaConsumers()
}

// prepareAccountReplica makes an application replica safe for the server to load, by repairing what a crash may have
// left. It then saves the inspected state, against which the next check compares.
//
// A crash can leave a replica stalled: for example, its files end at message 90, but its Raft snapshot says 100.
// Normally the server copies 91 to 100 from the leader. If no node has them, the nodes order this replica to give them
// up.
func (c *replicaCheck) prepareAccountReplica(result *inspection, shared *accountsCheck) error {
	if result.nextLedger.App.Replicas == 0 { // the stream is being scaled, or doesn't exist yet
		return c.commitInspection(result)
	}

	// If there is such an order, have the crash repair write an end marker, a record that says that the stream ends at
	// 100.
	isOrdered, err := c.isOrderedToMarkEnd(result)
	if err != nil {
		return err
	}
	if isOrdered {
		c.log.Warn("no node has the last messages of a snapshot, which count as removed",
			"stream", result.id(), "last", result.snapshot.lastSeq)
		result.needsEndMarker = true
	}

	result, err = c.repairCrashAndReinspect(result, shared.mayRead)
	if err != nil {
		return err
	}

	// The replica is still stalled.
	if !result.isComplete {
		// Drop the index: if it is ahead of the blocks, the server would count the missing messages as
		// deleted instead of copying them.
		err = dropIndex(result.streamDir)

		// Note the snapshot at which it is stalled, which allows the nodes to issue the order described above. Skip
		// that if this restart was itself made to carry out such an order.
		if !shared.orders.hasMarkEndOrder() {
			result.nextLedger.App.StalledSnapshot = result.snapshot.index
		}
	}

	// Save the results. The damage notice may still refer to files that were moved aside earlier. It forgets them if
	// the replica has since been copied again.
	return errors.Join(err, c.storeNotice(c.notice.withoutObsoleteQuarantine(result)), c.commitInspection(result))
}

// isOrderedToMarkEnd reports whether the nodes have ordered this replica to stop waiting for messages that no node has,
// and the order still applies.
//
// For example, the replica's files end at message 90, but its Raft snapshot says 100. To "mark the end" is to record
// that 91 to 100 were removed.
func (c *replicaCheck) isOrderedToMarkEnd(result *inspection) (bool, error) {
	// The replica must still be missing those messages, and at the same snapshot as when an earlier start recorded it
	// as stalled.
	isStalled := !result.isComplete && result.snapshot.index != 0 && result.App.StalledSnapshot == result.snapshot.index

	// The order doesn't apply to a replica whose messages are missing because they were moved aside as corrupt.
	if c.order.Action != ActionMarkEnd || !isStalled || c.notice.AwaitsReplacement() {
		return false, nil
	}

	// The Raft log must still end where it did when the order was given.
	logEnd, err := result.position()
	return err == nil && logEnd.Index == c.order.Index, err
}
