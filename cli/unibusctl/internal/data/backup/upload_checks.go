package backup

import (
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"

	"unibus.internal/bus"
)

// This file finds the commands that end with 0, although they have stored nothing.

// failAtFirstError returns a command that fails if any step of line does, also within a pipe. The sh of Debian 12 has no pipefail.
func failAtFirstError(line string) string {
	if _, err := exec.LookPath("bash"); err != nil {
		return "set -e; (set -o pipefail) 2>/dev/null && set -o pipefail; " + line
	}
	return "exec bash -o posix -e -o pipefail -c '" + strings.ReplaceAll(line, "'", `'\''`) + "' sh"
}

func checkNotLeftIn(dirs []string, name string) error {
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			isLog := filepath.Ext(path) == ".log"
			if isLog || !strings.Contains(filepath.Base(path), name) {
				return nil
			}
			return bus.E(bus.Unavailable, "the command has left the backup in %s, which is deleted after each run, so it does not count as copied", path).
				WithHint("a remote of rclone or scp needs its colon; a command that sends such a file on must delete it at its end")
		})
		if err != nil {
			return err
		}
	}
	return nil
}
