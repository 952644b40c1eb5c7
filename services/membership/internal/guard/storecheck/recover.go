package storecheck

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/internal/atomicfile"
)

// This file carries out the orders with which the nodes recover a stream that has fewer than two intact replicas.

// recordPendingAction saves an order in the damage notice, so that a later check finishes it if this one is
// interrupted.
func (c *replicaCheck) recordPendingAction(action Action) error {
	n := c.notice
	n.PendingAction = action
	return c.storeNotice(n)
}

// restoreAsSource carries out the nodes' decision to recover the stream from this damaged replica. It moves any
// quarantined files back into the store, repairs them enough for the server to lead with them, and records that in the
// replica's damage notice.
func (c *replicaCheck) restoreAsSource() error {
	r := c.replica
	if err := c.recordPendingAction(ActionRestore); err != nil { // lets the next check finish the job after an interruption
		return err
	}

	// If the files were set aside, move them back, including the Raft log if the replica was held (kept from running).
	if c.notice.AwaitsReplacement() {
		if err := errors.Join(r.releaseHold(), c.moveBack(r.id(), r.movedPaths(c.notice.Held), c.notice.Copy.Dir)); err != nil {
			return err
		}
	}

	// Forget the files' last verified state, and repair them. Files in a format that the check can't read are used as
	// they are.
	r.forgetFiles(includingLog)
	if err := c.makeUsable(); err != nil && !errors.Is(err, errCompressed) && !errors.Is(err, errEncrypted) {
		return err
	}

	// Record the restored files as the new verified state (the ledger), because the background check must know what the
	// server will replay.
	if result, err := c.inspect(r, serverStopped, rereadAll); err == nil {
		r.ledger = result.nextLedger
	}
	if err := c.saveLedger(r); err != nil {
		return err
	}

	notice := c.notice
	notice.State = StateRestored
	notice.ChosenAsSource = true
	notice.Forced = false
	notice.Copy = QuarantinedCopy{}
	notice.Held = false
	notice.PendingAction = ""
	return c.storeNotice(notice)
}

// makeUsable repairs a damaged replica's files so that the server can lead the stream with them, and keeps backups of
// the originals. It removes invalid records, because the server would give up on the rest of their block, and can't
// copy such a block to a follower.
func (c *replicaCheck) makeUsable() error {
	r := c.replica

	// Inspect the files. result.nextLedger then lists the block files of the Raft log (Log) and of the messages
	// (Blocks).
	result, err := c.inspect(r, serverStopped, rereadAll)
	if err != nil {
		return err
	}

	// Fix any damaged index, term or peers file.
	for _, finding := range result.findings {
		if err := r.repairMetadataFile(finding); err != nil {
			return err
		}
	}

	// Back up a damaged Raft log. Held means that an earlier check found it damaged, and moved it aside.
	isLogDamaged := result.hasDamage(PartLog) || c.notice.Held
	if isLogDamaged {
		for _, b := range result.nextLedger.Log {
			if _, err := c.backUpOriginal(filepath.Join(r.raftDir, "msgs", b.name()), "raft-"+b.name()); err != nil {
				return err
			}
		}
	}
	if r.streamDir == "" { // the meta group has no messages
		return nil
	}

	for _, b := range result.nextLedger.Blocks {
		// salvageBlock backs a block up, and removes any invalid records. An intact block needs a backup only if the
		// log is damaged, and the block has messages after the snapshot. The server drops those, and the log may not
		// bring them all back.
		if b.Fault != "" || (isLogDamaged && b.Last > result.snapshot.lastSeq) {
			if err := c.salvageBlock(b); err != nil {
				return err
			}
		}
	}

	// Make the server rebuild its indexes.
	if err := errors.Join(dropIndex(r.streamDir), dropIndex(r.raftDir)); err != nil {
		return err
	}
	return c.markMissingEndAsRemoved()
}

// markMissingEndAsRemoved inspects the replica's repaired files. If they end before the last message of the Raft
// snapshot, it marks the missing messages as removed, so that the server doesn't wait for them.
func (c *replicaCheck) markMissingEndAsRemoved() error {
	result, err := c.inspect(c.replica, serverStopped, rereadAll)
	if err != nil {
		return err
	}
	if highestSeq(result.nextLedger.Blocks) >= result.snapshot.lastSeq {
		return nil
	}
	return result.writeEndMarker()
}

// backUpOriginal copies a file into the damage notice's directory under the given name, unless an earlier attempt
// already has. It returns the file's current content.
func (c *replicaCheck) backUpOriginal(path, name string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	dir := c.originalsDir(c.replica.id(), c.notice.FoundAt)
	if err := c.mkdir(dir); err != nil || exists(filepath.Join(dir, name)) {
		return data, err
	}
	return data, errors.Join(atomicfile.Write(filepath.Join(dir, name), data, 0o600, atomicfile.SyncFile), atomicfile.SyncDir(dir))
}

// salvageBlock backs up a message block and, if it has invalid records, rewrites it without them.
func (c *replicaCheck) salvageBlock(b block) error {
	path := filepath.Join(c.replica.streamDir, "msgs", b.name())
	data, err := c.backUpOriginal(path, b.name())
	if err != nil || b.Fault == "" {
		return err
	}

	if b.Compressed {
		data = readBlockRecords(path, b)
	}
	return atomicfile.Write(path, salvageRecords(data, blockKey(c.replica.Stream, b.Index)).data, 0o600, atomicfile.SyncFile)
}

// useIncompleteAsSource makes this replica the source for recovering the stream, although it is missing the last
// messages of its Raft snapshot. The nodes order that (c.order) if all three replicas are missing those messages, and
// no earlier store check saw the messages on disk.
func (c *replicaCheck) useIncompleteAsSource(result *inspection) error {
	// Ignore the order if the Raft log has changed since it was given, or if this is the meta group, which has no
	// messages.
	logEnd, err := result.position()
	if err != nil || logEnd.Index != c.order.Index || c.replica.streamDir == "" {
		return err
	}

	// Record the loss in a damage notice.
	result.addDamage(PartMessages, "its messages end at %d, and its Raft snapshot at %d",
		highestSeq(result.nextLedger.Blocks), result.snapshot.lastSeq)
	notice := addFindings(c.notice, result.Stream, result.findings, result.now)
	notice.PendingAction = ActionRestore // lets the next check finish the job after an interruption
	if err := c.storeNotice(notice); err != nil {
		return err
	}
	return c.restoreAsSource()
}

// restoreLog moves a replica's Raft log back from quarantine, and releases the hold that has kept the server from
// running the replica, so that it can vote again. Its messages stay set aside.
func (c *replicaCheck) restoreLog() error {
	r := c.replica
	if err := c.recordPendingAction(ActionRestoreLog); err != nil { // lets the next check finish the job after an interruption
		return err
	}

	if err := errors.Join(r.releaseHold(), c.moveBack(r.id(), r.logPaths(), c.notice.Copy.Dir)); err != nil {
		return err
	}

	notice := c.notice
	notice.Held = false
	notice.PendingAction = ""
	return c.storeNotice(notice)
}

// preserve backs up a running replica's message blocks, because another replica was chosen to recover the stream from.
// The server deletes and replaces blocks when it follows a leader that is missing their messages. So preserve
// hard-links them into the directory of the replica's damage notice, and returns that notice updated to record the
// backup.
func (s *Store) preserve(r *replica, notice DamageNotice) (DamageNotice, error) {
	now := s.now().UTC().Truncate(time.Millisecond)
	backupDir := s.originalsDir(r.id(), now)

	if notice.Since.IsZero() { // there is no notice yet
		notice.Stream = r.id()
		notice.Created = r.App.Created
		notice.Since = now
	}
	notice.Part = PartMessages
	notice.State = StateQuarantined
	notice.FoundAt = now
	notice.What = "it lacked confirmed messages"
	notice.Preserved = true
	notice.ChosenAsSource = false

	if err := s.mkdir(backupDir); err != nil {
		return notice, err
	}
	indexes, err := listBlocks(filepath.Join(r.streamDir, "msgs")) // the saved list of an application stream's blocks may omit some
	if err != nil {
		return notice, err
	}
	for _, index := range indexes {
		b := block{Index: index}
		err := os.Link(filepath.Join(r.streamDir, "msgs", b.name()), filepath.Join(backupDir, b.name()))
		if ignoreMissing(err) != nil && !errors.Is(err, fs.ErrExist) { // the block may be deleted or already linked
			return notice, err
		}
	}
	return notice, atomicfile.SyncDir(backupDir)
}

// upgradeOldNotice fills in the fields that a damage notice from an earlier release lacks, and returns any other notice
// unchanged. result is an inspection of the replica.
//
// An old notice doesn't say where the quarantined files are (Copy), or how much they have lost. The nodes need both if
// they have to recover the stream from those files.
func (s *Store) upgradeOldNotice(notice DamageNotice, result *inspection) (DamageNotice, error) {
	// Only an old notice has Since without FoundAt. An empty State means that there is no notice.
	if notice.State == "" || !notice.FoundAt.IsZero() || notice.Since.IsZero() {
		return notice, nil
	}
	notice.FoundAt = notice.Since

	// The quarantined files matter only while the replica hasn't copied its messages again.
	if notice.State != StateQuarantined || result.isComplete || result.streamDir == "" {
		return notice, nil
	}

	// There can be two sets of quarantined files: from the first damage, and from the latest. Choose the one with the
	// newest message.
	highest := uint64(0)
	for _, name := range []string{firstDamageDir, latestDir} {
		dir := filepath.Join(s.quarantineDir(notice.Stream, name), "stream")
		if !exists(dir) {
			continue
		}

		blocks, err := readAllBlocks(filepath.Join(dir, "msgs"), notice.Stream, func(*record) {})
		if err != nil && !errors.Is(err, errCompressed) {
			return notice, err
		}

		// An old notice starts without a Copy, and AwaitsReplacement is true once the loop has set one below. So this
		// keeps the first directory unless the second has newer messages.
		if notice.AwaitsReplacement() && highestSeq(blocks) <= highest {
			continue
		}

		highest = highestSeq(blocks)
		notice.Copy = QuarantinedCopy{Dir: name, Snapshot: result.snapshot.index}

		// Estimate the loss. For each message missing at the end, count the minimum size of a record. Then add each
		// block's invalid bytes.
		notice.LostBytes = result.snapshot.countAfter(highest, result.snapshot.lastSeq) * recordHeaderLen
		for _, b := range blocks {
			notice.LostBytes += b.File.Size - b.Valid
		}
	}
	return notice, nil
}
