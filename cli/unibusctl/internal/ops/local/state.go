package local

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/internal/tick"
)

const (
	stateFile   = "processes.json"
	lockTimeout = 30 * time.Second
)

// state is the content of stateFile, and has everything needed to stop the cluster. It is written at every start and
// stop, so that `local down` also finds the processes of a `local up` that was killed.
type state struct {
	Ports      []inventory.Ports       `json:"ports"`              // the ports with which the processes were started
	Processes  map[string]proc.Process `json:"processes"`          // by processKey, such as "n1/nats"
	Halted     []string                `json:"halted,omitempty"`   // servers that were stopped by their own node
	Watchers   map[string]proc.Process `json:"watchers,omitempty"` // the background checks of the stores, by watcherKey ("1" for n1)
	Guards     map[string]proc.Process `json:"guards,omitempty"`   // the store guards, by node; each exits with its server
	Supervisor proc.Process            `json:"supervisor,omitzero"`
	Pending    pendingStart            `json:"pending,omitzero"`

	Unaudited []string `json:"unaudited,omitempty"` // changes that await their entry in the audit log
}

// pendingStart describes a process that may already run, although its pid is not saved yet.
type pendingStart struct {
	Node    string  `json:"node"`
	Service Service `json:"service"`
	Exe     string  `json:"exe"`
	Digest  string  `json:"digest,omitempty"`
}

// recordStart adds the newly started process p to the state, in the list for its kind of service. It also removes p's
// Service from Halted, the list of servers that their own node has stopped.
func (s *state) recordStart(start pendingStart, p proc.Process) {
	p.Exe = start.Exe
	p.Digest = start.Digest

	if start.Service == storeCheck { // the background check of a node's store
		s.Watchers[watcherKey(start.Node)] = p
		return
	}
	if start.Service == storeGuard { // watches for a swapped disk
		s.Guards[start.Node] = p
		return
	}

	key := ProcessKey(start.Node, start.Service)
	s.Processes[key] = p
	s.Halted = slices.DeleteFunc(s.Halted, func(k string) bool { return k == key })
}

// ProcessKey names a node's service, as in "n1/nats".
func ProcessKey(node string, s Service) string { return node + "/" + string(s) }

func isServerKey(key string) bool { return strings.HasSuffix(key, "/"+string(NATSServer)) }

// IsRunning reports whether a node's service is running.
func (c *Cluster) IsRunning(node string, s Service) bool {
	return c.state.Processes[ProcessKey(node, s)].IsAlive()
}

func (c *Cluster) isHalted(node string) bool {
	return slices.Contains(c.state.Halted, ProcessKey(node, NATSServer))
}

func (c *Cluster) isHaltedServer(node string, s Service) bool {
	return s == NATSServer && c.isHalted(node)
}

// WithLock takes the cluster's lock, reloads the state and the inventory, and runs work. No other command can change
// the cluster meanwhile. If this command holds the lock already, it only runs work.
func (c *Cluster) WithLock(ctx context.Context, work func() error) error {
	if c.lockFile != nil {
		return work()
	}
	return c.withLockSkippingInventory(ctx, func() error {
		if err := c.LoadInventory(); err != nil {
			return err
		}
		return work()
	})
}

// withLockSkippingInventory takes the cluster's lock, reloads the state and runs work. Unlike WithLock, it doesn't read the
// inventory, so it works even if that file is invalid.
func (c *Cluster) withLockSkippingInventory(ctx context.Context, work func() error) error {
	if c.lockFile != nil {
		return work()
	}
	if err := c.checkOwner(); err != nil {
		return err
	}

	defer c.unlock() // needed even if lock fails
	if err := c.lock(ctx); err != nil {
		return err
	}
	if err := c.LoadState(); err != nil {
		return err
	}
	return work()
}

// lock takes the cluster's lock file, so that only one command works on the cluster at a time. If another command has
// it, lock waits up to lockTimeout. The caller must call unlock even if lock fails.
func (c *Cluster) lock(ctx context.Context) error {
	f, err := os.OpenFile(c.Path("lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	c.lockFile = f

	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for {
		isLocked, err := proc.TryLock(f)
		if err != nil {
			return fmt.Errorf("cannot lock %s: %w", f.Name(), err)
		}
		if isLocked {
			return nil
		}
		if tick.Pause(ctx, pollInterval) != nil {
			return bus.E(bus.Unavailable, "another command is working on the cluster in %s: wait until it is done", c.Dir)
		}
	}
}

func (c *Cluster) unlock() {
	_ = c.lockFile.Close() // nothing was written
	c.lockFile = nil
}

// ReleaseLock gives up the cluster's lock before the function passed to WithLock has returned.
func (c *Cluster) ReleaseLock() { c.unlock() }

// AskUnlocked releases the cluster's lock while ask waits for the operator, because the supervisor needs the lock to
// restart a process. It returns an error if a process was started or stopped meanwhile, or the inventory was edited,
// because the answer may then be outdated.
func (c *Cluster) AskUnlocked(ctx context.Context, ask func() error) error {
	snapshot := func() string {
		state, _ := os.ReadFile(c.Path(stateFile)) // a missing file shows up as a change too
		inventoryText, _ := userfile.ReadFile(c.Path(inventory.FileName), userfile.MaxFileSize)
		return fmt.Sprint(string(state), string(inventoryText), len(c.RunningServers()))
	}

	before := snapshot()
	c.unlock()
	if err := ask(); err != nil {
		return err
	}
	if err := c.lock(ctx); err != nil {
		return err
	}

	if snapshot() != before {
		return operation.OutdatedPlanError()
	}
	return nil
}

// LoadState reads the state file into c.state, which is empty if there is no such file. It then corrects the list of
// processes for reused pids and for an interrupted start.
func (c *Cluster) LoadState() error {
	c.state = state{Processes: map[string]proc.Process{}, Watchers: map[string]proc.Process{}, Guards: map[string]proc.Process{}}
	if err := c.readJSON(stateFile, &c.state); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return bus.E(bus.Invalid, "cannot read the list of started processes: %w", err).
			WithHint("stop any processes still running from %s, then remove %s", c.Dir, c.Path(stateFile))
	}
	c.state.forgetForeignProcesses()
	c.reconcilePendingStart()
	return nil
}

// reconcilePendingStart finds and records a process whose pid wasn't saved, because the command that started it died
// first.
func (c *Cluster) reconcilePendingStart() {
	pending := c.state.Pending
	if pending == (pendingStart{}) {
		return
	}
	c.state.Pending = pendingStart{}
	if p, found := proc.FindLaunched(pending.Exe, c.LogFile(pending.Node, pending.Service)); found {
		c.state.recordStart(pending, p)
	}
}

// forgetForeignProcesses removes the recorded processes whose pid now belongs to a different binary, so that they
// aren't mistaken for the cluster's own. Comparing start times is not enough, because after a reboot another process
// can have the same pid and start time. The kernel's boot ID can't be used to detect a reboot, because in some
// containers a sandboxed service sees a different ID than a shell.
func (s *state) forgetForeignProcesses() {
	isForeign := func(_ string, p proc.Process) bool {
		current, _, err := proc.Inspect(p.PID)
		return err == nil && !strings.HasPrefix(filepath.Base(p.Exe), current.Exe) // current.Exe may be truncated
	}

	maps.DeleteFunc(s.Processes, isForeign)
	maps.DeleteFunc(s.Watchers, isForeign)
	maps.DeleteFunc(s.Guards, isForeign)
	if isForeign("", s.Supervisor) {
		s.Supervisor = proc.Process{}
	}
}

func (c *Cluster) saveState() error { return c.writeJSON(stateFile, c.state) }

// RunningServers returns the local nodes whose nats-server is running.
func (c *Cluster) RunningServers() []inventory.Node {
	return slices.DeleteFunc(c.LocalNodes(), func(n inventory.Node) bool { return !c.IsRunning(n.Name, NATSServer) })
}

// Process returns the recorded process of a node's service, which may have exited. It is zero if there is none.
func (c *Cluster) Process(node string, s Service) proc.Process {
	return c.state.Processes[ProcessKey(node, s)]
}

// HasProcesses reports whether any service is recorded as started, even if it has exited since.
func (c *Cluster) HasProcesses() bool { return len(c.state.Processes) > 0 }

// Unaudited returns the changes that were made while the audit log couldn't be written.
func (c *Cluster) Unaudited() []string { return slices.Clone(c.state.Unaudited) }

// SetUnaudited saves the changes that still have to be written to the audit log.
func (c *Cluster) SetUnaudited(changes []string) error {
	c.state.Unaudited = changes
	return c.saveState()
}
