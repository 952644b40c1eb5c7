package storecheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"unibus.internal/internal/atomicfile"
)

// Check looks for corruption while the server is stopped, quarantines corrupt replicas, and carries out the [Orders].
// It returns the damage notices that it created or changed. It does nothing while the store's disk is missing or has
// been swapped.
//
// Check reads everything that has changed since the last check, except that it limits how much it reads in application
// accounts. It spends up to rereadTime on re-reading unchanged files.
//
// The server may be started even if Check fails. Watch then reports the error until a later Check succeeds.
func (s *Store) Check(ctx context.Context, rereadTime time.Duration) (changed []DamageNotice, err error) {
	if s.diskProblem() != nil {
		return nil, nil
	}

	// If `cluster refill` has moved the store away, carry over the settings of interest streams, which would otherwise
	// drop the messages that the server copies from its peers.
	if err := s.keepInterestSettings(); err != nil {
		s.log.Warn("the new store begins without the settings of interest streams", "err", err)
	}

	unlock, err := s.lock(ctx)
	if errors.Is(err, fs.ErrNotExist) { // the server has never run
		return nil, nil
	}
	if err == nil {
		defer unlock()
		changed, err = s.checkAll(ctx, rereadTime)
	}

	// Leave any failure in a file for Watch to report.
	if err == nil {
		return changed, ignoreMissing(os.Remove(s.failurePath()))
	}
	if s.mkdir(s.stateDir) == nil {
		_ = atomicfile.Write(s.failurePath(), []byte(firstLine(err)), 0o600, atomicfile.SyncNothing) // the caller logs it too
	}
	return changed, err
}

// checkAll does the work of Check once the store is locked. If the nodes have ordered it, it first replaces the
// replicas that may be missing messages (suspects). It then checks unibus's own streams, followed by application
// streams. An error in one replica doesn't stop the others from being checked.
func (s *Store) checkAll(ctx context.Context, rereadTime time.Duration) (changed []DamageNotice, err error) {
	rereadUntil := time.Now().Add(rereadTime)

	// If the store is new and empty, record when it was created. That must happen before anything else is written.
	if err := s.recordEmptyStart(); err != nil {
		return nil, err
	}

	orders := s.readOrders()
	if !s.mayCheckStopped(ctx, orders) {
		return nil, nil // the server's version is unknown, which Watch reports for as long as it runs
	}

	if err := s.findReplicas(); err != nil {
		return nil, err
	}
	notices, err := s.notices()
	if err != nil {
		return nil, err
	}

	// saveSkips records which consumers may have skipped messages, according to the order.
	errs := []error{s.replaceSuspectReplicas(orders.Resync, notices), s.saveSkips(orders.Resync)}
	for _, r := range s.replicasByPriority() {
		if ctx.Err() != nil {
			return changed, errors.Join(append(errs, context.Cause(ctx))...)
		}

		oldNotice := notices[r.Stream]
		check := &replicaCheck{
			Store: s, replica: r, notice: oldNotice, order: orders.orderFor(r.Stream, oldNotice),
			shouldReread: func(*block) bool { return time.Now().Before(rereadUntil) },
		}
		if err := check.run(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.Stream, err))
		}
		if check.notice.hasNotableChangeFrom(oldNotice) {
			changed = append(changed, check.notice)
		}
	}

	// Application accounts get a time budget of their own for re-reading.
	inAccounts, err := s.checkAccounts(ctx, orders, notices, time.Now().Add(rereadTime))
	return append(changed, inAccounts...), errors.Join(append(errs, err)...)
}

// replicaCheck is the state of Check for one replica.
type replicaCheck struct {
	*Store
	replica      *replica
	notice       DamageNotice      // the zero value if there is none
	order        Order             // the nodes' instruction for this replica; the zero value if there is none
	shouldReread func(*block) bool // selects unchanged blocks to read again
}

// storeNotice makes n the replica's damage notice, and saves it if it has changed.
func (c *replicaCheck) storeNotice(n DamageNotice) error {
	n = c.noticeForGroup(n, c.replica)
	if n == c.notice {
		return nil
	}
	c.notice = n
	return c.saveNotice(n)
}

// run checks and repairs one of unibus's own replicas, including its consumers.
func (c *replicaCheck) run() error {
	if err := c.storeNotice(c.notice); err != nil { // updates the notice if the stream was deleted or recreated
		return err
	}
	// Check the consumers first, because their state files are moved aside together with the messages.
	consumersErr := c.checkReplicaConsumers()
	return errors.Join(c.checkStream(), consumersErr)
}

// checkReplicaConsumers checks and repairs the stream's consumers, and adds any damage to the replica's notice.
func (c *replicaCheck) checkReplicaConsumers() error {
	findings, err := c.checkConsumers(c.replica)
	if len(findings) == 0 {
		return err
	}
	notice := addFindings(c.notice, c.replica.id(), findings, c.now())
	notice.Created = c.replica.App.Created // the stream's creation time, to tell it from a later stream with the same name
	return errors.Join(err, c.storeNotice(notice))
}

// executeOrder carries out the nodes' order for this replica if that needs no inspection of its files, or finishes an
// order that an earlier check began. isDone is false if the caller should go on to inspect the replica.
func (c *replicaCheck) executeOrder() (isDone bool, err error) {
	// If the order says that the consumers affected by the damage have been dealt with, record that in the damage
	// notice.
	if err := c.storeNotice(c.notice.withConsumersChecked(c.order)); err != nil {
		return true, err
	}

	// An interrupted order takes precedence over a new one.
	if c.notice.PendingAction != "" {
		c.order = Order{Action: c.notice.PendingAction}
	}

	notice := c.notice

	// The stream can be recovered from this replica's files if they are in quarantine or still in use, or if a restore
	// has begun. A held replica is one that the server doesn't run, because its Raft log is in quarantine.
	canBeSource := notice.AwaitsReplacement() || notice.UsesDamagedFiles() || notice.PendingAction != ""
	switch action := c.order.Action; {
	case action == ActionRestore && canBeSource:
		return true, c.restoreAsSource()
	case notice.Held && action == ActionReplace:
		return true, c.releaseEmpty()
	case notice.Held && action == ActionRestoreLog:
		return true, c.restoreLog()
	// A held replica stays stopped until there is an order. Repeat the move of its files, which may have been
	// interrupted.
	case notice.Held:
		return true, c.setAside(true /* withLog */)
	}

	// Files that an operator has restored stay in use without being checked, so the check is done. Files that the nodes
	// have chosen as the source of a recovery are inspected as usual.
	return notice.State == StateRestored && !notice.ChosenAsSource, nil
}

// checkStream checks the messages and Raft files of one of unibus's own replicas while the server is stopped. It first
// carries out any repair order that the cluster's nodes have agreed on. Otherwise it records and repairs damage, or
// prepares an intact replica for the server's start.
func (c *replicaCheck) checkStream() error {
	if isDone, err := c.executeOrder(); isDone {
		return err
	}

	// c.notice records the replica's known damage. StateInUse means that the server was still running on damaged files.
	// In that case, read every block again, and go on to the repair even if the inspection fails or finds nothing.
	result, err := c.inspect(c.replica, true /* server stopped */, func(b *block) bool {
		return c.notice.State == StateInUse || c.shouldReread(b)
	})
	switch {
	case err != nil && c.notice.State != StateInUse:
		return err
	case c.notice.isAcceptedDamage(result): // the nodes chose this replica despite the damage
		return nil
	case len(result.findings) == 0 && c.notice.State != StateInUse:
		return c.acceptIntact(result)
	case len(result.findings) > 0:
		if err := c.storeNotice(c.notice.withFindings(result)); err != nil {
			return err
		}
	}
	return c.repair(result, err == nil /* isInspected */)
}

// acceptIntact finishes the check of a replica in which no damage was found. It repairs what a crash may have left, and
// saves the inspected state as the replica's ledger (its last verified state).
func (c *replicaCheck) acceptIntact(result *inspection) error {
	// If the crash repair changes any blocks, inspect them again so that the ledger matches. The callback asks for no
	// additional blocks to be re-read.
	changed, err := result.repairAfterCrash()
	if changed && err == nil {
		result, err = c.inspect(c.replica, true /* server stopped */, func(*block) bool { return false })
	}
	if err != nil {
		return err
	}

	// ActionRestore means that the nodes have chosen this replica as the source for a recovery. They may do so even
	// though its last messages are missing.
	if c.order.Action == ActionRestore && !result.isComplete {
		return c.useIncompleteAsSource(result)
	}

	// Bring the replica's damage notice (its record of earlier damage) up to date: fill in fields that an older release
	// didn't write, and forget quarantined files that have since been replaced.
	notice, err := c.upgradeOldNotice(c.notice, result)
	if err != nil {
		return err
	}
	if len(result.findings) > 0 { // the second inspection found damage, which the next check will find again
		return nil
	}
	return errors.Join(c.storeNotice(notice.withoutObsoleteQuarantine(result)), c.commitInspection(result))
}

// repair deals with a corrupt replica while the server is stopped. It fixes index, term and peers files in place, and
// moves corrupt messages or a corrupt Raft log aside. isInspected is false if the inspection failed.
//
// The move is reversible, unless the nodes have ordered a replacement, or the meta group (the Raft group that lists all
// streams) has a corrupt snapshot that would keep the server from starting.
func (c *replicaCheck) repair(result *inspection, isInspected bool) error {
	r := c.replica
	notice := c.notice
	for _, finding := range result.findings {
		if err := r.repairMetadataFile(finding); err != nil {
			return err
		}
	}

	// Decide from this inspection and from the notice, which records damage found earlier. A log that was damaged but
	// is intact now is kept, because the server has replaced that part with a snapshot. But messages that look intact
	// may still have gaps, which the server has recorded as deletions. Forced demands a quarantine even without
	// findings, and StateInUse means that the server was still running on the damaged files.
	isLogDamaged := result.hasDamage(PartLog) || (!isInspected && notice.Part == PartLog)
	areMessagesDamaged := notice.Forced || (notice.State == StateInUse && notice.Part == PartMessages)

	// An order applies to one finding, so a new finding invalidates it.
	isReplacementOrdered := c.order.Action == ActionReplace && c.order.FoundAt.Equal(notice.FoundAt)
	isMetaGroup := r.streamDir == "" // every other group has a stream directory
	switch {
	case !isLogDamaged && !areMessagesDamaged:
		return c.keepFiles(result)
	case isReplacementOrdered:
		return c.discard()
	case isMetaGroup && errors.Is(result.loadSnapshot(), errBadChecksum):
		return c.discard() // the server wouldn't start, so no order could ever come
	case isMetaGroup:
		return nil // wait for an order: three empty replicas of the meta group would agree to delete all streams
	}

	// Save where the files will go, unless an earlier check has already done so for the messages and the log isn't
	// affected.
	if !notice.AwaitsReplacement() || isLogDamaged {
		if err := c.recordQuarantinePlan(result, isLogDamaged); err != nil {
			return err
		}
	}
	return c.setAside(isLogDamaged)
}

// keepFiles finishes the repair of a replica whose messages and Raft log are intact. It saves the ledger (the last
// verified state), marks the damage as dealt with, and repairs what a crash may have left.
func (c *replicaCheck) keepFiles(result *inspection) error {
	c.replica.ledger = result.nextLedger // the state that the inspection has just verified
	if err := c.saveLedger(c.replica); err != nil {
		return err
	}

	// StateInUse means that the server is still using damaged files. StateQuarantined marks that as resolved, even
	// though no files had to be moved here.
	notice := c.notice
	if notice.State == StateInUse {
		notice.State = StateQuarantined
	}
	if err := c.storeNotice(notice); err != nil {
		return err
	}

	_, err := result.repairAfterCrash()
	return err
}

// recordQuarantinePlan saves in the damage notice where the replica's files will be moved and how up to date they are.
// It must be called before any file is moved. withLog means that the Raft log is moved too. The replica is then held:
// the server doesn't run it until the nodes send an order.
func (c *replicaCheck) recordQuarantinePlan(result *inspection, withLog bool) (err error) {
	notice := c.notice

	// notice.Copy describes the quarantined files. If an earlier check has already quarantined files that haven't been
	// replaced yet, keep its description and directory.
	if !notice.AwaitsReplacement() {
		notice.Copy.Snapshot = result.snapshot.index

		// Tell the operator which consumers have their only replica here. The server rewinds them when it finds the
		// stream empty.
		if result.isAppStream() {
			notice.RewoundConsumers = describeSingleReplicaConsumers(result.streamDir)
		}
		if notice.Copy.Dir, err = c.prepareQuarantineDir(notice.Stream, c.replica.movedPaths(withLog)); err != nil {
			return err
		}
	}

	notice.Held = withLog
	if withLog {
		notice.Copy.Position, _ = result.position() // an unreadable log has the zero position
	}
	return c.storeNotice(notice)
}

// setAside moves a replica's corrupt messages, and its Raft log if withLog is set, out of the store without an order
// from the other nodes. The move must be reversible, because those nodes may have reached the same verdict about their
// own files.
func (c *replicaCheck) setAside(withLog bool) error {
	// With withLog, the hold file is written last, so its presence shows that an earlier check has already moved
	// everything.
	if !withLog || !exists(c.replica.holdFile()) {
		if err := c.quarantine(c.replica, withLog, c.notice.Copy.Dir); err != nil {
			return err
		}
	}

	// A replica that has lost only its messages still votes according to its Raft log, and can't be elected. A replica
	// without a log would vote for anybody, so it is held, meaning that the server doesn't run it.
	if withLog {
		if err := c.replica.hold(); err != nil {
			return err
		}
	}

	notice := c.notice
	notice.State = StateQuarantined
	notice.Forced = false // the request to quarantine the replica regardless of findings has been carried out
	return c.storeNotice(notice)
}

// discard gives up on a replica's files, so that the server starts it empty and copies the stream from the leader. The
// Raft log is moved aside along with the messages, because the log's snapshot may list the lost messages as deleted.
// The empty replica's vote counts only if all three replicas vote.
func (c *replicaCheck) discard() error {
	dir, err := c.prepareQuarantineDir(c.notice.Stream, c.replica.movedPaths(true /* withLog */))
	if err != nil {
		return err
	}
	if err := c.quarantine(c.replica, true /* withLog */, dir); err != nil {
		return err
	}
	return c.releaseEmpty()
}

// releaseEmpty lets the server run a replica whose files were moved aside, so that it copies the stream from the
// leader. The quarantined files stay on disk, but are no longer a candidate for recovery.
func (c *replicaCheck) releaseEmpty() error {
	// Record in the damage notice that the files are out of the store, that no forced quarantine is pending, that there
	// is no quarantined copy to recover from, and that the server may run the replica again.
	notice := c.notice

	notice.State = StateQuarantined
	notice.Forced = false
	notice.Copy = QuarantinedCopy{}
	notice.Held = false

	if err := c.replica.releaseHold(); err != nil {
		return err
	}
	return c.storeNotice(notice)
}
