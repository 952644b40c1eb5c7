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
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

const (
	// maxClockRegression is the largest step back of a writer's clock between two blocks that gets no note. A larger one is no
	// finding, because the hash chain proves the order, and correcting a fast clock would otherwise fail every later verification.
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
	all, err := verify(ctx, nc, mainStream, signers)
	if err != nil {
		return all, err
	}
	changes, err := verify(ctx, nc, accessStream, signers)
	for _, f := range changes.Findings {
		f.Problem = "changes of access: " + f.Problem
		all.Findings = append(all.Findings, f)
	}
	for _, note := range changes.Notes {
		note.Problem = "changes of access: " + note.Problem
		all.Notes = append(all.Notes, note)
	}
	all.OK = all.OK && changes.OK
	all.Kept = append(all.Kept, changes.Kept...)
	return all, err
}

func verify(ctx context.Context, nc *nats.Conn, s auditStream, signers []string) (bus.AuditReport, error) {
	info, err := streamInfo(ctx, nc, s)
	if err != nil {
		return bus.AuditReport{}, err
	}
	v := newVerifier(s, info.State.FirstSeq, signers)
	v.checkRetention(info)
	if err := stream.Check(info.Config); err != nil {
		v.addFinding(0, "", 0, "%s", err)
	}
	if info.Config.FirstSeq > 1 {
		v.addFinding(0, "", 0, "the stream was created with %d as its first sequence", info.Config.FirstSeq)
	}
	// A stream that drops its oldest messages stays full, except for the space of one
	// message.
	if info.State.FirstSeq > 1 && info.State.Bytes < uint64(info.Config.MaxBytes)/2 {
		v.addFinding(0, "", 0,
			"the stream begins at sequence %d and holds %d of %d bytes: somebody removed the oldest messages; the stream was not full",
			info.State.FirstSeq, info.State.Bytes, info.Config.MaxBytes)
	}
	if info.State.Msgs == 0 {
		return v.finish(), nil
	}
	seen := false
	read, err := replica.Read(ctx, nc, s.stream, func(m stream.Message) error {
		if !seen { // the stream may have dropped more messages since the question
			v.firstSeq = m.Sequence
			v.report.FirstSeq = m.Sequence
			seen = true
		}
		v.checkMessage(m.Sequence, m.Subject, m.Data)
		return nil
	})
	if err != nil {
		return bus.AuditReport{}, err
	}
	for _, d := range read.Differences {
		v.addFinding(0, "", 0, "%s", d.Found)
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

	// The following fields are only used for an export file, which keeps blocks that the stream has long dropped.
	isFile           bool
	lastCheckpointAt time.Time // time of the newest checkpoint
	coveredBelow     uint64    // what was stored before this sequence is covered by a checkpoint
	firstUncovered   uint64    // sequence of the first block that is not covered yet; 0: none
}

// chain is the verifier's state for one writer's hash-linked sequence of audit blocks.
type chain struct {
	head           blockRef
	lastBlockAt    time.Time
	blocks         []blockRef // every block, by number
	missing        []missingBlocks
	covered        uint64              // newest block that a checkpoint confirms
	heads          map[string]blockRef // the heads that the newest checkpoint of this chain names
	broken         bool                // a checkpoint contradicts it, which is reported once
	resequenced    bool                // its blocks have other sequences than when they were written, which is reported once
	restartSeq     uint64              // sequence number of block 1, if the chain has restarted
	checkpointSeqs []uint64            // sequences of its last checkpoints
}

type missingBlocks struct{ from, to, before uint64 } // missingBlocks is a range of missing block numbers. before is the stream sequence of the next stored block.

func newVerifier(source auditStream, first uint64, signers []string) *verifier {
	v := &verifier{stream: source, firstSeq: first, chains: map[string]*chain{}}
	v.report = bus.AuditReport{
		FirstSeq: first, Chains: []bus.AuditChain{}, Signers: []string{},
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
	promised, missing := stream.RetentionShortfall(v.stream.stream, info.State, info.TimeStamp)
	k := bus.AuditRetention{Stream: v.stream.stream, PromisedSeconds: int64(promised / time.Second)}
	if info.State.Msgs > 0 {
		at := info.State.FirstTime.UTC().Truncate(time.Millisecond)
		k.Oldest = &at
	}
	v.report.Kept = append(v.report.Kept, k)
	if missing > 0 {
		v.addFinding(0, "", 0, "the oldest entry is %s old: the stream should keep all entries for %s, and has dropped some earlier",
			(promised - missing).Round(time.Second), promised)
	}
}

func (v *verifier) addFinding(seq uint64, instance string, n uint64, format string, args ...any) {
	if len(v.report.Findings) == maxFindings {
		v.omittedFindings++
		return
	}
	v.report.Findings = append(v.report.Findings,
		bus.AuditFinding{Seq: seq, Instance: instance, N: n, Problem: fmt.Sprintf(format, args...)})
}

// checkMessage verifies the next message of the audit stream, and adds any problems to the report.
func (v *verifier) checkMessage(seq uint64, subject string, data []byte) {
	v.report.LastSeq = seq
	instance := strings.TrimPrefix(subject, v.stream.prefix)
	if strings.HasPrefix(instance, stream.BarrierPrefix) {
		return // a write probe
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
	c := v.chain(instance)
	here := blockRef{N: b.N, Seq: seq, Hash: hashOf(data)}
	if !v.linkBlock(c, b, here) {
		return
	}
	if b.At.Before(c.lastBlockAt.Add(-maxClockRegression)) && len(v.report.Notes) < maxFindings {
		note := fmt.Sprintf("the writer's clock went back from %s to %s", c.lastBlockAt.Format(time.RFC3339), b.At.Format(time.RFC3339))
		v.report.Notes = append(v.report.Notes, bus.AuditFinding{Seq: seq, Instance: instance, N: b.N, Problem: note})
	}
	c.lastBlockAt = b.At
	if sig != nil {
		v.checkCheckpoint(c, b, here, data, sig)
	}
}

func (v *verifier) chain(name string) *chain {
	if v.chains[name] == nil {
		v.chains[name] = &chain{}
	}
	return v.chains[name]
}

// linkBlock adds block b to the chain c, and reports findings if it does not follow the previous block. It returns false
// for a duplicate or out-of-order block, whose content the caller must then ignore.
func (v *verifier) linkBlock(c *chain, b block[bus.AuditEntry], here blockRef) bool {
	if v.isFile && b.N == 1 && c.head.N > 0 && here.Seq > c.head.Seq { // the chain begins anew, after the stream had dropped all its blocks
		v.checkUncovered(b.Instance, c)
		*c = chain{restartSeq: here.Seq}
	}
	i, known := c.findBlock(b.N)
	restart := false
	switch {
	case v.isFile && c.head.N == 0 && b.N > 1 && b.PrevSeq >= v.firstSeq:
		c.missing = append(c.missing, missingBlocks{b.N - 1, b.N - 1, here.Seq})
	case known && c.blocks[i].Hash == here.Hash:
		v.addFinding(here.Seq, b.Instance, b.N, "block %d is stored again, as a copy of sequence %d", b.N, c.blocks[i].Seq)
		return false
	case known:
		v.addFinding(here.Seq, b.Instance, b.N, "there is a second block %d: the first one has sequence %d", b.N, c.blocks[i].Seq)
		restart = b.N == 1
		if !restart {
			return false
		}
	case b.N < c.head.N:
		v.addFinding(here.Seq, b.Instance, b.N, "out of order: block %d comes after block %d", b.N, c.head.N)
		c.removeMissing(b.N)
		c.blocks = slices.Insert(c.blocks, i, here)
		return false
	case c.head.N == 0 && b.N > 1 && v.firstSeq > 1:
		// The stream may have dropped the blocks before it.
	case b.N > c.head.N+1:
		c.missing = append(c.missing, missingBlocks{c.head.N + 1, b.N - 1, here.Seq})
	case b.Prev != c.head.Hash:
		v.addFinding(c.head.Seq, b.Instance, c.head.N,
			"block %d does not match the hash in block %d (sequence %d): somebody altered one of the two", c.head.N, b.N,
			here.Seq)
	case b.PrevSeq != c.head.Seq && !c.resequenced:
		c.resequenced = true // the rest of the chain may have moved too
		v.addFinding(c.head.Seq, b.Instance, c.head.N,
			"block %d had sequence %d when block %d was written: somebody rewrote the stream", c.head.N, b.PrevSeq, b.N)
	}
	if !restart {
		c.blocks = slices.Insert(c.blocks, i, here)
	}
	c.head = here
	return true
}

func (c *chain) findBlock(n uint64) (int, bool) {
	if n > c.head.N && (len(c.blocks) == 0 || c.blocks[len(c.blocks)-1].N < n) {
		return len(c.blocks), false
	}
	return slices.BinarySearchFunc(c.blocks, n, func(ref blockRef, n uint64) int { return cmp.Compare(ref.N, n) })
}

// removeMissing removes block number n, which was found out of order, from the chain's missing ranges.
func (c *chain) removeMissing(n uint64) {
	for i, m := range c.missing {
		if n < m.from || n > m.to {
			continue
		}
		var rest []missingBlocks
		if m.from < n {
			rest = append(rest, missingBlocks{m.from, n - 1, m.before})
		}
		if n < m.to {
			rest = append(rest, missingBlocks{n + 1, m.to, m.before})
		}
		c.missing = slices.Replace(c.missing, i, i+1, rest...)
		return
	}
}

// checkCheckpoint verifies a checkpoint's signature. It then checks that each chain contains the block that the checkpoint
// lists as that chain's newest.
func (v *verifier) checkCheckpoint(own *chain, b block[bus.AuditEntry], here blockRef, data, sig []byte) {
	if !hasValidSignature(data, b.Signer, sig) {
		v.addFinding(here.Seq, b.Instance, b.N,
			"the checkpoint has no valid signature of %.60s: somebody forged or altered it", sanitizeText(b.Signer))
		return
	}
	if v.trusted != nil && !v.trusted[b.Signer] {
		v.addFinding(here.Seq, b.Instance, b.N, "the checkpoint is signed by %s, which is not trusted", b.Signer)
		return
	}
	v.report.Checkpoints++
	if !slices.Contains(v.report.Signers, b.Signer) {
		v.report.Signers = append(v.report.Signers, b.Signer)
	}
	own.covered = max(own.covered, b.N)
	v.lastCheckpointAt = b.At
	own.checkpointSeqs = append(own.checkpointSeqs, here.Seq)
	if n := len(own.checkpointSeqs); n > checkpointsToCover {
		own.checkpointSeqs = own.checkpointSeqs[n-checkpointsToCover:]
		v.coveredBelow = max(v.coveredBelow, own.checkpointSeqs[0])
	}
	for _, name := range slices.Sorted(maps.Keys(b.Heads)) {
		ref := b.Heads[name]
		before := own.heads[name]
		if ref.N < before.N && before.Seq >= v.firstSeq && !v.isFile {
			v.addFinding(here.Seq, b.Instance, b.N,
				"the checkpoint names block %d of %s, but the previous checkpoint names block %d", ref.N, name, before.N)
		}
		if ref.Seq < v.firstSeq {
			continue // trimmed
		}
		v.checkHead(name, ref, here.Seq)
	}
	for _, name := range slices.Sorted(maps.Keys(own.heads)) {
		if _, named := b.Heads[name]; !named && own.heads[name].Seq >= v.firstSeq && !v.isFile {
			v.addFinding(here.Seq, b.Instance, b.N, "the checkpoint omits %s, which the previous checkpoint names", name)
		}
	}
	own.heads = b.Heads
}

// checkHead checks that the named chain contains block ref unchanged. by is the stream sequence of the checkpoint that lists
// ref.
func (v *verifier) checkHead(name string, ref blockRef, by uint64) {
	c := v.chain(name)
	if c.broken || ref.Seq < c.restartSeq {
		return // reported already: every later checkpoint contradicts it too
	}
	i, known := c.findBlock(ref.N)
	c.broken = true
	switch {
	case !known:
		v.addFinding(0, name, ref.N, "block %d, which the checkpoint at sequence %d names, is missing", ref.N, by)
	case c.blocks[i].Hash != ref.Hash:
		v.addFinding(c.blocks[i].Seq, name, ref.N,
			"block %d does not match the checkpoint at sequence %d: somebody altered a block from %d to %d", ref.N, by,
			c.covered+1, ref.N)
	case c.blocks[i].Seq != ref.Seq:
		v.addFinding(c.blocks[i].Seq, name, ref.N,
			"block %d had sequence %d when the checkpoint at sequence %d was made: somebody rewrote the stream", ref.N,
			ref.Seq, by)
	default:
		c.broken = false
		c.covered = max(c.covered, ref.N)
	}
}

// finish completes and returns the report, adding findings for missing blocks and a summary of each chain.
func (v *verifier) finish() bus.AuditReport {
	for _, name := range slices.Sorted(maps.Keys(v.chains)) {
		c := v.chains[name]
		for _, m := range c.missing {
			if m.from == m.to {
				v.addFinding(0, name, m.from, "block %d is missing before sequence %d", m.from, m.before)
			} else {
				v.addFinding(0, name, m.from, "blocks %d to %d are missing before sequence %d", m.from, m.to, m.before)
			}
		}
		if len(c.blocks) == 0 {
			continue
		}
		i, known := c.findBlock(c.covered)
		if known {
			i++
		}
		v.report.Unsigned += len(c.blocks) - i
		v.report.Chains = append(v.report.Chains, bus.AuditChain{Instance: name, First: c.blocks[0].N, Last: c.head.N, Head: c.head.Hash})
	}
	if v.omittedFindings > 0 {
		v.report.Findings = append(v.report.Findings, bus.AuditFinding{Problem: fmt.Sprintf("and %d more findings", v.omittedFindings)})
	}
	slices.Sort(v.report.Signers)
	v.report.OK = len(v.report.Findings) == 0
	return v.report
}
