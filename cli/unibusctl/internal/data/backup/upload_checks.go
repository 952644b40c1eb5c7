package backup

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file finds the commands that end with 0, although they have stored nothing. It only watches, and stops none at a failed step:
// that would end the copies of a command which relies on going on.

const (
	readPollInterval = 2 * time.Millisecond
	// fileTimeStep is more than the precision with which Linux notes when a file was written or read.
	fileTimeStep = 25 * time.Millisecond
)

// stepLog is a file with the exit codes of the steps whose failure a command has not handled. It is "" if they cannot be watched.
type stepLog string

func newStepLog() stepLog {
	if _, err := exec.LookPath("bash"); err != nil || !canWatchCommands {
		return ""
	}
	f, err := os.CreateTemp("", "unibus-steps-")
	if err != nil { // a container may have no writable directory
		return ""
	}
	_ = f.Close() // nothing was written
	return stepLog(f.Name())
}

func quoteForShell(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// watch returns a command that runs line, and fails a pipe with any of its steps. The sh of Debian 12 can do neither. Its echo expands
// backslashes, as bash does with xpg_echo.
func (l stepLog) watch(line string) string {
	if l == "" {
		return "(set -o pipefail) 2>/dev/null && set -o pipefail; " + line
	}
	line = "trap " + quoteForShell("echo $? >>"+quoteForShell(string(l))) + " ERR; " + line
	return `[ "$(echo '\c')" ] || set -- -O xpg_echo; exec bash "$@" -E -o pipefail -c ` + quoteForShell(line) + " sh"
}

func (l stepLog) forget() { _ = os.Truncate(string(l), 0) } // otherwise more steps count

func (l stepLog) remove() { _ = os.Remove(string(l)) }

func (l stepLog) check() error {
	codes, _ := os.ReadFile(string(l)) // a command may clean its /tmp
	if first, _, hasFailed := strings.Cut(string(codes), "\n"); hasFailed {
		return fmt.Errorf("one step of the upload command failed with exit status %s (add || true to a step that is allowed to fail)", first)
	}
	return nil
}

// feeder writes a backup to the stdin of a command.
type feeder struct {
	pipe     *os.File
	steps    stepLog
	hasEnded <-chan struct{}
}

// feed forgets the steps that have failed before the command begins to read, such as making a directory that exists. They cannot have
// lost any of the backup. It delays the end of the file, so that the times of a staged copy show whether a later step has read it.
func (f feeder) feed(file io.Reader, size int64) error {
	first := min(size, 1)
	if _, err := io.CopyN(f.pipe, file, first); err != nil {
		return err
	}
	f.waitUntilRead()
	f.steps.forget()
	if _, err := io.CopyN(f.pipe, file, size-first); err != nil {
		return err
	}
	f.waitUntilRead()
	f.pause(fileTimeStep)
	return nil
}

func (f feeder) waitUntilRead() {
	for hasUnreadBytes(f.pipe) {
		if !f.pause(readPollInterval) {
			return
		}
	}
}

func (f feeder) pause(d time.Duration) (isRunning bool) {
	select {
	case <-time.After(d):
		return true
	case <-f.hasEnded:
		return false
	}
}

// checkNotLeftIn returns an error if the backup's way has ended in one of the directories. A copy that was read again is only staged.
func checkNotLeftIn(dirs []string, name string, size int64) error {
	for _, dir := range dirs {
		err := filepath.Walk(dir, func(path string, info fs.FileInfo, _ error) error {
			if info == nil || !info.Mode().IsRegular() || wasReadAfterWriting(info) || !isCopy(path, info.Size(), name, size) {
				return nil
			}
			return bus.E(bus.Unavailable, "the backup may not have been uploaded: your upload command has left the backup in %s, a "+
				"temporary directory on the node", path).
				WithHint("check that the rclone or scp destination includes its colon, as in offsite:backups. If your command uses a " +
					"temporary copy on purpose, make it delete that copy")
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// isCopy recognizes a backup under another name, and a packed one under its own. A log or a checksum beside it is none.
func isCopy(path string, bytes int64, name string, size int64) bool {
	if strings.Contains(filepath.Base(path), name) {
		return bytes > size/2 && filepath.Ext(path) != ".log"
	}
	if bytes != size {
		return false
	}
	_, err := ReadHead(path)
	return err == nil
}
