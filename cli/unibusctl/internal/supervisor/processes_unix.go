//go:build unix

package supervisor

import (
	"bytes"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// minPollInterval and maxPollInterval limit the time between two checks of processes that should be exiting.
	minPollInterval = 2 * time.Millisecond
	maxPollInterval = 100 * time.Millisecond
	// survivorInterval is the time between two calls of Command.OnSurvivors.
	survivorInterval = 5 * time.Second
)

// process is a line of /proc/PID/stat.
type process struct {
	pid, parent, group, session int
	isZombie                    bool
	waitsForTerminal            bool // stopped by the kernel for using the terminal from the background
}

// listProcesses returns all processes. ok is false if there is no /proc, or if it shows the pids of another namespace.
func listProcesses() (all []process, ok bool) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil, false
	}

	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, false
	}

	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue // not a process
		}
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat") // the process may have exited, in which case parseStat fails
		if p, ok := parseStat(pid, stat); ok {
			all = append(all, p)
		}
	}
	return all, len(all) > 0
}

// parseStat parses the contents of /proc/PID/stat. ok is false if they are incomplete.
func parseStat(pid int, stat []byte) (p process, ok bool) {
	// Indexes of the fields that follow the process name.
	const state, parent, group, session, threads, exitCode = 0, 1, 2, 3, 17, 49
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // the name may itself contain spaces and parentheses
	if len(fields) <= threads {
		return p, false
	}

	p.pid = pid
	p.parent, _ = strconv.Atoi(fields[parent])
	p.group, _ = strconv.Atoi(fields[group])
	p.session, _ = strconv.Atoi(fields[session])
	p.isZombie = fields[state] == "Z" && fields[threads] == "1" // the state describes only the first thread

	// State T means stopped. A process that was stopped by a signal other than SIGSTOP or SIGTSTP has tried to use the
	// terminal.
	if fields[state] == "T" && len(fields) > exitCode {
		// This field holds the signal that stopped the process. It is 0 if the parent has already collected it, or if
		// the process belongs to another user.
		code, _ := strconv.Atoi(fields[exitCode])
		p.waitsForTerminal = syscall.Signal(code) != syscall.SIGSTOP && syscall.Signal(code) != syscall.SIGTSTP
	}
	return p, true
}

// processSet tracks the processes that belong to one run of a command, in order to terminate them.
type processSet struct {
	root int // pid of the command's shell
	// members holds the pids of the processes, and of exited processes whose group or session still exists. The kernel
	// doesn't reuse any of these numbers.
	members map[int]bool
	// waitsForTerminal is true if a member was waiting for the terminal at the last refresh.
	waitsForTerminal bool
}

func newProcessSet(root int) *processSet {
	return &processSet{root: root, members: map[int]bool{root: true}}
}

// refresh updates the set of the supervised command's processes from /proc, and returns the pids of the members that
// are still running. s.root is the pid of the command's shell.
func (s *processSet) refresh() (running []int) {
	all, ok := listProcesses()
	if !ok {
		// Without /proc, only test whether the shell's process group still exists.
		if syscall.Kill(-s.root, 0) != nil {
			return nil
		}
		return []int{s.root}
	}

	// Add every process whose parent, process group or session is already in the set, until nothing changes.
	for hasGrown := true; hasGrown; {
		hasGrown = false
		for _, p := range all {
			isRelated := s.members[p.parent] || s.members[p.group] || s.members[p.session]
			if isRelated && !s.members[p.pid] {
				s.members[p.pid] = true
				hasGrown = true
			}
		}
	}

	// Find the running members, and the IDs that they keep in use.
	isInUse := map[int]bool{}
	s.waitsForTerminal = false
	for _, p := range all {
		if !s.members[p.pid] {
			continue
		}
		for _, id := range []int{p.pid, p.group, p.session} {
			isInUse[id] = true
		}
		s.waitsForTerminal = s.waitsForTerminal || p.waitsForTerminal
		if !p.isZombie {
			running = append(running, p.pid)
		}
	}
	// Forget pids that are no longer in use, because the kernel may reuse them. But keep a pid whose process group
	// still exists, which signal 0 tests. The listing can miss a process: one that forks and exits while /proc is read
	// hides its child.
	maps.DeleteFunc(s.members, func(pid int, _ bool) bool { return !isInUse[pid] && syscall.Kill(-pid, 0) != nil })
	slices.Sort(running)
	return running
}

// signal sends sig once to each process in the set. It signals whole process groups where it can, because a group also
// includes a child that is just being forked.
func (s *processSet) signal(sig syscall.Signal) {
	for pid := range s.members {
		// Signal the group that pid leads. That fails for most members, which lead no group. Signal pid itself only if
		// no other iteration reaches it through its group.
		_ = syscall.Kill(-pid, sig)
		if group, err := syscall.Getpgid(pid); err == nil && !s.members[group] {
			_ = syscall.Kill(pid, sig) // fails if the process has exited
		}
	}
}

// terminate stops the processes and waits until they are gone. If killDelay is positive, it first sends SIGTERM and
// waits that long, before sending SIGKILL. While some survive SIGKILL, it calls onSurvivors periodically, and gives up
// if that is nil or returns false.
func (s *processSet) terminate(killDelay time.Duration, onSurvivors func([]int) bool) {
	running := s.refresh()
	if killDelay > 0 && len(running) > 0 {
		s.signal(syscall.SIGTERM)
		s.signal(syscall.SIGCONT) // a stopped process cannot clean up
		s.wait(killDelay, func() {})
	}

	for {
		running = s.wait(survivorInterval, func() { s.signal(syscall.SIGKILL) })
		if len(running) == 0 || onSurvivors == nil || !onSurvivors(running) {
			return
		}
	}
}

// wait polls until no member is running or timeout has passed, and returns the members that still run. It calls
// beforePoll before each poll.
func (s *processSet) wait(timeout time.Duration, beforePoll func()) (running []int) {
	deadline := time.Now().Add(timeout)
	for interval := minPollInterval; len(s.members) > 0; interval = min(2*interval, maxPollInterval) {
		beforePoll()
		running = s.refresh()
		if len(running) == 0 || time.Now().After(deadline) {
			break
		}
		<-time.After(interval)
	}
	return running
}

// startReaper starts reaping orphaned processes if this process is PID 1, as in a container. Otherwise they would
// remain as zombies until the container had no pids left.
func (s *Supervisor) startReaper() {
	if os.Getpid() != 1 {
		return
	}

	childExited := make(chan os.Signal, 1)
	signal.Notify(childExited, syscall.SIGCHLD)
	go func() {
		for range childExited {
			all, _ := listProcesses()
			for _, p := range all {
				if p.isZombie && p.parent == 1 {
					s.reap(p.pid)
				}
			}
		}
	}()
}

// reap collects a zombie, unless an exec.Cmd waits for its exit code.
func (s *Supervisor) reap(pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.children[pid] {
		_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil) // it may be collected already
	}
}
