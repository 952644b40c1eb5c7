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
	// minPollInterval and maxPollInterval limit the time between two looks at processes that should end.
	minPollInterval = 2 * time.Millisecond
	maxPollInterval = 100 * time.Millisecond
	// survivorInterval is the time between two calls of Command.OnSurvivors.
	survivorInterval = 5 * time.Second
)

// process is a line of /proc/PID/stat.
type process struct {
	pid, parent, group, session int
	isZombie                    bool
	waitsForTerminal            bool // the kernel has stopped it, because it has used the terminal from the background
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
			continue
		}
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat") // it may have ended
		if p, ok := parseStat(pid, stat); ok {
			all = append(all, p)
		}
	}
	return all, len(all) > 0
}

func parseStat(pid int, stat []byte) (p process, ok bool) {
	const state, parent, group, session, threads, exitCode = 0, 1, 2, 3, 17, 49
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // the name before it may contain anything
	if len(fields) <= threads {
		return p, false
	}
	p.pid = pid
	p.parent, _ = strconv.Atoi(fields[parent])
	p.group, _ = strconv.Atoi(fields[group])
	p.session, _ = strconv.Atoi(fields[session])
	p.isZombie = fields[state] == "Z" && fields[threads] == "1" // state describes only the first thread
	if fields[state] == "T" && len(fields) > exitCode {
		// The code is the signal that has stopped the process. It is 0 if the parent has already collected it,
		// or if the process is another user's.
		code, _ := strconv.Atoi(fields[exitCode])
		p.waitsForTerminal = syscall.Signal(code) != syscall.SIGSTOP && syscall.Signal(code) != syscall.SIGTSTP
	}
	return p, true
}

// processSet follows the processes of one attempt while they are ended.
type processSet struct {
	root int
	// members has the pids of the processes, and of ended processes whose group or session still exists. The kernel gives none
	// of these numbers to another process.
	members map[int]bool
	// waitsForTerminal is true if a member was waiting for the terminal at the last refresh.
	waitsForTerminal bool
}

func newProcessSet(root int) *processSet {
	return &processSet{root: root, members: map[int]bool{root: true}}
}

// refresh updates the members, and returns those that still run.
func (s *processSet) refresh() (running []int) {
	all, ok := listProcesses()
	if !ok {
		if syscall.Kill(-s.root, 0) != nil {
			return nil
		}
		return []int{s.root}
	}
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
	// A process that forks and exits while /proc is read can hide its child from that listing, but the child is still in its
	// process group, which Kill probes.
	maps.DeleteFunc(s.members, func(pid int, _ bool) bool { return !isInUse[pid] && syscall.Kill(-pid, 0) != nil })
	slices.Sort(running)
	return running
}

// signal sends sig once to each member. It prefers groups, because these include a child that is being forked.
func (s *processSet) signal(sig syscall.Signal) {
	for pid := range s.members {
		_ = syscall.Kill(-pid, sig) // fails for most members, which lead no group
		if group, err := syscall.Getpgid(pid); err == nil && !s.members[group] {
			_ = syscall.Kill(pid, sig) // it may have ended
		}
	}
}

// end ends the processes, and waits until they are gone. See Command for the arguments.
func (s *processSet) end(killDelay time.Duration, onSurvivors func([]int) bool) {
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

// wait returns when no member runs, or after timeout with those that do. It calls beforeLook each time.
func (s *processSet) wait(timeout time.Duration, beforeLook func()) (running []int) {
	deadline := time.Now().Add(timeout)
	for interval := minPollInterval; len(s.members) > 0; interval = min(2*interval, maxPollInterval) {
		beforeLook()
		running = s.refresh()
		if len(running) == 0 || time.Now().After(deadline) {
			break
		}
		<-time.After(interval)
	}
	return running
}

// startReaper makes process 1 collect the orphans that the kernel gives to it. They would stay as zombies, until the container
// has no pids left.
func (s *Supervisor) startReaper() {
	if os.Getpid() != 1 {
		return
	}
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, syscall.SIGCHLD)
	go func() {
		for range ended {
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
