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
	device     string // major:minor, which lasts only until a reboot
	root       string // the directory of its file system that it shows
	point      string
	fsType     string
	source     string
}

// Mounts is the table of mounts that a process sees.
type Mounts struct{ all []mount }

// OwnMounts returns the mounts of this process. In the sandbox of a unit they include bind mounts that systemd has made, so a
// directory may look mounted when it is not.
func OwnMounts() (Mounts, error) {
	f, err := os.Open(mountInfoFile)
	if err != nil {
		return Mounts{}, err
	}
	defer f.Close() //nolint:errcheck // nothing was written
	return ReadMounts(f)
}

// ReadMounts parses the format of /proc/PID/mountinfo.
func ReadMounts(r io.Reader) (Mounts, error) {
	text, err := io.ReadAll(r)
	if err != nil {
		return Mounts{}, err
	}
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace
	var table Mounts
	for line := range strings.Lines(string(text)) {
		ofMount, ofFileSystem, _ := strings.Cut(line, " - ")
		m := strings.Split(ofMount, " ")
		fs := strings.Split(ofFileSystem, " ")
		if len(m) < 5 || len(fs) < 2 {
			return Mounts{}, fmt.Errorf("not a line of mountinfo: %q", line)
		}
		table.all = append(table.all, mount{
			id: m[0], parent: m[1], device: m[2], root: unescape(m[3]), point: unescape(m[4]), fsType: fs[0], source: unescape(fs[1]),
		})
	}
	if len(table.all) == 0 {
		return Mounts{}, errors.New("the table of mounts is empty")
	}
	return table, nil
}

// leadingTo returns the mounts through which the kernel reaches a path, the root first. It leaves out those that a later mount has
// covered, and the placeholder of an automount.
func (m Mounts) leadingTo(path string) (chain []mount) {
	left := slices.DeleteFunc(slices.Clone(m.all), func(other mount) bool { return !isWithin(path, other.point) })
	slices.SortStableFunc(left, func(a, b mount) int { return len(a.point) - len(b.point) })
	isNext := func(next mount) bool {
		if len(chain) > 0 {
			return next.parent == chain[len(chain)-1].id
		}
		return !slices.ContainsFunc(left, func(other mount) bool { return other.id == next.parent && other.id != next.id })
	}
	for i := slices.IndexFunc(left, isNext); i >= 0; i = slices.IndexFunc(left, isNext) {
		chain = append(chain, left[i])
		left = slices.Delete(left, i, i+1)
	}
	return slices.DeleteFunc(chain, func(link mount) bool { return link.fsType == "autofs" })
}

// containing returns the mount that has the files of a path. It is the zero value in a chroot, whose root is not listed.
func (m Mounts) containing(path string) mount {
	chain := m.leadingTo(path)
	if len(chain) == 0 {
		return mount{}
	}
	return chain[len(chain)-1]
}

// describe says where a path of this mount is, in words that stay true when the mount is gone or covered.
func (m mount) describe(path string) string {
	if m == (mount{}) {
		return path
	}
	return filepath.Join(m.root, strings.TrimPrefix(path, m.point)) + " of " + m.source
}

// DescribeStore says on which file system the server with this store_dir would find its files now.
func (m Mounts) DescribeStore(storeDir string) string {
	path := resolveSymlinks(rootOf(storeDir))
	return m.containing(path).describe(path)
}

func isWithin(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// resolveSymlinks follows the symbolic links in as much of a path as exists.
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
