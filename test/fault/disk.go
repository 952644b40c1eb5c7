package fault

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// Disk is a separate file system for the data of one node. It is in an image file on a
// small file system. When that one is full, writes to the disk return I/O errors.
type Disk struct {
	t      testing.TB
	dir    string // the small file system, with the image
	Store  string // the data directory of the node
	device string
}

// NewDisk creates a disk for the state directory of a stopped node. The disk is empty,
// and the other nodes fill it.
func NewDisk(t testing.TB, node string) *Disk {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("a file system of its own for one node: needs root")
	}
	d := &Disk{t: t, dir: filepath.Join(t.TempDir(), "disk"), Store: filepath.Join(node, "state")}
	if err := errors.Join(os.MkdirAll(d.dir, 0o700), os.RemoveAll(d.Store), os.MkdirAll(d.Store, 0o700)); err != nil {
		t.Fatal(err)
	}
	image := filepath.Join(d.dir, "image")
	if err := run("mount", "-t", "tmpfs", "-o", "size=400m", "unibus-test", d.dir); err != nil {
		t.Skipf("a file system of its own for one node: %v", err)
	}
	t.Cleanup(func() { _ = run("umount", "-l", d.dir) })
	if err := errors.Join(run("truncate", "-s", "300M", image), run("mkfs.ext4", "-q", image)); err != nil {
		t.Fatal(err)
	}
	if err := d.mount(); err != nil {
		t.Skipf("a file system of its own for one node: %v", err)
	}
	t.Cleanup(func() { _ = run("umount", "-l", d.Store) })
	return d
}

func run(program string, args ...string) error {
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// CutPower makes a disk forget everything that was not synced, and refuse all access
// until it is repaired.
func (d *Disk) CutPower() error {
	const (
		shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
		noLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
	)
	dir, err := os.Open(d.Store)
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush), dir.Close())
}

// Freeze blocks all writes to the disk until Thaw is called or the test ends.
func (d *Disk) Freeze() error {
	d.t.Cleanup(func() { _ = d.Thaw() }) // fails if the disk is no longer frozen
	return d.fsfreeze("--freeze")
}

// Thaw lets the writes that Freeze has blocked continue.
func (d *Disk) Thaw() error { return d.fsfreeze("--unfreeze") }

// fsfreeze checks that the disk is mounted, because the command would otherwise act on the host's file system.
func (d *Disk) fsfreeze(flag string) error {
	if err := run("findmnt", "--source", "/dev/"+d.device, "--mountpoint", d.Store); err != nil {
		return fmt.Errorf("the test's disk is not mounted at %s: %w", d.Store, err)
	}
	return run("fsfreeze", flag, d.Store)
}

func (d *Disk) mount() error {
	if err := run("mount", "-o", "loop,errors=remount-ro", filepath.Join(d.dir, "image"), d.Store); err != nil {
		return err
	}
	out, err := exec.Command("findmnt", "-no", "SOURCE", d.Store).Output()
	d.device = filepath.Base(strings.TrimSpace(string(out)))
	return err
}

// Repair repairs the disk as an operator would, after the server has stopped.
func (d *Disk) Repair() error {
	_ = os.Remove(filepath.Join(d.dir, "ballast"))
	if err := run("umount", d.Store); err != nil {
		return err
	}
	image := filepath.Join(d.dir, "image")
	// A mount namespace of another test may hold the faulty file system, and a mount of the same file would join it.
	if _, err := os.Stat(filepath.Join("/sys/fs/ext4", d.device)); err == nil {
		if err := run("cp", "--sparse=always", image, image+".new"); err != nil {
			return err
		}
		if err := os.Rename(image+".new", image); err != nil {
			return err
		}
	}
	_ = run("e2fsck", "-fy", image) // the exit code is 1 if it has repaired something
	return errors.Join(d.mount(), os.RemoveAll(filepath.Join(d.Store, "ballast")))
}

// FillTo fills the disk until this fraction of it is unavailable, and returns a function that frees the space again.
func (d *Disk) FillTo(fraction float64) (free func()) {
	d.t.Helper()
	var fs unix.Statfs_t
	if err := unix.Statfs(d.Store, &fs); err != nil {
		d.t.Fatal(err)
	}
	size := (float64(fs.Bavail) - (1-fraction)*float64(fs.Blocks)) * float64(fs.Bsize)
	ballast := filepath.Join(d.Store, "ballast")
	if err := run("fallocate", "-l", fmt.Sprint(int64(size)), ballast); err != nil {
		d.t.Fatal(err)
	}
	return func() {
		if err := os.Remove(ballast); err != nil {
			d.t.Error(err)
		}
	}
}

// FillDisk fills the file system of a directory completely.
func FillDisk(dir string) error {
	f, err := os.Create(filepath.Join(dir, "ballast"))
	if err != nil {
		return err
	}
	block := make([]byte, 1<<20)
	for len(block) > 0 {
		if _, err := f.Write(block); err != nil {
			block = block[:len(block)/2]
		}
	}
	_ = f.Close() // the last block does not matter
	return nil
}

// DiskFaults are faults of a disk that do not stop its server.
var DiskFaults = []struct {
	Name  string
	Often int // number of runs at full numbers
	Fall  func(d *Disk) error
	Rise  func(d *Disk) error // needed before the server can be killed; may be nil
}{
	{"read-only", 5, func(d *Disk) error {
		return os.WriteFile(filepath.Join("/sys/fs/ext4", d.device, "trigger_fs_error"), []byte("test"), 0)
	}, nil},
	{"I/O errors", 2, func(d *Disk) error { return FillDisk(d.dir) }, nil},
	{"full", 2, func(d *Disk) error { return FillDisk(d.Store) }, nil},
	{"frozen", 2, (*Disk).Freeze, (*Disk).Thaw},
}
