package proc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// Process identifies a process during one boot. The kernel reuses a pid, but not with the same start time.
type Process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // in clock ticks since boot
	Exe   string `json:"exe"`

	Digest string `json:"digest,omitempty"` // for a service, the digest of what it was started with
}

// IsAlive reports whether the process is still running. A zombie isn't, but a paused process is.
func (p Process) IsAlive() bool {
	current, state, err := Inspect(p.PID)
	return err == nil && state != 'Z' && state != 'X' && current.Start == p.Start
}

// Signal sends sig to the process, unless it has exited. It opens a handle before it checks the process's identity, so
// the signal can't reach a later process with the same pid.
func (p Process) Signal(sig syscall.Signal) error {
	if p.PID <= 0 {
		return nil
	}

	handle, err := os.FindProcess(p.PID)
	if err != nil {
		return fmt.Errorf("cannot open process %d: %w", p.PID, err)
	}
	defer handle.Release() //nolint:errcheck // it only closes a descriptor

	if !p.IsAlive() {
		return nil
	}
	if err := handle.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot signal process %d: %w", p.PID, err)
	}
	return nil
}

// Inspect reads a process's identity and state letter (such as 'Z' for a zombie) from /proc. Exe holds only the
// first 15 bytes of the binary's name, because a sandboxed service hides the path.
func Inspect(pid int) (Process, byte, error) {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	data, err := os.ReadFile(filepath.Join(dir, "stat"))
	if err != nil {
		return Process{}, 0, err
	}
	// The second field is the command in parentheses, and may contain spaces and parentheses itself.
	stat := string(data)
	commandEnd := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[commandEnd+1:])
	const startTimeField = 19 // counted from the state, which follows the command: see proc_pid_stat(5)
	if commandEnd < 0 || len(fields) <= startTimeField {
		return Process{}, 0, fmt.Errorf("unexpected format of %s/stat", dir)
	}

	start, err := strconv.ParseUint(fields[startTimeField], 10, 64)
	if err != nil {
		return Process{}, 0, fmt.Errorf("cannot read the start time of process %d: %w", pid, err)
	}
	return Process{PID: pid, Start: start, Exe: stat[strings.IndexByte(stat, '(')+1 : commandEnd]}, fields[0][0], nil
}
