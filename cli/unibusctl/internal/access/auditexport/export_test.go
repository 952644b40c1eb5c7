package auditexport

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/audit"
)

// makeAuditLog returns one chain of blocks 1 to n, written at a time.
func makeAuditLog(at time.Time, n uint64) (out []bus.AuditBlock) {
	for seq := uint64(1); seq <= n; seq++ {
		data := fmt.Appendf(nil, `{"at":%q,"prev_seq":%d}`, at.UTC().Format(time.RFC3339), seq-1)
		out = append(out, bus.AuditBlock{Seq: seq, Subject: "unibus.audit.x", Data: data})
	}
	return out
}

func fakeSource(log []bus.AuditBlock) Source {
	return func(_ context.Context, after uint64) (bus.AuditBlocks, error) {
		rest := slices.DeleteFunc(slices.Clone(log), func(b bus.AuditBlock) bool { return b.Seq <= after })
		return bus.AuditBlocks{Blocks: rest[:min(len(rest), 20)], First: log[0].Seq, Last: log[len(log)-1].Seq}, nil
	}
}

func exportedLines(log []bus.AuditBlock) (text string) {
	for _, b := range log {
		text += string(audit.ExportLines(b))
	}
	return text
}

// exportOnce runs audit export --once --quiet, and returns its stderr.
func exportOnce(t *testing.T, file string, log []bus.AuditBlock) (string, error) {
	t.Helper()
	var stderr bytes.Buffer
	console := &term.Console{Err: term.NewScreen(&stderr), Quiet: true}
	j, err := Open(t.Context(), console, file)
	if err != nil {
		return "", err
	}
	defer j.Close()
	err = j.Follow(t.Context(), console, fakeSource(log), true)
	return stderr.String(), err
}

func mustExport(t *testing.T, file string, log []bus.AuditBlock) {
	t.Helper()
	if stderr, err := exportOnce(t, file, log); err != nil || stderr != "" {
		t.Fatalf("%v %s", err, stderr)
	}
}

func readFile(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestExportLeavesNeighboursAlone(t *testing.T) {
	log, file := makeAuditLog(time.Now(), 9), filepath.Join(t.TempDir(), "audit.jsonl")
	const entries = `{"seq":2,"index":0,"instance":"x","action":"user.add"}` + "\n"
	neighbours := map[string]string{
		".users":     entries,
		".2026":      entries,
		".head":      exportedLines(log[:1]) + entries,
		".7":         exportedLines(log[:1]) + entries,
		"-staging":   exportedLines(makeAuditLog(time.Unix(0, 0), 7)) + `{"seq":8,"ind`, // another export that is being written
		".place.sum": "my notes\n",
	}
	for suffix, text := range neighbours {
		if err := os.WriteFile(file+suffix, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.WriteFile(file, []byte(exportedLines(log[:5])), 0o600),
		os.Chtimes(file+"-staging", time.Time{}, time.Now().Add(time.Hour))); err != nil {
		t.Fatal(err)
	}
	mustExport(t, file, log[:6])
	if err := os.Remove(file); err != nil { // as if compressed and archived elsewhere
		t.Fatal(err)
	}
	mustExport(t, file, log)
	if got := readFile(t, file); got != exportedLines(log[6:]) {
		t.Errorf("the export has:\n%s", got)
	}
	for suffix, want := range neighbours {
		if got := readFile(t, file+suffix); got != want {
			t.Errorf("audit.jsonl%s was changed to %q", suffix, got)
		}
	}
}

func TestExportTruncatesOnlyItsOwnLines(t *testing.T) {
	log := makeAuditLog(time.Now(), 4)
	for name, text := range map[string]string{
		"an extract":     `{"seq":2,"index":0,"instance":"x"}` + "\n",
		"notes":          "my notes",
		"a note added":   exportedLines(log[:2]) + "checked by the auditor\n",
		"an entry added": exportedLines(log[:2]) + `{"seq":1,"index":0,"instance":"x"}` + "\n",
	} {
		file := filepath.Join(t.TempDir(), "audit.jsonl")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		mustExport(t, file, log)
		if got := readFile(t, file); !strings.HasPrefix(got, text) || !strings.HasSuffix(got, "\n"+exportedLines(log[2:])) {
			t.Errorf("%s: %q", name, got)
		}
	}
}

// Root may write to anything, so this test needs an ordinary user to fail.
func TestExportIgnoresReadOnlyRotatedFiles(t *testing.T) {
	log, file := makeAuditLog(time.Now(), 9), filepath.Join(t.TempDir(), "audit.jsonl")
	mustExport(t, file, log[:5])
	if err := errors.Join(os.Rename(file, file+".1"), os.Chmod(file+".1", 0o440), os.WriteFile(file+".2.gz", nil, 0o440),
		os.WriteFile(file+".3", nil, 0)); err != nil {
		t.Fatal(err)
	}
	mustExport(t, file, log)
	if got := readFile(t, file); got != exportedLines(log[5:]) {
		t.Errorf("the export has:\n%s", got)
	}
}

func TestExportStartsAgainAfterARestore(t *testing.T) {
	lost := makeAuditLog(time.Now().Add(-time.Hour), 30)
	for name, c := range map[string]struct {
		blocks  uint64
		at      time.Duration
		between func(file string) error
	}{
		"the new log is shorter":       {5, time.Hour, nil},
		"the new log is longer":        {50, 0, nil},
		"the file is gone":             {50, 0, os.Remove},
		"only an old cursor is left":   {50, time.Hour, func(file string) error { return errors.Join(os.Remove(file), os.Remove(file+".place.sum")) }},
		"the old log was rotated away": {5, time.Hour, func(file string) error { return os.Rename(file, file+".1") }},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "audit.jsonl")
			mustExport(t, file, lost)
			if c.between != nil {
				if err := c.between(file); err != nil {
					t.Fatal(err)
				}
			}
			restored := makeAuditLog(time.Now().Add(c.at), c.blocks+1)
			stderr, err := exportOnce(t, file, restored[:c.blocks])
			if bus.CodeOf(err) != bus.Conflict || !strings.Contains(stderr, "as after a restore") {
				t.Errorf("nobody is told: %v, %q", err, stderr)
			}
			if got := strings.TrimPrefix(readFile(t, file),
				exportedLines(lost)); got != audit.RestartLine+exportedLines(restored[:c.blocks]) {
				t.Errorf("the export has:\n%s", got)
			}
			// The next run continues in the new log, although older files have higher sequences.
			if err := os.Rename(file, file+".0"); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(file+".0", time.Time{}, time.Now().Add(time.Second)); err != nil {
				t.Fatal(err)
			}
			mustExport(t, file, restored)
			if got := readFile(t, file); got != exportedLines(restored[c.blocks:]) {
				t.Errorf("the next run has written:\n%s", got)
			}
		})
	}
}

func TestExportWaitsForALaggingServer(t *testing.T) {
	log, file := makeAuditLog(time.Now(), 9), filepath.Join(t.TempDir(), "audit.jsonl")
	mustExport(t, file, log[:7])
	if _, err := exportOnce(t, file, log[:4]); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a shorter audit: %v", err)
	}
	if mustExport(t, file, log); readFile(t, file) != exportedLines(log) {
		t.Errorf("the export has:\n%s", readFile(t, file))
	}
}

func TestExportReportsGapsEvenWhenQuiet(t *testing.T) {
	log := makeAuditLog(time.Now(), 9)
	for want, later := range map[string][]bus.AuditBlock{
		"entries after sequence 3 were dropped": log[5:],
		"did not deliver sequence 6":            slices.Delete(slices.Clone(log), 5, 6),
	} {
		file := filepath.Join(t.TempDir(), "audit.jsonl")
		mustExport(t, file, log[:3])
		if stderr, err := exportOnce(t, file, later); err != nil || !strings.Contains(stderr, want) ||
			strings.Count(stderr, "WARNING") != 1 {
			t.Errorf("%v, %q, want %q", err, stderr, want)
		}
	}
}

func TestExportToStdoutResumesFromItsCursor(t *testing.T) {
	log, cursor := makeAuditLog(time.Now(), 9), filepath.Join(t.TempDir(), "cursor")
	var out bytes.Buffer
	for _, n := range []int{4, 9} {
		j, err := OpenStream(t.Context(), new(term.Console), &out, cursor)
		if err != nil {
			t.Fatal(err)
		}
		err = j.Follow(t.Context(), new(term.Console), fakeSource(log[:n]), true)
		if j.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if out.String() != exportedLines(log) {
		t.Errorf("stdout has:\n%s", &out)
	}
}

func TestReaderHandlesCompressionAndEncodings(t *testing.T) {
	const text = `{"seq":1,"detail":"größer 😀"}` + "\n" + `{"seq":2}` + "\n"
	const unmarked = "the file is UTF-16 without a byte order mark: save it as UTF-8"
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	wide := func(order binary.AppendByteOrder, s string) (out []byte) {
		for _, unit := range utf16.Encode([]rune(s)) {
			out = order.AppendUint16(out, unit)
		}
		return out
	}
	var zipped bytes.Buffer
	zipper := gzip.NewWriter(&zipped)
	if _, err := zipper.Write([]byte(text)); errors.Join(err, zipper.Close()) != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ file, want string }{
		"as written":              {text, text},
		"gzip":                    {zipped.String(), text},
		"CRLF":                    {crlf, text},
		"byte order mark":         {"\uFEFF" + text, text},
		"UTF-16":                  {string(wide(binary.LittleEndian, "\uFEFF"+crlf)), text},
		"UTF-16, big":             {string(wide(binary.BigEndian, "\uFEFF"+text)), text},
		"UTF-16, bare":            {string(wide(binary.LittleEndian, text)), unmarked},
		"UTF-16, big, bare":       {string(wide(binary.BigEndian, text)), unmarked},
		"appended after a mark":   {"\uFEFF" + crlf + text, text + text},
		"invalid UTF-8":           {"\xff\n" + text, "\xff\n" + text},
		"zeros after a power cut": {text + "\x00\x00", text + "\x00\x00"},
		"blank last lines":        {text + "\n \r\n", text},
		"no last line feed":       {strings.TrimSuffix(text, "\n"), text},
		"being written":           {text + `{"seq":3,`, text + `{"seq":3,`},
		"a blank line within":     {text + "\n" + text, text + "\n" + text},
		"gzip, cut off":           {zipped.String()[:zipped.Len()-9], "unexpected EOF"},
		"xz":                      {"\xfd7zXZ\x00", "only gzip compression is supported: unpack the file with xzcat"},
		"the cursor":              {"00000000000000000012\n", "this is an export's progress file, not an audit log: specify only the exported log files"},
	} {
		var got []byte
		lines, err := NewReader(strings.NewReader(c.file))
		if err == nil {
			got, err = io.ReadAll(lines)
		}
		if err != nil {
			got = []byte(err.Error())
		}
		if string(got) != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
