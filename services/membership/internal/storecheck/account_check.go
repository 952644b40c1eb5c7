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
	reportDamage  bool      // see reportsAccountDamage
	thoroughUntil time.Time // unchanged blocks are re-read only until this time

	changedBudget, unchangedBudget int64         // bytes left for reading changed and unchanged blocks
	consumersElapsed               time.Duration // time spent on consumers so far
}

func (a *accountsCheck) mayRead(file fileInfo) bool { return spend(&a.changedBudget, file.Size) }

func (a *accountsCheck) mayReread(b *block) bool {
	return a.reportDamage && time.Now().Before(a.thoroughUntil) && spend(&a.unchangedBudget, b.File.Size)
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
		orders: orders, reportDamage: s.reportsAccountDamage(orders), thoroughUntil: thoroughUntil,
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
func (c *replicaCheck) runForAccount(shared *accountsCheck) error {
	r := c.replica

	// If damage is already known, forget the verified log blocks so that all are read again. Damage that isn't found
	// again counts as gone.
	if c.notice.State == StateInUse {
		r.Log = nil
	}
	result, err := c.inspectWithin(r, true /* server stopped */, c.shouldReread, shared.mayRead)
	if err != nil {
		return err
	}

	r.App.Replicas = result.nextLedger.App.Replicas
	if err := c.refreshAccountNotice(); err != nil {
		return err
	}

	// Corrupt files stay in use if the cluster can't report damage yet, or if the stream has too few replicas or no
	// Raft log.
	if !shared.reportDamage || !r.isRepairable() || r.raftDir == "" {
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

// repairAccountReplica acts on the inspection of an application stream that has three replicas. It first carries out
// any repair order that the cluster's nodes have agreed on. Otherwise it records and repairs damage, or prepares an
// intact replica for the server's start. c.notice is the record of the replica's known damage.
func (c *replicaCheck) repairAccountReplica(result *inspection, shared *accountsCheck) error {
	if isDone, err := c.executeOrder(); isDone {
		return err
	}

	switch {
	case c.notice.isAcceptedDamage(result): // the nodes chose this replica despite the damage
		return nil
	case len(result.findings) > 0:
		if err := c.storeNotice(c.notice.withFindings(result)); err != nil {
			return err
		}
	case c.notice.State != StateInUse: // no damage now, and none awaiting repair
		return c.prepareAccountReplica(result, shared)
	}
	return c.repair(result, true /* isInspected */)
}

// keepAccountReplica finishes the check of an application replica whose files must stay in use even if they are
// corrupt, for example because it has no peers to repair from. It records any findings as unrepaired, and prepares the
// replica for the server's start.
func (c *replicaCheck) keepAccountReplica(result *inspection, shared *accountsCheck) error {
	isSettled := c.replica.App.Replicas > 0 // Replicas is 0 while the stream is being scaled
	if shared.reportDamage && isSettled {
		if err := c.storeNotice(c.notice.withUnrepairedFindings(result)); err != nil {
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
// left. It then saves the inspected state as the replica's ledger (its last verified state).
func (c *replicaCheck) prepareAccountReplica(result *inspection, shared *accountsCheck) error {
	if result.nextLedger.App.Replicas == 0 { // the stream is being scaled, or doesn't exist yet
		return c.commitInspection(result)
	}

	// The nodes may have ordered the replica to stop waiting for messages that none of them has. The crash repair below
	// then marks those as removed.
	isOrdered, err := c.isOrderedToMarkEnd(result)
	if err != nil {
		return err
	}
	if isOrdered {
		c.log.Warn("no node has the last messages of a snapshot, which count as removed",
			"stream", result.id(), "last", result.snapshot.lastSeq)
		result.needsEndMarker = true
	}

	// If the repair changes any blocks, inspect them again so that the ledger matches. The callback asks for no
	// additional blocks to be re-read.
	changed, err := result.repairAfterCrash()
	if changed && err == nil {
		result, err = c.inspectWithin(c.replica, true /* server stopped */, func(*block) bool { return false }, shared.mayRead)
	}
	if err != nil {
		return err
	}

	// The replica is missing the last messages of its Raft snapshot.
	if !result.isComplete {
		// Drop the index: if it is ahead of the blocks, the server would count the missing messages as
		// deleted instead of copying them.
		err = dropIndex(result.streamDir)

		// Record at which snapshot the replica is stalled, so that the nodes can agree to give those messages up. Skip
		// that if this restart was itself made to carry out such an order.
		if !shared.orders.hasMarkEndOrder() {
			result.nextLedger.App.StalledSnapshot = result.snapshot.index
		}
	}

	return errors.Join(err, c.storeNotice(c.notice.withoutObsoleteQuarantine(result)), c.commitInspection(result))
}

// isOrderedToMarkEnd reports whether the nodes have ordered this replica to stop waiting for messages that no node has.
// A replica is stalled if its Raft snapshot lists final messages that its files lack, and that was already so at an
// earlier start. The order makes it treat those messages as removed.
//
// The order applies only if the Raft log still ends where it did when the order was given.
func (c *replicaCheck) isOrderedToMarkEnd(result *inspection) (bool, error) {
	isStalled := !result.isComplete && result.snapshot.index != 0 && result.App.StalledSnapshot == result.snapshot.index
	if c.order.Action != ActionMarkEnd || !isStalled || c.notice.AwaitsReplacement() {
		return false, nil
	}

	logEnd, err := result.position()
	return err == nil && logEnd.Index == c.order.Index, err
}
