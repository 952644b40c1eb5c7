package storecheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// Check looks for damage while the server is stopped, quarantines damaged replicas, and carries out the Orders. It
// reads everything that has changed since the last check, and spends up to the duration thorough re-reading unchanged
// files. Of application accounts it reads a bounded amount. It returns the damage notices that it created or changed. The server may be started even if Check fails; Watch
// then reports the error until a later Check succeeds. It does nothing while the store's disk is missing or was exchanged.
func (s *Store) Check(ctx context.Context, thorough time.Duration) (changed []DamageNotice, err error) {
	if s.diskProblem() != nil {
		return nil, nil
	}
	if err := s.keepInterestSettings(); err != nil {
		s.log.Warn("the new store begins without the settings of interest streams", "err", err)
	}
	unlock, err := s.lock(ctx)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		defer unlock()
		changed, err = s.checkAll(ctx, thorough)
	}
	if err == nil {
		return changed, ignoreMissing(os.Remove(s.failurePath()))
	}
	if s.mkdir(s.stateDir) == nil {
		_ = writeFile(s.failurePath(), []byte(firstLine(err)), 0o600, false) // the caller logs it too
	}
	return changed, err
}

func (s *Store) checkAll(ctx context.Context, thorough time.Duration) (changed []DamageNotice, err error) {
	thoroughUntil := time.Now().Add(thorough)
	if err := s.recordEmptyStart(); err != nil {
		return nil, err
	}
	orders := s.readOrders()
	if !s.mayCheckStopped(ctx, orders) {
		return nil, nil // Watch reports it, for as long as that server runs
	}
	if err := s.findReplicas(); err != nil {
		return nil, err
	}
	notices, err := s.notices()
	if err != nil {
		return nil, err
	}
	errs := []error{s.replaceSuspectReplicas(orders.Resync, notices), s.saveSkips(orders.Resync)}
	for _, r := range s.replicasByPriority() {
		if ctx.Err() != nil {
			return changed, errors.Join(append(errs, context.Cause(ctx))...)
		}
		before := notices[r.Stream]
		c := &replicaCheck{
			Store: s, replica: r, notice: before, order: orders.orderFor(r.Stream, before),
			shouldReread: func(*block) bool { return time.Now().Before(thoroughUntil) },
		}
		if err := c.run(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.Stream, err))
		}
		if c.notice.hasNotableChangeFrom(before) {
			changed = append(changed, c.notice)
		}
	}
	inAccounts, err := s.checkAccounts(ctx, orders, notices, time.Now().Add(thorough))
	return append(changed, inAccounts...), errors.Join(append(errs, err)...)
}

// replicaCheck is the work of Check on one replica.
type replicaCheck struct {
	*Store
	replica      *replica
	notice       DamageNotice // the zero value if there is none
	order        Order
	shouldReread func(*block) bool
}

// storeNotice saves the notice if it has changed.
func (c *replicaCheck) storeNotice(n DamageNotice) error {
	n = c.noticeForGroup(n, c.replica)
	if n == c.notice {
		return nil
	}
	c.notice = n
	return c.saveNotice(n)
}

func (c *replicaCheck) run() error {
	if err := c.storeNotice(c.notice); err != nil { // see noticeForGroup
		return err
	}
	// The consumers come first, because their states are moved together with the messages.
	consumersErr := c.checkReplicaConsumers()
	return errors.Join(c.checkStream(), consumersErr)
}

// checkReplicaConsumers checks and repairs the consumers of the replica, and adds their damage to its notice.
func (c *replicaCheck) checkReplicaConsumers() error {
	found, err := c.checkConsumers(c.replica)
	if len(found) == 0 {
		return err
	}
	n := addFindings(c.notice, c.replica.id(), found, c.now())
	n.Created = c.replica.App.Created
	return errors.Join(err, c.storeNotice(n))
}

// executeOrder carries out what needs no inspection: an order, or what an earlier check has begun. isDone is false if there is no
// such thing.
func (c *replicaCheck) executeOrder() (isDone bool, err error) {
	if err := c.storeNotice(c.notice.withConsumersChecked(c.order)); err != nil {
		return true, err
	}
	if c.notice.PendingAction != "" {
		c.order = Order{Action: c.notice.PendingAction}
	}
	n := c.notice
	canBeChosen := n.AwaitsReplacement() || n.UsesDamagedFiles() || n.PendingAction != ""
	switch action := c.order.Action; {
	case action == ActionRestore && canBeChosen:
		return true, c.restoreAsSource()
	case n.Held && action == ActionReplace:
		return true, c.releaseEmpty()
	case n.Held && action == ActionRestoreLog:
		return true, c.restoreLog()
	case n.Held:
		return true, c.setAside(true) // it may have been interrupted
	}
	return n.State == StateRestored && !n.Chosen, nil
}

func (c *replicaCheck) checkStream() error {
	if isDone, err := c.executeOrder(); isDone {
		return err
	}
	in, err := c.inspect(c.replica, true, func(b *block) bool { return c.notice.State == StateInUse || c.shouldReread(b) })
	switch {
	case err != nil && c.notice.State != StateInUse:
		return err
	case c.notice.isAcceptedDamage(in):
		return nil
	case len(in.findings) == 0 && c.notice.State != StateInUse:
		return c.acceptIntact(in)
	case len(in.findings) > 0:
		if err := c.storeNotice(c.notice.withFindings(in)); err != nil {
			return err
		}
	}
	return c.repair(in, err == nil)
}

// acceptIntact ends the check of a replica without damage.
func (c *replicaCheck) acceptIntact(in *inspection) error {
	changed, err := in.repairAfterCrash()
	if changed && err == nil {
		in, err = c.inspect(c.replica, true, func(*block) bool { return false })
	}
	if err != nil {
		return err
	}
	if c.order.Action == ActionRestore && !in.isComplete {
		return c.useIncompleteAsSource(in)
	}
	n, err := c.upgradeOldNotice(c.notice, in)
	if err != nil {
		return err
	}
	if len(in.findings) > 0 { // the next check finds the damage again
		return nil
	}
	return errors.Join(c.storeNotice(n.withoutObsoleteQuarantine(in)), c.commitInspection(in))
}

// repair replaces the damaged files of a replica. isInspected is false if the inspection has failed.
func (c *replicaCheck) repair(in *inspection, isInspected bool) error {
	r := c.replica
	n := c.notice
	for _, d := range in.findings {
		if err := r.repairMetadataFile(d); err != nil {
			return err
		}
	}
	// A log that was damaged but is intact now is kept: the server has replaced that part with a snapshot.
	// But messages that look intact may still have gaps, which the server has recorded as deletions.
	isLogDamaged := in.hasDamage(PartLog) || (!isInspected && n.Part == PartLog)
	areMessagesDamaged := n.Forced || (n.State == StateInUse && n.Part == PartMessages)
	switch {
	case !isLogDamaged && !areMessagesDamaged:
		return c.keepFiles(in)
	case c.order.Action == ActionReplace && c.order.FoundAt.Equal(n.FoundAt): // a new finding invalidates the order
		return c.discard()
	case r.streamDir == "" && errors.Is(in.loadSnapshot(), errBadChecksum):
		return c.discard() // the server would not start, so no order could ever come
	case r.streamDir == "":
		return nil // wait for an order: three empty replicas of the meta group would agree to delete all streams
	}
	if !n.AwaitsReplacement() || isLogDamaged {
		if err := c.recordQuarantinePlan(in, isLogDamaged); err != nil {
			return err
		}
	}
	return c.setAside(isLogDamaged)
}

// keepFiles ends the repair of a replica whose messages and log stay.
func (c *replicaCheck) keepFiles(in *inspection) error {
	c.replica.ledger = in.nextLedger
	if err := c.saveLedger(c.replica); err != nil {
		return err
	}
	n := c.notice
	if n.State == StateInUse {
		n.State = StateQuarantined
	}
	if err := c.storeNotice(n); err != nil {
		return err
	}
	_, err := in.repairAfterCrash()
	return err
}

// recordQuarantinePlan notes where the files will be set aside and how complete they are, before any file is moved.
func (c *replicaCheck) recordQuarantinePlan(in *inspection, withLog bool) (err error) {
	n := c.notice
	if !n.AwaitsReplacement() {
		n.Copy.Snapshot = in.snapshot.index
		if in.isAppStream() {
			n.RewoundConsumers = describeSingleReplicaConsumers(in.streamDir)
		}
		if n.Copy.Dir, err = c.prepareQuarantineDir(n.Stream, c.replica.movedPaths(withLog)); err != nil {
			return err
		}
	}
	n.Held = withLog
	if withLog {
		n.Copy.Position, _ = in.position() // a log that cannot be read has none
	}
	return c.storeNotice(n)
}

// setAside moves damaged files out of the store without an order from the other nodes. Those nodes may have the same
// verdict about their own files, so the move must be reversible. A replica without messages still votes by its log,
// and cannot be elected. A replica without a log would vote for anybody, so it is held instead.
func (c *replicaCheck) setAside(withLog bool) error {
	if !withLog || !exists(c.replica.holdFile()) {
		if err := c.quarantine(c.replica, withLog, c.notice.Copy.Dir); err != nil {
			return err
		}
	}
	if withLog {
		if err := c.replica.hold(); err != nil {
			return err
		}
	}
	n := c.notice
	n.State = StateQuarantined
	n.Forced = false
	return c.storeNotice(n)
}

// discard sets a replica aside together with its log, because the log's snapshot may list the lost messages as deleted.
// The server then runs an empty replica, whose vote counts only if all three vote.
func (c *replicaCheck) discard() error {
	dir, err := c.prepareQuarantineDir(c.notice.Stream, c.replica.movedPaths(true))
	if err != nil {
		return err
	}
	if err := c.quarantine(c.replica, true, dir); err != nil {
		return err
	}
	return c.releaseEmpty()
}

func (c *replicaCheck) releaseEmpty() error {
	n := c.notice
	n.State = StateQuarantined
	n.Forced = false
	n.Copy = QuarantinedCopy{}
	n.Held = false
	if err := c.replica.releaseHold(); err != nil {
		return err
	}
	return c.storeNotice(n)
}
