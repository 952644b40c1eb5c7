package storecheck

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file checks the replicas of application accounts before the server starts. They may be of any size, so the check reads a
// bounded amount of them, and leaves the rest to Watch.

const (
	// startReadLimit is how many bytes of new or changed blocks a check reads, with the same limit again for
	// unchanged blocks. Beyond this limit, the check reads what has changed in each stream's Raft log and newest
	// block, which a crash may have left unusable.
	startReadLimit = 256 << 20
	// startConsumersTimeout is the time after which a check leaves the remaining consumers of accounts to the server.
	startConsumersTimeout = 10 * time.Second
)

// accountsCheck is the work of Check on all replicas of application accounts.
type accountsCheck struct {
	orders        Orders
	reportDamage  bool // see reportsAccountDamage
	thoroughUntil time.Time

	changedBudget, unchangedBudget int64 // bytes
	consumersElapsed               time.Duration
}

func (a *accountsCheck) mayRead(file fileInfo) bool { return spend(&a.changedBudget, file.Size) }

func (a *accountsCheck) mayReread(b *block) bool {
	return a.reportDamage && time.Now().Before(a.thoroughUntil) && spend(&a.unchangedBudget, b.File.Size)
}

// spend takes the cost of reading a file from a budget, and reports false if none was left.
func spend(left *int64, size int64) bool {
	if *left <= 0 {
		return false
	}
	*left -= size + fileReadCost
	return true
}

// checkAccounts checks and mends the replicas of application accounts, and returns the notices that it has changed.
func (s *Store) checkAccounts(
	ctx context.Context, orders Orders, notices map[string]DamageNotice, thoroughUntil time.Time,
) (changed []DamageNotice, err error) {
	a := &accountsCheck{
		orders: orders, reportDamage: s.reportsAccountDamage(orders), thoroughUntil: thoroughUntil,
		changedBudget: startReadLimit, unchangedBudget: startReadLimit,
	}
	var errs []error
	for _, r := range s.accountReplicas() {
		if ctx.Err() != nil {
			return changed, errors.Join(append(errs, context.Cause(ctx))...)
		}
		before := notices[r.id()]
		c := &replicaCheck{Store: s, replica: r, notice: before, order: orders.orderFor(r.id(), before), shouldReread: a.mayReread}
		if err := errors.Join(c.runForAccount(a), c.restoreInterestSettings()); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.id(), err))
		}
		if c.notice.hasNotableChangeFrom(before) {
			changed = append(changed, c.notice)
		}
	}
	return changed, errors.Join(errs...)
}

func (c *replicaCheck) runForAccount(a *accountsCheck) error {
	r := c.replica
	if c.notice.State == StateInUse { // read the whole log again, because damage that is not found again counts as gone
		r.Log = nil
	}
	in, err := c.inspectWithin(r, true, c.shouldReread, a.mayRead)
	if err != nil {
		return err
	}
	r.App.Replicas = in.nextLedger.App.Replicas
	if err := c.refreshAccountNotice(); err != nil {
		return err
	}
	if !a.reportDamage || !r.isRepairable() || r.raftDir == "" {
		return c.keepAccountReplica(in, a)
	}
	consumersErr := c.checkAccountConsumers(a)
	return errors.Join(c.repairAccountReplica(in, a), consumersErr)
}

// refreshAccountNotice brings the notice in line with the stream, and removes it if it was about an earlier stream of this name.
func (c *replicaCheck) refreshAccountNotice() error {
	n, isOver := c.noticeForStream(c.notice, c.replica)
	if !isOver {
		return c.storeNotice(n)
	}
	c.notice = DamageNotice{}
	c.order = Order{}
	return c.removeNotice(c.replica.id())
}

// repairAccountReplica is checkStream for a stream of an application account that has three replicas.
func (c *replicaCheck) repairAccountReplica(in *inspection, a *accountsCheck) error {
	if isDone, err := c.executeOrder(); isDone {
		return err
	}
	switch {
	case c.notice.isAcceptedDamage(in):
		return nil
	case len(in.findings) > 0:
		if err := c.storeNotice(c.notice.withFindings(in)); err != nil {
			return err
		}
	case c.notice.State != StateInUse:
		return c.prepareAccountReplica(in, a)
	}
	return c.repair(in, true)
}

// keepAccountReplica ends the check of a replica whose files stay in use, whatever the inspection has found.
func (c *replicaCheck) keepAccountReplica(in *inspection, a *accountsCheck) error {
	isSettled := c.replica.App.Replicas > 0
	if a.reportDamage && isSettled {
		if err := c.storeNotice(c.notice.withUnrepairedFindings(in)); err != nil {
			return err
		}
	}
	in.findings = nil
	return c.prepareAccountReplica(in, a)
}

func (c *replicaCheck) checkAccountConsumers(a *accountsCheck) error {
	if a.consumersElapsed > startConsumersTimeout {
		return nil
	}
	began := time.Now()
	defer func() { a.consumersElapsed += time.Since(began) }()
	return c.checkReplicaConsumers()
}

// prepareAccountReplica prepares a replica of an account for the start of the server, and saves its ledger.
func (c *replicaCheck) prepareAccountReplica(in *inspection, a *accountsCheck) error {
	if in.nextLedger.App.Replicas == 0 {
		return c.commitInspection(in)
	}
	isOrdered, err := c.isOrderedToMarkEnd(in)
	if err != nil {
		return err
	}
	if isOrdered {
		c.log.Warn("no node has the last messages of a snapshot, which count as removed", "stream", in.id(), "last", in.snapshot.lastSeq)
		in.needsEndMarker = true
	}
	changed, err := in.repairAfterCrash()
	if changed && err == nil {
		in, err = c.inspectWithin(c.replica, true, func(*block) bool { return false }, a.mayRead)
	}
	if err != nil {
		return err
	}
	if !in.isComplete {
		// Drop the index: if it is ahead of the blocks, the server would count the missing messages as
		// deleted instead of copying them.
		err = dropIndex(in.streamDir)
		if !a.orders.hasMarkEndOrder() {
			in.nextLedger.App.StalledSnapshot = in.snapshot.index
		}
	}
	return errors.Join(err, c.storeNotice(c.notice.withoutObsoleteQuarantine(in)), c.commitInspection(in))
}

// isOrderedToMarkEnd reports whether the nodes have agreed that a replica does without the last messages of its snapshot.
func (c *replicaCheck) isOrderedToMarkEnd(in *inspection) (bool, error) {
	isStalled := !in.isComplete && in.snapshot.index != 0 && in.App.StalledSnapshot == in.snapshot.index
	if c.order.Action != ActionMarkEnd || !isStalled || c.notice.AwaitsReplacement() {
		return false, nil
	}
	end, err := in.position()
	return err == nil && end.Index == c.order.Index, err
}
