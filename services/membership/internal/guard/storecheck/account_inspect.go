package storecheck

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"time"
)

// This file inspects a replica in an application account. An application may use every feature of the server, and can
// even upload block files in a snapshot. So only two definite signs count as damage: a wrong checksum that no crash
// explains, and a missing message that the server's own index lists and that nothing can have removed. The nodes find
// other losses by comparing their message counts.

// accountInspection is the part of an inspection that applies only to replicas in application accounts.
type accountInspection struct {
	// mayRead reports whether to read a new or changed block now.
	mayRead      func(fileInfo) bool
	storeCreated time.Time // when this node's server first ran on this store; zero if unknown

	config     accountConfig
	index      blockIndex
	blocks     map[int]block // by block number: the blocks whose current content is known
	fileExists map[int]bool  // by block number: all block files, including those that weren't read
}

// runForAccount checks the files of a replica of an application's stream for corruption. It stores the damage in
// in.findings, and the files' current state in in.nextLedger, against which the next check compares.
//
// While the stream is being created or scaled, it isn't settled, and only its Raft files are checked.
func (in *inspection) runForAccount() error {
	isSettled, err := in.readAccountConfig()
	if err != nil {
		return err
	}

	// Read the message blocks before the Raft files. The server may be running, and this way the Raft files cover any
	// removal that was seen in the blocks.
	if isSettled {
		if err := in.readAccountBlocks(); err != nil {
			return err
		}
	}
	if in.raftDir != "" { // a stream with one replica has no Raft group
		if err := in.checkAccountRaft(); err != nil {
			return err
		}
	}
	if !isSettled {
		return nil
	}

	// Look for invalid records, and for a stream with one replica that has come back empty.
	in.checkAccountBlocks()
	if in.raftDir == "" {
		in.checkSingleReplica()
	}

	// The remaining checks look for missing messages. Without an intact Raft log, a missing message can't be told from
	// one that was removed on purpose.
	if in.hasDamage(PartLog) {
		return nil
	}
	if err := in.checkIndexedBlocks(); err != nil {
		return err
	}
	return in.checkAccountEnd()
}

// readAccountConfig begins the inspection of an application stream by loading its settings into in.account.config.
//
// It also starts in.nextLedger, the state to save for the next check, as a copy of in.ledger, the state that the last
// check saved. If the stream was recreated, both are reset. in.App and next.App are their parts for application
// streams.
//
// isSettled reports whether the message blocks can be checked. It is false if the settings file is missing or
// unreadable, and while the stream is being scaled.
func (in *inspection) readAccountConfig() (isSettled bool, err error) {
	// If the server has recreated the Raft group, forget the old group's log.
	if in.raftDir != "" {
		in.detectGroupReset()
	}
	in.nextLedger = in.ledger
	if exists(filepath.Join(in.streamDir, "meta.key")) { // the store is encrypted, so it can't be checked
		return false, errEncrypted
	}

	// Parse the settings file, unless it is cached and unchanged.
	config, err := in.appCache.settingsFile.load(filepath.Join(in.streamDir, "meta.inf"), parseSettings[accountConfig])
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errBadChecksum) { // the server gets the settings from the other nodes
		in.nextLedger.Blocks = nil
		in.nextLedger.SyncedSeq = 0
		return false, nil
	} else if err != nil {
		return false, err
	}

	// A different creation time means a new stream with the same name.
	if !config.Created.Equal(in.App.Created) {
		in.ledger = ledger{Stream: in.Stream, Account: in.Account, Group: in.Group, GroupCreated: in.GroupCreated}
		in.App.Created = config.Created
		in.appCache.absent = nil // forget the old stream's missing blocks
		in.nextLedger = in.ledger
	}

	in.account.config = config
	next := &in.nextLedger

	// Remember the settings and when they were written, so that the next check notices a change.
	in.recordConfig(config.streamConfig, in.appCache.settingsFile.file.ModTime)

	// The newest message is tracked only for a stream with one replica, to notice if its sequence numbers start over.
	if in.raftDir != "" || config.Replicas > 1 {
		next.App.WasReplicated = true
		next.App.NewestSeq = 0
		next.App.NewestAt = 0
	}

	// A stream should have a Raft group exactly if it has several replicas. Otherwise it is being scaled, which is
	// recorded as 0 replicas.
	isSettled = (in.raftDir != "") == (config.Replicas > 1)
	next.App.Replicas = 0
	if isSettled {
		next.App.Replicas = max(config.Replicas, 1)
	}
	return isSettled, nil
}

// readAccountBlocks reads an application stream's index.db and then its message blocks. For each block, it records the
// times of the first and last message, and whether any message has a TTL.
func (in *inspection) readAccountBlocks() (err error) {
	dir := filepath.Join(in.streamDir, "msgs")
	in.account.index = in.readBlockIndex()

	reader := blockReader{
		dir: dir, name: in.Stream, now: in.now, shouldReread: in.shouldReread, decompresses: true,
		visit: func(b *block, r *record) {
			if b.FirstAt == 0 {
				b.FirstAt = r.time
			}
			b.LastAt = r.time
			b.HasTTL = b.HasTTL || r.hasTTL()
		},
	}
	return in.readBlocksWithinBudget(reader)
}

// readBlocksWithinBudget reads an application stream's new and changed block files, newest first. It always reads back
// as far as the newest message, to find where the replica ends. Older blocks are read only while the budget for this
// check lasts, and the rest are postponed to a later check.
//
// It has three results:
//
//   - account.fileExists has every block file.
//   - account.blocks has those whose current content is known, so it lacks the postponed ones.
//   - in.nextLedger.Blocks is saved for the next check. A postponed block keeps its previous state there.
func (in *inspection) readBlocksWithinBudget(reader blockReader) error {
	indexes, err := listBlocks(reader.dir)
	if err != nil {
		return err
	}

	known := blocksByIndex(in.Blocks) // as of the previous check
	account := &in.account
	account.blocks = map[int]block{}
	account.fileExists = map[int]bool{}
	var blocksToSave []block
	foundNewestMessage := false

	for _, index := range slices.Backward(indexes) {
		b, isKnown := known[index]
		b.Index = index

		isPostponed, err := account.readOrPostpone(reader, &b, foundNewestMessage)
		if errors.Is(err, fs.ErrNotExist) { // the server has just deleted the block
			continue
		}
		if err != nil {
			return err
		}

		account.fileExists[index] = true
		if !isPostponed {
			account.blocks[index] = b
			foundNewestMessage = foundNewestMessage || b.Last != 0 // Last is 0 in a block without messages
		}
		if isKnown || !isPostponed { // a postponed new block has no state to keep
			blocksToSave = append(blocksToSave, b)
		}
	}

	slices.Reverse(blocksToSave)
	in.nextLedger.Blocks = blocksToSave
	return nil
}

// readOrPostpone brings b up to date with its file. If mayPostpone is set, it leaves a new or changed file unread once
// the budget is used up.
func (a *accountInspection) readOrPostpone(reader blockReader, b *block, mayPostpone bool) (isPostponed bool, err error) {
	info, err := stat(filepath.Join(reader.dir, b.name()))
	if err != nil {
		return false, err
	}
	if mayPostpone && info != b.File && !a.mayRead(info) {
		return true, nil
	}
	_, err = reader.updateBlock(b)
	return false, err
}

// highest returns the highest sequence number in the blocks that were read.
func (a *accountInspection) highest() (highestSeq uint64) {
	for _, b := range a.blocks {
		highestSeq = max(highestSeq, b.HighestSeq)
	}
	return highestSeq
}

// checkAccountRaft checks the Raft files of a replica of an application's stream for damage. Unlike checkRaft alone, it
// doesn't compare the log with its state at the previous check. The server resets the log of a replica that an
// application moves or scales, so a log that has shrunk isn't necessarily corrupt.
func (in *inspection) checkAccountRaft() error {
	in.allowsLogReset = true
	if err := in.checkRaft(); err != nil {
		return err
	}

	// A bad index isn't damage, because the server rebuilds it.
	in.findings = slices.DeleteFunc(in.findings, func(d damage) bool { return d.part == PartIndex })
	for i := range in.findings {
		in.findings[i].notCausedByApp = true // applications can't write Raft files
	}
	return nil
}

// checkAccountBlocks adds a finding for each block of an application stream that has an invalid record (a fault). Two
// kinds of fault are harmless: one that a crash may have left, and a record that the server is still writing.
func (in *inspection) checkAccountBlocks() {
	known := blocksByIndex(in.Blocks)
	blocks := in.nextLedger.Blocks
	for i, b := range blocks {
		if _, isRead := in.account.blocks[b.Index]; b.Fault == "" || !isRead { // skip valid blocks, and those that this check didn't read
			continue
		}

		previous := known[b.Index] // the block's state at the previous check

		// Only a fault from before the server's start can come from a crash.
		predatesServerStart := in.serverStopped || // the server hasn't started yet
			b.File.ModTime < in.StoppedAt.UnixNano() || // the file hasn't changed since the server was last stopped
			(previous.Fault != "" && previous.File == b.File) // the previous check saw the same fault
		laterBlocks := blocks[i+1:]

		// Skip the harmless faults, and report the others below.
		switch {
		case b.Compressed: // never harmless, because a compressed block is written in one step
		case predatesServerStart && !in.hasSyncedAfterFault(b, laterBlocks): // harmless: a crash may have torn unsynced data
			continue
		case b.isTorn() && len(laterBlocks) == 0: // harmless: the server may be in the middle of a write
			continue
		}

		finding := in.describeFault(b, max(b.HighestSeq, highestSeq(blocks[:i])))
		finding.lostBytes = estimateLostBytes(in.countLost(b, finding))

		// An application can restore a snapshot that is already damaged, so a fault doesn't prove a bad disk. It does
		// if the same file was intact at the previous check, and its valid part (Valid, in bytes) has since become
		// shorter.
		finding.notCausedByApp = previous.Fault == "" && previous.File.sameFile(b.File) && b.Valid < previous.Valid
		in.findings = append(in.findings, finding)
	}
}

// hasSyncedAfterFault reports whether a message that the server has synced to disk comes after the first invalid record
// in block b. It looks in the rest of b, and in the later blocks.
//
// A crash can only damage what follows the last synced message. So a true result means that the invalid record is real
// corruption.
func (in *inspection) hasSyncedAfterFault(b block, later []block) bool {
	if in.account.config.PersistMode == "async" { // such a stream doesn't sync its messages
		return false
	}

	// b.Last is the last message before the invalid record. A later message is known to be synced if the Raft snapshot
	// covers it. A stream with one replica has no Raft directory and no snapshot, and its messages are taken as synced
	// when written.
	isLaterAndSynced := func(seq uint64) bool {
		isInSnapshot := seq <= in.snapshot.lastSeq
		return seq > b.Last && (isInSnapshot || in.raftDir == "")
	}

	if slices.ContainsFunc(later, func(next block) bool { return isLaterAndSynced(next.First) }) {
		return true
	}
	return slices.ContainsFunc(in.salvageAfterFault(b).seqs, isLaterAndSynced) // the valid records that follow the fault in b
}

// checkAccountEnd checks whether an application replica reaches the last message of its Raft snapshot, and sets
// in.isComplete to the answer. It also updates in.nextLedger, the state to save for the next check.
//
// A replica that ends early usually has to copy the rest from the leader. But suppose that the server purged messages
// 91 to 100, and lost power before it had recorded that the stream ends at 100. The files then end at 90, although
// nothing was lost. In that case it sets in.needsEndMarker, so that the missing record is written.
func (in *inspection) checkAccountEnd() (err error) {
	highest := in.account.highest()
	in.isComplete = highest >= in.snapshot.lastSeq
	next := &in.nextLedger
	if in.isComplete {
		next.SyncedSeq = in.snapshot.lastSeq // messages up to here survive a power cut
		next.App.StalledSnapshot = 0
		return nil
	}

	// Keep the previous check's value (in.SyncedSeq), but only as far as the messages are still on disk.
	next.SyncedSeq = min(in.SyncedSeq, highest)

	// The check before the server's start sets StalledSnapshot if the replica lacks that snapshot's last messages.
	// Clear it once there is a different snapshot.
	if next.App.StalledSnapshot != in.snapshot.index {
		next.App.StalledSnapshot = 0
	}

	// The files must look like the power cut above, and something must explain the removal.
	if in.serverStopped && len(in.findings) == 0 && in.hasLostOnlyEndMarker(highest) {
		in.needsEndMarker, err = in.mayHaveRemovedLastMessages(&messageFiles{config: in.account.config.streamConfig, highestSeq: highest})
	}
	return err
}

// hasLostOnlyEndMarker reports whether the files look like the result of a power cut just after the server removed the
// stream's last messages on purpose. highest is the highest sequence number on disk.
//
// For such a removal, the server deletes the blocks with those messages, and starts a new block with a record of the
// last sequence number (the end marker). A power cut can leave that new block empty. So there are three signs:
//
//   - The replica once had the last message of its Raft snapshot.
//   - The blocks with the missing messages are gone.
//   - The newest block has no messages.
//
// A replica that was still copying, or that lost its last block, must get the rest from the leader instead.
func (in *inspection) hasLostOnlyEndMarker(highest uint64) bool {
	account := &in.account

	// The first sign. Two sources tell what the replica once had: our previous check (in.SyncedSeq and in.Blocks), and
	// the server's index.db (account.index).
	hadLastMessage := max(in.SyncedSeq, highestSeq(in.Blocks), account.index.lastSeq) >= in.snapshot.lastSeq
	currentBlocks := in.nextLedger.Blocks
	if !hadLastMessage || len(currentBlocks) == 0 {
		return false
	}

	newest := currentBlocks[len(currentBlocks)-1]

	// The second sign is tested for each block that those sources list. If a block held missing messages, it
	// contradicts a deliberate removal if its file still exists, or if no newer block has replaced it.
	contradictsRemoval := func(index int, first, last uint64) bool {
		heldMissingMessages := last > highest && first != 0 && first <= in.snapshot.lastSeq
		return heldMissingMessages && (account.fileExists[index] || index > newest.Index)
	}

	// A replay of the Raft log can renumber the blocks without updating index.db. So ignore that file if it is older
	// than the last block that the previous check saw.
	isIndexStale := len(in.Blocks) > 0 && in.Blocks[len(in.Blocks)-1].File.ModTime > in.appCache.indexFile.file.ModTime

	// Require the third sign, and no contradiction from either source.
	return newest.Last == 0 &&
		!slices.ContainsFunc(in.Blocks, func(b block) bool { return contradictsRemoval(b.Index, b.First, b.Last) }) &&
		(isIndexStale || !slices.ContainsFunc(account.index.blocks, func(b indexedBlock) bool {
			return contradictsRemoval(b.index, b.oldestSeq, b.newestSeq)
		}))
}
