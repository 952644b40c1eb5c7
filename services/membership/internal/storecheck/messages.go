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
	sampleFound  map[uint64]bool // whether each known sample was found again
	highestSeq   uint64          // sequence number in any block
}

// errNotReplicated is returned for a stream that has only one replica. Such a stream is not checked, because there is
// no other copy from which to repair it.
var errNotReplicated = errors.New("the stream has no other replica")

// readMessages reads the stream's settings, index and blocks. It returns nil if there are no messages to check.
func (in *inspection) readMessages() (*messageFiles, error) {
	if in.streamDir == "" {
		return nil, nil
	}
	config, err := in.config.load(filepath.Join(in.streamDir, "meta.inf"), func(data []byte) (c streamConfig, err error) {
		if json.Unmarshal(data, &c) != nil {
			err = errBadChecksum
		}
		return c, err
	})
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && len(in.Blocks) == 0: // the server has not made the stream yet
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
	m := &messageFiles{config: config, sampleFound: map[uint64]bool{}}
	if m.indexLastSeq, err = in.readIndex(&in.indexes[0], in.streamDir, in.Stream, "messages"); err != nil {
		return nil, err
	}
	for _, b := range in.Blocks {
		for _, sample := range b.Samples {
			m.sampleFound[sample.Seq] = false
		}
	}
	in.nextLedger.Blocks, m.staleBlocks, err = blockReader{
		dir: filepath.Join(in.streamDir, "msgs"), name: in.Stream, now: in.now,
		shouldReread: func(b *block) bool {
			return in.shouldReread(b) || (in.serverStopped && in.nextLedger.hasUnverifiedReads(b))
		},
		visit: func(b *block, r *record) {
			if _, known := m.sampleFound[r.seq]; known {
				m.sampleFound[r.seq] = true
			}
			if !r.hasTTL() && !in.snapshot.isRemoved(r.seq) {
				b.addSample(r)
			}
		},
	}.update(in.Blocks)
	m.highestSeq = highestSeq(in.nextLedger.Blocks)
	return m, err
}

func highestSeq(blocks []block) (highest uint64) {
	for _, b := range blocks {
		highest = max(highest, b.HighestSeq)
	}
	return highest
}

func (in *inspection) addLostSettings() {
	d := damage{part: PartMessages, description: "the file with its settings is gone or cannot be read"}
	for _, b := range in.Blocks {
		d.lostBytes += b.Valid
		if b.Last > 0 {
			d.lost = append(d.lost, SeqRange{b.First, b.Last})
		}
	}
	in.findings = append(in.findings, d)
}

// willReplay reports whether the server will store this message again from its log, regardless of
// the blocks. A starting server does so for all messages after its snapshot.
func (in *inspection) willReplay(seq uint64) bool {
	return seq > in.snapshot.lastSeq && (in.serverStopped || seq <= in.ReplayEndSeq)
}

func (in *inspection) checkMessages(m *messageFiles) error {
	in.detectConfigChange(m.config)
	in.checkBlocks()
	if err := in.checkLastMessages(m); err != nil {
		return err
	}
	// If the blocks end before the snapshot, the snapshot came from the leader, and the replica is still catching up.
	in.isComplete = m.highestSeq >= in.snapshot.lastSeq
	if in.isComplete {
		in.nextLedger.SyncedSeq = in.snapshot.lastSeq
	}
	if in.serverStopped {
		in.nextLedger.ReplayStartSeq = in.snapshot.lastSeq
		in.nextLedger.ReplayEndSeq = m.highestSeq
	}
	in.advanceVerifiedPositions()
	return in.checkSamples(m)
}

// detectConfigChange notes whether the stream's limits may have been lower at some time. If the settings file was written
// again, even equal limits may have been lowered and raised in between. The exception is a write by a starting
// server, which sometimes rewrites the same settings.
func (in *inspection) detectConfigChange(config streamConfig) {
	const startTime = 2 * time.Minute
	written := in.config.file.ModTime
	isFromStart := config == in.Config && time.Unix(0, written).Sub(in.StoppedAt).Abs() < startTime
	if in.ConfigModTime != 0 && in.ConfigModTime != written && !isFromStart {
		in.nextLedger.ReconfiguredIndex = in.snapshot.index + 1
	}
	in.recordConfig(config, written)
}

// recordConfig keeps the stream's settings in the ledger, with the times of their file and of the server's stop.
func (in *inspection) recordConfig(config streamConfig, written int64) {
	in.nextLedger.Config = config
	in.nextLedger.ConfigModTime = written
	if in.serverStopped {
		in.nextLedger.StoppedAt = in.now
	}
}

// checkBlocks looks for invalid records that no crash explains.
func (in *inspection) checkBlocks() {
	highest := uint64(0)
	for i, b := range in.nextLedger.Blocks {
		// The server cuts a torn end off, and gets those messages again. If it had synced them, the check of the
		// samples finds the loss.
		tornEnd := b.isTorn() && i == len(in.nextLedger.Blocks)-1
		// A new block may have reached the disk with no more than the tombstone that it begins with.
		unsynced := in.serverStopped && b.Last == 0 && b.File.ModTime > in.snapshot.file.ModTime
		highest = max(highest, b.HighestSeq)
		if b.Fault != "" && !tornEnd && !unsynced && !in.willReplay(highest+1) && !in.isKnownTornTail(in.Blocks, b) {
			in.findings = append(in.findings, in.describeFault(b, highest))
		}
	}
}

// describeFault returns the damage of a block with an invalid record. before is the sequence number before that record.
func (in *inspection) describeFault(b block, before uint64) damage {
	d := damage{part: PartMessages, description: fmt.Sprintf("%s: %s, at byte %d", b.name(), b.Fault, b.Valid)}
	rest := in.salvageAfterFault(b)
	d.lostBytes = b.File.Size - b.Valid - int64(len(rest.data))
	last := max(before+1, blockAt(in.Blocks, b.Index).Last)
	for _, seq := range rest.seqs {
		last = max(last, seq)
		if !rest.hasBrokenFraming && seq > before+1 {
			d.lost = append(d.lost, SeqRange{before + 1, seq - 1})
		}
		if !rest.hasBrokenFraming {
			before = seq
		}
	}
	if before < last {
		d.lost = append(d.lost, SeqRange{before + 1, last})
	}
	d.lostKnownThrough = last
	return d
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

// checkLastMessages looks for synced messages that are missing at the end. Left alone, the server would trust its index, and
// mark them as deleted.
func (in *inspection) checkLastMessages(m *messageFiles) (err error) {
	end := min(max(m.indexLastSeq, in.SyncedSeq, highestSeq(in.Blocks)), in.snapshot.lastSeq)
	if end <= m.highestSeq {
		return nil
	}
	if end == in.snapshot.lastSeq {
		if in.needsEndMarker, err = in.mayHaveRemovedLastMessages(m); in.needsEndMarker || err != nil {
			return err
		}
	}
	// A replica that catches up has messages before its snapshot's last that it has not synced yet.
	end = min(end, max(m.indexLastSeq, in.SyncedSeq))
	if end > m.highestSeq {
		in.findings = append(in.findings, damage{
			part: PartMessages, description: fmt.Sprintf("its messages end at %d, and had reached %d", m.highestSeq, end),
			lost: in.unexplainedRange(m.highestSeq, end), lostBytes: int64(end-m.highestSeq) * recordHeaderLen,
		})
	}
	return nil
}

// unexplainedRange returns the range of messages from after+1 to last. It leaves out the messages that follow an invalid record
// in their block, because describeFault has already found which of these are lost.
func (in *inspection) unexplainedRange(after, last uint64) []SeqRange {
	for _, d := range in.findings {
		after = max(after, d.lostKnownThrough)
	}
	if after >= last {
		return nil
	}
	return []SeqRange{{after + 1, last}}
}

// mayHaveRemovedLastMessages reports whether the server may have removed the snapshot's last messages on purpose. It then deletes their block,
// and marks the last sequence number in a new one, which it does not sync. A power cut can leave that new block without records.
func (in *inspection) mayHaveRemovedLastMessages(m *messageFiles) (bool, error) {
	if n := len(in.nextLedger.Blocks); n > 0 {
		newest := in.nextLedger.Blocks[n-1]
		was := blockAt(in.Blocks, newest.Index)
		heldSynced := was.hasMessagesIn(0, in.snapshot.lastSeq) && in.wasTruncated(was)
		if newest.Last != 0 || heldSynced {
			return false, nil
		}
	}
	const maxMessageLen = 1 << 20
	newest := sampleMessage{Seq: in.snapshot.newestLiveSeq(), Size: maxMessageLen}
	if newest.Seq <= m.highestSeq {
		return true, nil
	}
	for _, b := range in.Blocks {
		for _, sample := range b.Samples {
			if sample.Seq == newest.Seq {
				return in.isRemovedOnPurpose(sample, m)
			}
			if sample.Seq < newest.Seq {
				newest.Time = sample.Time
			}
		}
	}
	missing, err := in.describeMissing(newest, m)
	return err == nil && missing.mayBeExplained(in.now), err
}

// isKnownTornTail reports whether the pre-start check has already accepted the invalid tail of a
// block, which the starting server has not truncated yet.
func (in *inspection) isKnownTornTail(known []block, b block) bool {
	return !in.serverStopped && slices.ContainsFunc(known,
		func(k block) bool { return k.Index == b.Index && k.Fault != "" && k.File == b.File })
}

func (in *inspection) checkSamples(m *messageFiles) error {
	for _, was := range m.staleBlocks {
		description, err := in.findMissingSample(was, m)
		if err != nil {
			return err
		}
		now := blockAt(in.nextLedger.Blocks, was.Index)
		isReported := now.Fault != "" && !now.isTorn() && in.hasDamage(PartMessages)
		if description != "" && !isReported {
			in.findings = append(in.findings, damage{
				part: PartMessages, description: description,
				lost: []SeqRange{{max(was.First, now.Last+1), was.Last}}, lostBytes: max(was.Valid-now.Valid, 0),
			})
		}
	}
	return nil
}

// findMissingSample describes the first sample of a block that is gone without an explanation. It returns "" if there
// is none.
func (in *inspection) findMissingSample(was block, m *messageFiles) (string, error) {
	for _, sample := range was.Samples {
		isReplayed := in.willReplay(sample.Seq) && !in.lostSyncedPart(was)
		wasBeforeMarker := in.needsEndMarker && sample.Seq <= in.snapshot.lastSeq
		// The leader's snapshot can end a replay early, and the server then copies what it has dropped.
		mayBeDropped := in.serverStopped || sample.Seq <= in.ReplayEndSeq
		wasUnsynced := mayBeDropped && sample.Seq > max(m.highestSeq, in.SyncedSeq) && !wasBeforeMarker
		if m.sampleFound[sample.Seq] || isReplayed || wasUnsynced {
			continue
		}
		// The server removes messages by writing a new file. Except for a replay, it truncates a file only where it
		// finds damage, and its next snapshot then lists the lost messages as deleted.
		if sample.Seq <= in.SyncedSeq && in.wasTruncated(was) && !in.mayBeTruncatedForReplay(was) {
			return fmt.Sprintf("%s was cut, and message %d is gone", was.name(), sample.Seq), nil
		}
		isExplained, err := in.isRemovedOnPurpose(sample, m)
		if err != nil {
			return "", err
		}
		if !isExplained {
			return fmt.Sprintf("message %d of %s is gone, and nothing has removed it", sample.Seq, was.name()), nil
		}
	}
	return "", nil
}

// isRemovedOnPurpose reports whether the snapshot, the log or a limit of the stream explains that a sample is gone.
func (in *inspection) isRemovedOnPurpose(sample sampleMessage, m *messageFiles) (bool, error) {
	if in.snapshot.isRemoved(sample.Seq) || m.config.mayHaveExpired(sample, in.now) {
		return true, nil
	}
	missing, err := in.describeMissing(sample, m)
	return err == nil && missing.isExplained(), err
}

// lostSyncedPart reports whether a block has lost messages that the server had synced. was is the block's previous
// state. It is true if the server is stopped, and the block began at or before the snapshot's last message but now ends
// before it. The block's missing sample messages then indicate damage, because the Raft log cannot replay messages from
// before the snapshot.
func (in *inspection) lostSyncedPart(was block) bool {
	lastSeq := in.snapshot.lastSeq
	return in.serverStopped && was.First <= lastSeq && !slices.ContainsFunc(in.nextLedger.Blocks, func(b block) bool {
		return b.Index == was.Index && b.HighestSeq >= lastSeq
	})
}

func (in *inspection) wasTruncated(was block) bool {
	now := blockAt(in.nextLedger.Blocks, was.Index)
	return was.File.CreatedAt != 0 && now.File.sameFile(was.File) && now.Valid < was.Valid
}

// mayBeTruncatedForReplay reports whether the server's last start may have cut a block. For a replay, the server cuts the block with
// the snapshot's last message. It cuts after the newest message that was not removed, so the records of removed messages go too.
func (in *inspection) mayBeTruncatedForReplay(was block) bool {
	return was.First <= in.ReplayStartSeq && in.ReplayStartSeq <= was.HighestSeq && was.Last <= in.ReplayEndSeq
}

func (in *inspection) describeMissing(sample sampleMessage, m *messageFiles) (missing missingSample, err error) {
	if _, err := in.logChanges(); err != nil {
		return missing, err
	}
	missing = missingSample{
		sampleMessage: sample, config: m.config, log: in.log, isOldest: true, reconfigured: in.nextLedger.ReconfiguredIndex > in.snapshot.index,
		newerSeqs: int64(max(m.highestSeq, in.snapshot.lastSeq)) - int64(sample.Seq),
	}
	for _, b := range in.nextLedger.Blocks {
		if b.Last > sample.Seq {
			missing.newerBytes += b.File.Size
		}
		// A block with tombstones may outlive its messages, so it proves nothing.
		if b.Last != 0 && b.Last < sample.Seq && !b.HasTombstones {
			missing.isOldest = false
		}
	}
	return missing, nil
}
