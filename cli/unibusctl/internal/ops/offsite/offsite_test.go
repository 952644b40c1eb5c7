//go:build linux

package offsite

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// faultyRclone says that it has stored a file, and stores what $FAULT makes of it. No real server can be made to do that.
const faultyRclone = `#!/bin/sh
case "$*" in
*" rcat "*) $FAULT >stored ;;
*" lsf "*) [ ! -s stored ] || wc -c <stored ;;
*" cat "*) cat stored ;;
esac
`

func store(t *testing.T, at Destination, job, fault string) (said string, err error) {
	dir := filepath.Join(t.TempDir(), "unibus-backup-"+job)
	for name, data := range Files(map[string][]byte{"rclone": []byte(faultyRclone)}) {
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, name), data, 0o700)); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", at.BackupCommand())
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "FAULT=" + fault, "UNIBUS_BACKUP_NAME=a.state", "UNIBUS_BACKUP_BYTES=6"}
	cmd.Stdin = strings.NewReader("backup")
	output, err := cmd.CombinedOutput()
	return string(output), err
}

// A timer's copy must be there with its size, and that of backup now with its contents. test/fleet/place.sh has real places.
func TestCopyCountsOnceItIsFound(t *testing.T) {
	for _, c := range []struct {
		at               Destination
		job, fault, want string
	}{
		{"site:my bucket", "full", "cat", ""},
		{"site:b", "full-now", "cat", ""},
		{"site:b", "full", "tr -d a-z", "has none of its 6 bytes"},
		{"site:b", "full", "tr -d p", "has 5 of its 6 bytes"},
		{"site:b", "full-now", "tr -d p", "has 5 of its 6 bytes"},
		{"site:b", "full-now", "tr a b", "other contents"},
		{Destination(t.TempDir()), "full", "", "own disk"},
	} {
		if said, err := store(t, c.at, c.job, c.fault); (err == nil) != (c.want == "") || !strings.Contains(said, c.want) {
			t.Errorf("%s with %q: %v: %q, want %q", c.job, c.fault, err, said, c.want)
		}
	}
}

// No place is an option of rclone, or ends the quotes of an inventory.
func FuzzParse(f *testing.F) {
	for _, text := range []string{"offsite:unibus/a b", "/mnt/backups/", "--config:x", `a:"`, "/mnt/$x", "a:b\n"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, _ := Parse(text)
		if strings.HasPrefix(string(p), "-") || strings.ContainsAny(string(p), "\"'`$\\\n") {
			t.Errorf("accepted %q", p)
		}
	})
}
