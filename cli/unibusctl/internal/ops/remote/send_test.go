package remote

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Files travel both ways through a login that prints, and a repeated Send uploads only a program that has not arrived whole.
func TestFilesTravelOverSSH(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("BASE", dir)
	h := LockedHost{hostWithFakeSSH(t, `printf Welcome
		case $command in
		*gzip*) printf x >>"$BASE/uploads"; eval "sh -c ${command#*fi\'}" ;;
		*) sed "s|^base=.*|base=$BASE|" | sh -s ;;
		esac`)}
	var changes []Change
	var listed []ListedFile
	for _, f := range []File{
		{Name: "/usr/bin/unibusctl", Data: bytes.Repeat([]byte("\x00\xff"+beginMark), maxInlineBytes)},
		{Name: "node.env", Data: []byte("'$x'\n")},
		{Name: "backup.json"},
	} {
		changes = append(changes, Change{File: f, Target: f.Target()})
		listed = append(listed, ListedFile{Path: dir + "/incoming/tree" + f.Target().Path, SHA256: f.checksum(), Size: len(f.Data)})
	}
	send := func(wantUploads int) {
		t.Helper()
		if err := h.Send(t.Context(), changes); err != nil {
			t.Fatal(err)
		}
		if _, err := h.Download(t.Context(), listed); err != nil {
			t.Error(err)
		}
		if uploads, _ := os.ReadFile(dir + "/uploads"); len(uploads) != wantUploads {
			t.Errorf("%d uploads, want %d", len(uploads), wantUploads)
		}
	}
	send(1)
	send(1)
	if err := os.Truncate(listed[0].Path, 100); err != nil {
		t.Fatal(err)
	}
	send(2)
}

func TestProgramIsReadOnlyAfterAChange(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sh", "-s", t.TempDir())
	cmd.Stdin = strings.NewReader(nodeScript + `
		volatile=$1/run
		show() { echo reads >&2; cat "$1"; }
		for text in old new; do
			echo $text >"$1/next" && mv "$1/next" "$1/program"
			remembered show "$1/program"
			remembered show "$1/program"
		done`)
	if said, err := cmd.CombinedOutput(); err != nil || string(said) != "reads\nold\nold\nreads\nnew\nnew\n" {
		t.Errorf("%q, %v", said, err)
	}
}
