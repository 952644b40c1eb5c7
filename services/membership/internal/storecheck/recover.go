package storecheck

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// This file carries out the orders with which the nodes recover a stream that has fewer than two unsuspected copies.

// recordPendingAction records an order in the notice, so that a later check finishes it if this one is interrupted.
func (c *replicaCheck) recordPendingAction(action Action) error {
	n := c.notice
	n.PendingAction = action
	return c.storeNotice(n)
}

// restoreAsSource makes a suspected replica the source of its stream.
func (c *replicaCheck) restoreAsSource() error {
	r := c.replica
	if err := c.recordPendingAction(ActionRestore); err != nil {
		return err
	}
	if c.notice.AwaitsReplacement() {
		if err := errors.Join(r.releaseHold(), c.moveBack(r.id(), r.movedPaths(c.notice.Held), c.notice.Copy.Dir)); err != nil {
			return err
		}
	}
	r.forgetFiles(true)
	if err := c.makeUsable(); err != nil && !errors.Is(err, errCompressed) && !errors.Is(err, errEncrypted) {
		return err
	}
	if in, err := c.inspect(r, true, rereadAll); err == nil { // Watch must know what the server will replay
		r.ledger = in.nextLedger
	}
	if err := c.saveLedger(r); err != nil {
		return err
	}
	n := c.notice
	n.State = StateRestored
	n.Chosen = true
	n.Forced = false
	n.Copy = QuarantinedCopy{}
	n.Held = false
	n.PendingAction = ""
	return c.storeNotice(n)
}

// makeUsable changes the files of a chosen replica so that the server can lead with them, and keeps the originals. The
// server would give up the rest of a block after an invalid record, and cannot copy such a block to a follower.
func (c *replicaCheck) makeUsable() error {
	r := c.replica
	in, err := c.inspect(r, true, rereadAll)
	if err != nil {
		return err
	}
	for _, d := range in.findings {
		if err := r.repairMetadataFile(d); err != nil {
			return err
		}
	}
	isLogDamaged := in.hasDamage(PartLog) || c.notice.Held
	if isLogDamaged {
		for _, b := range in.nextLedger.Log {
			if _, err := c.backUpOriginal(filepath.Join(r.raftDir, "msgs", b.name()), "raft-"+b.name()); err != nil {
				return err
			}
		}
	}
	if r.streamDir == "" {
		return nil
	}
	for _, b := range in.nextLedger.Blocks {
		// The server drops the messages after its snapshot, and a damaged log may not bring them all back.
		if b.Fault != "" || (isLogDamaged && b.Last > in.snapshot.lastSeq) {
			if err := c.salvageBlock(b); err != nil {
				return err
			}
		}
	}
	if err := errors.Join(dropIndex(r.streamDir), dropIndex(r.raftDir)); err != nil {
		return err
	}
	if in, err = c.inspect(r, true, rereadAll); err != nil || highestSeq(in.nextLedger.Blocks) >= in.snapshot.lastSeq {
		return err
	}
	return in.writeEndMarker()
}

// backUpOriginal copies a file into the notice's directory, unless it is there already, and returns its content.
func (c *replicaCheck) backUpOriginal(path, name string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	dir := c.originalsDir(c.replica.id(), c.notice.FoundAt)
	if err := c.mkdir(dir); err != nil || exists(filepath.Join(dir, name)) {
		return data, err
	}
	return data, errors.Join(writeFile(filepath.Join(dir, name), data, 0o600, true), syncDir(dir))
}

// salvageBlock writes a block again without its invalid records.
func (c *replicaCheck) salvageBlock(b block) error {
	path := filepath.Join(c.replica.streamDir, "msgs", b.name())
	data, err := c.backUpOriginal(path, b.name())
	if err != nil || b.Fault == "" {
		return err
	}
	if b.Compressed {
		data = readBlockRecords(path, b)
	}
	return writeFile(path, salvageRecords(data, blockKey(c.replica.Stream, b.Index)).data, 0o600, true)
}

// useIncompleteAsSource makes a replica the source although it lacks the end of its snapshot. The nodes order that if all
// three replicas lack these messages, and no check had seen the messages before they were gone.
func (c *replicaCheck) useIncompleteAsSource(in *inspection) error {
	end, err := in.position()
	if err != nil || end.Index != c.order.Index || c.replica.streamDir == "" {
		return err
	}
	in.addDamage(PartMessages, "", "its messages end at %d, and its Raft snapshot at %d", highestSeq(in.nextLedger.Blocks), in.snapshot.lastSeq)
	n := addFindings(c.notice, in.Stream, in.findings, in.now)
	n.PendingAction = ActionRestore
	if err := c.storeNotice(n); err != nil {
		return err
	}
	return c.restoreAsSource()
}

func (c *replicaCheck) restoreLog() error {
	r := c.replica
	if err := c.recordPendingAction(ActionRestoreLog); err != nil {
		return err
	}
	if err := errors.Join(r.releaseHold(), c.moveBack(r.id(), r.logPaths(), c.notice.Copy.Dir)); err != nil {
		return err
	}
	n := c.notice
	n.Held = false
	n.PendingAction = ""
	return c.storeNotice(n)
}

// preserve links the blocks of a running replica into the directory of its notice, and returns that notice. The server
// deletes and replaces blocks when it follows a leader that lacks their messages, and these links outlast that.
func (s *Store) preserve(r *replica, n DamageNotice) (DamageNotice, error) {
	now := s.now().UTC().Truncate(time.Millisecond)
	to := s.originalsDir(r.id(), now)
	if n.Since.IsZero() {
		n.Stream = r.id()
		n.Created = r.App.Created
		n.Since = now
	}
	n.Part = PartMessages
	n.State = StateQuarantined
	n.FoundAt = now
	n.What = "it lacked confirmed messages"
	n.Preserved = true
	n.Chosen = false
	if err := s.mkdir(to); err != nil {
		return n, err
	}
	indexes, err := listBlocks(filepath.Join(r.streamDir, "msgs")) // the ledger of an account may lack some
	if err != nil {
		return n, err
	}
	for _, index := range indexes {
		b := block{Index: index}
		err := os.Link(filepath.Join(r.streamDir, "msgs", b.name()), filepath.Join(to, b.name()))
		if ignoreMissing(err) != nil && !errors.Is(err, fs.ErrExist) {
			return n, err
		}
	}
	return n, syncDir(to)
}

// upgradeOldNotice completes a notice from an earlier release, which did not describe the files that it set aside.
func (s *Store) upgradeOldNotice(n DamageNotice, in *inspection) (DamageNotice, error) {
	if n.State == "" || !n.FoundAt.IsZero() || n.Since.IsZero() {
		return n, nil
	}
	n.FoundAt = n.Since
	if n.State != StateQuarantined || in.isComplete || in.streamDir == "" {
		return n, nil
	}
	highest := uint64(0)
	for _, name := range []string{firstDir, latestDir} {
		dir := filepath.Join(s.quarantineDir(n.Stream, name), "stream")
		if !exists(dir) {
			continue
		}
		blocks, _, err := blockReader{
			dir: filepath.Join(dir, "msgs"), name: n.Stream, shouldReread: rereadAll, visit: func(*block, *record) {},
		}.update(nil)
		if err != nil && !errors.Is(err, errCompressed) {
			return n, err
		}
		if n.AwaitsReplacement() && highestSeq(blocks) <= highest {
			continue
		}
		highest = highestSeq(blocks)
		n.Copy = QuarantinedCopy{Dir: name, Snapshot: in.snapshot.index}
		n.LostBytes = int64(in.snapshot.lastSeq-min(highest, in.snapshot.lastSeq)) * recordHeaderLen
		for _, b := range blocks {
			n.LostBytes += b.File.Size - b.Valid
		}
	}
	return n, nil
}
