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

// ExportLines converts a stored audit message to the JSON lines of an export file: one per entry, and one for the block.
func ExportLines(m bus.AuditBlock) []byte {
	var b block[json.RawMessage]
	line, signature, _ := bytes.Cut(m.Data, []byte("\n"))
	if json.Unmarshal(line, &b) == nil {
		var out []byte
		for i, e := range b.Entries {
			out = append(append(out, entryLinePrefix(m.Seq, i, b.Instance)...), bytes.TrimPrefix(e, []byte("{"))...)
			out = append(out, '\n')
		}
		b.Entries = nil
		rest, err := json.Marshal(b)
		if err == nil {
			out = appendLine(out, blockLine{Seq: m.Seq, Block: rest, Signature: string(signature)})
		}
		if back, err := parseLines(out); err == nil && back.Subject == m.Subject && bytes.Equal(back.Data, m.Data) {
			return out
		}
	}
	return appendLine(nil, blockLine{Seq: m.Seq, Subject: m.Subject, Raw: m.Data})
}

func appendLine(to []byte, l blockLine) []byte {
	line, _ := json.Marshal(l) // its JSON is valid
	return append(append(to, line...), '\n')
}

// parseBlockLine parses a line of an export file. ends reports whether it is a blockLine, which ends a message.
func parseBlockLine(line []byte) (l blockLine, ends bool) {
	return l, json.Unmarshal(line, &l) == nil && (l.Block != nil || l.Subject != "")
}

// isEntryLine reports whether a line of an export file contains the audit entry at the given index of its block.
func isEntryLine(line []byte, index int) bool {
	var r bus.AuditRecord
	return json.Unmarshal(line, &r) == nil && bytes.HasPrefix(line, entryLinePrefix(r.Seq, index, r.Instance))
}

var errLinesModified = errors.New("they are not as they were written")

// parseLines converts the lines of one message back to the stored message. It is the inverse of ExportLines.
func parseLines(text []byte) (m bus.AuditBlock, err error) {
	lines := bytes.Split(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	end, ends := parseBlockLine(lines[len(lines)-1])
	if !ends {
		return m, errLinesModified
	}
	if end.Block == nil {
		return bus.AuditBlock{Seq: end.Seq, Subject: end.Subject, Data: end.Raw}, nil
	}
	var b block[json.RawMessage]
	if err := json.Unmarshal(end.Block, &b); err != nil {
		return m, err
	}
	for i, line := range lines[:len(lines)-1] {
		entry, ours := bytes.CutPrefix(line, entryLinePrefix(end.Seq, i, b.Instance))
		if !ours {
			return m, errLinesModified
		}
		b.Entries = append(b.Entries, append([]byte("{"), entry...))
	}
	data, err := json.Marshal(b)
	if end.Signature != "" {
		data = append(append(data, '\n'), end.Signature...)
	}
	return bus.AuditBlock{Seq: end.Seq, Subject: mainStream.prefix + b.Instance, Data: data}, err
}

// LastCompleteMessage returns the sequence number of the last complete message in the tail of an export file, and the number of bytes
// after it. seq is 0 if there is none.
func LastCompleteMessage(end []byte) (seq uint64, more int) {
	for more = 0; more < len(end); {
		at := bytes.LastIndexByte(end[:len(end)-more], '\n')
		if at < 0 {
			break
		}
		more = len(end) - at - 1
		begin := bytes.LastIndexByte(end[:at], '\n') + 1
		if l, ends := parseBlockLine(end[begin:at]); ends {
			return l.Seq, more
		}
		more = len(end) - begin
	}
	return 0, len(end)
}

// FileReport is the result of verifying audit export files.
type FileReport struct {
	bus.AuditReport
	ProvenUntil  *time.Time `json:"proven_until"`            // time of the last checkpoint; null if there is none
	UnprovenFrom uint64     `json:"unproven_from,omitempty"` // sequence of the first lines that no checkpoint covers yet
	Unfinished   int        `json:"unfinished,omitempty"`    // last lines of a message that is not whole
}

// FileVerifier verifies audit export files. Call Read for each file, the oldest first.
type FileVerifier struct {
	verifier       *verifier
	pending        []byte // lines since the last whole message
	pendingLineNum int    // line number of the first pending line
	name           string
	signers        []string
	earlierReport  *FileReport // report on the audit logs before the last RestartLine
}

// NewFileVerifier returns a FileVerifier that trusts only checkpoints signed by the given public keys.
func NewFileVerifier(signers []string) *FileVerifier {
	f := &FileVerifier{verifier: newVerifier(mainStream, 0, signers), signers: signers}
	f.verifier.isFile = true
	return f
}

// restart handles a RestartLine by verifying the lines after it as a separate audit log. It reports a finding if any
// messages came before, because the line is unsigned and could hide a truncation of the old log.
func (f *FileVerifier) restart(line int) {
	f.reportIncomplete()
	f.pendingLineNum = line + 1
	if f.verifier.report.LastSeq == 0 {
		return
	}
	f.verifier.addFinding(0, "", 0,
		"line %d of %s: a new audit log begins, as after a restore, and nothing proves that the old one ended at sequence %d. "+
			"Verify the lines before and after it as two files", line, f.name, f.verifier.report.LastSeq)
	report := f.Report()
	f.earlierReport = &report
	f.verifier = NewFileVerifier(f.signers).verifier
}

// maxLineSize is an upper bound for the length of a line, in bytes.
const maxLineSize = 1 << 20

// Read reads a file to its end. It returns only I/O errors; verification failures are in the report.
func (f *FileVerifier) Read(name string, file io.Reader) error {
	f.reportIncomplete()
	f.name = name
	f.pendingLineNum = 1
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, maxLineSize)
	lines.Split(scanLinesKeepNewline)
	for n := 1; lines.Scan(); n++ {
		line := lines.Bytes()
		if string(line) == RestartLine {
			f.restart(n)
			continue
		}
		before := bytes.Count(f.pending, []byte("\n"))
		f.pending = append(f.pending, line...)
		if !bytes.HasSuffix(line, []byte("\n")) {
			break // somebody may be writing the last line
		}
		_, ends := parseBlockLine(line)
		if !ends && isEntryLine(line, before) {
			continue
		}
		m, err := parseLines(f.pending)
		if err == nil && !bytes.Equal(ExportLines(m), f.pending) {
			err = errLinesModified
		}
		if err != nil {
			f.verifier.addFinding(m.Seq, "", 0, "lines %d to %d of %s: somebody changed, added, removed or moved one: %s",
				f.pendingLineNum, n, name, sanitizeText(err.Error()))
		} else {
			f.verifier.checkFileMessage(m)
		}
		f.pending = f.pending[:0]
		f.pendingLineNum = n + 1
	}
	return lines.Err()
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

// reportIncomplete reports a finding for leftover lines of an incomplete message when another file follows.
func (f *FileVerifier) reportIncomplete() {
	if len(f.pending) > 0 {
		f.verifier.addFinding(0, "", 0,
			"the lines of %s from %d on belong to no whole block: somebody added or removed some", f.name, f.pendingLineNum)
		f.pending = nil
	}
}

// Report returns the result of verifying the files read so far.
func (f *FileVerifier) Report() FileReport {
	v := f.verifier
	out := FileReport{Unfinished: bytes.Count(f.pending, []byte("\n"))}
	if n := len(f.pending); n > 0 && f.pending[n-1] != '\n' {
		out.Unfinished++
	}
	for _, name := range slices.Sorted(maps.Keys(v.chains)) {
		v.checkUncovered(name, v.chains[name])
	}
	out.UnprovenFrom = v.firstUncovered
	if !v.lastCheckpointAt.IsZero() {
		out.ProvenUntil = &v.lastCheckpointAt
	} else {
		v.addFinding(0, "", 0, "no checkpoint is signed by a trusted key, so nothing is proven")
	}
	out.AuditReport = v.finish()
	if earlier := f.earlierReport; earlier != nil {
		out.OK = false
		out.Findings = slices.Concat(earlier.Findings, out.Findings)
		out.Notes = slices.Concat(earlier.Notes, out.Notes)
		out.Blocks += earlier.Blocks
		out.Entries += earlier.Entries
		out.Dropped += earlier.Dropped
		out.Checkpoints += earlier.Checkpoints
	}
	return out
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
		v.report.LastSeq = last
		return
	}
	v.checkMessage(m.Seq, m.Subject, m.Data)
}

// checkUncovered checks the blocks of chain c that no signed checkpoint covers. A recent block is only noted as
// unverified. A block that later checkpoints should have covered is reported as forged.
func (v *verifier) checkUncovered(name string, c *chain) {
	i, known := c.findBlock(c.covered)
	if known {
		i++
	}
	if i == len(c.blocks) {
		return
	}
	b := c.blocks[i]
	if b.Seq < v.coveredBelow && !c.broken {
		v.addFinding(b.Seq, name, b.N, "no checkpoint covers block %d, and later ones should: somebody added it", b.N)
		return
	}
	if v.firstUncovered == 0 || b.Seq < v.firstUncovered {
		v.firstUncovered = b.Seq
	}
}
