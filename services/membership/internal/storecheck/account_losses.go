package storecheck

import (
	"fmt"
	"slices"
	"time"
)

// This file finds messages that a replica of an application account has lost, although all its records are valid.

const (
	// indexDelay is how long the server may take from looking at its blocks to having written their index.
	indexDelay = 5 * time.Second

	// After the loss of a store, the server creates its streams again. The check recognizes such a stream while the new store
	// is younger than newStoreAge, if the stream was created within recreateWindow of the store.
	newStoreAge    = time.Hour
	recreateWindow = 10 * time.Minute
)

// absentBlock is a block that the index names, and that has no file.
type absentBlock struct {
	since     time.Time
	wasIntact bool // the check had read it
}

// checkIndexedBlocks looks for messages that the index names, and that the blocks lack. The index is up to two minutes old, so
// that is a finding only if nothing can have removed them since.
func (in *inspection) checkIndexedBlocks() error {
	a := &in.account
	known := blocksByIndex(in.Blocks)
	absent := map[int]absentBlock{}
	isReported := in.hasDamage(PartMessages)
	for _, named := range a.index.blocks {
		now, isRead := a.blocks[named.index]
		isPostponed := a.fileExists[named.index] && !isRead
		if isPostponed || now.HighestSeq >= named.newestSeq || (now.Fault != "" && isReported) {
			continue
		}
		was := known[named.index]
		wasIntact := was.Fault == "" && was.Last >= named.newestSeq
		isLost, err := in.isCertainlyLost(named, now, was)
		if err != nil {
			return err
		}
		description := fmt.Sprintf("%s ends before message %d, which its index names", now.name(), named.newestSeq)
		if !a.fileExists[named.index] {
			description = fmt.Sprintf("%d.blk is gone with %d messages that its index names", named.index, named.messages)
			first, isKnown := in.app.absent[named.index]
			if !isKnown {
				first = absentBlock{since: in.now, wasIntact: wasIntact}
			}
			absent[named.index] = first
			wasIntact = first.wasIntact
			isNamedAgain := isKnown && time.Unix(0, in.app.index.file.ModTime).Sub(first.since) > indexDelay
			isLost = isLost || isNamedAgain
		}
		if isLost {
			lost := min(named.messages, named.newestSeq-now.HighestSeq)
			in.findings = append(in.findings, damage{part: PartMessages, description: description, notCausedByApp: wasIntact, lostBytes: estimateLostBytes(lost)})
		}
	}
	in.app.absent = absent
	return nil
}

// estimateLostBytes returns the value of lostBytes for a number of lost messages. Their sizes are not always known, so all count the same.
func estimateLostBytes(messages uint64) int64 { return int64(messages) * recordHeaderLen }

// countLost returns the number of messages that a block with an invalid record has lost. d is the description of that fault.
func (in *inspection) countLost(b block, d damage) (messages uint64) {
	for _, r := range d.lost {
		messages += r.Last + 1 - r.First
	}
	for _, named := range in.account.index.blocks {
		if named.index == b.Index && named.newestSeq > d.lostKnownThrough {
			messages += named.newestSeq - d.lostKnownThrough
		}
	}
	return messages
}

// isCertainlyLost reports whether nothing can have removed a message that the index names in a block, and that the block lacks
// now. was is what the ledger knows of that block.
func (in *inspection) isCertainlyLost(named indexedBlock, now, was block) (bool, error) {
	config := in.account.config
	indexedAt := time.Unix(0, in.app.index.file.ModTime)
	if !in.serverStopped {
		indexedAt = indexedAt.Add(-indexDelay)
	}
	oldest := sampleMessage{Time: named.oldestAt}
	if was.FirstAt != 0 { // a program can upload an index, with any times
		oldest.Time = min(oldest.Time, was.FirstAt)
	}
	mayHaveExpired := named.hasTimers || was.HasTTL || config.mayHaveExpired(oldest, in.now)
	// Equal limits prove nothing: a program may have lowered them and raised them again, even just after the server has started.
	isReconfigured := in.nextLedger.ConfigModTime >= indexedAt.UnixNano()
	removesWithoutLog := config.Retention == interestRetention // each replica removes by itself what no consumer wants
	switch {
	case mayHaveExpired, isReconfigured:
		return false, nil
	case in.raftDir == "":
		return in.isUntouchedSinceIndex(named), nil
	case removesWithoutLog && !in.isUntouchedSinceIndex(named):
		return false, nil
	}
	isCopying := in.account.index.lastSeq < in.snapshot.lastSeq && named.newestSeq > in.account.highest()
	lacked := slices.DeleteFunc([]uint64{named.oldestSeq, named.newestSeq}, func(seq uint64) bool {
		return seq <= now.HighestSeq || seq > in.snapshot.lastSeq || in.snapshot.isRemoved(seq)
	})
	if isCopying || len(lacked) == 0 {
		return false, nil
	}
	log, err := in.logChanges()
	if err != nil {
		return false, err
	}
	if removesWithoutLog && !log.isEmpty() { // the server has crashed, and may have lost the tombstones
		return false, nil
	}
	return slices.ContainsFunc(lacked, func(seq uint64) bool { return !log.mayRemove(seq, config.streamConfig) }), nil
}

func (c *logChanges) isEmpty() bool {
	return !c.hasUnknownEntry && c.messages == 0 && len(c.deleted) == 0 && len(c.purgeFilters) == 0
}

// mayRemove reports whether an entry of the log may have removed a message, of which only the sequence number is known.
func (c *logChanges) mayRemove(seq uint64, config streamConfig) bool {
	isDisplacedByNew := config.MaxPerSubject > 0 || config.AllowRollup || config.MaxMsgs > 0 || config.MaxBytes > 0
	return c.hasUnknownEntry || c.deleted[seq] || len(c.purgeFilters) > 0 || (isDisplacedByNew && c.messages > 0)
}

// isUntouchedSinceIndex reports whether the blocks of a stopped server show no sign of a removal since its index. It is for
// removals that no log records. The server writes a tombstone for each message that it removes, except for the last one of a block,
// and begins a new block before it removes the newest.
func (in *inspection) isUntouchedSinceIndex(named indexedBlock) bool {
	a := &in.account
	for index := range a.fileExists {
		b, isRead := a.blocks[index]
		if index != named.index && isRead && b.File.ModTime >= in.app.index.file.ModTime {
			return false
		}
	}
	leavesTrace := named.messages > 1 || named.index == a.index.newestBlock
	return in.serverStopped && leavesTrace && a.config.PersistMode != "async"
}

// checkSingleReplica finds a stream with one replica whose files were lost, and that the server has made again without messages.
func (in *inspection) checkSingleReplica() {
	next := &in.nextLedger.App
	switch {
	case in.hasRestartedSequence():
		in.addDamage(PartEmptied, "", "it had messages up to %d", in.App.NewestSeq)
		next.NewestSeq = 0
	case in.wasRecreatedAfterStoreLoss():
		in.addDamage(PartEmptied, "", "the store of this node is newer than the stream")
	}
	next.NewestSeq = max(next.NewestSeq, in.account.highest())
	for _, b := range in.account.blocks {
		next.NewestAt = max(next.NewestAt, b.LastAt)
	}
}

// hasRestartedSequence reports whether a stream has started anew: its sequence numbers are back at 0, or some are used for a second time.
func (in *inspection) hasRestartedSequence() bool {
	was := in.App
	if was.NewestSeq == 0 || in.account.config.PersistMode == "async" {
		return false
	}
	for _, b := range slices.Backward(in.nextLedger.Blocks) {
		if b.First != 0 {
			return b.First < was.NewestSeq && b.FirstAt > was.NewestAt && was.NewestAt != 0
		}
	}
	return in.account.highest() == 0
}

// wasRecreatedAfterStoreLoss reports whether the server has lost its whole store, and has then created this stream again from the other
// nodes' list of streams. A stream that a program has moved here is older than the store too, but it had a Raft group during the
// move, and has brought its older messages.
func (in *inspection) wasRecreatedAfterStoreLoss() bool {
	store := in.account.storeCreated
	isNewStore := !store.IsZero() && in.now.Sub(store) < newStoreAge
	if !isNewStore || in.App.WasReplicated || !in.App.Created.Before(store) {
		return false
	}
	for _, b := range in.account.blocks {
		if b.FirstAt != 0 && b.FirstAt < store.UnixNano() {
			return false
		}
	}
	dir, err := stat(in.streamDir)
	madeAfter := time.Unix(0, dir.CreatedAt).Sub(store)
	isMadeSoonAfter := madeAfter > -time.Second && madeAfter < recreateWindow
	return err == nil && (dir.CreatedAt == 0 || isMadeSoonAfter)
}
