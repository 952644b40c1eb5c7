package auditexport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/audit"
)

// makeBlocks returns placeholder audit messages with the sequences from through to.
func makeBlocks(from, to uint64) (out []bus.AuditBlock) {
	for seq := from; seq <= to; seq++ {
		out = append(out, bus.AuditBlock{Seq: seq, Subject: "unibus.audit.x", Data: fmt.Append(nil, "message ", seq)})
	}
	return out
}

// An export resumes correctly wherever it was stopped and whatever happened to its file: the files, read in order,
// contain each message exactly once.
func TestResume(t *testing.T) {
	want := []byte{}
	for _, b := range makeBlocks(1, 9) {
		want = append(want, audit.ExportLines(b)...)
	}
	for name, between := range map[string]func(file string) error{
		"stopped": func(string) error { return nil },
		"killed in the middle of a line": func(file string) error {
			return appendTo(file, `{"seq":6,"subject":"unibus.au`)
		},
		"killed between two lines": func(file string) error {
			return appendTo(file, `{"seq":6,"index":0,"instance":"x","kind":"outcome"}`+"\n")
		},
		"rotated": func(file string) error { return os.Rename(file, file+".1") },
		"rotated, with a new file": func(file string) error {
			return errors.Join(os.Rename(file, file+".1"), os.WriteFile(file, nil, 0o600))
		},
		"rotated by date":            func(file string) error { return os.Rename(file, file+"-20261224") },
		"killed, and rotated before": func(file string) error { return errors.Join(appendTo(file, `{"seq":6,`), os.Rename(file, file+".1")) },
		"killed before it noted the place": func(file string) error {
			return errors.Join(os.WriteFile(file+cursorSuffix, []byte("00000000000000000003\n"), 0o600), os.Rename(file, file+".1"))
		},
		"without the place": func(file string) error { return os.Remove(file + cursorSuffix) },
		"moved away":        func(file string) error { return os.Rename(file, filepath.Join(filepath.Dir(file), "old")) },
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "audit[1].jsonl")
			run := func(from, to uint64) {
				t.Helper()
				j, err := Open(t.Context(), new(term.Console), file)
				if err != nil {
					t.Fatal(err)
				}
				defer j.Close()
				if j.lastSeq != from-1 {
					t.Errorf("it goes on after %d, not after %d", j.lastSeq, from-1)
				}
				err = j.Follow(t.Context(), new(term.Console), func(_ context.Context, after uint64) (bus.AuditBlocks, error) {
					return bus.AuditBlocks{Blocks: makeBlocks(after+1, min(after+2, to)), First: 1, Last: to}, nil
				}, true)
				if err != nil {
					t.Fatal(err)
				}
			}
			run(1, 5)
			if err := between(file); err != nil {
				t.Fatal(err)
			}
			run(6, 9)
			got := []byte{}
			for _, name := range []string{filepath.Join(filepath.Dir(file), "old"), file + ".1", file + "-20261224", file} {
				text, _ := os.ReadFile(name)
				got = append(got, text...)
			}
			if !bytes.Equal(got, want) {
				t.Errorf("%s", got)
			}
		})
	}
}

func appendTo(file, text string) error {
	f, err := os.OpenFile(file, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// On a full disk nothing is half written, and the error says so.
func TestFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("there is no /dev/full")
	}
	file := filepath.Join(t.TempDir(), "audit.jsonl")
	if err := os.Symlink("/dev/full", file); err != nil {
		t.Fatal(err)
	}
	cursorFile, err := os.Create(file + cursorSuffix)
	if err != nil {
		t.Fatal(err)
	}
	j := &Exporter{path: file, file: full, cursorFile: cursorFile}
	defer j.Close()
	_, err = j.exportBatch(t.Context(), new(term.Console), func(context.Context, uint64) (bus.AuditBlocks, error) {
		return bus.AuditBlocks{Blocks: makeBlocks(1, 2), First: 1, Last: 2}, nil
	})
	if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "no space") || j.lastSeq != 0 {
		t.Errorf("%d %v", j.lastSeq, err)
	}
}
