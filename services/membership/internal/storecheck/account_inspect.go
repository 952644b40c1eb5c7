package storecheck

import (
	"encoding/json"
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
	// mayRead reports whether to read a new or changed block now. If it is nil, all blocks are read.
	mayRead      func(fileInfo) bool
	storeCreated time.Time // when this node's server first ran on this store; zero if unknown

	config     accountConfig
	index      blockIndex
	blocks     map[int]block // by block number: the blocks whose current content is known
	fileExists map[int]bool  // by block number: all block files, including those that weren't read
}

// runForAccount checks the files of a replica of an application's stream for corruption. It stores what it finds in
// in.findings, and the files' new state in in.nextLedger, against which the next check compares. While the stream is
// being created or scaled, it isn't settled, and only its Raft files are checked.
func (in *inspection) runForAccount() error {
	isSettled, err := in.readAccountConfig()
	if err != nil {
		return err
	}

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

	in.checkAccountBlocks()
	if in.raftDir == "" {
		in.checkSingleReplica()
	}

	// Without an intact Raft log, a missing message can't be told from one that was removed on purpose.
	if in.hasDamage(PartLog) {
		return nil
	}
	if err := in.checkIndexedBlocks(); err != nil {
		return err
	}
	return in.checkAccountEnd()
}

// readAccountConfig loads an application stream's settings, and starts in.nextLedger (the state to save) as a copy of
// in.ledger (the last verified state). It resets both if the stream was recreated. isSettled reports whether the blocks
// can be checked. It is false until the server has created the stream, and while the stream is gaining or losing its
// Raft group.
func (in *inspection) readAccountConfig() (isSettled bool, err error) {
	if in.raftDir != "" {
		in.detectGroupReset()
	}
	in.nextLedger = in.ledger
	if exists(filepath.Join(in.streamDir, "meta.key")) { // the store is encrypted, so it can't be checked
		return false, errEncrypted
	}

	config, err := in.app.settings.load(filepath.Join(in.streamDir, "meta.inf"), func(data []byte) (c accountConfig, err error) {
		if json.Unmarshal(data, &c) != nil {
			err = errBadChecksum
		}
		return c, err
	})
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
		in.app.absent = nil // forget the old stream's missing blocks
		in.nextLedger = in.ledger
	}

	in.account.config = config
	next := &in.nextLedger
	in.recordConfig(config.streamConfig, in.app.settings.file.ModTime)

	// The newest message is tracked only for a stream with one replica, to notice if its sequence numbers start over.
	if in.raftDir != "" || config.Replicas > 1 {
		next.App.WasReplicated = true
		next.App.NewestSeq = 0
		next.App.NewestAt = 0
	}

	// A stream should have a Raft group exactly if it has several replicas.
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
	indexPath := filepath.Join(dir, "index.db")
	if info, err := stat(indexPath); err == nil && info.Size <= maxIndexLen {
		parse := func(data []byte) (blockIndex, error) { return parseBlockIndex(in.Stream, data), nil }
		in.account.index, _ = in.app.index.load(indexPath, parse) // an unreadable index counts as no index
	}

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
	return in.readBlocksWithin(reader)
}

// readBlocksWithin reads an application stream's new and changed block files, newest first, and stores their state in
// in.nextLedger for the next check. It always reads back as far as the newest message, to find where the replica ends.
// Older blocks are read only while account.mayRead, the budget for this check, allows it. Otherwise they are postponed,
// and keep their previous state.
func (in *inspection) readBlocksWithin(reader blockReader) error {
	indexes, err := listBlocks(reader.dir)
	if err != nil {
		return err
	}

	known := blocksByIndex(in.Blocks) // as of the previous check
	account := &in.account
	account.blocks = map[int]block{}
	account.fileExists = map[int]bool{}
	var blocks []block
	foundNewestMessage := false

	for _, index := range slices.Backward(indexes) {
		b, isKnown := known[index]
		b.Index = index
		info, err := stat(filepath.Join(reader.dir, b.name()))
		isPostponed := err == nil && foundNewestMessage && info != b.File && account.mayRead != nil && !account.mayRead(info)
		if err == nil && !isPostponed {
			_, err = reader.updateBlock(&b)
		}
		if errors.Is(err, fs.ErrNotExist) { // the server has just deleted the block
			continue
		} else if err != nil {
			return err
		}

		account.fileExists[index] = true
		if !isPostponed {
			account.blocks[index] = b
			foundNewestMessage = foundNewestMessage || b.Last != 0 // Last is 0 in a block without messages
		}
		if isKnown || !isPostponed { // a postponed new block has no state to keep
			blocks = append(blocks, b)
		}
	}

	slices.Reverse(blocks)
	in.nextLedger.Blocks = blocks
	return nil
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

// checkAccountBlocks adds a finding for each block of an application stream that has an invalid record which neither a
// crash nor a write in progress explains.
func (in *inspection) checkAccountBlocks() {
	known := blocksByIndex(in.Blocks)
	blocks := in.nextLedger.Blocks
	for i, b := range blocks {
		if _, isRead := in.account.blocks[b.Index]; b.Fault == "" || !isRead { // skip valid blocks, and those that this check didn't read
			continue
		}

		previous := known[b.Index] // the block's state at the previous check

		// The fault predates the server's start if the server isn't running, the file hasn't changed since the server
		// was last stopped, or the previous check saw the same fault.
		predatesServerStart := in.serverStopped || b.File.ModTime < in.StoppedAt.UnixNano() ||
			(previous.Fault != "" && previous.File == b.File)
		laterBlocks := blocks[i+1:]
		switch {
		case b.Compressed: // a compressed block is written in one step, so nothing excuses the fault
		case predatesServerStart && !in.hasSyncedAfterFault(b, laterBlocks): // a crash may have torn unsynced data
			continue
		case b.isTorn() && len(laterBlocks) == 0: // the server may be in the middle of a write
			continue
		}

		finding := in.describeFault(b, max(b.HighestSeq, highestSeq(blocks[:i])))
		finding.lostBytes = estimateLostBytes(in.countLost(b, finding))

		// An application can restore a snapshot that is already damaged. But if these bytes were valid in an earlier
		// check of the same file, the damage arose on this disk.
		finding.notCausedByApp = previous.Fault == "" && previous.File.sameFile(b.File) && b.Valid < previous.Valid
		in.findings = append(in.findings, finding)
	}
}

// hasSyncedAfterFault reports whether a message that the server has synced to disk comes after the first invalid record
// in b, either in b or in a later block. If so, the fault isn't from a crash, which can only affect what follows the
// last synced message.
func (in *inspection) hasSyncedAfterFault(b block, later []block) bool {
	if in.account.config.PersistMode == "async" { // such a stream doesn't sync its messages
		return false
	}

	isSynced := func(seq uint64) bool {
		isInSnapshot := seq <= in.snapshot.lastSeq                // a Raft snapshot covers only synced messages
		return seq > b.Last && (isInSnapshot || in.raftDir == "") // b.Last is the last message before the fault
	}

	if slices.ContainsFunc(later, func(next block) bool { return isSynced(next.First) }) {
		return true
	}
	return slices.ContainsFunc(in.salvageAfterFault(b).seqs, isSynced) // the valid records that follow the fault in b
}

// checkAccountEnd sets in.isComplete to whether a replica of an application's stream has the last message of its Raft
// snapshot, and updates in.nextLedger, the state to save for the next check.
//
// If that message is missing only because the server removed the stream's last messages just before a power cut, it
// sets in.needsEndMarker: the files lack only the record of where the stream ends.
func (in *inspection) checkAccountEnd() (err error) {
	highest := in.account.highest()
	in.isComplete = highest >= in.snapshot.lastSeq
	next := &in.nextLedger
	if in.isComplete {
		next.SyncedSeq = in.snapshot.lastSeq // messages up to here survive a power cut
		next.App.StalledSnapshot = 0
		return nil
	}

	next.SyncedSeq = min(in.SyncedSeq, highest)

	// StalledSnapshot names a snapshot whose last messages the replica never got. It no longer applies once there is a
	// newer snapshot.
	if next.App.StalledSnapshot != in.snapshot.index {
		next.App.StalledSnapshot = 0
	}

	if in.serverStopped && len(in.findings) == 0 && in.hasLostOnlyEndMarker(highest) {
		in.needsEndMarker, err = in.mayHaveRemovedLastMessages(&messageFiles{config: in.account.config.streamConfig, highestSeq: highest})
	}
	return err
}

// hasLostOnlyEndMarker reports whether the files look like the result of a power cut just after the server removed the
// stream's last messages on purpose. All that is lost then is the end marker, the record of the stream's last sequence
// number. The signs are that the replica once had the last message of its Raft snapshot, the blocks with those messages
// are gone, and a newer block is empty. highest is the highest sequence number on disk.
//
// A replica that was still copying, or that lost its last block, must get the rest from the leader instead.
func (in *inspection) hasLostOnlyEndMarker(highest uint64) bool {
	account := &in.account

	// in.Blocks are the block files as of the previous check, and account.index is the server's own list of them
	// (index.db).
	hadLastMessage := max(in.SyncedSeq, highestSeq(in.Blocks), account.index.lastSeq) >= in.snapshot.lastSeq
	blocks := in.nextLedger.Blocks // the block files now
	if !hadLastMessage || len(blocks) == 0 {
		return false
	}

	newest := blocks[len(blocks)-1]

	// A block that held the missing messages must have been deleted. If it still exists, or was newer than the newest
	// remaining block, then the messages were lost instead.
	indicatesLoss := func(index int, first, last uint64) bool {
		heldMissingMessages := last > highest && first != 0 && first <= in.snapshot.lastSeq
		return heldMissingMessages && (account.fileExists[index] || index > newest.Index)
	}

	// A replay can renumber the blocks without updating the index, so ignore an index that is older than the last
	// block.
	isIndexStale := len(in.Blocks) > 0 && in.Blocks[len(in.Blocks)-1].File.ModTime > in.app.index.file.ModTime

	// The newest block must be empty, and neither the previous check nor the index may point to a loss.
	return newest.Last == 0 &&
		!slices.ContainsFunc(in.Blocks, func(b block) bool { return indicatesLoss(b.Index, b.First, b.Last) }) &&
		(isIndexStale || !slices.ContainsFunc(account.index.blocks, func(b indexedBlock) bool {
			return indicatesLoss(b.index, b.oldestSeq, b.newestSeq)
		}))
}
