package audit

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
)

// An export file stores each audit message as JSON lines that log collectors understand: one for each entry, like a
// bus.AuditRecord, and then one for the block. Lines and stored bytes convert into each other exactly, so any change to
// a file is detected.

// blockLine is the last JSON line of a message in an export file.
type blockLine struct {
	Seq       uint64          `json:"seq"`
	Block     json.RawMessage `json:"block,omitempty"` // the block without its entries
	Signature string          `json:"signature,omitempty"`

	// Subject and Raw hold a message that cannot be converted to entry lines.
	Subject string `json:"subject,omitempty"`
	Raw     []byte `json:"raw,omitempty"`
}

// RestartLine marks the point in an export file where the cluster's audit log was replaced by a new one, whose sequence
// numbers and chains start again.
const RestartLine = `{"seq":0,"notice":"a new audit log begins here, as after a restore"}` + "\n"

// entryLinePrefix returns the JSON prefix of an entry's line in an export file: its sequence, index and instance.
func entryLinePrefix(seq uint64, index int, instance string) []byte {
	return fmt.Appendf(nil, `{"seq":%d,"index":%d,"instance":"%s",`, seq, index, instance)
}

// ExportLines converts a stored audit message to the JSON lines of an export file: one for each entry, and a last one
// for the rest of the block. A message that can't be restored exactly from such lines is exported as a single line of
// raw bytes.
func ExportLines(m bus.AuditBlock) []byte {
	instance, entries, rest := splitBlock(m)
	if rest.Block == nil {
		return rawLine(m)
	}

	// Each entry's line is its JSON object, with the entry's position inserted as the first fields.
	var out []byte
	for i, entry := range entries {
		out = append(append(out, entryLinePrefix(m.Seq, i, instance)...), bytes.TrimPrefix(entry, []byte("{"))...)
		out = append(out, '\n')
	}
	out = appendLine(out, rest)

	// Use the lines only if they convert back to the same message.
	if restored, err := parseLines(out); err != nil || restored.Subject != m.Subject || !bytes.Equal(restored.Data, m.Data) {
		return rawLine(m)
	}
	return out
}

func rawLine(m bus.AuditBlock) []byte {
	return appendLine(nil, blockLine{Seq: m.Seq, Subject: m.Subject, Raw: m.Data})
}

// isExportOf reports whether lines are what an export writes for m. rc.8 doesn't know restored blocks, and so exports
// them as raw bytes.
func isExportOf(lines []byte, m bus.AuditBlock) bool {
	return bytes.Equal(ExportLines(m), lines) || (m.Subject == mainStream.prefix+RestoreChain && bytes.Equal(rawLine(m), lines))
}

// splitBlock separates a stored message into its entries and the rest. rest.Block is nil if the message isn't a block.
func splitBlock(m bus.AuditBlock) (instance string, entries []json.RawMessage, rest blockLine) {
	var b block[json.RawMessage]
	jsonLine, signature, _ := bytes.Cut(m.Data, []byte("\n"))
	if json.Unmarshal(jsonLine, &b) != nil {
		return "", nil, blockLine{}
	}

	entries, b.Entries = b.Entries, nil
	blockJSON, _ := json.Marshal(b) // nil after an error
	return b.Instance, entries, blockLine{Seq: m.Seq, Block: blockJSON, Signature: string(signature)}
}

// joinBlock rebuilds a message of source from the results of splitBlock, or from raw bytes in rest.
func joinBlock(source auditStream, entries []json.RawMessage, rest blockLine) (bus.AuditBlock, error) {
	if rest.Block == nil {
		return bus.AuditBlock{Seq: rest.Seq, Subject: rest.Subject, Data: rest.Raw}, nil
	}

	var b block[json.RawMessage]
	if err := json.Unmarshal(rest.Block, &b); err != nil {
		return bus.AuditBlock{}, err
	}
	b.Entries = append(b.Entries, entries...)
	data, err := json.Marshal(b)
	if rest.Signature != "" {
		data = append(append(data, '\n'), rest.Signature...)
	}
	return bus.AuditBlock{Seq: rest.Seq, Subject: source.prefix + b.Instance, Data: data}, err
}

func appendLine(dst []byte, l blockLine) []byte {
	line, _ := json.Marshal(l) // its JSON is valid
	return append(append(dst, line...), '\n')
}

// parseBlockLine parses a line of an export file. isBlockLine reports whether it is the last line of a message, as
// opposed to an entry.
func parseBlockLine(line []byte) (l blockLine, isBlockLine bool) {
	return l, json.Unmarshal(line, &l) == nil && (l.Block != nil || l.Subject != "")
}

// isEntryLine reports whether a line of an export file contains the audit entry at the given index of its block.
func isEntryLine(line []byte, index int) bool {
	var r bus.AuditRecord
	return json.Unmarshal(line, &r) == nil && bytes.HasPrefix(line, entryLinePrefix(r.Seq, index, r.Instance))
}

var errLinesModified = errors.New("they are not as they were written")

// parseLines converts the export file lines of one message back to the stored message. It is the inverse of
// ExportLines.
func parseLines(text []byte) (m bus.AuditBlock, err error) {
	lines := bytes.Split(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	lastLine, isBlockLine := parseBlockLine(lines[len(lines)-1])
	if !isBlockLine {
		return m, errLinesModified
	}

	if lastLine.Block == nil {
		return joinBlock(mainStream, nil, lastLine) // the message was exported as raw bytes
	}

	// Put the entries back into the block, without the position fields that the export added.
	var header struct {
		Instance string `json:"instance"`
	}
	if err := json.Unmarshal(lastLine.Block, &header); err != nil {
		return m, err
	}
	var entries []json.RawMessage
	for i, line := range lines[:len(lines)-1] {
		entry, hasPrefix := bytes.CutPrefix(line, entryLinePrefix(lastLine.Seq, i, header.Instance))
		if !hasPrefix {
			return m, errLinesModified
		}
		entries = append(entries, append([]byte("{"), entry...)) // the line's prefix had replaced the opening brace
	}
	return joinBlock(mainStream, entries, lastLine)
}

// LastCompleteMessage finds where an interrupted export can resume. tail is the final bytes of an audit export file. In
// that file, each stream message is written as a line for each entry, followed by a "block line" that completes it.
//
// It returns the sequence number in the last block line, and the number of bytes after that line. If there is no
// complete block line, it returns 0 and len(tail).
func LastCompleteMessage(tail []byte) (seq uint64, trailingBytes int) {
	// Go through the lines from last to first. trailingBytes counts the bytes at the end of tail that have been ruled
	// out.
	for trailingBytes = 0; trailingBytes < len(tail); {
		// Find the last newline in the rest.
		lineEnd := bytes.LastIndexByte(tail[:len(tail)-trailingBytes], '\n')
		if lineEnd < 0 {
			break
		}

		// Rule out anything after that newline, such as a half-written line. If the line before it is a block line,
		// this count is the result.
		trailingBytes = len(tail) - lineEnd - 1
		lineStart := bytes.LastIndexByte(tail[:lineEnd], '\n') + 1
		if line, isBlockLine := parseBlockLine(tail[lineStart:lineEnd]); isBlockLine {
			return line.Seq, trailingBytes
		}

		// It isn't, so rule out that whole line too.
		trailingBytes = len(tail) - lineStart
	}
	return 0, len(tail)
}

// FileReport is the result of verifying audit export files.
type FileReport struct {
	bus.AuditReport
	ProvenUntil  *time.Time `json:"proven_until"`            // time of the last checkpoint; null if there is none
	UnprovenFrom uint64     `json:"unproven_from,omitempty"` // sequence of the first lines that no checkpoint covers yet
	Unfinished   int        `json:"unfinished,omitempty"`    // number of trailing lines that belong to an incomplete message
}

// FileVerifier verifies audit export files. Call Read for each file, the oldest first.
type FileVerifier struct {
	verifier       *verifier
	pending        []byte // lines since the last complete message
	pendingLineNum int    // line number of the first pending line
	fileName       string
	signers        []string
	earlierReport  *FileReport // report on the audit logs before the last RestartLine
}

// NewFileVerifier returns a FileVerifier that trusts only checkpoints signed by the given public keys.
func NewFileVerifier(signers []string) *FileVerifier {
	f := &FileVerifier{verifier: newVerifier(mainStream, 0, signers), signers: signers}
	f.verifier.isFile = true
	return f
}

// restart handles a RestartLine at the given line number, after which the file contains a new audit log that is
// verified separately. If any messages came before, it reports a finding, because the line is unsigned and could hide a
// truncation of the old log.
func (f *FileVerifier) restart(line int) {
	f.reportIncomplete()
	f.pendingLineNum = line + 1
	if f.verifier.report.LastSeq == 0 {
		return // there is no earlier log
	}

	f.verifier.addFinding(0, "", 0,
		"line %d of %s: a new audit log begins, as after a restore, and nothing proves that the old one ended at sequence %d. "+
			"Verify the lines before and after it as two files", line, f.fileName, f.verifier.report.LastSeq)

	report := f.Report()
	f.earlierReport = &report
	f.verifier = NewFileVerifier(f.signers).verifier
}

// maxLineSize is an upper bound for the length of a line, in bytes.
const maxLineSize = 1 << 20

// Read verifies one audit export file, reading it to its end. name identifies the file in findings. Read returns only
// I/O errors; verification failures appear in the report.
func (f *FileVerifier) Read(name string, file io.Reader) error {
	f.reportIncomplete() // the previous file may have ended in the middle of a message
	f.fileName = name
	f.pendingLineNum = 1

	lines := bufio.NewScanner(file)
	lines.Buffer(nil, maxLineSize)
	lines.Split(scanLinesKeepNewline)

	for lineNum := 1; lines.Scan(); lineNum++ {
		line := lines.Bytes()
		if string(line) == RestartLine {
			f.restart(lineNum)
			continue
		}

		// Collect a message's entry lines until its block line, or an unexpected line, arrives.
		entryIndex := bytes.Count(f.pending, []byte("\n"))
		f.pending = append(f.pending, line...)
		if !bytes.HasSuffix(line, []byte("\n")) {
			break // somebody may be writing the last line
		}
		_, isBlockLine := parseBlockLine(line)
		if !isBlockLine && isEntryLine(line, entryIndex) {
			continue
		}

		m, err := rebuildMessage(f.pending)
		if err != nil {
			f.verifier.addFinding(m.Seq, "", 0, "lines %d to %d of %s: somebody changed, added, removed or moved one: %s",
				f.pendingLineNum, lineNum, name, sanitizeText(err.Error()))
		} else {
			f.verifier.checkFileMessage(m)
		}

		f.pending = f.pending[:0]
		f.pendingLineNum = lineNum + 1
	}
	return lines.Err()
}

// rebuildMessage rebuilds a stored message from its exported lines. Exporting it again must reproduce them exactly.
func rebuildMessage(lines []byte) (bus.AuditBlock, error) {
	m, err := parseLines(lines)
	if err != nil {
		return m, err
	}
	if !isExportOf(lines, m) {
		return m, errLinesModified
	}
	return m, nil
}

// scanLinesKeepNewline is a bufio.SplitFunc that keeps the trailing newline.
func scanLinesKeepNewline(data []byte, atEOF bool) (advance int, token []byte, err error) {
	if i := bytes.IndexByte(data, '\n'); i >= 0 {
		return i + 1, data[:i+1], nil
	}
	if atEOF && len(data) > 0 {
		return len(data), data, nil
	}
	return 0, nil, nil
}

// reportIncomplete adds a finding for any lines left over from an incomplete message, and discards them. It is called
// when another file or audit log begins.
func (f *FileVerifier) reportIncomplete() {
	if len(f.pending) > 0 {
		f.verifier.addFinding(0, "", 0,
			"the lines of %s from %d on belong to no whole block: somebody added or removed some", f.fileName, f.pendingLineNum)
		f.pending = nil
	}
}

// Report returns the result of verifying the files read so far, including how far signed checkpoints confirm them.
func (f *FileVerifier) Report() FileReport {
	v := f.verifier

	// Count the lines of an incomplete last message. The last of them may lack its newline.
	report := FileReport{Unfinished: bytes.Count(f.pending, []byte("\n"))}
	if n := len(f.pending); n > 0 && f.pending[n-1] != '\n' {
		report.Unfinished++
	}

	// Work out how far the checkpoints reach.
	for _, name := range slices.Sorted(maps.Keys(v.chains)) {
		v.checkUncovered(name, v.chains[name])
	}
	report.UnprovenFrom = v.firstUncovered
	if !v.lastCheckpointAt.IsZero() {
		report.ProvenUntil = &v.lastCheckpointAt
	} else {
		v.addFinding(0, "", 0, "no checkpoint is signed by a trusted key, so nothing is proven")
	}

	report.AuditReport = v.finish()

	// Merge in the results for audit logs before a RestartLine. Such a restart is always a finding.
	if earlier := f.earlierReport; earlier != nil {
		report.OK = false
		report.Findings = slices.Concat(earlier.Findings, report.Findings)
		report.Notes = slices.Concat(earlier.Notes, report.Notes)
		report.Blocks += earlier.Blocks
		report.Entries += earlier.Entries
		report.Dropped += earlier.Dropped
		report.Checkpoints += earlier.Checkpoints
	}
	return report
}

// checkFileMessage verifies the next audit message of an export file, and reports a finding if it is out of order.
func (v *verifier) checkFileMessage(m bus.AuditBlock) {
	if v.firstSeq == 0 {
		v.firstSeq = m.Seq
		v.report.FirstSeq = m.Seq
	}
	if last := v.report.LastSeq; m.Seq <= last {
		v.addFinding(m.Seq, "", 0, "out of order: sequence %d comes after %d", m.Seq, last)
		v.checkMessage(m.Seq, m.Subject, m.Data)
		v.report.LastSeq = last // checkMessage has moved it backwards
		return
	}
	v.checkMessage(m.Seq, m.Subject, m.Data)
}

// checkUncovered looks for forged blocks at the end of c, the hash chain of the writer called name. A block is
// "covered" once a signed checkpoint lists it or a later block of its chain. It is normal for the newest blocks not to
// be covered yet, but an old block that no checkpoint covers must have been added afterwards.
//
// An old block is reported as a finding. Otherwise the block is only noted in v.firstUncovered, the start of the part
// of the log that can't be verified yet.
func (v *verifier) checkUncovered(name string, c *chain) {
	// Find the first block that isn't covered.
	i, found := c.findBlock(c.lastCoveredBlock)
	if found {
		i++
	}
	if i == len(c.blocks) {
		return // all blocks are covered
	}

	uncovered := c.blocks[i]

	// Seq is the block's position in the stream, and N is its number in the chain. If a checkpoint contradicts the
	// chain, that has been reported already. Don't add a second finding, and just note the block as unverified.
	if uncovered.Seq < v.mustBeCoveredBelowSeq && !c.contradicted {
		v.addFinding(uncovered.Seq, name, uncovered.N, "no checkpoint covers block %d, and later ones should: somebody added it", uncovered.N)
		return
	}

	if v.firstUncovered == 0 || uncovered.Seq < v.firstUncovered {
		v.firstUncovered = uncovered.Seq
	}
}
