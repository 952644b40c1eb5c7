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

// checkIndexedBlocks adds a finding for each block of an application stream that is missing messages which the server's
// index lists. The index can be two minutes old, so this counts as damage only if nothing can have removed the messages
// since.
func (in *inspection) checkIndexedBlocks() error {
	account := &in.account
	known := blocksByIndex(in.Blocks)
	absent := map[int]absentBlock{}
	isReported := in.hasDamage(PartMessages) // the stream's messages already have a finding

	for _, indexed := range account.index.blocks {
		// Skip a block that wasn't read, has all its messages, or has a fault that is already reported.
		current, isRead := account.blocks[indexed.index]
		isPostponed := account.fileExists[indexed.index] && !isRead
		if isPostponed || current.HighestSeq >= indexed.newestSeq || (current.Fault != "" && isReported) {
			continue
		}

		previous := known[indexed.index]                                        // the block as the last check saw it
		wasIntact := previous.Fault == "" && previous.Last >= indexed.newestSeq // so an application can't have caused the fault by uploading a bad snapshot
		isLost, err := in.isCertainlyLost(indexed, current, previous)
		if err != nil {
			return err
		}

		description := fmt.Sprintf("%s ends before message %d, which its index names", current.name(), indexed.newestSeq)
		if !account.fileExists[indexed.index] {
			description = fmt.Sprintf("%d.blk is gone with %d messages that its index names", indexed.index, indexed.messages)

			// Remember across checks since when the file has been absent, and whether it was intact before.
			absence, isKnown := in.app.absent[indexed.index]
			if !isKnown {
				absence = absentBlock{since: in.now, wasIntact: wasIntact}
			}
			absent[indexed.index] = absence
			wasIntact = absence.wasIntact

			// If an index written after the file disappeared still lists the block, then the server didn't delete it.
			isListedAgain := isKnown && time.Unix(0, in.app.index.file.ModTime).Sub(absence.since) > indexDelay
			isLost = isLost || isListedAgain
		}

		if isLost {
			lost := min(indexed.messages, indexed.newestSeq-current.HighestSeq)
			in.findings = append(in.findings, damage{
				part: PartMessages, description: description, notCausedByApp: wasIntact, lostBytes: estimateLostBytes(lost),
			})
		}
	}
	in.app.absent = absent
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

// isCertainlyLost reports whether messages that the index lists in a block, but that are no longer on disk, can't have
// been removed on purpose. indexed is the block's index entry, current its state on disk, and previous its last
// verified state. If in doubt, the result is false.
func (in *inspection) isCertainlyLost(indexed indexedBlock, current, previous block) (bool, error) {
	config := in.account.config
	indexedAt := time.Unix(0, in.app.index.file.ModTime)
	if !in.serverStopped {
		indexedAt = indexedAt.Add(-indexDelay) // a running server may have looked at the blocks that much before it wrote the index
	}

	// Rule out expiry, changed limits, and removals that no Raft log records.
	oldest := sampleMessage{Time: indexed.oldestAt}
	if previous.FirstAt != 0 { // an application can upload an index with any times in it
		oldest.Time = min(oldest.Time, previous.FirstAt)
	}
	mayHaveExpired := indexed.hasTimers || previous.HasTTL || config.mayHaveExpired(oldest, in.now)

	// Unchanged limits prove nothing. An application may have lowered them and raised them again, even just after the
	// server started.
	isReconfigured := in.nextLedger.ConfigModTime >= indexedAt.UnixNano()
	removesWithoutLog := config.Retention == interestRetention // each replica removes unwanted messages on its own
	switch {
	case mayHaveExpired, isReconfigured:
		return false, nil
	case in.raftDir == "": // a single replica has no log to consult
		return in.isUntouchedSinceIndex(indexed), nil
	case removesWithoutLog && !in.isUntouchedSinceIndex(indexed):
		return false, nil
	}

	// A replica whose index is behind the Raft snapshot may still be copying these messages from the leader. Otherwise,
	// test the block's first and last message: keep those that are missing although the snapshot says that they exist.
	isCopying := in.account.index.lastSeq < in.snapshot.lastSeq && indexed.newestSeq > in.account.highest()
	missing := slices.DeleteFunc([]uint64{indexed.oldestSeq, indexed.newestSeq}, func(seq uint64) bool {
		return seq <= current.HighestSeq || seq > in.snapshot.lastSeq || in.snapshot.isRemoved(seq)
	})
	if isCopying || len(missing) == 0 {
		return false, nil
	}

	// Finally, the log entries after the snapshot may have removed them.
	log, err := in.logChanges()
	if err != nil {
		return false, err
	}
	if removesWithoutLog && !log.isEmpty() { // the server has crashed, and may have lost the tombstones
		return false, nil
	}
	return slices.ContainsFunc(missing, func(seq uint64) bool { return !log.mayRemove(seq, config.streamConfig) }), nil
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

// isUntouchedSinceIndex reports whether the server certainly removed no message from the block indexed after it wrote
// its index file. It is for removals that no Raft log records. Such a removal would have modified another block's file,
// so the function checks that none has changed since. The result is false while the server is running.
func (in *inspection) isUntouchedSinceIndex(indexed indexedBlock) bool {
	account := &in.account
	for index := range account.fileExists {
		b, isRead := account.blocks[index]
		if index != indexed.index && isRead && b.File.ModTime >= in.app.index.file.ModTime {
			return false
		}
	}

	// The server writes a tombstone for each message that it removes, except for a block's last message. It also starts
	// a new block before it removes the newest one. Only in those two cases does a removal show in another block.
	removalLeavesTrace := indexed.messages > 1 || indexed.index == account.index.newestBlock
	return in.serverStopped && removalLeavesTrace && account.config.PersistMode != "async"
}

// checkSingleReplica adds a finding if a stream with one replica has lost its files, and the server has recreated it
// empty. It also records the stream's newest message for the next check to compare with.
func (in *inspection) checkSingleReplica() {
	next := &in.nextLedger.App // the state that this check saves for the next
	switch {
	case in.hasRestartedSequence():
		in.addDamage(PartEmptied, "" /* file */, "it had messages up to %d", in.App.NewestSeq)
		next.NewestSeq = 0
	case in.wasRecreatedAfterStoreLoss():
		in.addDamage(PartEmptied, "" /* file */, "the store of this node is newer than the stream")
	}

	next.NewestSeq = max(next.NewestSeq, in.account.highest())
	for _, b := range in.account.blocks {
		next.NewestAt = max(next.NewestAt, b.LastAt)
	}
}

// hasRestartedSequence reports whether a stream's sequence numbers have started over since the last check: they are
// back at 0, or some have been used a second time.
func (in *inspection) hasRestartedSequence() bool {
	previous := in.App
	if previous.NewestSeq == 0 || in.account.config.PersistMode == "async" {
		return false
	}

	// Look at the newest block with messages. An old sequence number with a newer time was reused.
	for _, b := range slices.Backward(in.nextLedger.Blocks) {
		if b.First != 0 {
			return b.First < previous.NewestSeq && b.FirstAt > previous.NewestAt && previous.NewestAt != 0
		}
	}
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
