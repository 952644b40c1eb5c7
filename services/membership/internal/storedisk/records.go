package storedisk

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// DefaultDir is where the units keep the Records. Unlike anything in /var, it cannot be missing while the node has a configuration.
const DefaultDir = "/etc/unibus/disk"

// Records is the directory, outside the store, in which a node notes where its store is. The user of nats-server writes there, and
// the membership service reads.
type Records string

func (r Records) locationFile() string { return filepath.Join(string(r), "mount.json") }

func (r Records) exchangeFile() string { return filepath.Join(string(r), "exchange.json") }

// storeLocation is where the store was at the last start of the server.
type storeLocation struct {
	// Mount is the mount point. It is empty if the store has no mount of its own, and so cannot be missing without the Records.
	Mount string `json:"mount"`
	// IsOwnDevice tells the disk from a bind mount of the empty directory on which the disk belongs.
	IsOwnDevice bool `json:"own_device,omitempty"`
}

// locationOf returns the place of a path that has no symbolic links.
func (r Records) locationOf(path string, mounts Mounts) storeLocation {
	records := resolveSymlinks(string(r))
	m := mounts.containing(path)
	if m == (mount{}) || slices.Contains(mounts.leadingTo(records), m) {
		return storeLocation{}
	}
	return storeLocation{Mount: m.point, IsOwnDevice: m.device != mounts.containing(records).device}
}

func (r Records) isMounted(was storeLocation, mounts Mounts) bool {
	now := r.locationOf(was.Mount, mounts)
	return now.Mount == was.Mount && (now.IsOwnDevice || !was.IsOwnDevice)
}

// Refusal returns why the server must not start, or nil. It touches no store, so it returns even if the disk hangs.
func (r Records) Refusal(mounts Mounts) *Refusal {
	refusal := Refusal{Exchange: r.readExchange()}
	var was storeLocation
	if exists(r.locationFile()) {
		refusal.Unreadable = readJSON(r.locationFile(), &was)
	}
	if was.Mount != "" && !r.isMounted(was, mounts) {
		refusal.MissingMount = was.Mount
	}
	if refusal == (Refusal{}) {
		return nil
	}
	return &refusal
}

// FindLocalBlocker is Refusal with the mounts of this process. In a sandbox it may miss what Admit refuses.
func (r Records) FindLocalBlocker() *Refusal {
	mounts, _ := OwnMounts() // without them, a recorded mount counts as missing
	return r.Refusal(mounts)
}

// Admit decides whether a server may start with this store_dir, and if so notes where that is. A node without records adopts what
// it finds. An error means that nothing was noted; the server may start all the same, because a full disk must not keep it down.
func (r Records) Admit(storeDir string, mounts Mounts) (*Refusal, error) {
	if refusal := r.Refusal(mounts); refusal != nil {
		return refusal, nil
	}
	var was storeLocation
	now := r.locationOf(resolveSymlinks(rootOf(storeDir)), mounts)
	if readJSON(r.locationFile(), &was) == nil && was == now {
		return nil, nil
	}
	return nil, r.write(r.locationFile(), now)
}

// Accept ends a refusal: the next start adopts what it finds. It needs no free space.
func (r Records) Accept() error {
	for _, file := range []string{r.locationFile(), r.exchangeFile()} {
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// rootOf returns the directory that nats-server makes in its store_dir.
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

// write replaces a file durably.
func (r Records) write(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	f, err := r.create(path + ".tmp")
	if err != nil {
		return err
	}
	_, err = f.Write(append(data, '\n'))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	dir, err := os.Open(string(r))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// create makes an empty file that the membership service can read, in spite of the umask.
func (r Records) create(path string) (*os.File, error) {
	if err := os.Mkdir(string(r), 0o700); err != nil && !errors.Is(err, fs.ErrExist) { // on a node, tmpfiles.d has made it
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
