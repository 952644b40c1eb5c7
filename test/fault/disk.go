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

// Disk is a separate file system for one node's data. Its image file is stored on a small outer file system. When the
// outer one is full, writes to the disk return I/O errors.
type Disk struct {
	t      testing.TB
	dir    string // the outer file system, which holds the image
	Store  string // the data directory of the node
	device string
}

// NewDisk replaces the state directory of a stopped node with a new, empty disk, which the node then fills from its
// peers. nodeDir is the node's directory. It skips the test if the disk can't be mounted.
func NewDisk(t testing.TB, nodeDir string) *Disk {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("a file system of its own for one node: needs root")
	}

	d := &Disk{t: t, dir: filepath.Join(t.TempDir(), "disk"), Store: filepath.Join(nodeDir, "state")}
	if err := errors.Join(os.MkdirAll(d.dir, 0o700), os.RemoveAll(d.Store), os.MkdirAll(d.Store, 0o700)); err != nil {
		t.Fatal(err)
	}

	// Put the image on a small tmpfs, so that a test can cause I/O errors by filling that up.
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

// CutPower simulates a power loss. The disk loses everything that wasn't synced, and rejects all access until it is
// repaired.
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

// mount mounts the disk's image at d.Store, and records the name of its loop device.
func (d *Disk) mount() error {
	if err := run("mount", "-o", "loop,errors=remount-ro", filepath.Join(d.dir, "image"), d.Store); err != nil {
		return err
	}
	out, err := exec.Command("findmnt", "-no", "SOURCE", d.Store).Output()
	d.device = filepath.Base(strings.TrimSpace(string(out)))
	return err
}

// Repair repairs the disk as an operator would: it frees the space, runs a file system check and remounts the disk. The
// node's server must be stopped. Repair doesn't undo Freeze: call Thaw first.
func (d *Disk) Repair() error {
	_ = os.Remove(filepath.Join(d.dir, "ballast")) // the filler file from FillDisk, if any
	if err := run("umount", d.Store); err != nil {
		return err
	}

	image := filepath.Join(d.dir, "image")
	// Another test's mount namespace may still hold the faulty file system, and mounting the same image file would
	// reuse it. In that case, continue with a copy of the image.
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

	// Allocate enough to leave only (1 - fraction) of the blocks available.
	ballastBytes := (float64(fs.Bavail) - (1-fraction)*float64(fs.Blocks)) * float64(fs.Bsize)
	ballast := filepath.Join(d.Store, "ballast")
	if err := run("fallocate", "-l", fmt.Sprint(int64(ballastBytes)), ballast); err != nil {
		d.t.Fatal(err)
	}

	return func() {
		if err := os.Remove(ballast); err != nil {
			d.t.Error(err)
		}
	}
}

// FillDisk completely fills the file system that contains dir, by writing a file named "ballast".
func FillDisk(dir string) error {
	f, err := os.Create(filepath.Join(dir, "ballast"))
	if err != nil {
		return err
	}

	// Halve the block size after each failed write, until not even one byte fits.
	block := make([]byte, 1<<20)
	for len(block) > 0 {
		if _, err := f.Write(block); err != nil {
			block = block[:len(block)/2]
		}
	}
	_ = f.Close() // an error from the last block doesn't matter
	return nil
}

// DiskFaults lists the disk faults that don't stop the node's server.
var DiskFaults = []struct {
	Name  string
	Often int                 // how many times to test it in a full-size run
	Fall  func(d *Disk) error // injects the fault
	Rise  func(d *Disk) error // undoes it, if that is needed before the server can be killed; may be nil
}{
	{"read-only", 5, func(d *Disk) error {
		return os.WriteFile(filepath.Join("/sys/fs/ext4", d.device, "trigger_fs_error"), []byte("test"), 0)
	}, nil},
	{"I/O errors", 2, func(d *Disk) error { return FillDisk(d.dir) }, nil},
	{"full", 2, func(d *Disk) error { return FillDisk(d.Store) }, nil},
	{"frozen", 2, (*Disk).Freeze, (*Disk).Thaw},
}
