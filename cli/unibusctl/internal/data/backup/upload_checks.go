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

// This file detects upload commands that exit with 0 although they stored nothing. It only observes them, and doesn't
// stop a command at a failed step, because that would break commands that rely on continuing.

const (
	readPollInterval = 2 * time.Millisecond
	// fileTimeStep is longer than the precision with which Linux records when a file was written or read.
	fileTimeStep = 25 * time.Millisecond
)

// stepLog is the path of a file that collects the exit codes of a shell command's unhandled failures. It is "" if they
// can't be collected.
type stepLog string

// newStepLog creates an empty temporary file in which bash logs the exit codes of an upload command's failed steps, and
// returns its path. It returns "" if that isn't possible, because the host isn't Linux, or has no bash or no writable
// temporary directory.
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

// wrapCommand returns a command for sh that runs line, the operator's command, and makes hidden failures visible. In "a
// | b; c", only c normally decides the exit code. The result turns on pipefail, and appends the exit code of each
// failed step to the log file l. That needs bash, because the sh of Debian 12 can do neither.
func (l stepLog) wrapCommand(line string) string {
	if l == "" {
		// Without a log, just enable pipefail if the shell has it.
		return "(set -o pipefail) 2>/dev/null && set -o pipefail; " + line
	}

	// bash runs the ERR trap after each failed step.
	line = "trap " + quoteForShell("echo $? >>"+quoteForShell(string(l))) + " ERR; " + line

	// The result has two parts.
	//
	// The first keeps echo behaving as it does in sh. If sh's echo expands backslashes, as on Debian, echo '\c' prints
	// nothing and the test fails. "set --" then puts the option "-O xpg_echo", which makes bash do the same, into "$@".
	//
	// The second replaces sh with bash, with that option if it was set. -E passes the trap on to subshells and
	// functions, and the final "sh" becomes $0.
	return `[ "$(echo '\c')" ] || set -- -O xpg_echo; exec bash "$@" -E -o pipefail -c ` + quoteForShell(line) + " sh"
}

func (l stepLog) reset() { _ = os.Truncate(string(l), 0) } // if this fails, the earlier steps count too

func (l stepLog) remove() { _ = os.Remove(string(l)) }

// check returns an error if the log, which has one exit code per line, has a failed step.
func (l stepLog) check() error {
	codes, _ := os.ReadFile(string(l)) // the command may have cleaned its /tmp
	if first, _, hasFailed := strings.Cut(string(codes), "\n"); hasFailed {
		return fmt.Errorf("one step of the upload command failed with exit status %s (add || true to a step that is allowed to fail)", first)
	}
	return nil
}

// feeder writes a backup to the stdin of a command.
type feeder struct {
	pipe        *os.File
	steps       stepLog
	commandDone <-chan struct{}
}

// feed writes size bytes of file to the command's stdin.
func (f feeder) feed(file io.Reader, size int64) error {
	// Send one byte, to see when the upload command begins to read. Forget its steps that failed before then, such as a
	// mkdir of an existing directory, because they can't have lost any of the backup.
	firstByte := min(size, 1)
	if _, err := io.CopyN(f.pipe, file, firstByte); err != nil {
		return err
	}
	f.waitUntilRead()
	f.steps.reset()

	if _, err := io.CopyN(f.pipe, file, size-firstByte); err != nil {
		return err
	}

	// Delay EOF by more than the precision of file timestamps. If the command writes a temporary copy and a later step
	// reads it, the copy's access time is then later than its modification time, which shows that it was read.
	f.waitUntilRead()
	f.pause(fileTimeStep)
	return nil
}

// waitUntilRead waits until the command has read everything in the pipe, or has exited.
func (f feeder) waitUntilRead() {
	for hasUnreadBytes(f.pipe) {
		if !f.pause(readPollInterval) {
			return
		}
	}
}

// pause waits for d, or until the command exits. It reports whether the command is still running.
func (f feeder) pause(d time.Duration) (isRunning bool) {
	select {
	case <-time.After(d):
		return true
	case <-f.commandDone:
		return false
	}
}

// checkNotLeftIn returns an error if the upload command left the backup, which has this name and size, in one of the
// temporary directories dirs. A copy that was read after it was written doesn't count, because it was only staged
// there.
func checkNotLeftIn(dirs []string, name string, size int64) error {
	for _, dir := range dirs {
		err := filepath.Walk(dir, func(path string, info fs.FileInfo, _ error) error {
			if info == nil || !info.Mode().IsRegular() || wasReadAfterWriting(info) || !looksLikeBackup(path, info.Size(), name, size) {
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

// looksLikeBackup reports whether the file at path seems to be a copy of the backup. That is either a file named after
// the backup, possibly compressed, or a backup file of the same size under another name.
func looksLikeBackup(path string, fileSize int64, backupName string, backupSize int64) bool {
	if strings.Contains(filepath.Base(path), backupName) {
		return fileSize > backupSize/2 && filepath.Ext(path) != ".log" // not a checksum or a log
	}
	if fileSize != backupSize {
		return false
	}
	_, err := ReadHead(path)
	return err == nil
}
