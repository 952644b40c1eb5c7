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

// A file has each message of the audit as lines of JSON that log collectors understand: one for
// each entry, like a bus.AuditRecord, and then one for the block. The stored bytes follow from
// the lines, and the lines from the bytes, so that no byte of a file can change unseen.

// blockLine ends the lines of a message.
type blockLine struct {
	Seq       uint64          `json:"seq"`
	Block     json.RawMessage `json:"block,omitempty"` // without its entries
	Signature string          `json:"signature,omitempty"`

	// These have a message from which no lines can be made.
	Subject string `json:"subject,omitempty"`
	Raw     []byte `json:"raw,omitempty"`
}

// RestartLine stands in a file where the audit log of the cluster was replaced by another one, whose
// sequences and chains begin again.
const RestartLine = `{"seq":0,"notice":"a new audit log begins here, as after a restore"}` + "\n"

// entryBegin is the beginning of the line of an entry.
func entryBegin(seq uint64, index int, instance string) []byte {
	return fmt.Appendf(nil, `{"seq":%d,"index":%d,"instance":"%s",`, seq, index, instance)
}

// Lines returns a message as lines for a file.
func Lines(m bus.AuditBlock) []byte {
	var b block[json.RawMessage]
	line, signature, _ := bytes.Cut(m.Data, []byte("\n"))
	if json.Unmarshal(line, &b) == nil {
		var out []byte
		for i, e := range b.Entries {
			out = append(append(out, entryBegin(m.Seq, i, b.Instance)...), bytes.TrimPrefix(e, []byte("{"))...)
			out = append(out, '\n')
		}
		b.Entries = nil
		rest, err := json.Marshal(b)
		if err == nil {
			out = appendLine(out, blockLine{Seq: m.Seq, Block: rest, Signature: string(signature)})
		}
		if back, err := fromLines(out); err == nil && back.Subject == m.Subject && bytes.Equal(back.Data, m.Data) {
			return out
		}
	}
	return appendLine(nil, blockLine{Seq: m.Seq, Subject: m.Subject, Raw: m.Data})
}

func appendLine(to []byte, l blockLine) []byte {
	line, _ := json.Marshal(l) // its JSON is valid
	return append(append(to, line...), '\n')
}

// endsMessage reports whether a line is the last one of a message.
func endsMessage(line []byte) (l blockLine, ends bool) {
	return l, json.Unmarshal(line, &l) == nil && (l.Block != nil || l.Subject != "")
}

// beginsMessage reports whether a line is that of the entry with this index.
func beginsMessage(line []byte, index int) bool {
	var r bus.AuditRecord
	return json.Unmarshal(line, &r) == nil && bytes.HasPrefix(line, entryBegin(r.Seq, index, r.Instance))
}

var errNotOurs = errors.New("they are not as they were written")

// fromLines returns the message of which somebody has made these lines.
func fromLines(text []byte) (m bus.AuditBlock, err error) {
	lines := bytes.Split(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	end, ends := endsMessage(lines[len(lines)-1])
	if !ends {
		return m, errNotOurs
	}
	if end.Block == nil {
		return bus.AuditBlock{Seq: end.Seq, Subject: end.Subject, Data: end.Raw}, nil
	}
	var b block[json.RawMessage]
	if err := json.Unmarshal(end.Block, &b); err != nil {
		return m, err
	}
	for i, line := range lines[:len(lines)-1] {
		entry, ours := bytes.CutPrefix(line, entryBegin(end.Seq, i, b.Instance))
		if !ours {
			return m, errNotOurs
		}
		b.Entries = append(b.Entries, append([]byte("{"), entry...))
	}
	data, err := json.Marshal(b)
	if end.Signature != "" {
		data = append(append(data, '\n'), end.Signature...)
	}
	return bus.AuditBlock{Seq: end.Seq, Subject: everything.prefix + b.Instance, Data: data}, err
}

// Whole returns the sequence of the last message that is whole in the end of a file, and the
// number of bytes after it. seq is 0 if there is none.
func Whole(end []byte) (seq uint64, more int) {
	for more = 0; more < len(end); {
		at := bytes.LastIndexByte(end[:len(end)-more], '\n')
		if at < 0 {
			break
		}
		more = len(end) - at - 1
		begin := bytes.LastIndexByte(end[:at], '\n') + 1
		if l, ends := endsMessage(end[begin:at]); ends {
			return l.Seq, more
		}
		more = len(end) - begin
	}
	return 0, len(end)
}

// FileReport is what a file of the audit proves.
type FileReport struct {
	bus.AuditReport
	ProvenUntil  *time.Time `json:"proven_until"`            // time of the last checkpoint; null if there is none
	UnprovenFrom uint64     `json:"unproven_from,omitempty"` // sequence of the first lines that no checkpoint covers yet
	Unfinished   int        `json:"unfinished,omitempty"`    // last lines of a message that is not whole
}

// File verifies files with the lines of the audit. Read takes one after the other, the oldest
// first.
type File struct {
	v       *verifier
	pending []byte // lines since the last whole message
	from    int    // number of the first of them
	name    string
	signers []string
	earlier *FileReport // of the audit logs before the last RestartLine
}

// NewFile returns a File that trusts only checkpoints of these keys.
func NewFile(signers []string) *File {
	f := &File{v: newVerifier(everything, 0, signers), signers: signers}
	f.v.file = true
	return f
}

// restart verifies what follows a RestartLine as an audit log of its own. That is a finding, unless
// nothing came before: nobody signs that line, so it could hide that the end of the old log was cut off.
func (f *File) restart(line int) {
	f.cut()
	if f.from = line + 1; f.v.report.LastSeq == 0 {
		return
	}
	f.v.find(0, "", 0, "line %d of %s: a new audit log begins, as after a restore, and nothing proves that the old one ended at sequence %d. "+
		"Verify the lines before and after it as two files", line, f.name, f.v.report.LastSeq)
	report := f.Report()
	f.earlier, f.v = &report, NewFile(f.signers).v
}

// maxLine is more than any line of a block has.
const maxLine = 1 << 20

// Read reads a file to its end. Its error is that of the file; faults are in the report.
func (f *File) Read(name string, file io.Reader) error {
	f.cut()
	f.name, f.from = name, 1
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, maxLine)
	lines.Split(wholeLines)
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
		_, ends := endsMessage(line)
		if !ends && beginsMessage(line, before) {
			continue
		}
		m, err := fromLines(f.pending)
		if err == nil && !bytes.Equal(Lines(m), f.pending) {
			err = errNotOurs
		}
		if err != nil {
			f.v.find(m.Seq, "", 0, "lines %d to %d of %s: somebody changed, added, removed or moved one: %s", f.from, n, name, cleanText(err.Error()))
		} else {
			f.v.next(m)
		}
		f.pending, f.from = f.pending[:0], n+1
	}
	return lines.Err()
}

// wholeLines splits a text behind each line feed.
func wholeLines(data []byte, atEOF bool) (advance int, token []byte, err error) {
	if i := bytes.IndexByte(data, '\n'); i >= 0 {
		return i + 1, data[:i+1], nil
	}
	if atEOF && len(data) > 0 {
		return len(data), data, nil
	}
	return 0, nil, nil
}

// cut reports lines that belong to no whole message, although another file follows.
func (f *File) cut() {
	if len(f.pending) > 0 {
		f.v.find(0, "", 0, "the lines of %s from %d on belong to no whole block: somebody added or removed some", f.name, f.from)
		f.pending = nil
	}
}

// Report returns what the files prove.
func (f *File) Report() FileReport {
	v := f.v
	out := FileReport{Unfinished: bytes.Count(f.pending, []byte("\n"))}
	if n := len(f.pending); n > 0 && f.pending[n-1] != '\n' {
		out.Unfinished++
	}
	for _, name := range slices.Sorted(maps.Keys(v.chains)) {
		v.uncovered(name, v.chains[name])
	}
	out.UnprovenFrom = v.unproven
	if !v.proven.IsZero() {
		out.ProvenUntil = &v.proven
	} else {
		v.find(0, "", 0, "no checkpoint is signed by a trusted key, so nothing is proven")
	}
	out.AuditReport = v.finish()
	if e := f.earlier; e != nil {
		out.OK, out.Findings = false, slices.Concat(e.Findings, out.Findings)
		out.Blocks, out.Entries, out.Dropped, out.Checkpoints = out.Blocks+e.Blocks, out.Entries+e.Entries, out.Dropped+e.Dropped, out.Checkpoints+e.Checkpoints
	}
	return out
}

// next checks the next message of a file.
func (v *verifier) next(m bus.AuditBlock) {
	if v.first == 0 {
		v.first, v.report.FirstSeq = m.Seq, m.Seq
	}
	if last := v.report.LastSeq; m.Seq <= last {
		v.find(m.Seq, "", 0, "out of order: sequence %d comes after %d", m.Seq, last)
		v.message(m.Seq, m.Subject, m.Data)
		v.report.LastSeq = last
		return
	}
	v.message(m.Seq, m.Subject, m.Data)
}

// uncovered looks for blocks that no checkpoint covers. Those since the last ones are not
// proven yet; nobody has written an older one.
func (v *verifier) uncovered(name string, t *chain) {
	i, known := t.place(t.covered)
	if known {
		i++
	}
	if i == len(t.places) {
		return
	}
	b := t.places[i]
	if b.Seq < v.settled && !t.broken {
		v.find(b.Seq, name, b.N, "no checkpoint covers block %d, and later ones should: somebody added it", b.N)
		return
	}
	if v.unproven == 0 || b.Seq < v.unproven {
		v.unproven = b.Seq
	}
}
