package local

import (
	"path/filepath"

	"unibus.internal/cli/unibusctl/term"
)

// RestartCommand returns the command to suggest when a node of the cluster in dir is down. It returns "" unless dir holds a
// cluster whose nodes are all on this machine.
func RestartCommand(console *term.Console, dir string) string {
	if dir == "" || !term.Exists(filepath.Join(dir, stateFile)) {
		return ""
	}
	if target, err := filepath.EvalSymlinks(dir); err == nil { // the profile "local" is a link
		dir = target
	}
	c, err := Open(console, Options{Dir: dir})
	if err != nil || c.loadState() != nil || c.loadInventory() != nil || c.inventory == nil || len(c.localNodes()) < len(c.inventory.Nodes) {
		return ""
	}
	if c.state.Supervisor.isAlive() { // it restarts processes by itself, and up would be refused
		return string(c.withDir("unibusctl local status"))
	}
	return string(c.withDir("unibusctl local up"))
}
