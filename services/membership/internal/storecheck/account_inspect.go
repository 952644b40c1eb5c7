package storecheck

import (
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"time"
)

// This file inspects a replica of an application account. Its program may use every feature of the server, and may
// even upload block files in a snapshot. So only two certain signs count as damage: a wrong checksum that no crash
// explains, and a missing message that the server's own index names, and that nothing can have removed. The nodes
// find other losses by comparing their counts.

// accountInspection is the part of an inspection that only a replica of an application account has.
type accountInspection struct {
	// mayRead reports whether a new or changed block is read now. If it is nil, all are.
	mayRead      func(fileInfo) bool
	storeCreated time.Time // when this node's server first ran on this store; zero if unknown

	config     accountConfig
	index      blockIndex
	blocks     map[int]block // by number: those whose present content is known
	fileExists map[int]bool  // by number: all block files, also those that were not read
}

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
	if in.raftDir != "" {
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
	if in.hasDamage(PartLog) { // only the log could explain a missing message
		return nil
	}
	if err := in.checkIndexedBlocks(); err != nil {
		return err
	}
	return in.checkAccountEnd()
}

// readAccountConfig reads the settings, and begins the ledger anew if they belong to another stream. It reports whether the blocks
// can be judged: not before the server has made the stream, and not while it gains or loses its Raft group.
func (in *inspection) readAccountConfig() (isSettled bool, err error) {
	if in.raftDir != "" {
		in.detectGroupReset()
	}
	in.nextLedger = in.ledger
	if exists(filepath.Join(in.streamDir, "meta.key")) {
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
	if !config.Created.Equal(in.App.Created) {
		in.ledger = ledger{Stream: in.Stream, Account: in.Account, Group: in.Group, GroupCreated: in.GroupCreated}
		in.App.Created = config.Created
		in.app.absent = nil
		in.nextLedger = in.ledger
	}
	in.account.config = config
	next := &in.nextLedger
	in.recordConfig(config.streamConfig, in.app.settings.file.ModTime)
	if in.raftDir != "" || config.Replicas > 1 {
		next.App.WasReplicated = true
		next.App.NewestSeq = 0
		next.App.NewestAt = 0
	}
	isSettled = (in.raftDir != "") == (config.Replicas > 1)
	next.App.Replicas = 0
	if isSettled {
		next.App.Replicas = max(config.Replicas, 1)
	}
	return isSettled, nil
}

// readAccountBlocks reads the index, and then the blocks.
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

// readBlocksWithin reads the blocks, newest first. It always reads up to the newest message, which tells where the
// replica ends. Of the older blocks that are new or changed it reads those that mayRead allows. The blocks that it
// skips keep their former state in the ledger.
func (in *inspection) readBlocksWithin(reader blockReader) error {
	indexes, err := listBlocks(reader.dir)
	if err != nil {
		return err
	}
	known := blocksByIndex(in.Blocks)
	a := &in.account
	a.blocks = map[int]block{}
	a.fileExists = map[int]bool{}
	var blocks []block
	hasEnd := false
	for _, index := range slices.Backward(indexes) {
		b, isKnown := known[index]
		b.Index = index
		info, err := stat(filepath.Join(reader.dir, b.name()))
		isPostponed := err == nil && hasEnd && info != b.File && a.mayRead != nil && !a.mayRead(info)
		if err == nil && !isPostponed {
			_, err = reader.updateBlock(&b)
		}
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return err
		}
		a.fileExists[index] = true
		if !isPostponed {
			a.blocks[index] = b
			hasEnd = hasEnd || b.Last != 0
		}
		if isKnown || !isPostponed {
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

// checkAccountRaft is like checkRaft, but does not compare the log with its earlier state in the ledger. The server resets the
// log of a replica that a program moves or scales, so a log that has gone back is not certain to be damaged.
func (in *inspection) checkAccountRaft() error {
	in.allowsLogReset = true
	if err := in.checkRaft(); err != nil {
		return err
	}
	in.findings = slices.DeleteFunc(in.findings, func(d damage) bool { return d.part == PartIndex }) // see parseBlockIndex
	for i := range in.findings {
		in.findings[i].notCausedByApp = true // programs cannot write these files
	}
	return nil
}

// checkAccountBlocks looks for invalid records that neither a crash nor a write in progress explains.
func (in *inspection) checkAccountBlocks() {
	known := blocksByIndex(in.Blocks)
	blocks := in.nextLedger.Blocks
	for i, b := range blocks {
		if _, isRead := in.account.blocks[b.Index]; b.Fault == "" || !isRead {
			continue
		}
		was := known[b.Index]
		isFromBeforeStart := in.serverStopped || b.File.ModTime < in.StoppedAt.UnixNano() || (was.Fault != "" && was.File == b.File)
		later := blocks[i+1:]
		switch {
		case b.Compressed:
		case isFromBeforeStart && !in.hasSyncedAfterFault(b, later):
			continue
		case b.isTorn() && len(later) == 0:
			continue
		}
		d := in.describeFault(b, max(b.HighestSeq, highestSeq(blocks[:i])))
		d.lostBytes = estimateLostBytes(in.countLost(b, d))
		d.notCausedByApp = was.Fault == "" && was.File.sameFile(b.File) && b.Valid < was.Valid
		in.findings = append(in.findings, d)
	}
}

// hasSyncedAfterFault reports whether a message that the server has synced follows the first invalid record of a block. A crash can
// spoil only what comes after the last synced message.
func (in *inspection) hasSyncedAfterFault(b block, later []block) bool {
	if in.account.config.PersistMode == "async" {
		return false
	}
	isSynced := func(seq uint64) bool {
		isInSnapshot := seq <= in.snapshot.lastSeq
		return seq > b.Last && (isInSnapshot || in.raftDir == "") // with one replica, the server syncs each message
	}
	if slices.ContainsFunc(later, func(next block) bool { return isSynced(next.First) }) {
		return true
	}
	return slices.ContainsFunc(in.salvageAfterFault(b).seqs, isSynced)
}

// checkAccountEnd notes whether a replica has the last message of its Raft snapshot, and if not, whether a crash explains the gap.
func (in *inspection) checkAccountEnd() (err error) {
	highest := in.account.highest()
	in.isComplete = highest >= in.snapshot.lastSeq
	next := &in.nextLedger
	if in.isComplete {
		next.SyncedSeq = in.snapshot.lastSeq
		next.App.StalledSnapshot = 0
		return nil
	}
	next.SyncedSeq = min(in.SyncedSeq, highest)
	if next.App.StalledSnapshot != in.snapshot.index {
		next.App.StalledSnapshot = 0
	}
	if in.serverStopped && len(in.findings) == 0 && in.hasLostOnlyEndMarker(highest) {
		in.needsEndMarker, err = in.mayHaveRemovedLastMessages(&messageFiles{config: in.account.config.streamConfig, highestSeq: highest})
	}
	return err
}

// hasLostOnlyEndMarker reports whether the files are as a power cut leaves them after the server has removed the last messages: the
// replica had the end of its snapshot, the blocks with that end are gone, and a newer block has no message. A replica that was
// still copying, or whose last block was lost, must get the rest from the leader instead.
func (in *inspection) hasLostOnlyEndMarker(highest uint64) bool {
	a := &in.account
	hadEnd := max(in.SyncedSeq, highestSeq(in.Blocks), a.index.lastSeq) >= in.snapshot.lastSeq
	blocks := in.nextLedger.Blocks
	if !hadEnd || len(blocks) == 0 {
		return false
	}
	newest := blocks[len(blocks)-1]
	contradicts := func(index int, first, last uint64) bool {
		heldEnd := last > highest && first != 0 && first <= in.snapshot.lastSeq
		return heldEnd && (a.fileExists[index] || index > newest.Index)
	}
	// A replay can number the blocks anew, and leaves the index as it was.
	isIndexStale := len(in.Blocks) > 0 && in.Blocks[len(in.Blocks)-1].File.ModTime > in.app.index.file.ModTime
	return newest.Last == 0 &&
		!slices.ContainsFunc(in.Blocks, func(b block) bool { return contradicts(b.Index, b.First, b.Last) }) &&
		(isIndexStale || !slices.ContainsFunc(a.index.blocks, func(b indexedBlock) bool { return contradicts(b.index, b.oldestSeq, b.newestSeq) }))
}
