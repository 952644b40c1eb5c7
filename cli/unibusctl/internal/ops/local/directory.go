package local

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// Directory holds the files of a local cluster, and its inventory. It knows nothing about the running processes.
type Directory struct {
	dialog.Console
	Options

	Inventory *inventory.Inventory // nil until the first start

	withheldAccounts []bus.AppAccount // in the inventory file, but not in Inventory: see new_accounts.go
	acceptedAccounts []bus.AppAccount // new accounts that this command may add without another check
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

// Path returns the path of a file in the cluster's directory.
func (d *Directory) Path(names ...string) string {
	return filepath.Join(append([]string{d.Dir}, names...)...)
}

func (d *Directory) pki() pki.Dir { return pki.Dir(d.Path("pki")) }

func (d *Directory) caFile() string { return d.pki().CACert(pki.ClientCA) }

// SeedFile returns the path of the named key in the secrets directory.
func (d *Directory) SeedFile(name string) string { return d.Path("secrets", name+".nk") }

// AdminSeedFile returns the path of the first admin's key.
func (d *Directory) AdminSeedFile() string { return d.Path("admin.nk") }

// LogFile returns the path of a service's log.
func (d *Directory) LogFile(node string, s Service) string {
	return d.Path(node, "log", string(s)+".log")
}

// ShortDir returns the cluster's directory for messages, with ~ for the home directory.
func (d *Directory) ShortDir() string {
	if home := filepath.Clean(d.Getenv("HOME")); filepath.IsAbs(home) {
		if rest, ok := strings.CutPrefix(d.Dir, home+"/"); ok {
			return "~/" + rest
		}
	}
	return d.Dir
}

// WithDir appends --dir to a suggested command line, unless this cluster is in the default directory.
func (d *Directory) WithDir(command string) bus.ShellLiteral {
	if dir, _ := filepath.Abs(defaultDir(d.Getenv)); dir != d.Dir {
		command += bus.Command(" --dir %s", d.Dir)
	}
	return bus.ShellLiteral(command)
}

// Detailf prints a line that appears in logs and with --verbose, but not normally on a terminal.
func (d *Directory) Detailf(format string, args ...any) {
	if !d.IsStderrBrief() {
		d.Infof(format, args...)
	}
}

// StoreDir returns the directory of a node's JetStream store.
func (d *Directory) StoreDir(node string) string { return d.Path(node, "state", "jetstream") }

func (d *Directory) storeReportFile(node string) string { return d.Path(node, "store-report.json") }

// InventoryFile returns the path of the cluster's inventory.
func (d *Directory) InventoryFile() string { return d.Path(inventory.FileName) }

// isTrustedOwner reports whether the user caller may change a cluster whose directory belongs to the user owner.
// Another user could have prepared the directory so that the caller runs their settings or overwrites other files. Root
// is trusted because it owns the volumes of containers.
func isTrustedOwner(owner, caller int) bool { return owner == caller || owner == 0 }

// checkOwner returns an error if the cluster's directory doesn't exist, or belongs to a user other than the caller or
// root.
func (d *Directory) checkOwner() error {
	info, err := os.Stat(d.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return d.NoClusterError()
	}
	if err != nil || isTrustedOwner(proc.OwnerOf(info), os.Geteuid()) {
		return err
	}

	// sudo -u accepts "#UID" for a user without a name.
	owner := "#" + strconv.Itoa(proc.OwnerOf(info))
	if u, err := user.LookupId(owner[1:]); err == nil {
		owner = u.Username
	}
	return bus.E(bus.Forbidden, "the cluster directory %s belongs to the user %s", d.Dir, owner).WithHint("repeat the command with sudo -u %s", owner)
}

// NoClusterError returns the error for a directory without a cluster.
func (d *Directory) NoClusterError() error {
	return bus.E(bus.Unavailable, "there is no cluster in %s", d.Dir).WithHint("%s", d.WithDir("unibusctl local up"))
}

// readJSON decodes a JSON file in the cluster's directory into v. It leaves v unchanged if the file is empty or holds
// only zero bytes, as can happen after a power cut.
func (d *Directory) readJSON(name string, v any) error {
	data, err := os.ReadFile(d.Path(name))
	if err != nil || len(bytes.Trim(data, "\x00\n")) == 0 {
		return err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%s: %w", d.Path(name), err)
	}
	return nil
}

func (d *Directory) writeJSON(name string, v any) error {
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return d.writeFile(name, append(data, '\n'))
}

// writeFile writes a file in the cluster's directory, unless it already has that content.
func (d *Directory) writeFile(name string, data []byte) error {
	if old, err := os.ReadFile(d.Path(name)); err == nil && bytes.Equal(old, data) {
		return nil
	}
	return localfile.Replace(d.Path(name), data, 0o600)
}

// AllMovedError returns the error for a cluster that has no node left on this host.
func (d *Directory) AllMovedError() error {
	return bus.E(bus.Conflict, "all nodes of the local cluster in %s have moved to their own hosts, and this directory is no longer needed", d.Dir).
		WithHint("unibusctl cluster status")
}

// OperatorEndpoints returns the addresses and credentials with which the operator connects to the local nodes.
func (d *Directory) OperatorEndpoints() nodes.Reach {
	reach := nodes.Reach{CA: d.caFile(), OpsSeed: d.SeedFile("ops")}
	for _, n := range d.LocalNodes() {
		reach.NATS = append(reach.NATS, loopbackURL("tls", n.Ports.NATS))
	}
	return reach
}

// HasRun reports whether a process of the cluster was ever started.
func (d *Directory) HasRun() bool { return localfile.Exists(d.Path(stateFile)) }
