package storecheck

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"
)

// messageFiles is the result of reading the directory of a stream.
type messageFiles struct {
	config       streamConfig
	indexLastSeq uint64          // last sequence number according to the index
	staleBlocks  []block         // known blocks that were deleted or read again from the beginning
	sampleFound  map[uint64]bool // by sequence number: whether each known sample message was found again
	highestSeq   uint64          // the highest sequence number in any block
}

// errNotReplicated is returned for a stream that has only one replica. Such a stream is not checked, because there is
// no other copy from which to repair it.
var errNotReplicated = errors.New("the stream has no other replica")

// readMessages reads the stream's settings, consumer positions, index and new block files, for the checks that follow.
// It stores the blocks' current state in in.nextLedger, while in.Blocks keeps their state from the previous check.
//
// It returns nil if there are no messages to check. That includes a lost settings file, which it records as damage.
func (in *inspection) readMessages() (*messageFiles, error) {
	if in.streamDir == "" { // the meta group has a Raft log, but no messages
		return nil, nil
	}

	config, err := in.settingsFile.load(filepath.Join(in.streamDir, "meta.inf"), parseSettings[streamConfig])
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && len(in.Blocks) == 0: // the server hasn't created the stream yet
		return nil, nil
	case missing, errors.Is(err, errBadChecksum):
		in.addLostSettings()
		return nil, nil
	case err != nil:
		return nil, err
	case config.Replicas < 2:
		return nil, errNotReplicated
	case config.Compression != "" && config.Compression != "none":
		return nil, errCompressed
	}

	if err := in.readConsumers(); err != nil {
		return nil, err
	}

	indexLastSeq, err := in.readIndex(&in.indexFiles[0], in.streamDir, in.Stream, "messages") // slot 0 caches the stream's index
	if err != nil {
		return nil, err
	}

	files := &messageFiles{config: config, indexLastSeq: indexLastSeq}
	return files, in.readMessageBlocks(files)
}

// readMessageBlocks reads the stream's new and changed block files into in.nextLedger, and fills in the rest of files.
func (in *inspection) readMessageBlocks(files *messageFiles) (err error) {
	// Samples are messages that earlier checks saw on disk, and remembered in order to notice a loss. Start with all of
	// them as not found.
	files.sampleFound = map[uint64]bool{}
	for _, b := range in.Blocks {
		for _, sample := range b.Samples {
			files.sampleFound[sample.Seq] = false
		}
	}

	reader := blockReader{
		dir: filepath.Join(in.streamDir, "msgs"), name: in.Stream, now: in.now,
		// Before the server starts, also re-read the blocks that consumers have read since they were last verified.
		shouldReread: func(b *block) bool {
			return in.shouldReread(b) || (in.serverStopped && in.nextLedger.hasUnverifiedReads(b))
		},
		// For each message, tick it off if it is a known sample, and consider it as a new one.
		visit: func(b *block, r *record) {
			if _, known := files.sampleFound[r.seq]; known {
				files.sampleFound[r.seq] = true
			}
			if !r.hasTTL() && !in.snapshot.isRemoved(r.seq) {
				b.addSample(r)
			}
		},
	}
	in.nextLedger.Blocks, files.staleBlocks, err = reader.update(in.Blocks)
	files.highestSeq = highestSeq(in.nextLedger.Blocks)
	return err
}

// parseSettings parses a stream's settings file (meta.inf). It returns errBadChecksum if the file is malformed.
func parseSettings[T any](data []byte) (settings T, err error) {
	if json.Unmarshal(data, &settings) != nil {
		return settings, errBadChecksum
	}
	return settings, nil
}

func highestSeq(blocks []block) (highest uint64) {
	for _, b := range blocks {
		highest = max(highest, b.HighestSeq)
	}
	return highest
}

// addLostSettings records that the stream's settings file is missing or corrupt. All of its known messages count as
// lost.
func (in *inspection) addLostSettings() {
	finding := damage{part: PartMessages, description: "the file with its settings is gone or cannot be read"}

	// in.Blocks lists the block files as of the previous check. Valid is the size of a block's valid records, and Last
	// is 0 if the block has no messages.
	for _, b := range in.Blocks {
		finding.lostBytes += b.Valid
		if b.Last > 0 {
			finding.lost = append(finding.lost, SeqRange{b.First, b.Last})
		}
	}
	in.findings = append(in.findings, finding)
}

// willReplay reports whether the server will store this message again from its Raft log, regardless of the blocks. A
// starting server does so for all messages after its snapshot.
func (in *inspection) willReplay(seq uint64) bool {
	return seq > in.snapshot.lastSeq && (in.serverStopped || seq <= in.ReplayEndSeq)
}

// checkMessages looks for corrupt or lost messages in the blocks that readMessages has read, and adds them to
// in.findings. It also records how far the messages are synced and verified, in in.nextLedger, the state that the next
// check compares against.
func (in *inspection) checkMessages(files *messageFiles) error {
	in.detectConfigChange(files.config)
	in.checkBlocks()
	if err := in.checkLastMessages(files); err != nil {
		return err
	}

	// If the blocks end before the snapshot, the snapshot came from the leader, and the replica is still catching up.
	in.isComplete = files.highestSeq >= in.snapshot.lastSeq
	if in.isComplete {
		in.nextLedger.SyncedSeq = in.snapshot.lastSeq
	}

	// When the server starts, it will drop the messages after its snapshot and replay them.
	if in.serverStopped {
		in.nextLedger.ReplayStartSeq = in.snapshot.lastSeq
		in.nextLedger.ReplayEndSeq = files.highestSeq
	}

	in.advanceVerifiedPositions()
	return in.checkSamples(files)
}

// detectConfigChange notes if the stream's limits may have been lower at some time since the last check, which could
// explain missing messages. The result goes into in.nextLedger, the record for the next check.
//
// current holds the stream's settings now. in.Config and in.ConfigModTime describe them at the last check.
func (in *inspection) detectConfigChange(current streamConfig) {
	const startupWindow = 2 * time.Minute
	modTime := in.settingsFile.file.ModTime

	// If the settings file was rewritten, even unchanged limits may have been lowered and raised in between. The
	// exception is a starting server, which sometimes rewrites the same settings.
	isStartupRewrite := current == in.Config && time.Unix(0, modTime).Sub(in.StoppedAt).Abs() < startupWindow
	if in.ConfigModTime != 0 && in.ConfigModTime != modTime && !isStartupRewrite {
		// Until the server writes a newer Raft snapshot, the change may explain any missing message. For example, if
		// the snapshot has index 40, this stores 41, and the excuse ends once a snapshot reaches 41.
		in.nextLedger.ReconfiguredIndex = in.snapshot.index + 1
	}
	in.recordConfig(current, modTime)
}

// recordConfig stores the stream's settings and their modification time in the next ledger. If the server is stopped,
// it records that time too.
func (in *inspection) recordConfig(config streamConfig, modTime int64) {
	in.nextLedger.Config = config
	in.nextLedger.ConfigModTime = modTime
	if in.serverStopped {
		in.nextLedger.StoppedAt = in.now
	}
}

// checkBlocks adds a finding for each message block with an invalid record (a fault), unless the fault is harmless. It
// examines the blocks as they are on disk now (in.nextLedger), whereas in.Blocks is their state at the previous check.
func (in *inspection) checkBlocks() {
	highest := uint64(0) // the highest sequence number before the invalid record
	for i, b := range in.nextLedger.Blocks {
		// A crash can leave the last block with a half-written record. The server truncates it, and gets those messages
		// again. If it had already synced them, a later step finds the loss.
		isTornEnd := b.isTorn() && i == len(in.nextLedger.Blocks)-1

		// A crash can also leave a new block incomplete. Such a block has no messages yet, at most the tombstone that
		// it begins with. It was written after the Raft snapshot, so the snapshot doesn't depend on it.
		isUnfinishedNewBlock := in.serverStopped && b.Last == 0 && b.File.ModTime > in.snapshot.file.ModTime

		highest = max(highest, b.HighestSeq)

		isHarmless := isTornEnd || isUnfinishedNewBlock ||
			in.willReplay(highest+1) || // the server will rewrite the invalid record from its Raft log
			in.isKnownTornTail(in.Blocks, b) // the check before the server's start has accepted the same fault
		if b.Fault != "" && !isHarmless {
			in.findings = append(in.findings, in.describeFault(b, highest))
		}
	}
}

// describeFault returns a finding for a block with an invalid record, including the ranges of messages that the server
// will be unable to read. lastGoodSeq is the sequence number before that record.
//
// For example, lastGoodSeq is 10, and valid records 13 and 14 follow the damage. Normally 11 to 12 are lost. But if the
// damage has hit a record's length (broken framing), the server can't find the next record, so 11 to 14 are lost.
func (in *inspection) describeFault(b block, lastGoodSeq uint64) damage {
	finding := damage{part: PartMessages, description: fmt.Sprintf("%s: %s, at byte %d", b.name(), b.Fault, b.Valid)}
	salvaged := in.salvageAfterFault(b) // the valid records that follow the damage
	finding.lostBytes = b.File.Size - b.Valid - int64(len(salvaged.data))

	// The block reaches at least to the invalid record, and as far as it did at the previous check.
	blockLastSeq := max(lastGoodSeq+1, blockAt(in.Blocks, b.Index).Last)
	for _, seq := range salvaged.seqs {
		blockLastSeq = max(blockLastSeq, seq)

		// With intact framing, the server reads this message. Any gap before it is lost, and it becomes the last good
		// one.
		if salvaged.hasBrokenFraming {
			continue
		}
		if seq > lastGoodSeq+1 {
			finding.lost = append(finding.lost, SeqRange{lastGoodSeq + 1, seq - 1})
		}
		lastGoodSeq = seq
	}

	// Whatever follows the last good message is lost too. With broken framing, that is the whole rest of the block.
	if lastGoodSeq < blockLastSeq {
		finding.lost = append(finding.lost, SeqRange{lastGoodSeq + 1, blockLastSeq})
	}
	finding.lostKnownThrough = blockLastSeq
	return finding
}

// salvageAfterFault returns the valid records of a block that follow its first invalid one.
func (in *inspection) salvageAfterFault(b block) salvage {
	data := readBlockRecords(filepath.Join(in.streamDir, "msgs", b.name()), b)
	return salvageRecords(data[min(b.Valid, int64(len(data))):], blockKey(in.Stream, b.Index))
}

// blockAt returns the block with this index, or the zero value.
func blockAt(blocks []block, index int) block {
	if i := slices.IndexFunc(blocks, func(b block) bool { return b.Index == index }); i >= 0 {
		return blocks[i]
	}
	return block{}
}

// checkLastMessages adds a finding if messages that had been synced to disk are missing from the end of the stream.
// Left alone, the server would trust its index and mark them as deleted.
func (in *inspection) checkLastMessages(files *messageFiles) (err error) {
	// Find how far the messages once reached. There are three sources: the server's index, the last message known to be
	// synced, and the blocks that the previous check saw. Messages after the Raft snapshot don't count, because the
	// server replays them.
	expectedLastSeq := min(max(files.indexLastSeq, in.SyncedSeq, highestSeq(in.Blocks)), in.snapshot.lastSeq)
	if expectedLastSeq <= files.highestSeq {
		return nil
	}

	// The server may have removed the last messages on purpose, and lost only its record of that. Then nothing is
	// damaged, but that record (the end marker) has to be written again.
	if expectedLastSeq == in.snapshot.lastSeq {
		in.needsEndMarker, err = in.mayHaveRemovedLastMessages(files)
		if err != nil || in.needsEndMarker {
			return err
		}
	}

	// To report damage, leave out the third source. A replica that is catching up may have had messages in its blocks
	// that it hadn't synced yet, and a crash can lose those.
	expectedLastSeq = min(expectedLastSeq, max(files.indexLastSeq, in.SyncedSeq))

	// A running server may still have the index from before its start, which includes the messages that it dropped for
	// the replay. If the leader's snapshot has ended that replay early, the server is copying them.
	if !in.serverStopped && files.indexLastSeq <= in.ReplayEndSeq {
		expectedLastSeq = min(expectedLastSeq, max(in.ReplayStartSeq, in.SyncedSeq))
	}
	if expectedLastSeq > files.highestSeq {
		in.findings = append(in.findings, damage{
			part: PartMessages, description: fmt.Sprintf("its messages end at %d, and had reached %d", files.highestSeq, expectedLastSeq),
			lost:      in.unexplainedRange(files.highestSeq, expectedLastSeq),
			lostBytes: max(1, in.snapshot.countAfter(files.highestSeq, expectedLastSeq)) * recordHeaderLen, // a lower bound
		})
	}
	return nil
}

// unexplainedRange returns the sequence numbers in (after, last] that no earlier finding accounts for, as one range, or
// nil if there are none. A finding about a block with an invalid record already says which messages are lost up to
// lostKnownThrough, the end of that block.
func (in *inspection) unexplainedRange(after, last uint64) []SeqRange {
	for _, d := range in.findings {
		after = max(after, d.lostKnownThrough)
	}
	if after >= last {
		return nil
	}
	return []SeqRange{{after + 1, last}}
}

// mayHaveRemovedLastMessages is for a replica whose blocks end before the last message of its Raft snapshot. It reports
// whether the missing messages may have been removed on purpose.
//
// For such a removal, the server deletes their block, and records the last sequence number in a new block, which it
// doesn't sync. A power cut can leave that new block empty.
func (in *inspection) mayHaveRemovedLastMessages(files *messageFiles) (bool, error) {
	// This explanation fits only if the newest block on disk has no messages. It must also be really new, and not a
	// block that had messages covered by the snapshot and was then truncated.
	if n := len(in.nextLedger.Blocks); n > 0 {
		newestBlock := in.nextLedger.Blocks[n-1]
		previous := blockAt(in.Blocks, newestBlock.Index)
		lostSyncedMessages := previous.hasMessagesIn(0, in.snapshot.lastSeq) && in.wasTruncated(previous)
		if newestBlock.Last != 0 || lostSyncedMessages {
			return false, nil
		}
	}

	const maxMessageLen = 1 << 20

	// Take the newest message that the snapshot lists as existing, and look for something that can have removed it,
	// such as a purge or a limit. The message is gone, so its details must be estimated. Assume the largest size, with
	// which a size limit is most likely to apply.
	lastMessage := sampleMessage{Seq: in.snapshot.newestLiveSeq(), Size: maxMessageLen}
	if lastMessage.Seq <= files.highestSeq {
		return true, nil // the snapshot itself lists the missing ones as removed
	}

	// Earlier checks remembered a few messages (samples) with their details. If this message is one of them, apply the
	// exact test. Otherwise borrow the time of the preceding sample, because the message can't be older than that.
	for _, b := range in.Blocks {
		for _, sample := range b.Samples {
			if sample.Seq == lastMessage.Seq {
				return in.isRemovedOnPurpose(sample, files)
			}
			if sample.Seq < lastMessage.Seq {
				lastMessage.Time = sample.Time
			}
		}
	}

	// Apply the more lenient test, which allows for the unknown details.
	missing, err := in.describeMissing(lastMessage, files)
	return err == nil && missing.mayBeExplained(in.now), err
}

// isKnownTornTail reports whether the check before the server's start has already accepted b's invalid tail, which the
// starting server hasn't truncated yet.
func (in *inspection) isKnownTornTail(known []block, b block) bool {
	return !in.serverStopped && slices.ContainsFunc(known,
		func(k block) bool { return k.Index == b.Index && k.Fault != "" && k.File == b.File })
}

// checkSamples adds a finding for each deleted or rewritten block that has lost one of its sample messages without an
// explanation. Samples are messages that an earlier check saw on disk.
func (in *inspection) checkSamples(files *messageFiles) error {
	for _, previous := range files.staleBlocks { // each block's state at the previous check
		description, err := in.findMissingSample(previous, files)
		if err != nil {
			return err
		}

		// Don't report the block twice if checkBlocks has already found an invalid record in it.
		current := blockAt(in.nextLedger.Blocks, previous.Index)
		isReported := current.Fault != "" && !current.isTorn() && in.hasDamage(PartMessages)
		if description != "" && !isReported {
			in.findings = append(in.findings, damage{
				part: PartMessages, description: description,
				lost:      []SeqRange{{max(previous.First, current.Last+1), previous.Last}}, // the part that the block no longer has
				lostBytes: max(previous.Valid-current.Valid, 0),
			})
		}
	}
	return nil
}

// findMissingSample looks for lost messages in one block. Samples are a few messages that an earlier check saw in it,
// and previous is the block's state at that check. It returns a description of the first sample that is gone without an
// explanation, or "" if there is none.
//
// A missing sample has three possible explanations:
//
//   - The server will store it again from its Raft log.
//   - It was never synced to disk, and was dropped in a crash or a restart.
//   - It was removed on purpose.
func (in *inspection) findMissingSample(previous block, files *messageFiles) (string, error) {
	for _, sample := range previous.Samples {
		// The first explanation. It doesn't hold if the block has also lost older messages, which the log no longer
		// has.
		isReplayed := in.willReplay(sample.Seq) && !in.lostSyncedPart(previous)

		// The second explanation has one exception. needsEndMarker means that the last messages up to the snapshot's
		// end were taken to be removed on purpose. A sample among them must pass the test for that below.
		isCoveredByEndMarker := in.needsEndMarker && sample.Seq <= in.snapshot.lastSeq

		// Unsynced messages can be dropped in a crash, or by the replay of the log after a start. The leader's snapshot
		// can end that replay early, and the server then copies the dropped messages instead.
		mayBeDropped := in.serverStopped || sample.Seq <= in.ReplayEndSeq
		wasUnsynced := mayBeDropped &&
			sample.Seq > max(files.highestSeq, in.SyncedSeq) && // it is newer than all that is on disk or was synced
			!isCoveredByEndMarker

		if files.sampleFound[sample.Seq] || isReplayed || wasUnsynced {
			continue
		}

		// The third explanation never applies to a synced sample whose file was truncated. The server removes messages
		// by writing a new file. Except for a replay, it truncates a file only where it finds damage, and its next
		// snapshot then wrongly lists the lost messages as deleted.
		if sample.Seq <= in.SyncedSeq && in.wasTruncated(previous) && !in.mayBeTruncatedForReplay(previous) {
			return fmt.Sprintf("%s was cut, and message %d is gone", previous.name(), sample.Seq), nil
		}

		isExplained, err := in.isRemovedOnPurpose(sample, files)
		if err != nil {
			return "", err
		}
		if !isExplained {
			return fmt.Sprintf("message %d of %s is gone, and nothing has removed it", sample.Seq, previous.name()), nil
		}
	}
	return "", nil
}

// isRemovedOnPurpose reports whether the Raft snapshot, the Raft log or a stream limit explains why a sample message is
// gone.
func (in *inspection) isRemovedOnPurpose(sample sampleMessage, files *messageFiles) (bool, error) {
	if in.snapshot.isRemoved(sample.Seq) || files.config.mayHaveExpired(sample, in.now) {
		return true, nil
	}
	missing, err := in.describeMissing(sample, files)
	return err == nil && missing.isExplained(), err
}

// lostSyncedPart reports whether a block has lost messages that the server had synced to disk, given the block's state
// at the previous check. The Raft log can't replay such messages, because the snapshot already covers them.
func (in *inspection) lostSyncedPart(previous block) bool {
	// Everything up to the snapshot's last message is synced. The block has lost some of that if it began at or before
	// that message, but no longer reaches it. This is judged only while the server is stopped.
	lastSeq := in.snapshot.lastSeq
	return in.serverStopped && previous.First <= lastSeq && !slices.ContainsFunc(in.nextLedger.Blocks, func(b block) bool {
		return b.Index == previous.Index && b.HighestSeq >= lastSeq
	})
}

// wasTruncated reports whether a block is still the same file as in its previous state, but has fewer valid bytes. It
// is false if the file system doesn't record creation times, because an inode can be reused.
func (in *inspection) wasTruncated(previous block) bool {
	current := blockAt(in.nextLedger.Blocks, previous.Index)
	return previous.File.CreatedAt != 0 && current.File.sameFile(previous.File) && current.Valid < previous.Valid
}

// mayBeTruncatedForReplay reports whether the server may have truncated a block at its last start. To replay its log,
// the server truncates the block with the snapshot's last message. It cuts after the newest message that wasn't
// removed, so the records of removed messages go too.
func (in *inspection) mayBeTruncatedForReplay(previous block) bool {
	return previous.First <= in.ReplayStartSeq && in.ReplayStartSeq <= previous.HighestSeq && previous.Last <= in.ReplayEndSeq
}

// describeMissing gathers the facts needed to decide whether a sample message was removed on purpose. A sample is a
// message that an earlier check saw on disk. The facts are the stream's limits, the operations in its Raft log, and
// which older and newer messages remain.
func (in *inspection) describeMissing(sample sampleMessage, files *messageFiles) (missing missingSample, err error) {
	if _, err := in.logChanges(); err != nil { // fills in.log
		return missing, err
	}

	missing = missingSample{
		sampleMessage: sample, config: files.config, log: in.log, isOldest: true,
		reconfigured: in.nextLedger.ReconfiguredIndex > in.snapshot.index,
		newerSeqs:    in.snapshot.countAfter(sample.Seq, max(files.highestSeq, in.snapshot.lastSeq)),
	}

	// Go through the blocks that are on disk now.
	for _, b := range in.nextLedger.Blocks {
		if b.Last > sample.Seq {
			missing.newerBytes += b.File.Size
		}

		// The sample wasn't the oldest message if an older block is left. A block with tombstones doesn't count,
		// because it may outlive its messages.
		if b.Last != 0 && b.Last < sample.Seq && !b.HasTombstones {
			missing.isOldest = false
		}
	}
	return missing, nil
}
