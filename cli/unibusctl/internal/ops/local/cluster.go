package local

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	profileName  = "local"
	pollInterval = 100 * time.Millisecond
)

// Options holds what every command needs.
type Options struct {
	Dir  string // empty: see defaultDir
	Rand io.Reader
	Live doctor.OpenLiveFunc
	Log  *operation.Log // the cluster sets its Reach; may be nil

	IsInUse bool // commands find this cluster without flags, as through the profile
}

// Cluster is the local cluster in one directory, which need not exist yet. It is not safe for concurrent use.
type Cluster struct {
	*term.Console
	Options

	inventory *inventory.Inventory // nil until the first Up
	state     state
	lockFile  *os.File
	programs  map[service]string
	refusals  map[string]error // by node: why this command has not started its server
	edit      confEdit
}

// Open returns the cluster in a directory. It changes nothing.
func Open(console *term.Console, o Options) (c *Cluster, err error) {
	if runtime.GOOS != "linux" {
		return nil, bus.E(bus.Invalid, "nodes run only on Linux, but this computer runs %s. "+
			"Run the cluster in a container or on another machine, and join it from here",
			runtime.GOOS).WithHint("unibusctl help one-machine")
	}
	if o.Dir == "" {
		o.Dir = defaultDir(console.Getenv)
	}
	if o.Dir == "" {
		return nil, term.Usagef("the cluster needs a directory: set --dir DIR, or HOME")
	}
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, err
	}
	c = &Cluster{Console: console, Options: o}
	if os.Geteuid() != 0 && term.Exists(c.Dir) { // root may look at the cluster of the service, and grow it
		if err := c.checkOwner(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// defaultDir returns $UNIBUS_RUN_DIR, or else a directory among the user's data. If that does not exist but the profile "local"
// belongs to a cluster elsewhere, it returns that cluster, so that a command without --dir does not start a second one.
func defaultDir(getenv func(string) string) string {
	if dir := getenv("UNIBUS_RUN_DIR"); dir != "" {
		return dir
	}
	dir := ""
	if data := getenv("XDG_DATA_HOME"); filepath.IsAbs(data) {
		dir = filepath.Join(data, "unibus", "local")
	} else if home := getenv("HOME"); home != "" {
		dir = filepath.Join(home, ".local", "share", "unibus", "local")
	}
	if profile, err := client.ProfileDir(getenv, profileName); err == nil && !term.Exists(dir) {
		if linked, err := os.Readlink(profile); err == nil && term.Exists(filepath.Join(linked, stateFile)) {
			return linked
		}
	}
	return dir
}

func (c *Cluster) path(names ...string) string {
	return filepath.Join(append([]string{c.Dir}, names...)...)
}

func (c *Cluster) pki() pki.Dir { return pki.Dir(c.path("pki")) }

func (c *Cluster) caFile() string { return c.pki().CACert(pki.ClientCA) }

func (c *Cluster) seedFile(name string) string { return c.path("secrets", name+".nk") }

func (c *Cluster) adminSeedFile() string { return c.path("admin.nk") }

func (c *Cluster) logFile(node string, s service) string {
	return c.path(node, "log", string(s)+".log")
}

// ShortDir returns the cluster's directory for messages, with ~ for the home directory.
func (c *Cluster) ShortDir() string {
	if home := filepath.Clean(c.Getenv("HOME")); filepath.IsAbs(home) {
		if rest, ok := strings.CutPrefix(c.Dir, home+"/"); ok {
			return "~/" + rest
		}
	}
	return c.Dir
}

// withDir completes a command line so that it acts on this cluster.
func (c *Cluster) withDir(command string) bus.ShellLiteral {
	if dir, _ := filepath.Abs(defaultDir(c.Getenv)); dir != c.Dir {
		command += bus.Command(" --dir %s", c.Dir)
	}
	return bus.ShellLiteral(command)
}

// detailf prints a line for logs and for --verbose, which a terminal does not show.
func (c *Cluster) detailf(format string, args ...any) {
	if !c.IsStderrBrief() {
		c.Infof(format, args...)
	}
}

// poll calls condition until it returns nil. When ctx ends first, it returns the condition's last error.
func poll(ctx context.Context, condition func() error) error {
	var last error
	for {
		err := condition()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil { // the last call may only have been cut short
			last = err
		}
		if stream.Pause(ctx, pollInterval) != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), last)
		}
	}
}
