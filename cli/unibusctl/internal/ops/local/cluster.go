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
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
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

	IsInUse bool // commands find this cluster without flags, for example through the profile
}

// Cluster is the local cluster in one directory, which need not exist yet. It is not safe for concurrent use.
type Cluster struct {
	*term.Console
	Options

	inventory     *inventory.Inventory // nil until the first Up
	state         state
	lockFile      *os.File
	programs      map[service]string // the path of each service's binary; set by findPrograms
	startRefusals map[string]error   // by node: why the disk or clock check kept this command from starting its server
	natsConfEdit  confEdit
	firstStream   time.Time // creation time of the users' stream, if this command created it for a brand-new cluster

	withheldAccounts []bus.AppAccount // in the inventory file, but not in inventory: see leftovers.go
	acceptedAccounts []bus.AppAccount // new accounts that this command may add without another check
	accountRefusal   error            // why the start has left withheldAccounts out

	awaitsConversion  bool // this command starts the cluster on data that must be converted
	maxPayloadAtStart int  // before this command changed the configuration; 0 for a new cluster
}

// Open returns the local cluster in o.Dir, or in the default directory. The cluster need not exist yet, and nothing is
// changed on disk.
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
	if os.Geteuid() != 0 && localfile.Exists(c.Dir) { // root may inspect a service user's cluster, and move it to separate hosts
		if err := c.checkOwner(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// defaultDir returns the default cluster directory: $UNIBUS_RUN_DIR, or else unibus/local in the user's data directory.
// It returns "" if the environment names neither.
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

	// If that directory doesn't exist but the profile "local" links to a cluster elsewhere, use that cluster, so that a
	// command without --dir doesn't start a second one.
	if profile, err := client.ProfileDir(getenv, profileName); err == nil && !localfile.Exists(dir) {
		if linked, err := os.Readlink(profile); err == nil && localfile.Exists(filepath.Join(linked, stateFile)) {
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

// withDir appends --dir to a suggested command line, unless this cluster is in the default directory.
func (c *Cluster) withDir(command string) bus.ShellLiteral {
	if dir, _ := filepath.Abs(defaultDir(c.Getenv)); dir != c.Dir {
		command += bus.Command(" --dir %s", c.Dir)
	}
	return bus.ShellLiteral(command)
}

// detailf prints a line that appears in logs and with --verbose, but not normally on a terminal.
func (c *Cluster) detailf(format string, args ...any) {
	if !c.IsStderrBrief() {
		c.Infof(format, args...)
	}
}

// poll calls condition every pollInterval until it returns nil. If ctx is canceled first, it returns the cause together
// with the condition's last error.
func poll(ctx context.Context, condition func() error) error {
	var lastErr error
	for {
		err := condition()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || lastErr == nil { // prefer an earlier error, because this call may just have been canceled
			lastErr = err
		}
		if stream.Pause(ctx, pollInterval) != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), lastErr)
		}
	}
}
