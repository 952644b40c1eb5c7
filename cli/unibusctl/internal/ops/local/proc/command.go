package proc

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Command describes how to start one process of a node.
type Command struct {
	Path string
	Args []string
	Env  map[string]string // the whole environment apart from PATH and HOME, so the caller's UNIBUS_ variables have no effect
	Home string
	Log  string // stdout and stderr are appended to this file
}

// Environ returns Env as sorted KEY=VALUE lines.
func (c Command) Environ() (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(c.Env)) {
		lines = append(lines, name+"="+c.Env[name])
	}
	return lines
}

// Launch starts the command as a background process that outlives the caller, and returns its identity.
func (c Command) Launch() (Process, error) {
	cmd, err := c.start()
	if err != nil {
		return Process{}, err
	}

	p, _, err := Inspect(cmd.Process.Pid) // the child hasn't been reaped, so its pid can't have been reused
	if err != nil {
		return Process{}, errors.Join(fmt.Errorf("a local cluster needs /proc: %w", err), cmd.Process.Kill())
	}
	p.Exe = c.Path // Inspect gives only a truncated name
	return p, cmd.Process.Release()
}

// FindLaunched searches /proc for the newest process that Launch started from the given binary, with the file log as
// its stdout. The log distinguishes it from the processes of other nodes and clusters.
func FindLaunched(program, log string) (newest Process, found bool) {
	logInfo, err := os.Stat(log)
	if err != nil {
		return Process{}, false
	}

	entries, _ := os.ReadDir("/proc") // without /proc, Launch can't have started anything
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue // not a process directory
		}
		p, _, err := Inspect(pid)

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

// Run runs the command and waits for it to exit. An error includes the last line of its log.
func (c Command) Run() error {
	cmd, err := c.start()
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(c.Path), err, LastLines(c.Log, 1))
	}
	return nil
}

// start starts the command in its own session, with its output appended to its log file.
func (c Command) start() (*exec.Cmd, error) {
	_ = RotateLog(c.Log) // a full disk must not keep a service down
	log, err := os.OpenFile(c.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open a log file: %w", err)
	}
	defer log.Close() //nolint:errcheck // the child has its own copy

	cmd := exec.Command(c.Path, c.Args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + c.Home}, c.Environ()...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Dir = filepath.Dir(c.Log)
	detach(cmd)

	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("cannot start %s: %w", c.Path, err)
	}
	return cmd, nil
}
