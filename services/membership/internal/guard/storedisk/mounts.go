package storedisk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const mountInfoFile = "/proc/self/mountinfo"

// mount is a line of mountinfo: see proc_pid_mountinfo(5).
type mount struct {
	id, parent string
	device     string // major:minor, which is valid only until a reboot
	root       string // the directory within its file system that is mounted
	point      string
	fsType     string
	source     string
}

// Mounts is the table of mounts that a process sees.
type Mounts struct{ all []mount }

// ProcessMounts returns the mounts that this process sees. In a systemd unit's sandbox they include bind mounts that
// systemd has made, so a directory may look mounted when it isn't.
func ProcessMounts() (Mounts, error) {
	f, err := os.Open(mountInfoFile)
	if err != nil {
		return Mounts{}, err
	}
	defer f.Close() //nolint:errcheck // nothing was written
	return ReadMounts(f)
}

// ReadMounts parses a mount table in the format of /proc/PID/mountinfo. An empty table is an error.
func ReadMounts(r io.Reader) (Mounts, error) {
	text, err := io.ReadAll(r)
	if err != nil {
		return Mounts{}, err
	}

	// The kernel escapes whitespace and backslashes in paths as octal.
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace
	var table Mounts
	for line := range strings.Lines(string(text)) {
		mountPart, fsPart, _ := strings.Cut(line, " - ")
		mountFields := strings.Split(mountPart, " ")
		fsFields := strings.Split(fsPart, " ")
		if len(mountFields) < 5 || len(fsFields) < 2 {
			return Mounts{}, fmt.Errorf("not a line of mountinfo: %q", line)
		}
		table.all = append(table.all, mount{
			id: mountFields[0], parent: mountFields[1], device: mountFields[2],
			root: unescape(mountFields[3]), point: unescape(mountFields[4]),
			fsType: fsFields[0], source: unescape(fsFields[1]),
		})
	}

	if len(table.all) == 0 {
		return Mounts{}, errors.New("the table of mounts is empty")
	}
	return table, nil
}

// leadingTo returns the mounts that the kernel passes through to reach path, starting at the root. For /data/store/x,
// that could be /, /data and /data/store.
//
// Not every mount above path is passed through. If /data/store was mounted first, and /data later, then /data hides it.
// Both are then children of /. So this follows the parent links, and at each step takes the child with the shortest
// mount point, which hides the others. Automount placeholders are left out of the result.
func (m Mounts) leadingTo(path string) (chain []mount) {
	// Consider the mounts at path or above it, shortest mount point first.
	candidates := slices.DeleteFunc(slices.Clone(m.all), func(other mount) bool { return !isWithin(path, other.point) })
	slices.SortStableFunc(candidates, func(a, b mount) int { return len(a.point) - len(b.point) })

	// The first link is the root, which has no parent other than itself. Each further link is a child of the last one
	// so far.
	continuesChain := func(next mount) bool {
		if len(chain) > 0 {
			return next.parent == chain[len(chain)-1].id
		}
		return !slices.ContainsFunc(candidates, func(other mount) bool { return other.id == next.parent && other.id != next.id })
	}

	// Keep moving the first candidate that fits over to the chain. Hidden mounts never get their turn.
	for i := slices.IndexFunc(candidates, continuesChain); i >= 0; i = slices.IndexFunc(candidates, continuesChain) {
		chain = append(chain, candidates[i])
		candidates = slices.Delete(candidates, i, i+1)
	}
	return slices.DeleteFunc(chain, func(link mount) bool { return link.fsType == "autofs" })
}

// containing returns the mount that holds the files at path. That can be the zero value in a chroot, whose root isn't
// listed.
func (m Mounts) containing(path string) mount {
	chain := m.leadingTo(path)
	if len(chain) == 0 {
		return mount{}
	}
	return chain[len(chain)-1]
}

// describe returns the location of a path within this mount's file system and device, which stays meaningful after the
// mount is gone or covered.
func (m mount) describe(path string) string {
	if m == (mount{}) {
		return path
	}
	return filepath.Join(m.root, strings.TrimPrefix(path, m.point)) + " of " + m.source
}

// DescribeStore describes the file system and directory in which a server with this store_dir would find its files now.
func (m Mounts) DescribeStore(storeDir string) string {
	path := resolveSymlinks(rootOf(storeDir))
	return m.containing(path).describe(path)
}

func isWithin(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// resolveSymlinks returns path as an absolute path, with symbolic links resolved in as much of it as exists.
func resolveSymlinks(path string) string {
	path, _ = filepath.Abs(path) // it fails only without a working directory
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}

	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolveSymlinks(parent), filepath.Base(path))
	}
	return path
}
