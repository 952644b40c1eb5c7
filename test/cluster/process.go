package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// Command describes how to start one process of a node.
type Command struct {
	Path string   // absolute path of the binary
	Args []string // without the name of the program
	Env  []string // the complete environment; nothing is inherited
	Log  string   // file to which stdout and stderr are appended
}

// Buffer collects a process's output. A test may read it while the process is writing.
type Buffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// Process identifies one running process. The PID alone isn't enough, because the kernel reuses it, and a signal could
// then reach another process. Together with Start and Exe from /proc, it is unique.
type Process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // start of the process, in clock ticks since boot
	Exe   string `json:"exe"`
}

// ProcessMemoryKiB returns a memory value of a process from /proc, such as VmRSS, in KiB.
func ProcessMemoryKiB(pid int, field string) (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}

	for line := range strings.SplitSeq(string(text), "\n") {
		if value, ok := strings.CutPrefix(line, field+":"); ok {
			return strconv.ParseInt(strings.TrimSpace(strings.TrimSuffix(value, "kB")), 10, 64)
		}
	}
	return 0, fmt.Errorf("no %s of %d", field, pid)
}

// Alive reports whether this process is still running. A zombie isn't, but a process stopped by SIGSTOP is.
func (p Process) Alive() bool {
	if p.PID <= 0 {
		return false
	}

	// In /proc, state Z is a zombie and X is dead. A different identity means that the PID was reused.
	current, state, err := inspectProcess(p.PID)
	return err == nil && state != 'Z' && state != 'X' && current == p
}

// Signal sends sig to this process, and never to a later one with the same PID. To ensure that, it opens a handle to
// the process first, and checks its identity afterwards. It returns os.ErrProcessDone if the process has exited.
func (p Process) Signal(sig syscall.Signal) error {
	if p.PID <= 0 {
		return os.ErrProcessDone
	}

	handle, err := os.FindProcess(p.PID)
	if err != nil {
		return fmt.Errorf("open process %d: %w", p.PID, err)
	}
	defer func() { _ = handle.Release() }()

	if !p.Alive() {
		return os.ErrProcessDone
	}
	return handle.Signal(sig)
}

// Stopped reports whether every thread of the process has stopped. After SIGSTOP, a process stops only when the kernel
// schedules one of its threads. On a busy host, the other threads can run for milliseconds after kill(2) has returned.
func (p Process) Stopped() bool {
	threads, err := filepath.Glob(filepath.Join("/proc", strconv.Itoa(p.PID), "task", "*", "stat"))
	if err != nil || len(threads) == 0 {
		return false
	}

	for _, file := range threads {
		stat, err := os.ReadFile(file)
		if err != nil {
			return false
		}

		// The state follows the command name, which is in parentheses. "T" means stopped.
		if state := strings.TrimPrefix(string(stat[bytes.LastIndexByte(stat, ')')+1:]), " "); !strings.HasPrefix(state, "T") {
			return false
		}
	}
	return true
}

// inspectProcess reads a process's identity and state letter (such as R, T or Z) from /proc.
func inspectProcess(pid int) (Process, byte, error) {
	stat, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return Process{}, 0, err
	}
	// The second field is the command name in parentheses. It may itself contain spaces and parentheses, so count from
	// the last parenthesis: fields[0] is then the state, and fields[19] the start time.
	_, rest, ok := strings.Cut(string(stat[strings.LastIndexByte(string(stat), ')'):]), ") ")
	fields := strings.Fields(rest)
	if !ok || len(fields) < 20 {
		return Process{}, 0, fmt.Errorf("unexpected format of /proc/%d/stat", pid)
	}
	start, err := strconv.ParseUint(fields[19], 10, 64)
	if err != nil {
		return Process{}, 0, fmt.Errorf("start time of process %d: %w", pid, err)
	}

	exe, err := os.Readlink(filepath.Join("/proc", strconv.Itoa(pid), "exe"))
	if err != nil && fields[0] != "Z" { // a zombie has no executable
		return Process{}, 0, err
	}
	// If the binary was rebuilt, the kernel marks the old one as deleted.
	exe = strings.TrimSuffix(exe, " (deleted)")
	return Process{PID: pid, Start: start, Exe: exe}, fields[0][0], nil
}

// Launch starts c in its own session, so that it isn't affected by the terminal's signals or by the caller exiting.
func Launch(c Command) (Process, error) {
	cmd, err := c.start(&syscall.SysProcAttr{Setsid: true})
	if err != nil {
		return Process{}, err
	}

	p, _, err := inspectProcess(cmd.Process.Pid)
	if err != nil {
		return Process{}, fmt.Errorf("%s ended at once: see %s", filepath.Base(c.Path), c.Log)
	}
	return p, cmd.Process.Release()
}

// start starts the command in the directory of its log file, to which it appends its output.
func (c Command) start(attr *syscall.SysProcAttr) (*exec.Cmd, error) {
	log, err := os.OpenFile(c.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	defer func() { _ = log.Close() }() // the child has its own copy

	cmd := exec.Command(c.Path, c.Args...)
	cmd.Env = c.Env
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = attr
	cmd.Dir = filepath.Dir(c.Log)
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Path, err)
	}
	return cmd, nil
}

// processSpawner starts child processes that the kernel kills when this process exits for any reason. The kernel sends
// that signal when the *thread* that forked a child exits, so all children are started by one goroutine that is locked
// to its thread.
type processSpawner struct {
	jobs     chan func()
	done     chan struct{}
	cpuNanos atomic.Int64 // CPU time of all children that have exited, in nanoseconds
}

// newProcessSpawner starts the goroutine that forks all children. It stays on one OS thread until close is called,
// because the kernel kills a child when the thread that forked it exits.
func newProcessSpawner() *processSpawner {
	s := &processSpawner{jobs: make(chan func()), done: make(chan struct{})}
	go func() {
		defer close(s.done)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		for job := range s.jobs {
			job()
		}
	}()
	return s
}

// child is a child process. It is reaped as soon as it exits.
type child struct {
	Process
	exited chan struct{} // closed when the process has exited
}

// start starts c as a child process that is killed if this process dies. If nw isn't nil, the child runs in node i's
// network namespace.
func (s *processSpawner) start(c Command, nw *network, i int) (*child, error) {
	var cmd *exec.Cmd
	err := errors.New("not started")
	started := make(chan struct{})
	s.jobs <- func() {
		defer close(started)

		// The forking thread enters the namespace itself, so no wrapper command is needed and the PID is that of c.
		leaveNamespace := func() error { return nil }
		if nw != nil {
			if leaveNamespace, err = nw.enterNamespace(i); err != nil {
				return
			}
		}
		cmd, err = c.start(&syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL})
		err = errors.Join(err, leaveNamespace())
	}
	<-started
	if err != nil {
		return nil, err
	}
	// The child hasn't been reaped yet, so no other process can have its PID.
	identity, _, err := inspectProcess(cmd.Process.Pid)
	if err != nil {
		return nil, err
	}

	proc := &child{Process: identity, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait()                                                                     // the exit code of a killed service is of no interest
		s.cpuNanos.Add(int64(cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime())) // adds to the total CPU time of all children
		close(proc.exited)
	}()
	return proc, nil
}

// close stops the spawner's thread. All children must have exited first.
func (s *processSpawner) close() {
	close(s.jobs)
	<-s.done
}
