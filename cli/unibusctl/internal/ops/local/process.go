package local

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// maxLogBytes is the size at which a log is rotated. One older log is kept.
const maxLogBytes = 16 << 20

// process identifies a process during one boot. The kernel reuses a pid, but not with the same start time.
type process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // in clock ticks since boot
	Exe   string `json:"exe"`

	Digest string `json:"digest,omitempty"` // for a service, the digest of what it was started with; see Cluster.digest
}

// isAlive reports whether the process is still running. A zombie isn't, but a paused process is.
func (p process) isAlive() bool {
	current, state, err := inspectProcess(p.PID)
	return err == nil && state != 'Z' && state != 'X' && current.Start == p.Start
}

// signal sends sig to the process, unless it has exited. It opens a handle before it checks the process's identity, so
// the signal can't reach a later process with the same pid.
func (p process) signal(sig syscall.Signal) error {
	if p.PID <= 0 {
		return nil
	}

	handle, err := os.FindProcess(p.PID)
	if err != nil {
		return fmt.Errorf("cannot open process %d: %w", p.PID, err)
	}
	defer handle.Release() //nolint:errcheck // it only closes a descriptor

	if !p.isAlive() {
		return nil
	}
	if err := handle.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot signal process %d: %w", p.PID, err)
	}
	return nil
}

// inspectProcess reads a process's identity and state letter (such as 'Z' for a zombie) from /proc. Exe holds only the
// first 15 bytes of the binary's name, because a sandboxed service hides the path.
func inspectProcess(pid int) (process, byte, error) {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	data, err := os.ReadFile(filepath.Join(dir, "stat"))
	if err != nil {
		return process{}, 0, err
	}
	// The second field is the command in parentheses, and may contain spaces and parentheses itself.
	stat := string(data)
	commandEnd := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[commandEnd+1:])
	const startTimeField = 19 // counted from the state, which follows the command: see proc_pid_stat(5)
	if commandEnd < 0 || len(fields) <= startTimeField {
		return process{}, 0, fmt.Errorf("unexpected format of %s/stat", dir)
	}

	start, err := strconv.ParseUint(fields[startTimeField], 10, 64)
	if err != nil {
		return process{}, 0, fmt.Errorf("cannot read the start time of process %d: %w", pid, err)
	}
	return process{PID: pid, Start: start, Exe: stat[strings.IndexByte(stat, '(')+1 : commandEnd]}, fields[0][0], nil
}

// launch starts the command as a background process that outlives the caller, and returns its identity.
func (c command) launch() (process, error) {
	cmd, err := c.start()
	if err != nil {
		return process{}, err
	}

	p, _, err := inspectProcess(cmd.Process.Pid) // the child hasn't been reaped, so its pid can't have been reused
	if err != nil {
		return process{}, errors.Join(fmt.Errorf("a local cluster needs /proc: %w", err), cmd.Process.Kill())
	}
	p.Exe = c.path // inspectProcess gives only a truncated name
	return p, cmd.Process.Release()
}

// findLaunched searches /proc for the newest process that launch started from the given binary, with the file log as
// its stdout. The log distinguishes it from the processes of other nodes and clusters.
func findLaunched(program, log string) (newest process, found bool) {
	logInfo, err := os.Stat(log)
	if err != nil {
		return process{}, false
	}

	entries, _ := os.ReadDir("/proc") // without /proc, launch can't have started anything
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue // not a process directory
		}
		p, _, err := inspectProcess(pid)

		// p.Exe may be truncated, so compare it as a prefix.
		if err != nil || p.Start < newest.Start || !strings.HasPrefix(filepath.Base(program), p.Exe) || !isDetached(pid) {
			continue
		}
		if stdout, err := os.Stat(filepath.Join("/proc", entry.Name(), "fd", "1")); err == nil && os.SameFile(stdout, logInfo) {
			newest = p
			found = true
		}
	}
	return newest, found
}

// run runs the command and waits for it to exit. An error includes the last line of its log.
func (c command) run() error {
	cmd, err := c.start()
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(c.path), err, lastLines(c.log, 1))
	}
	return nil
}

// start starts the command in its own session, with its output appended to its log file.
func (c command) start() (*exec.Cmd, error) {
	_ = rotateLog(c.log) // a full disk must not keep a service down
	log, err := os.OpenFile(c.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open a log file: %w", err)
	}
	defer log.Close() //nolint:errcheck // the child has its own copy

	cmd := exec.Command(c.path, c.args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + c.home}, c.environ()...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Dir = filepath.Dir(c.log)
	detach(cmd)

	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("cannot start %s: %w", c.path, err)
	}
	return cmd, nil
}

// rotateLog copies the end of a log that has reached maxLogBytes to PATH.1, and empties the log. The process that
// writes the log appends to it, and so needn't reopen it.
func rotateLog(path string) error {
	if info, err := os.Stat(path); err != nil || info.Size() < maxLogBytes {
		return nil // there is no log yet, or it is still small
	}
	tail, err := readTail(path, 2*maxLogBytes)
	if err == nil {
		err = os.WriteFile(path+".1", tail, 0o600)
	}
	return errors.Join(err, os.Truncate(path, 0))
}

// readTail returns up to the last size bytes of a file.
func readTail(path string, size int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()                  //nolint:errcheck // nothing was written
	_, _ = f.Seek(-size, io.SeekEnd) // fails for a shorter file, which is then read from its start
	return io.ReadAll(io.LimitReader(f, size))
}

// lastLines returns the last n lines of a log, or "" if it can't be read.
func lastLines(path string, n int) string {
	tail, _ := readTail(path, 8<<10)
	lines := strings.Split(strings.TrimRight(string(tail), "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
