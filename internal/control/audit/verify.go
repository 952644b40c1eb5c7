package audit

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

const (
	// maxClockRegression is how far a writer's clock may go back between two blocks before the report gets a note. Even
	// then it isn't a finding, because the hash chain proves the order. Otherwise, correcting a fast clock would fail
	// every later verification.
	maxClockRegression = 5 * time.Minute
	maxFindings        = 100
	// checkpointsToCover is the number of checkpoints that one writer may need to cover a block. After that many, every
	// block stored before the first of them must be covered. One is not enough: a checkpoint may reflect the stream as of
	// the checkpoint before last, and a paused server may have returned an even older state.
	checkpointsToCover = 5
)

// Verify checks the whole audit log for tampering, using its hash chains and signed checkpoints. docs/design/audit.md
// describes what this proves. signers lists the keys trusted to sign checkpoints. If it is empty, any key is accepted, and
// the report lists the keys found.
//
// Verify reads all replicas. It also reports replicas that differ, and a log that is shorter than its minimum retention.
// Such problems are findings in the report; an error means that the log could not be read.
//
// Access changes have their own stream. The report includes its findings and the time of its oldest entry.
func Verify(ctx context.Context, nc *nats.Conn, signers []string) (bus.AuditReport, error) {
	report, err := verifyStream(ctx, nc, mainStream, signers)
	if err != nil {
		return report, err
	}

	// Verify the stream of access changes too, and merge its results into the report.
	accessReport, err := verifyStream(ctx, nc, accessStream, signers)
	for _, finding := range accessReport.Findings {
		finding.Problem = "changes of access: " + finding.Problem
		report.Findings = append(report.Findings, finding)
	}
	for _, note := range accessReport.Notes {
		note.Problem = "changes of access: " + note.Problem
		report.Notes = append(report.Notes, note)
	}
	for _, signer := range accessReport.UntrustedSigners {
		addUntrustedSigner(&report, signer)
	}
	report.OK = report.OK && accessReport.OK
	report.Kept = append(report.Kept, accessReport.Kept...)
	return report, err
}

// verifyStream checks one audit stream for tampering: its retention and configuration, its hash chains and checkpoints,
// and that its replicas agree. Problems are findings in the report; an error means that the stream could not be read.
func verifyStream(ctx context.Context, nc *nats.Conn, source auditStream, signers []string) (bus.AuditReport, error) {
	info, err := streamInfo(ctx, nc, source)
	if err != nil {
		return bus.AuditReport{}, err
	}

	v := newVerifier(source, info.State.FirstSeq, signers)
	info.State.FirstTime = stream.OldestAuditTime(ctx, nc, info)
	v.checkRetention(info)
	if err := stream.Check(info.Config); err != nil {
		v.addFinding(0, "", 0, "%s", err)
	}
	if info.Config.FirstSeq > 1 {
		v.addFinding(0, "", 0, "the stream was created with %d as its first sequence", info.Config.FirstSeq)
	}
	v.checkBeginning(info)
	if info.State.Msgs == 0 {
		return v.finish(), nil
	}

	sawFirst := false
	result, err := replica.Read(ctx, nc, source.stream, func(m stream.Message) error {
		if !sawFirst { // the stream may have dropped more messages since info was fetched
			v.firstSeq = m.Sequence
			v.report.FirstSeq = m.Sequence
			sawFirst = true
		}
		v.checkMessage(m.Sequence, m.Subject, m.Data)
		return nil
	})
	if err != nil {
		return bus.AuditReport{}, err
	}

	for _, difference := range result.Differences {
		v.addFinding(0, "", 0, "%s", difference.Found)
	}
	return v.finish(), nil
}

// verifier checks the messages of an audit stream for tampering, one at a time and in order. It does no I/O, so that tests
// can check its findings byte by byte.
type verifier struct {
	stream          auditStream
	firstSeq        uint64          // first sequence of the stream, which has dropped the older ones
	trusted         map[string]bool // nil: any signer
	chains          map[string]*chain
	report          bus.AuditReport
	omittedFindings int // findings beyond maxFindings

	earlier   map[string]*verifier // one for each restored stretch of an earlier log
	isEarlier bool                 // this is such a verifier

	// The following fields are only used for an export file, which keeps blocks that the stream has long dropped.
	isFile                bool
	lastCheckpointAt      time.Time // time of the newest checkpoint
	mustBeCoveredBelowSeq uint64    // checkpoints should cover every block stored before this sequence
	firstUncovered        uint64    // sequence of the first block that is not covered yet; 0: none
}

// chain is the verifier's state for one writer's hash-linked sequence of audit blocks.
type chain struct {
	head                 blockRef
	lastBlockAt          time.Time
	blocks               []blockRef // every block, by number
	missing              []missingBlocks
	lastCoveredBlock     uint64              // newest block that a checkpoint confirms
	lastListedHeads      map[string]blockRef // the heads listed in this chain's newest checkpoint
	contradicted         bool                // a checkpoint contradicts it, which is reported once
	reportedMovedBlocks  bool                // its blocks have other sequences than when they were written, which is reported once
	restartSeq           uint64              // sequence number of block 1, if the chain has restarted
	recentCheckpointSeqs []uint64            // sequences of its last checkpoints
}

// missingBlocks is a range of missing block numbers. beforeSeq is the stream sequence of the next stored block.
type missingBlocks struct{ from, to, beforeSeq uint64 }

// newVerifier returns a verifier for an audit stream that begins at firstSeq. It trusts only checkpoints signed by one
// of signers, or by any key if signers is empty.
func newVerifier(source auditStream, firstSeq uint64, signers []string) *verifier {
	v := &verifier{stream: source, firstSeq: firstSeq, chains: map[string]*chain{}, earlier: map[string]*verifier{}}
	v.report = bus.AuditReport{
		FirstSeq: firstSeq, Chains: []bus.AuditChain{}, Signers: []string{},
		Findings: []bus.AuditFinding{}, Kept: []bus.AuditRetention{},
	}

	if len(signers) > 0 {
		v.trusted = map[string]bool{}
		for _, s := range signers {
			v.trusted[s] = true
		}
	}
	return v
}

// checkRetention records the time of the stream's oldest entry in the report. It adds a finding if the stream has dropped
// entries before its minimum retention period ended.
func (v *verifier) checkRetention(info *jetstream.StreamInfo) {
	promised, shortfall := stream.RetentionShortfall(v.stream.stream, info.State, info.TimeStamp)
	retention := bus.AuditRetention{Stream: v.stream.stream, PromisedSeconds: int64(promised / time.Second)}
	if info.State.Msgs > 0 {
		oldest := info.State.FirstTime.UTC().Truncate(time.Millisecond)
		retention.Oldest = &oldest
	}
	v.report.Kept = append(v.report.Kept, retention)

	if shortfall > 0 {
		v.addFinding(0, "", 0, "the oldest entry is %s old: the stream should keep all entries for %s, and has dropped some earlier",
			(promised - shortfall).Round(time.Second), promised)
	}
}

// minRecreatedSeq is less than the first sequence of a stream that was recreated empty, which is the Unix time in
// milliseconds. No stream reaches it by being written to.
const minRecreatedSeq = 1e12

// checkBeginning adds a finding if the stream's first messages are gone while it is less than half full. A stream that
// drops its oldest messages stays almost full.
func (v *verifier) checkBeginning(info *jetstream.StreamInfo) {
	first := info.State.FirstSeq
	switch {
	case first <= 1, info.State.Bytes >= uint64(info.Config.MaxBytes)/2: // nothing is gone, or it may have been dropped
	case first >= minRecreatedSeq: // still a finding, because an operator could erase the log this way
		v.addFinding(0, "", 0, "the stream was lost, and recreated empty at %s: earlier entries are missing, even if a restore has "+
			"brought back those in a backup", time.UnixMilli(int64(first)).UTC().Format(time.RFC3339))
	default:
		v.addFinding(0, "", 0,
			"the stream begins at sequence %d and holds %d of %d bytes: somebody removed the oldest messages; the stream was not full",
			first, info.State.Bytes, info.Config.MaxBytes)
	}
}

// addFinding adds a problem to the report. seq, instance and blockNum locate it, and are zero where they don't apply.
// Beyond maxFindings, problems are only counted.
func (v *verifier) addFinding(seq uint64, instance string, blockNum uint64, format string, args ...any) {
	if len(v.report.Findings) == maxFindings {
		v.omittedFindings++
		return
	}
	v.report.Findings = append(v.report.Findings,
		bus.AuditFinding{Seq: seq, Instance: instance, N: blockNum, Problem: fmt.Sprintf(format, args...)})
}

// addUntrustedSigner lists signer in the report, once. The list is limited, because a forger can use any number of keys.
func addUntrustedSigner(report *bus.AuditReport, signer string) {
	if len(report.UntrustedSigners) < maxFindings && !slices.Contains(report.UntrustedSigners, signer) {
		report.UntrustedSigners = append(report.UntrustedSigners, signer)
	}
}

// checkMessage verifies the next message of the audit stream, and adds any problems to the report.
func (v *verifier) checkMessage(seq uint64, subject string, data []byte) {
	v.report.LastSeq = seq
	instance := strings.TrimPrefix(subject, v.stream.prefix)
	if strings.HasPrefix(instance, stream.BarrierPrefix) {
		return // not a block, but a message with which a writer tests the stream
	}
	if !instancePattern.MatchString(instance) {
		v.addFinding(seq, "", 0, "a message has the subject %.80q, which belongs to no instance", sanitizeText(subject))
		return
	}

	b, sig, err := decodeBlock(data)
	if err != nil {
		v.addFinding(seq, instance, 0, "the message is not a readable block: %s", sanitizeText(err.Error()))
		return
	}
	if b.Instance != instance {
		v.addFinding(seq, instance, b.N, "this chain contains a block of %s", b.Instance)
		return
	}

	v.report.Blocks++
	v.report.Entries += len(b.Entries)
	v.report.Dropped += b.Dropped

	// Add the block to its writer's hash chain.
	c := v.chain(instance)
	ref := blockRef{N: b.N, Seq: seq, Hash: hashOf(data)}
	if !v.linkBlock(c, b, ref) {
		return
	}

	// A clock that went back is only worth a note, because the hash chain proves the order.
	if b.At.Before(c.lastBlockAt.Add(-maxClockRegression)) && len(v.report.Notes) < maxFindings {
		note := fmt.Sprintf("the writer's clock went back from %s to %s", c.lastBlockAt.Format(time.RFC3339), b.At.Format(time.RFC3339))
		v.report.Notes = append(v.report.Notes, bus.AuditFinding{Seq: seq, Instance: instance, N: b.N, Problem: note})
	}
	c.lastBlockAt = b.At

	if sig != nil {
		v.checkCheckpoint(c, b, ref, data, sig)
	}
	if b.Restored != nil && !v.isEarlier {
		v.checkRestored(seq, b.N, data)
		v.noteOlderEntries(b.Entries)
	}
}

// noteOlderEntries moves the time of the oldest entry in the report back to that of restored entries.
func (v *verifier) noteOlderEntries(entries []bus.AuditEntry) {
	if len(entries) == 0 || len(v.report.Kept) == 0 {
		return
	}
	if oldest := v.report.Kept[0].Oldest; oldest != nil && entries[0].At.Before(*oldest) {
		*oldest = entries[0].At
	}
}

// chain returns the state of the named writer's chain, creating it if needed.
func (v *verifier) chain(name string) *chain {
	if v.chains[name] == nil {
		v.chains[name] = &chain{}
	}
	return v.chains[name]
}

// linkBlock checks that block b, which is stored at ref, continues its writer's hash chain c, and adds it to the chain.
// Blocks are numbered from 1 (N), and each names its predecessor's hash (Prev) and stream sequence (PrevSeq). Anything
// that doesn't fit is recorded as a finding or as a gap.
//
// It returns false for a duplicate or out-of-order block, whose content the caller must then ignore.
func (v *verifier) linkBlock(c *chain, b block[bus.AuditEntry], ref blockRef) bool {
	// A chain can legitimately start again at block 1, after the stream has dropped all its blocks. Only an export file
	// shows both runs. Finish checking the old run, for blocks that no checkpoint has signed, and start afresh.
	if v.isFile && b.N == 1 && c.head.N > 0 && ref.Seq > c.head.Seq {
		v.checkUncovered(b.Instance, c)
		*c = chain{restartSeq: ref.Seq}
	}

	// c.head is the chain's newest block so far, and its N is 0 if there is none. v.firstSeq is where the stream or
	// export file begins. The first matching case applies, and none matches for a block that simply continues the
	// chain.
	i, isDuplicate := c.findBlock(b.N)
	isSecondBlockOne := false
	switch {
	case v.isFile && c.head.N == 0 && b.N > 1 && b.PrevSeq >= v.firstSeq:
		// A gap: this is the chain's first block in the file, but its predecessor should be in the file too.
		c.missing = append(c.missing, missingBlocks{b.N - 1, b.N - 1, ref.Seq})
	case isDuplicate && c.blocks[i].Hash == ref.Hash: // an exact copy
		v.addFinding(ref.Seq, b.Instance, b.N, "block %d is stored again, as a copy of sequence %d", b.N, c.blocks[i].Seq)
		return false
	case isDuplicate: // the same number with different content
		v.addFinding(ref.Seq, b.Instance, b.N, "there is a second block %d: the first one has sequence %d", b.N, c.blocks[i].Seq)

		// A second block 1 has been reported, but still becomes the head, so that the blocks after it are checked
		// against it.
		isSecondBlockOne = b.N == 1
		if !isSecondBlockOne {
			return false
		}
	case b.N < c.head.N: // it arrived late, and fills a gap
		v.addFinding(ref.Seq, b.Instance, b.N, "out of order: block %d comes after block %d", b.N, c.head.N)
		c.removeMissing(b.N)
		c.blocks = slices.Insert(c.blocks, i, ref)
		return false
	case c.head.N == 0 && b.N > 1 && v.firstSeq > 1:
		// Not a problem: this is the first block seen of its chain, and the stream may have dropped the earlier ones.
	case b.N > c.head.N+1: // a gap
		c.missing = append(c.missing, missingBlocks{c.head.N + 1, b.N - 1, ref.Seq})
	case b.Prev != c.head.Hash: // the number fits, but the hash doesn't
		v.addFinding(c.head.Seq, b.Instance, c.head.N,
			"block %d does not match the hash in block %d (sequence %d): somebody altered one of the two", c.head.N, b.N,
			ref.Seq)
	case b.PrevSeq != c.head.Seq && !c.reportedMovedBlocks: // the predecessor is intact, but has moved in the stream
		c.reportedMovedBlocks = true // report this once, as the rest of the chain may have moved too
		v.addFinding(c.head.Seq, b.Instance, c.head.N,
			"block %d had sequence %d when block %d was written: somebody rewrote the stream", c.head.N, b.PrevSeq, b.N)
	}

	// c.blocks has one entry for each number, and keeps the original block 1.
	if !isSecondBlockOne {
		c.blocks = slices.Insert(c.blocks, i, ref)
	}
	c.head = ref
	return true
}

// findBlock returns the index of block number n in c.blocks, and whether it is there. If it isn't, the index is where
// it would be inserted.
func (c *chain) findBlock(n uint64) (int, bool) {
	if n > c.head.N && (len(c.blocks) == 0 || c.blocks[len(c.blocks)-1].N < n) {
		return len(c.blocks), false // the common case: a new block
	}
	return slices.BinarySearchFunc(c.blocks, n, func(ref blockRef, n uint64) int { return cmp.Compare(ref.N, n) })
}

// removeMissing removes block number n, which was found out of order, from the chain's missing ranges.
func (c *chain) removeMissing(n uint64) {
	for i, gap := range c.missing {
		if n < gap.from || n > gap.to {
			continue
		}

		// Split the range around n.
		var remaining []missingBlocks
		if gap.from < n {
			remaining = append(remaining, missingBlocks{gap.from, n - 1, gap.beforeSeq})
		}
		if n < gap.to {
			remaining = append(remaining, missingBlocks{n + 1, gap.to, gap.beforeSeq})
		}
		c.missing = slices.Replace(c.missing, i, i+1, remaining...)
		return
	}
}

// findSigner returns the key that made sig, the signature of the checkpoint data, or "" if that is unknown. named is the
// key that the checkpoint names. The trusted keys are tried too, because during a key rotation, earlier releases named
// the old key but signed with the new one.
func (v *verifier) findSigner(data []byte, named string, sig []byte) string {
	if hasValidSignature(data, named, sig) {
		return named
	}
	for key := range v.trusted {
		if hasValidSignature(data, key, sig) {
			return key
		}
	}
	return ""
}

// checkCheckpoint verifies the checkpoint b, a signed block that lists the newest block (head) of every writer's hash
// chain. Through the hashes, the signature covers all earlier blocks of those chains too. b belongs to ownChain and is
// stored at checkpointRef, and sig is its signature of data.
//
// The signature must be valid and trusted, each listed head must match its chain, and no head may go back or disappear
// since the same writer's previous checkpoint.
func (v *verifier) checkCheckpoint(ownChain *chain, b block[bus.AuditEntry], checkpointRef blockRef, data, sig []byte) {
	signer := v.findSigner(data, b.Signer, sig)
	if signer == "" {
		v.addFinding(checkpointRef.Seq, b.Instance, b.N,
			"the checkpoint has no valid signature of %.60s: somebody forged or altered it", sanitizeText(b.Signer))
		return
	}
	if v.trusted != nil && !v.trusted[signer] {
		v.addFinding(checkpointRef.Seq, b.Instance, b.N, "the checkpoint is signed by %s, which is not trusted", signer)
		addUntrustedSigner(&v.report, signer)
		return
	}

	v.report.Checkpoints++
	if !slices.Contains(v.report.Signers, signer) {
		v.report.Signers = append(v.report.Signers, signer)
	}
	ownChain.lastCoveredBlock = max(ownChain.lastCoveredBlock, b.N) // a checkpoint also covers its own chain, up to itself
	v.lastCheckpointAt = b.At

	// Update the bound that is used later to find forged blocks. A checkpoint can lag behind the stream, but a genuine
	// block is covered within checkpointsToCover checkpoints of any one writer. So keep the sequences of that many.
	// Every block stored before the oldest of them should be covered by now.
	ownChain.recentCheckpointSeqs = append(ownChain.recentCheckpointSeqs, checkpointRef.Seq)
	if n := len(ownChain.recentCheckpointSeqs); n > checkpointsToCover {
		ownChain.recentCheckpointSeqs = ownChain.recentCheckpointSeqs[n-checkpointsToCover:]
		v.mustBeCoveredBelowSeq = max(v.mustBeCoveredBelowSeq, ownChain.recentCheckpointSeqs[0])
	}

	// Check that no head has gone back, and that each matches its chain.
	//
	// A chain may restart or disappear once the stream has dropped its blocks, that is, once they are before
	// v.firstSeq. An export file keeps those blocks and doesn't show when the stream dropped them. So for a file, both
	// comparisons with the previous checkpoint are skipped.
	for _, name := range slices.Sorted(maps.Keys(b.Heads)) {
		head := b.Heads[name]
		previousHead := ownChain.lastListedHeads[name]
		if head.N < previousHead.N && previousHead.Seq >= v.firstSeq && !v.isFile {
			v.addFinding(checkpointRef.Seq, b.Instance, b.N,
				"the checkpoint names block %d of %s, but the previous checkpoint names block %d", head.N, name, previousHead.N)
		}
		if head.Seq < v.firstSeq {
			continue // the stream has dropped that block
		}
		if v.isEarlier && name == RestoreChain {
			continue // a second restore has unpacked those blocks
		}
		v.checkHead(name, head, checkpointRef.Seq)
	}

	// Check that no chain has disappeared.
	for _, name := range slices.Sorted(maps.Keys(ownChain.lastListedHeads)) {
		if _, isListed := b.Heads[name]; !isListed && ownChain.lastListedHeads[name].Seq >= v.firstSeq && !v.isFile {
			v.addFinding(checkpointRef.Seq, b.Instance, b.N, "the checkpoint omits %s, which the previous checkpoint names", name)
		}
	}
	ownChain.lastListedHeads = b.Heads
}

// checkHead checks that the named writer's hash chain contains, unchanged, the block ref that a checkpoint lists as
// that chain's newest. If so, the chain counts as confirmed (covered) up to that block. Otherwise it adds a finding.
// checkpointSeq is the checkpoint's stream sequence.
func (v *verifier) checkHead(name string, ref blockRef, checkpointSeq uint64) {
	c := v.chain(name)
	if c.contradicted || ref.Seq < c.restartSeq {
		// A contradiction is reported only once, because every later checkpoint would repeat it. Blocks from before a
		// restart of the chain are no longer tracked.
		return
	}

	i, found := c.findBlock(ref.N)
	c.contradicted = true // reset below if the block matches
	switch {
	case !found:
		v.addFinding(0, name, ref.N, "block %d, which the checkpoint at sequence %d names, is missing", ref.N, checkpointSeq)
	case c.blocks[i].Hash != ref.Hash:
		v.addFinding(c.blocks[i].Seq, name, ref.N,
			"block %d does not match the checkpoint at sequence %d: somebody altered a block from %d to %d", ref.N, checkpointSeq,
			c.lastCoveredBlock+1, ref.N)
	case c.blocks[i].Seq != ref.Seq:
		v.addFinding(c.blocks[i].Seq, name, ref.N,
			"block %d had sequence %d when the checkpoint at sequence %d was made: somebody rewrote the stream", ref.N,
			ref.Seq, checkpointSeq)
	default:
		c.contradicted = false
		c.lastCoveredBlock = max(c.lastCoveredBlock, ref.N)
	}
}

// finish completes and returns the report, adding findings for missing blocks and a summary of each chain.
func (v *verifier) finish() bus.AuditReport {
	for _, name := range slices.Sorted(maps.Keys(v.chains)) {
		c := v.chains[name]
		for _, gap := range c.missing {
			if gap.from == gap.to {
				v.addFinding(0, name, gap.from, "block %d is missing before sequence %d", gap.from, gap.beforeSeq)
			} else {
				v.addFinding(0, name, gap.from, "blocks %d to %d are missing before sequence %d", gap.from, gap.to, gap.beforeSeq)
			}
		}

		if len(c.blocks) == 0 {
			continue
		}

		// Count the blocks after c.covered, the newest one that a signed checkpoint confirms. i becomes the index of
		// the first of them.
		i, found := c.findBlock(c.lastCoveredBlock)
		if found {
			i++
		}
		v.report.Unsigned += len(c.blocks) - i
		v.report.Chains = append(v.report.Chains, bus.AuditChain{Instance: name, First: c.blocks[0].N, Last: c.head.N, Head: c.head.Hash})
	}

	v.addEarlierReports()
	if v.omittedFindings > 0 {
		v.report.Findings = append(v.report.Findings, bus.AuditFinding{Problem: fmt.Sprintf("and %d more findings", v.omittedFindings)})
	}
	slices.Sort(v.report.Signers)
	v.report.OK = len(v.report.Findings) == 0
	return v.report
}
