package local

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	stateFile   = "processes.json"
	lockTimeout = 30 * time.Second
)

// state has everything that is needed to stop the cluster. It is written at every start and stop, so that down also finds the
// processes of an up that was killed.
type state struct {
	Ports      []inventory.Ports  `json:"ports"`              // on which the processes were started
	Processes  map[string]process `json:"processes"`          // by "n1/nats"
	Halted     []string           `json:"halted,omitempty"`   // servers that were stopped by their own node
	Watchers   map[string]process `json:"watchers,omitempty"` // the background checks of the stores; "1" is that of n1
	Guards     map[string]process `json:"guards,omitempty"`   // of the stores, by node; each ends with its server
	Supervisor process            `json:"supervisor,omitzero"`
	Pending    pendingStart       `json:"pending,omitzero"`

	ChangedAccounts []bus.AppAccount `json:"changed_accounts,omitempty"` // see noteChangedAccounts
	Unaudited       []string         `json:"unaudited,omitempty"`        // see auditLater
}

// pendingStart describes a process that may already run, although its pid is not saved yet.
type pendingStart struct {
	Node    string  `json:"node"`
	Service service `json:"service"`
	Exe     string  `json:"exe"`
	Digest  string  `json:"digest,omitempty"`
}

func (s *state) recordStart(start pendingStart, p process) {
	p.Exe = start.Exe
	p.Digest = start.Digest
	if start.Service == storeCheck {
		s.Watchers[watcherKey(start.Node)] = p
		return
	}
	if start.Service == storeGuard {
		s.Guards[start.Node] = p
		return
	}
	key := processKey(start.Node, start.Service)
	s.Processes[key] = p
	s.Halted = slices.DeleteFunc(s.Halted, func(k string) bool { return k == key })
}

func processKey(node string, s service) string { return node + "/" + string(s) }

func (c *Cluster) isRunning(node string, s service) bool {
	return c.state.Processes[processKey(node, s)].isAlive()
}

func (c *Cluster) isHalted(node string) bool {
	return slices.Contains(c.state.Halted, processKey(node, natsServer))
}

func (c *Cluster) isHaltedServer(node string, s service) bool {
	return s == natsServer && c.isHalted(node)
}

// withLock reads the state and the inventory, and runs work while no other command changes the cluster.
func (c *Cluster) withLock(ctx context.Context, work func() error) error {
	return c.withStateLock(ctx, func() error {
		if err := c.loadInventory(); err != nil {
			return err
		}
		return work()
	})
}

// withStateLock is like withLock, for work that must go on while the inventory has a mistake.
func (c *Cluster) withStateLock(ctx context.Context, work func() error) error {
	if err := c.checkOwner(); err != nil {
		return err
	}
	defer c.unlock()
	if err := c.lock(ctx); err != nil {
		return err
	}
	if err := c.loadState(); err != nil {
		return err
	}
	return work()
}

// lock waits for the lock of the cluster. Call unlock also if it fails.
func (c *Cluster) lock(ctx context.Context) error {
	f, err := os.OpenFile(c.path("lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	c.lockFile = f
	waiting, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	busy := poll(waiting, func() error {
		var locked bool
		if locked, err = tryLock(f); !locked && err == nil {
			return errors.New("locked")
		}
		return nil
	})
	if busy != nil {
		return bus.E(bus.Unavailable, "another command is working on the cluster in %s: wait until it is done", c.Dir)
	}
	if err != nil {
		return fmt.Errorf("cannot lock %s: %w", f.Name(), err)
	}
	return nil
}

func (c *Cluster) unlock() { _ = c.lockFile.Close() } // nothing was written

// askUnlocked frees the lock during a question, because the supervisor needs it to restart a process. The answer does not count if
// a process was started or stopped meanwhile, or the inventory was edited.
func (c *Cluster) askUnlocked(ctx context.Context, ask func() error) error {
	read := func() string {
		state, _ := os.ReadFile(c.path(stateFile)) // a file that has vanished is a change too
		declared, _ := bus.ReadFile(c.path(inventory.FileName), bus.MaxFileSize)
		return fmt.Sprint(string(state), string(declared), len(c.runningServers()))
	}
	before := read()
	c.unlock()
	if err := ask(); err != nil {
		return err
	}
	if err := c.lock(ctx); err != nil {
		return err
	}
	if read() != before {
		return operation.OutdatedPlanError()
	}
	return nil
}

// isTrustedOwner reports whether the caller may change a cluster in a directory of owner. Another user could have prepared it so
// that the caller runs their settings or overwrites something else. Root owns the volumes of containers.
func isTrustedOwner(owner, caller int) bool { return owner == caller || owner == 0 }

// checkOwner keeps the caller from changing another user's cluster.
func (c *Cluster) checkOwner() error {
	info, err := os.Stat(c.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return c.noClusterError()
	}
	if err != nil || isTrustedOwner(ownerOf(info), os.Geteuid()) {
		return err
	}
	owner := "#" + strconv.Itoa(ownerOf(info))
	if u, err := user.LookupId(owner[1:]); err == nil {
		owner = u.Username
	}
	return bus.E(bus.Forbidden, "the cluster directory %s belongs to the user %s", c.Dir, owner).WithHint("repeat the command with sudo -u %s", owner)
}

func (c *Cluster) noClusterError() error {
	return bus.E(bus.Unavailable, "there is no cluster in %s", c.Dir).WithHint("%s", c.withDir("unibusctl local up"))
}

func (c *Cluster) loadState() error {
	c.state = state{Processes: map[string]process{}, Watchers: map[string]process{}, Guards: map[string]process{}}
	if err := c.readJSON(stateFile, &c.state); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return bus.E(bus.Invalid, "cannot read the list of started processes: %w", err).
			WithHint("stop any processes still running from %s, then remove %s", c.Dir, c.path(stateFile))
	}
	c.state.forgetForeignProcesses()
	c.reconcilePendingStart()
	return nil
}

// reconcilePendingStart lists the process of a command that has died between starting it and saving its pid.
func (c *Cluster) reconcilePendingStart() {
	pending := c.state.Pending
	if pending == (pendingStart{}) {
		return
	}
	c.state.Pending = pendingStart{}
	if p, found := findLaunched(pending.Exe, c.logFile(pending.Node, pending.Service)); found {
		c.state.recordStart(pending, p)
	}
}

// forgetForeignProcesses removes the entries whose pid belongs to another program now. After a reboot, even the start time can be
// the same. The kernel's boot ID would not do: in some containers a sandboxed service sees another one than a shell.
func (s *state) forgetForeignProcesses() {
	isForeign := func(_ string, p process) bool {
		now, _, err := inspectProcess(p.PID)
		return err == nil && !strings.HasPrefix(filepath.Base(p.Exe), now.Exe)
	}
	maps.DeleteFunc(s.Processes, isForeign)
	maps.DeleteFunc(s.Watchers, isForeign)
	maps.DeleteFunc(s.Guards, isForeign)
	if isForeign("", s.Supervisor) {
		s.Supervisor = process{}
	}
}

func (c *Cluster) saveState() error { return c.writeJSON(stateFile, c.state) }

// readJSON leaves v unchanged if the file has no content, as after a power cut.
func (c *Cluster) readJSON(name string, v any) error {
	data, err := os.ReadFile(c.path(name))
	if err != nil || len(bytes.Trim(data, "\x00\n")) == 0 {
		return err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%s: %w", c.path(name), err)
	}
	return nil
}

func (c *Cluster) writeJSON(name string, v any) error {
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return c.writeFile(name, append(data, '\n'))
}

// writeFile replaces a file of the cluster's directory if its content differs.
func (c *Cluster) writeFile(name string, data []byte) error {
	if old, err := os.ReadFile(c.path(name)); err == nil && bytes.Equal(old, data) {
		return nil
	}
	return term.WriteFile(c.path(name), data, 0o600, true)
}
