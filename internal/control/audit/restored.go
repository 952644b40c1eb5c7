package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// This file defines how a log stores the blocks of an earlier log, and verifies them.
//
// The services of a new cluster have begun their chains before a restore can run, and treat a replaced stream as
// tampering. So a restore only appends, to a chain of its own. Each of its blocks has the entries of several earlier
// blocks, and everything else that is needed to rebuild those byte for byte. Readers need to know nothing about this.

// RestoreChain is the instance name of the blocks that a restore writes.
const RestoreChain = "unibusctl-restore"

// maxRawSize is how much a restore keeps of a message that isn't a block. In base64, it must fit into one.
const maxRawSize = 42 << 10

// restoredBlocks describes the earlier blocks from which a block's entries come.
type restoredBlocks struct {
	origin
	Blocks []restoredBlock `json:"blocks"`
}

// origin identifies a stretch of an earlier log that was restored without a gap.
type origin struct {
	Run    string `json:"run"`
	Signer string `json:"signer"` // the key that signed the backup, and that the operator trusted
}

// restoredBlock is an earlier block without its entries.
type restoredBlock struct {
	blockLine
	Entries int `json:"entries,omitempty"` // how many it had
}

// pack splits a message of source for storing it in a block of RestoreChain.
func pack(source auditStream, m bus.AuditBlock) ([]json.RawMessage, restoredBlock) {
	if b, _, err := decodeBlock(m.Data); err == nil && b.Restored == nil && len(m.Data) <= maxBlockSize {
		_, entries, rest := splitBlock(m)
		if joined, err := joinBlock(source, entries, rest); err == nil && joined.Subject == m.Subject && bytes.Equal(joined.Data, m.Data) {
			return entries, restoredBlock{rest, len(entries)}
		}
	}
	return nil, restoredBlock{blockLine: blockLine{Seq: m.Seq, Subject: m.Subject, Raw: m.Data[:min(len(m.Data), maxRawSize)]}}
}

// unpack returns the earlier blocks that data, a block of RestoreChain in source, contains.
func unpack(source auditStream, data []byte) (origin, []bus.AuditBlock, error) {
	var b block[json.RawMessage]
	if err := json.Unmarshal(data, &b); err != nil {
		return origin{}, nil, err
	}
	if b.Restored == nil {
		return origin{}, nil, errors.New("it has no earlier blocks")
	}

	var blocks []bus.AuditBlock
	for _, earlier := range b.Restored.Blocks {
		if earlier.Entries < 0 || earlier.Entries > len(b.Entries) {
			return origin{}, nil, errors.New("entries of its earlier blocks are missing")
		}
		m, err := joinBlock(source, b.Entries[:earlier.Entries], earlier.blockLine)
		if err != nil {
			return origin{}, nil, err
		}
		blocks = append(blocks, m)
		b.Entries = b.Entries[earlier.Entries:]
	}
	if len(b.Entries) > 0 {
		return origin{}, nil, errors.New("it has entries that belong to no earlier block")
	}
	return b.Restored.origin, blocks, nil
}

// checkRestored verifies the earlier blocks in data, which is block n of RestoreChain, against their own chains and
// checkpoints. A backup and a restore therefore don't hide that a log was tampered with.
func (v *verifier) checkRestored(seq, n uint64, data []byte) {
	from, blocks, err := unpack(v.stream, data)
	if err != nil {
		v.addFinding(seq, RestoreChain, n, "the restored block is malformed: %s", sanitizeText(err.Error()))
		return
	}

	for _, m := range blocks {
		if v.earlier[from.Run] == nil {
			v.earlier[from.Run] = v.newEarlierVerifier(m.Seq, from.Signer)
		}
		v.earlier[from.Run].checkMessage(m.Seq, m.Subject, m.Data)
	}
}

// newEarlierVerifier returns a verifier for a restored stretch that begins at firstSeq. It also trusts the signer of the
// backup, because the new cluster may have other keys.
func (v *verifier) newEarlierVerifier(firstSeq uint64, backupSigner string) *verifier {
	earlier := newVerifier(v.stream, firstSeq, slices.Collect(maps.Keys(v.trusted)))
	earlier.isEarlier = true
	if earlier.trusted != nil {
		earlier.trusted[backupSigner] = true
	}
	return earlier
}

// addEarlierReports adds the results for the restored stretches to v's report. It leaves out their checkpoints and
// signers, which prove nothing about the present log.
func (v *verifier) addEarlierReports() {
	for _, run := range slices.Sorted(maps.Keys(v.earlier)) {
		report := v.earlier[run].finish()
		for _, f := range report.Findings {
			v.addFinding(f.Seq, f.Instance, f.N, "in the log from before a restore: %s", f.Problem)
		}
		for _, signer := range report.UntrustedSigners {
			addUntrustedSigner(&v.report, signer)
		}
		v.report.Dropped += report.Dropped
	}
	clear(v.earlier)
}
