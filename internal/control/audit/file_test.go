package audit

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// exportFile returns messages as audit export writes them.
func exportFile(ms []stream.Message) []byte {
	var out []byte
	for _, m := range ms {
		if strings.HasPrefix(m.Subject, subjectPrefix) && !strings.HasPrefix(m.Subject, subjectPrefix+stream.BarrierPrefix) {
			out = append(out, ExportLines(bus.AuditBlock{Seq: m.Sequence, Subject: m.Subject, Data: m.Data})...)
		}
	}
	return out
}

func verifyFiles(t testing.TB, signers []string, files ...[]byte) FileReport {
	t.Helper()
	f := NewFileVerifier(signers)
	for _, text := range files {
		if err := f.Read("audit.jsonl", bytes.NewReader(text)); err != nil {
			t.Fatal(err)
		}
	}
	return f.Report()
}

// An export file has one line per entry, and is verified up to its last checkpoint.
func TestFile(t *testing.T) {
	m := sampleChains(t)
	file := exportFile(m.stored)
	var entry bus.AuditRecord
	first, _, _ := bytes.Cut(file, []byte("\n"))
	if err := json.Unmarshal(first, &entry); err != nil || entry.Action != "connect.0" || entry.Seq != 1 ||
		entry.Instance != "authcallout-n1" || entry.At.IsZero() {
		t.Errorf("%s: %+v %v", first, entry, err)
	}
	r := verifyFiles(t, []string{m.public}, file)
	if !r.OK || r.Blocks != 13 || r.Entries != 16 || r.Unsigned != 1 || r.UnprovenFrom != 14 || r.ProvenUntil == nil || r.Unfinished != 0 {
		t.Errorf("%+v", r)
	}
	half := bytes.Index(file, []byte(`{"seq":9,`))
	half += bytes.IndexByte(file[half:], '\n') + 1 // after the only entry of a block, before the block
	if r := verifyFiles(t, []string{m.public}, file[:half+20]); !r.OK || r.Unfinished != 2 || r.UnprovenFrom != 0 {
		t.Errorf("while it is written: %+v", r)
	}
	if r := verifyFiles(t, []string{m.public}, file[:half], file[half:]); r.OK {
		t.Error("a file that ends within a block")
	}
	for at := range bytes.Lines(file) { // logrotate cuts between two messages
		if i := bytes.Index(file, at) + len(at); at[len(at)-2] == '}' && bytes.Contains(at, []byte(`"block"`)) {
			if r := verifyFiles(t, []string{m.public}, file[:i], file[i:]); !r.OK {
				t.Errorf("rotated after %s: %+v", at, r.Findings)
			}
			if r := verifyFiles(t, []string{m.public}, file[i:]); len(r.Findings) > 0 && r.Checkpoints > 0 {
				t.Errorf("only what comes after %s: %+v", at, r.Findings)
			}
		}
	}
}

// Every change before the last checkpoint is detected: a flipped byte, a missing or duplicated line, and two swapped
// lines.
func TestFileDetectsEveryChange(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	m := sampleChains(t)
	file := exportFile(m.stored[:13])
	finds := func(what string, changed []byte) {
		t.Helper()
		if r := verifyFiles(t, []string{m.public}, changed); r.OK || r.Findings[0].Problem == "" {
			t.Errorf("%s is not found", what)
		}
	}
	if r := verifyFiles(t, []string{m.public}, file); !r.OK || r.UnprovenFrom != 0 {
		t.Fatalf("%+v", r)
	}
	for i := 0; i < len(file)-1; i += 17 {
		changed := bytes.Clone(file)
		changed[i] ^= 1
		finds("byte "+string(file[max(0, i-20):i+1]), changed)
	}
	lines := slices.Collect(bytes.Lines(file))
	for i := range len(lines) - 1 {
		if i > 0 { // a file may begin anywhere
			finds("missing: "+string(lines[i]), bytes.Join(slices.Delete(slices.Clone(lines), i, i+1), nil))
		}
		finds("twice: "+string(lines[i]), bytes.Join(slices.Insert(slices.Clone(lines), i, lines[i]), nil))
		swapped := slices.Clone(lines)
		swapped[i], swapped[i+1] = swapped[i+1], swapped[i]
		finds("swapped: "+string(lines[i])+string(lines[i+1]), bytes.Join(swapped, nil))
	}
}

// A file that is rewritten with new hashes and signed by another key fails verification.
func TestFileRewritten(t *testing.T) {
	m := sampleChains(t)
	forger := newChainBuilder(t)
	forger.signer, forger.public = auditKey(t, 9)
	for range 3 {
		forger.addBlock("membership-n1", "user.add.mallory")
		forger.addCheckpoint("membership-n1")
	}
	r := verifyFiles(t, []string{m.public}, exportFile(forger.stored))
	if r.OK || r.ProvenUntil != nil || !slices.ContainsFunc(r.Findings, func(f bus.AuditFinding) bool {
		return strings.Contains(f.Problem, "not trusted")
	}) {
		t.Errorf("%+v", r)
	}
	unsigned := newChainBuilder(t)
	unsigned.addBlock("membership-n1", "user.add.mallory")
	if r := verifyFiles(t, []string{m.public}, exportFile(unsigned.stored)); r.OK {
		t.Error("a file without a checkpoint is taken for proven")
	}
	// Only checkpoints signed by a trusted key count, and there may be several such keys.
	old := m.public
	m.signer, m.public = auditKey(t, 8)
	m.addBlock("authcallout-n1", "connect.after")
	m.addCheckpoint("membership-n1")
	if r := verifyFiles(t, []string{old, m.public}, exportFile(m.stored)); !r.OK || len(r.Signers) != 2 || r.UnprovenFrom != 0 {
		t.Errorf("after another key: %+v", r)
	}
	if r := verifyFiles(t, []string{old}, exportFile(m.stored)); r.OK {
		t.Error("a checkpoint of an unknown key counts")
	}
}

// A forged block that extends an ended chain, or starts a new one, is detected because later checkpoints do not cover
// it.
func TestFileDetectsForgedBlock(t *testing.T) {
	for name, instance := range map[string]string{"a chain that has ended": "authcallout-n1", "a new chain": "authcallout-n9"} {
		m := sampleChains(t)
		m.addCheckpoint("membership-n1")
		heads := m.copyHeads()
		m.addBlock(instance, "connect.forged")
		m.heads[instance] = heads[instance]
		if heads[instance].N == 0 {
			delete(m.heads, instance)
		}
		for i := range checkpointsToCover {
			if r := verifyFiles(t, []string{m.public}, exportFile(m.stored)); !r.OK || r.UnprovenFrom != 16 {
				t.Errorf("%s: %d checkpoints later: %+v", name, i, r)
			}
			m.addBlock("membership-n1", "user.add")
			m.addCheckpoint("membership-n1")
		}
		r := verifyFiles(t, []string{m.public}, exportFile(m.stored))
		if r.OK || r.Findings[0].Seq != 16 || !strings.Contains(r.Findings[0].Problem, "somebody added it") {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

// An export file keeps blocks that the stream has dropped. A writer whose blocks are all dropped starts a new chain.
func TestFileOutlivesTheStream(t *testing.T) {
	m := sampleChains(t)
	m.addCheckpoint("membership-n1")
	delete(m.heads, "authcallout-n1")
	m.addCheckpoint("membership-n1")
	m.addBlock("authcallout-n1", "connect.anew")
	for range checkpointsToCover + 1 {
		m.addBlock("authcallout-n1", "connect.anew")
		m.addCheckpoint("membership-n1")
	}
	if r := verifyFiles(t, []string{m.public}, exportFile(m.stored)); !r.OK || r.UnprovenFrom != 0 {
		t.Errorf("%+v", r)
	}
}

// A message that is not a valid block is exported as raw bytes.
func TestFileKeepsInvalidMessages(t *testing.T) {
	m := sampleChains(t)
	for _, data := range []string{
		"noise\x1b[2J\xff", "", "{}",
		`{"v":1,"instance":"x","n":1,"prev":"","at":"2026-11-25T12:00:01Z","new":1}`, string(m.stored[0].Data) + "\n",
		string(m.stored[6].Data) + "\nx",
	} {
		noise := bus.AuditBlock{Seq: 15, Subject: subjectPrefix + "authcallout-n1", Data: []byte(data)}
		back, err := parseLines(ExportLines(noise))
		if err != nil || back.Subject != noise.Subject || !bytes.Equal(back.Data, noise.Data) {
			t.Errorf("%q comes back as %q: %v", data, back.Data, err)
		}
	}
}

// An exporter that was killed resumes after the last complete message.
func TestWholeFindsLastCompleteMessage(t *testing.T) {
	file := exportFile(sampleChains(t).stored)
	whole, want := 0, uint64(0)
	for i := range len(file) {
		if i > 0 && file[i-1] == '\n' {
			line := file[bytes.LastIndexByte(file[:i-1], '\n')+1 : i]
			if l, ends := parseBlockLine(line); ends {
				whole, want = i, l.Seq
			}
		}
		if seq, more := LastCompleteMessage(file[:i]); seq != want || more != i-whole {
			t.Fatalf("of %d bytes: sequence %d and %d bytes, want %d and %d", i, seq, more, want, i-whole)
		}
	}
}

// The audit logs before and after a restore are verified separately. Together they yield a finding, because the restart
// line could hide a truncation.
func TestFileWithARestart(t *testing.T) {
	m := sampleChains(t)
	file := exportFile(m.stored)
	r := verifyFiles(t, []string{m.public}, slices.Concat(file, []byte(RestartLine), file))
	if r.OK || len(r.Findings) != 1 || !strings.Contains(r.Findings[0].Problem, "a new audit log begins") || r.Blocks != 26 {
		t.Errorf("both in one file: %+v", r)
	}
	changed := bytes.Replace(file, []byte("connect.0"), []byte("connect.9"), 1)
	if r := verifyFiles(t, []string{m.public}, changed, []byte(RestartLine), file); len(r.Findings) < 2 {
		t.Errorf("a change before the restart: %+v", r.Findings)
	}
	if r := verifyFiles(t, []string{m.public}, slices.Concat([]byte(RestartLine), file)); !r.OK {
		t.Errorf("the new one alone: %+v", r.Findings)
	}
}
