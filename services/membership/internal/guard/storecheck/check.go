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
	if err != nil {
		s.recordFailure(err)
		return nil, err
	}
	defer unlock()

	changed, err = s.checkAll(ctx, rereadTime)
	if err != nil {
		s.recordFailure(err)
		return changed, err
	}
	return changed, ignoreMissing(os.Remove(s.failurePath()))
}

// recordFailure leaves the reason why Check failed in a file, for Watch to report. It ignores its own errors, because
// the caller of Check logs the reason too.
func (s *Store) recordFailure(reason error) {
	if err := s.mkdir(s.stateDir); err != nil {
		return
	}
	_ = atomicfile.Write(s.failurePath(), []byte(firstLine(reason)), 0o600, atomicfile.SyncNothing)
}

// checkAll checks and repairs the whole store while the server is stopped and the store is locked. It returns the
// damage notices that it created or changed. An error in one replica doesn't stop the others from being checked.
//
// Besides the files that have changed, it re-reads unchanged ones for up to rereadTime, to find silent corruption.
func (s *Store) checkAll(ctx context.Context, rereadTime time.Duration) (changed []DamageNotice, err error) {
	rereadUntil := time.Now().Add(rereadTime)

	// If the store is new and empty, record when it was created. That must happen before anything else is written.
	if err := s.recordEmptyStart(); err != nil {
		return nil, err
	}

	// The orders are the membership service's instructions for repairs.
	orders := s.readOrders()

	// Leave the files of an unknown nats-server version alone. The background check reports that.
	if !s.knowsServerFileFormat(ctx, orders) {
		return nil, nil
	}

	if err := s.findReplicas(); err != nil {
		return nil, err
	}
	notices, err := s.notices()
	if err != nil {
		return nil, err
	}

	// Carry out the order for replicas whose files are intact, but which may be missing messages: move their files
	// aside, and save the warnings about consumers that may have skipped those messages.
	errs := []error{s.replaceSuspectReplicas(orders.Resync, notices), s.saveSkipWarnings(orders.Resync)}
	errs = append(errs, s.keepUnassignedConsumers(orders.LacksAssignments))

	// Check unibus's own streams.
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

	// Check the application streams, which get a rereadTime of their own.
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

// executeOrder carries out the repair that the nodes have ordered for this replica, if that needs no inspection of its
// files. It also finishes an order that an earlier check began. isDone is false if the caller should go on to inspect
// the replica.
//
// Most orders are for a "held" replica. Its messages and Raft log were moved aside as corrupt, and it is kept stopped
// until the nodes decide what to do.
func (c *replicaCheck) executeOrder() (isDone bool, err error) {
	// An order can also report that the consumers which may have skipped lost messages have been dealt with. Record
	// that in the damage notice.
	if err := c.storeNotice(c.notice.withConsumersChecked(c.order)); err != nil {
		return true, err
	}

	// An interrupted order takes precedence over a new one.
	if c.notice.PendingAction != "" {
		c.order = Order{Action: c.notice.PendingAction}
	}

	notice := c.notice

	// The stream can be recovered from this replica only if its damaged files are still at hand.
	canBeSource := notice.AwaitsReplacement() || // they are in quarantine
		notice.UsesDamagedFiles() || // they are still in the store
		notice.PendingAction != "" // they are being moved back

	switch action := c.order.Action; {
	case action == ActionRestore && canBeSource:
		// No node has a better copy, so put the damaged files back in use.
		return true, c.restoreAsSource()
	case notice.Held && action == ActionReplace:
		// Another node has all messages, so start empty and copy them.
		return true, c.releaseEmpty()
	case notice.Held && action == ActionRestoreLog:
		// The others need this replica's vote, so put back only its Raft log.
		return true, c.restoreLog()
	case notice.Held:
		// Without an order, it stays stopped. Repeat the move of its files, which may have been interrupted.
		return true, c.setAside(includingLog)
	}

	// No order applies. Damaged files are put back in use (StateRestored) either by the nodes (ChosenAsSource) or by an
	// operator. Only in the operator's case is the inspection skipped, so that the files stay.
	return notice.State == StateRestored && !notice.ChosenAsSource, nil
}

// checkStream checks the messages and Raft files of one of unibus's own replicas while the server is stopped. It first
// carries out any repair order that the cluster's nodes have agreed on. Otherwise it inspects the files, and then
// either prepares an intact replica for the server's start, or repairs the damage.
//
// The background check may already have found damage while the server was running. c.notice.State is then StateInUse.
// Such a replica is repaired even if this inspection fails or finds nothing.
func (c *replicaCheck) checkStream() error {
	if isDone, err := c.executeOrder(); isDone {
		return err
	}

	// With known damage, read every block again. result is usable even after an error, and has what was found up to
	// then.
	result, err := c.inspect(c.replica, serverStopped, func(b *block) bool {
		return c.notice.State == StateInUse || c.shouldReread(b)
	})
	switch {
	case err != nil && c.notice.State != StateInUse: // the inspection failed, and no damage is known
		return err
	case c.notice.isAcceptedDamage(result): // the nodes recovered the stream from this replica, despite the damage
		return nil
	case len(result.findings) == 0 && c.notice.State != StateInUse: // no damage now, and none from before
		return c.acceptIntact(result)
	case len(result.findings) > 0: // record the damage, and repair it below
		if err := c.storeNotice(c.notice.withFindings(result)); err != nil {
			return err
		}
	}

	// There is new damage, or known damage that awaits repair.
	return c.repair(result, err == nil /* isInspected */)
}

// acceptIntact finishes the check of a replica in which no damage was found. It repairs what a crash may have left, and
// saves the inspected state, against which the next check compares.
func (c *replicaCheck) acceptIntact(result *inspection) error {
	result, err := c.repairCrashAndReinspect(result, readAnyFile)
	if err != nil {
		return err
	}

	// If all replicas lack the last messages of their Raft snapshot, the nodes order one to do without them
	// (ActionRestore). The others then recover the stream from that one.
	if c.order.Action == ActionRestore && !result.isComplete {
		return c.useIncompleteAsSource(result)
	}

	// The replica may have a notice about earlier damage. If an older release wrote it, fill in the missing fields.
	// This saves nothing yet.
	notice, err := c.upgradeOldNotice(c.notice, result)
	if err != nil {
		return err
	}

	// If the second inspection found damage after all, save nothing. The next check then finds it again, and repairs
	// it.
	if len(result.findings) > 0 {
		return nil
	}

	// Save the state and the notice. The notice forgets any quarantined files that have since been replaced.
	return errors.Join(c.storeNotice(notice.withoutObsoleteQuarantine(result)), c.commitInspection(result))
}

// repairCrashAndReinspect repairs what a crash may have left in the replica, and returns an inspection that matches its
// files afterwards. That is result itself, unless the repair has changed any blocks. mayRead limits which changed blocks
// of an application stream a second inspection reads.
func (c *replicaCheck) repairCrashAndReinspect(result *inspection, mayRead func(fileInfo) bool) (*inspection, error) {
	hasChanged, err := result.repairAfterCrash()
	if err != nil || !hasChanged {
		return result, err
	}
	return c.inspectWithinBudget(c.replica, serverStopped, rereadNone, mayRead)
}

// repair deals with a corrupt replica while the server is stopped. It fixes index, term and peers files in place, and
// moves corrupt messages or a corrupt Raft log aside. The caller has already added result's findings to c.notice, the
// record of all known damage. isInspected is false if the inspection failed.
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

	// For the log, trust this inspection if it succeeded. A log that was damaged but is intact now is fine, because the
	// server has replaced that part with a snapshot.
	isLogDamaged := result.hasDamage(PartLog) || (!isInspected && notice.Part == PartLog)

	// For the messages, trust the notice. Messages that were damaged but look intact now may have gaps, which the
	// server has recorded as deletions.
	areMessagesDamaged := notice.Forced || // an operator wants them replaced
		(notice.State == StateInUse && notice.Part == PartMessages) // their damage awaits repair

	// An order applies to one finding, so a new finding invalidates it.
	isReplacementOrdered := c.order.Action == ActionReplace && c.order.FoundAt.Equal(notice.FoundAt)
	isMetaGroup := r.streamDir == "" // only the meta group has no stream directory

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

	// Before moving anything, record where the files will go. An earlier check may have done so for the messages
	// already (AwaitsReplacement). That is enough unless the log goes too.
	if !notice.AwaitsReplacement() || isLogDamaged {
		if err := c.recordQuarantinePlan(result, isLogDamaged); err != nil {
			return err
		}
	}
	return c.setAside(isLogDamaged)
}

// keepFiles finishes the repair of a replica whose messages and Raft log are intact, so that they can stay in use. It
// saves their state, marks the damage as dealt with, and repairs what a crash may have left.
func (c *replicaCheck) keepFiles(result *inspection) error {
	// Make what the inspection found the state against which the next check compares.
	c.replica.ledger = result.nextLedger
	if err := c.saveLedger(c.replica); err != nil {
		return err
	}

	// A notice in StateInUse would keep asking for a repair. There is no separate state for "repaired in place", so use
	// StateQuarantined, which means that no damaged files are in use any more.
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

// recordQuarantinePlan prepares to move a replica's corrupt files aside. It saves in the damage notice where they will
// go, and how up to date they are, in case the stream must later be recovered from them. It must be called before any
// file is moved.
//
// withLog means that the Raft log is moved along with the messages. The replica is then held: the server doesn't run it
// until the nodes send an order.
func (c *replicaCheck) recordQuarantinePlan(result *inspection, withLog bool) error {
	notice := c.notice

	// Describe the messages in notice.Copy, unless it already describes ones from an earlier check that are still
	// waiting to be replaced.
	if !notice.AwaitsReplacement() {
		notice.Copy.Snapshot = result.snapshot.index // the Raft snapshot that these messages go with

		// Tell the operator which consumers have their only replica here. The server rewinds them when it finds the
		// stream empty.
		if result.isAppStream() {
			notice.RewoundConsumers = describeSingleReplicaConsumers(result.streamDir)
		}
		dir, err := c.prepareQuarantineDir(notice.Stream, c.replica.movedPaths(withLog))
		if err != nil {
			return err
		}
		notice.Copy.Dir = dir
	}

	// For the log, record where it ends, so that the nodes can compare it with theirs.
	notice.Held = withLog
	if withLog {
		notice.Copy.Position, _ = result.position() // an unreadable log has the zero position
	}
	return c.storeNotice(notice)
}

// setAside moves a replica's corrupt messages, and its Raft log if withLog is set, into quarantine without an order
// from the other nodes.
//
// Those nodes may have found their own files corrupt too, so the stream may yet have to be recovered from these. That
// stays possible because c.notice.Copy keeps pointing to them.
func (c *replicaCheck) setAside(withLog bool) error {
	// Move the files. Skip that only if an earlier check has already moved both the messages and the log, which the
	// hold file shows, because it is written last.
	if !withLog || !exists(c.replica.holdFile()) {
		if err := c.quarantine(c.replica, withLog, c.notice.Copy.Dir); err != nil {
			return err
		}
	}

	// A replica without a log would vote for any candidate, even one that lacks messages. So write the hold file, which
	// keeps the server from running the replica. A replica that keeps its log needs no hold: it votes correctly, and
	// can't be elected.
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

// discard gives up on a replica's files, so that the server starts it empty and copies the stream from the leader.
// Until then the replica is of little use in an election, because nats-server counts an empty replica's vote only if
// all three replicas vote.
//
// The Raft log is moved aside along with the messages. Its snapshot may list the lost messages as deleted, and the
// server would then not copy them.
func (c *replicaCheck) discard() error {
	dir, err := c.prepareQuarantineDir(c.notice.Stream, c.replica.movedPaths(includingLog))
	if err != nil {
		return err
	}
	if err := c.quarantine(c.replica, includingLog, dir); err != nil {
		return err
	}
	return c.releaseEmpty()
}

// releaseEmpty lets the server run a replica whose files were moved aside, so that it copies the stream from the
// leader. The quarantined files stay on disk for the operator, but the nodes no longer consider recovering the stream
// from them.
func (c *replicaCheck) releaseEmpty() error {
	notice := c.notice

	notice.State = StateQuarantined // the damaged files are out of the store
	notice.Forced = false           // any request from an operator to replace them is fulfilled
	notice.Copy = QuarantinedCopy{} // they are no longer a candidate for recovery
	notice.Held = false             // the replica is no longer kept stopped

	if err := c.replica.releaseHold(); err != nil {
		return err
	}
	return c.storeNotice(notice)
}
