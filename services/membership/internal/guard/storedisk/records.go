package storedisk

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"unibus.internal/internal/atomicfile"
)

// DefaultDir is where the systemd units keep the Records. Unlike anything in /var, it can't be missing while the node
// has a configuration.
const DefaultDir = "/etc/unibus/disk"

// Records is the directory, outside the store, in which a node records where its store is mounted. The user that runs
// nats-server writes there, and the membership service reads.
type Records string

func (r Records) locationFile() string { return filepath.Join(string(r), "mount.json") }

func (r Records) exchangeFile() string { return filepath.Join(string(r), "exchange.json") }

// storeLocation is where the store was mounted when the server last started.
type storeLocation struct {
	// Mount is the mount point. It is empty if the store has no mount of its own, and so can't go missing unless the
	// Records do too.
	Mount string `json:"mount"`
	// IsOwnDevice distinguishes the real disk from a bind mount of the empty directory that the disk should be mounted
	// on.
	IsOwnDevice bool `json:"own_device,omitempty"`
	// Root is the directory of that device's file system that is mounted, or "/" for all of it. It is empty unless
	// IsOwnDevice is set, and in the records of earlier releases.
	Root string `json:"root,omitempty"`
}

// locationOf returns where the store at path is mounted, so that a later start can notice if that disk is missing. r is
// the directory, outside the store, in which the result will be saved. path must have no symbolic links.
//
// It returns the zero value if there is nothing to watch. Either the mount is unknown, or r depends on the same mount,
// as when everything is on one disk. If that disk were missing, the saved result would be too.
func (r Records) locationOf(path string, mounts Mounts) storeLocation {
	recordsDir := resolveSymlinks(string(r))
	m := mounts.containing(path)
	if m == (mount{}) || slices.Contains(mounts.leadingTo(recordsDir), m) {
		return storeLocation{}
	}

	// The mount point alone can deceive. If the disk fails to mount, a bind mount can still put the empty directory
	// underneath it in the store's place. That directory is on another device, typically the same as r. So also note
	// whether the store has its own device.
	if m.device == mounts.containing(recordsDir).device {
		return storeLocation{Mount: m.point}
	}

	// The empty directory may also be on a third device, and then only its path within that device gives it away. For
	// example, /srv/disk/unibus is /unibus on the disk, but /disk/unibus on the file system at /srv.
	return storeLocation{Mount: m.point, IsOwnDevice: true, Root: m.root}
}

// isMounted reports whether the store's disk appears to be at the recorded mount point. There must be a mount, on a
// separate device if there was one, and it must not be a bind mount of another directory than before.
func (r Records) isMounted(recorded storeLocation, mounts Mounts) bool {
	current := r.locationOf(recorded.Mount, mounts)
	hasLostDevice := recorded.IsOwnDevice && !current.IsOwnDevice

	// A whole file system is always accepted, because it can't be a directory underneath a missing disk.
	isOtherDirectory := recorded.Root != "" && current.Root != recorded.Root && current.Root != "/"
	return current.Mount == recorded.Mount && !hasLostDevice && !isOtherDirectory
}

// FindBlocker returns the reason why the server must not start, or nil if it may: a recorded disk swap, a missing
// mount, or an unreadable record. It doesn't touch the store, so it returns even if the disk hangs.
func (r Records) FindBlocker(mounts Mounts) *StartBlocker {
	blocker := StartBlocker{Exchange: r.readExchange()}

	var recorded storeLocation
	if exists(r.locationFile()) {
		blocker.Unreadable = readJSON(r.locationFile(), &recorded)
	}
	if recorded.Mount != "" && !r.isMounted(recorded, mounts) {
		blocker.MissingMount = recorded.Mount
	}

	if blocker == (StartBlocker{}) {
		return nil
	}
	return &blocker
}

// FindLocalBlocker is like FindBlocker, using the mounts that this process sees. In a sandbox, it may miss a problem
// that Admit would find.
func (r Records) FindLocalBlocker() *StartBlocker {
	mounts, _ := ProcessMounts() // without them, a recorded mount counts as missing
	return r.FindBlocker(mounts)
}

// Admit decides whether nats-server may start with this store_dir, and returns the reason if it must not. If the server
// may start, Admit returns nil, and records where the store is mounted, so that later starts can detect a missing disk.
// A node without records, as at its first start, accepts any mount.
//
// An error means that the mount couldn't be recorded. The server may start anyway, because a full disk must not keep it
// down.
func (r Records) Admit(storeDir string, mounts Mounts) (*StartBlocker, error) {
	if blocker := r.FindBlocker(mounts); blocker != nil {
		return blocker, nil
	}

	var recorded storeLocation
	current := r.locationOf(resolveSymlinks(rootOf(storeDir)), mounts)
	if readJSON(r.locationFile(), &recorded) == nil && recorded == current {
		return nil, nil
	}
	return nil, r.write(r.locationFile(), current)
}

// Accept deletes the records, so that the next start is allowed with the disk as it is then. It needs no free space.
func (r Records) Accept() error {
	for _, file := range []string{r.locationFile(), r.exchangeFile()} {
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// rootOf returns the directory that nats-server creates in its store_dir.
func rootOf(storeDir string) string { return filepath.Join(storeDir, "jetstream") }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

// write atomically and durably replaces the file at path with v, encoded as JSON.
func (r Records) write(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}

	if err := r.createDir(); err != nil {
		return err
	}
	return atomicfile.Write(path, append(data, '\n'), 0o644, atomicfile.SyncFileAndDir)
}

// create creates an empty file in the Records directory that the membership service can read, regardless of the umask.
func (r Records) create(path string) (*os.File, error) {
	if err := r.createDir(); err != nil {
		return nil, err
	}

	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := f.Chmod(0o644); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// createDir creates the Records directory if it is missing. On a node, tmpfiles.d has already created it.
func (r Records) createDir() error {
	if err := os.Mkdir(string(r), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
