package storecheck

import (
	"fmt"
	"slices"
	"time"
)

// This file finds messages that an application replica has lost even though all of its records are valid.

const (
	// indexDelay is how long the server may take between looking at its blocks and finishing their index.
	indexDelay = 5 * time.Second

	// After losing its store, the server recreates its streams. The check recognizes such a stream while the new store
	// is younger than newStoreAge, if the stream's directory was created within recreateWindow of the store.
	newStoreAge    = time.Hour
	recreateWindow = 10 * time.Minute
)

// absentBlock is a block that the index lists, but that has no file.
type absentBlock struct {
	since     time.Time
	wasIntact bool // an earlier check read the block and found it valid
}

// checkIndexedBlocks finds lost messages in an application stream by comparing its block files with the server's
// index.db. For example, the index says that block 7 ends at message 500, but the file ends at 480 or is gone.
//
// The index can be two minutes old, so that counts as damage only if nothing can have removed the messages since. There
// are three views of each block: indexed (its index entry), current (the file now) and previous (the file at our last
// check).
func (in *inspection) checkIndexedBlocks() error {
	account := &in.account
	known := blocksByIndex(in.Blocks)
	absent := map[int]absentBlock{}
	isReported := in.hasDamage(PartMessages) // the stream's messages already have a finding

	for _, indexed := range account.index.blocks {
		current, isRead := account.blocks[indexed.index]

		// A block is postponed if its file exists, but this check had no budget left to read it. Skip such a block, one
		// that has all its messages, and one with an invalid record that is already reported.
		isPostponed := account.fileExists[indexed.index] && !isRead
		if isPostponed || current.HighestSeq >= indexed.newestSeq || (current.Fault != "" && isReported) {
			continue
		}

		previous := known[indexed.index]

		// An application can restore a stream from a snapshot that is already damaged. If our last check saw these
		// messages intact, that is ruled out.
		wasIntact := previous.Fault == "" && previous.Last >= indexed.newestSeq
		isLost, err := in.isCertainlyLost(indexed, current, previous)
		if err != nil {
			return err
		}

		description := fmt.Sprintf("%s ends before message %d, which its index names", current.name(), indexed.newestSeq)

		// If the whole file is gone, its history over several checks can add to both answers.
		if !account.fileExists[indexed.index] {
			description = fmt.Sprintf("%d.blk is gone with %d messages that its index names", indexed.index, indexed.messages)

			// Later checks no longer have the block in previous, so remember since when the file has been absent, and
			// whether it was intact before.
			absence, isKnown := in.appCache.absent[indexed.index]
			if !isKnown {
				absence = absentBlock{since: in.now, wasIntact: wasIntact}
			}
			absent[indexed.index] = absence
			wasIntact = absence.wasIntact

			// If an index written after the file disappeared still lists the block, then the server didn't delete it.
			isListedAgain := isKnown && time.Unix(0, in.appCache.indexFile.file.ModTime).Sub(absence.since) > indexDelay
			isLost = isLost || isListedAgain
		}

		if isLost {
			lost := min(indexed.messages, indexed.newestSeq-current.HighestSeq)
			in.findings = append(in.findings, damage{
				part: PartMessages, description: description, notCausedByApp: wasIntact, lostBytes: estimateLostBytes(lost),
			})
		}
	}
	in.appCache.absent = absent
	return nil
}

// estimateLostBytes returns the lostBytes value for a number of lost messages. Their sizes aren't always known, so all
// count the same.
func estimateLostBytes(messages uint64) int64 { return int64(messages) * recordHeaderLen }

// countLost returns how many messages were lost from b, a block with an invalid record. finding describes that fault.
func (in *inspection) countLost(b block, finding damage) (messages uint64) {
	for _, r := range finding.lost {
		messages += r.Last + 1 - r.First
	}

	// The index may list further messages beyond those that the finding covers.
	for _, indexed := range in.account.index.blocks {
		if indexed.index == b.Index && indexed.newestSeq > finding.lostKnownThrough {
			messages += indexed.newestSeq - finding.lostKnownThrough
		}
	}
	return messages
}

// isCertainlyLost reports whether the messages that are missing from a block can't have been removed on purpose.
// indexed is what the server's index.db says about the block, current is its file now, and previous is the file at our
// last check.
//
// It goes through every way in which the server may have removed them since it wrote the index. If any is possible, the
// result is false.
func (in *inspection) isCertainlyLost(indexed indexedBlock, current, previous block) (bool, error) {
	if in.mayHaveHitLimits(indexed, previous) {
		return false, nil
	}

	// Some removals appear in no Raft log: all those of a stream with one replica, and those of an interest stream, where
	// each replica removes unwanted messages on its own. Only untouched files rule those out.
	if in.raftDir == "" {
		return in.isUntouchedSinceIndex(indexed), nil
	}
	removesWithoutLog := in.account.config.Retention == interestRetention
	if removesWithoutLog && !in.isUntouchedSinceIndex(indexed) {
		return false, nil
	}

	missing := in.missingDespiteSnapshot(indexed, current)
	if len(missing) == 0 {
		return false, nil
	}

	// The log entries after the snapshot may have removed them.
	log, err := in.logChanges()
	if err != nil {
		return false, err
	}

	// A log with entries after the snapshot means that the server has crashed. It may then have lost the records of its
	// own removals (tombstones), so the untouched files prove nothing.
	if removesWithoutLog && !log.isEmpty() {
		return false, nil
	}
	return slices.ContainsFunc(missing, func(seq uint64) bool { return !log.mayRemove(seq, in.account.config.streamConfig) }), nil
}

// mayHaveHitLimits reports whether a block's messages may have expired since the server wrote its index, or may have been
// removed by a change of the stream's limits. indexed is the block's entry in that index, and previous is its file at our
// last check.
func (in *inspection) mayHaveHitLimits(indexed indexedBlock, previous block) bool {
	oldest := sampleMessage{Time: indexed.oldestAt}
	if previous.FirstAt != 0 { // an application can upload an index with any times in it
		oldest.Time = min(oldest.Time, previous.FirstAt)
	}
	if indexed.hasTimers || previous.HasTTL || in.account.config.mayHaveExpired(oldest, in.now) {
		return true
	}

	indexedAt := time.Unix(0, in.appCache.indexFile.file.ModTime)
	if !in.serverStopped {
		indexedAt = indexedAt.Add(-indexDelay) // a running server may have looked at the blocks that much before it wrote the index
	}

	// Any rewrite of the settings counts. Unchanged limits prove nothing, because an application may have lowered them
	// and raised them again, even just after the server started.
	return in.nextLedger.ConfigModTime >= indexedAt.UnixNano()
}

// missingDespiteSnapshot returns messages that a block's file (current) lacks, although the server's index (indexed) and
// the Raft snapshot say that they exist. It tests only the block's oldest and newest message.
func (in *inspection) missingDespiteSnapshot(indexed indexedBlock, current block) []uint64 {
	// The replica may still be copying these messages from the leader, if its index is behind the Raft snapshot.
	isCopying := in.account.index.lastSeq < in.snapshot.lastSeq && indexed.newestSeq > in.account.highest()
	if isCopying {
		return nil
	}

	return slices.DeleteFunc([]uint64{indexed.oldestSeq, indexed.newestSeq}, func(seq uint64) bool {
		return seq <= current.HighestSeq || // still in the file
			seq > in.snapshot.lastSeq || // too new for the snapshot
			in.snapshot.isRemoved(seq)
	})
}

// isEmpty reports whether the log has no operations after the snapshot.
func (c *logChanges) isEmpty() bool {
	return !c.hasUnknownEntry && c.messages == 0 && len(c.deleted) == 0 && len(c.purgeFilters) == 0
}

// mayRemove reports whether any entry in the log may have removed the message with the given sequence number.
func (c *logChanges) mayRemove(seq uint64, config streamConfig) bool {
	newMessagesEvictOld := config.MaxPerSubject > 0 || config.AllowRollup || config.MaxMsgs > 0 || config.MaxBytes > 0
	return c.hasUnknownEntry || c.deleted[seq] || len(c.purgeFilters) > 0 || (newMessagesEvictOld && c.messages > 0)
}

// isUntouchedSinceIndex reports whether it is certain that the server hasn't emptied a block since it wrote its
// index.db. indexed is that block's entry in the file. It is for removals that no Raft log records.
//
// It relies on such a removal leaving a trace in some other block file. If no other file has changed since index.db was
// written, nothing was removed. The result is false while the server is running.
func (in *inspection) isUntouchedSinceIndex(indexed indexedBlock) bool {
	account := &in.account
	for blockNumber := range account.fileExists {
		b, isRead := account.blocks[blockNumber]
		if blockNumber != indexed.index && isRead && b.File.ModTime >= in.appCache.indexFile.file.ModTime {
			return false
		}
	}

	// Emptying the block leaves a trace elsewhere in two cases:
	//
	//   - It had several messages. The server writes a tombstone for each message that it removes, except for the
	//     block's only remaining one.
	//   - It was the newest block. The server starts a new block before it removes that one.
	removalLeavesTrace := indexed.messages > 1 || indexed.index == account.index.newestBlock

	// An "async" stream doesn't sync its writes, so a crash may have lost the trace.
	return in.serverStopped && removalLeavesTrace && account.config.PersistMode != "async"
}

// checkSingleReplica adds a finding if a stream with one replica has lost its files, and the server has recreated it
// empty. It also records the stream's newest message for the next check to compare with.
func (in *inspection) checkSingleReplica() {
	next := &in.nextLedger.App // the state that this check saves for the next
	switch {
	case in.hasRestartedSequence():
		in.addDamage(PartEmptied, "it had messages up to %d", in.App.NewestSeq)
		next.NewestSeq = 0
	case in.wasRecreatedAfterStoreLoss():
		in.addDamage(PartEmptied, "the store of this node is newer than the stream")
	}

	next.NewestSeq = max(next.NewestSeq, in.account.highest())
	for _, b := range in.account.blocks {
		next.NewestAt = max(next.NewestAt, b.LastAt)
	}
}

// hasRestartedSequence reports whether the sequence numbers of a stream with one replica have started over since the
// last check, which means that the server has recreated it empty.
//
// For example, the last check saw message 500, stored at 10:00. Now the stream has no sequence numbers at all, or it
// has a message 3 that was stored at 10:05.
func (in *inspection) hasRestartedSequence() bool {
	previous := in.App // what the last check saved

	// There is nothing to compare if the last check saw no message. An "async" stream doesn't sync its messages, so it
	// can go backwards in an ordinary crash.
	if previous.NewestSeq == 0 || in.account.config.PersistMode == "async" {
		return false
	}

	// Look at the first message of the newest block that has any.
	for _, b := range slices.Backward(in.nextLedger.Blocks) {
		if b.First != 0 {
			return b.First < previous.NewestSeq && // it has an old sequence number,
				b.FirstAt > previous.NewestAt && previous.NewestAt != 0 // but was stored later
		}
	}

	// No block has messages. A stream that was merely emptied would still have a record of its last sequence number.
	return in.account.highest() == 0
}

// wasRecreatedAfterStoreLoss reports whether the server lost its whole store, and then recreated this single-replica
// stream from the cluster's list of streams.
func (in *inspection) wasRecreatedAfterStoreLoss() bool {
	storeCreated := in.account.storeCreated
	isNewStore := !storeCreated.IsZero() && in.now.Sub(storeCreated) < newStoreAge

	// A stream that an application moved here is also older than the store. But it had a Raft group during the move,
	// and brought its older messages along.
	if !isNewStore || in.App.WasReplicated || !in.App.Created.Before(storeCreated) {
		return false
	}

	// A message from before the store was created shows that the stream was moved here.
	for _, b := range in.account.blocks {
		if b.FirstAt != 0 && b.FirstAt < storeCreated.UnixNano() {
			return false
		}
	}

	// The stream's directory must be about as old as the store, if the file system records creation times.
	dir, err := stat(in.streamDir)
	dirDelay := time.Unix(0, dir.CreatedAt).Sub(storeCreated)
	isCreatedWithStore := dirDelay > -time.Second && dirDelay < recreateWindow
	return err == nil && (dir.CreatedAt == 0 || isCreatedWithStore)
}
