package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

const (
	// diskBytes is the size of a Disk. Only the blocks that have been written use memory.
	diskBytes = 512 << 20

	ext4Shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4NoLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH: neither data nor the journal are written
)

// ErrForeignMount means that a Disk refused to act because a different file system is mounted at its directory.
var ErrForeignMount = errors.New("another file system is mounted there")

// errNoDeviceFile is the error in a container whose /dev does not show new devices.
var errNoDeviceFile = errors.New("the loop device cannot be opened")

// Disk is an ext4 file system on which a test can simulate a power loss. Its image is an anonymous file in memory, its
// loop device detaches itself after the last use, and only this process and its children see the mount. The kernel
// therefore releases all three if the test dies.
type Disk struct {
	Dir string // where it is mounted

	image  *os.File
	device *os.File // while it is open, no other process can get this loop device
}

// NewDisk mounts a new disk over dir until the test ends. The disk starts with a copy of dir's files. It skips the test
// if that is impossible. TestMain must have called EnterPrivateMounts.
func NewDisk(t testing.TB, dir string) *Disk {
	t.Helper()
	RequireDisks(t)

	d := &Disk{Dir: dir}
	t.Cleanup(d.close)
	switch err := d.create(); {
	case errors.Is(err, unix.ENODEV), errors.Is(err, unix.EPERM), errors.Is(err, errNoDeviceFile):
		t.Skipf("this machine cannot mount ext4 from a loop device: %v", err)
	case err != nil:
		t.Fatalf("a disk for %s: %v", dir, err)
	}
	return d
}

// create formats a new in-memory image with a copy of the files in d.Dir, and mounts it there.
func (d *Disk) create() (err error) {
	if d.image, err = newImage(); err != nil {
		return err
	}

	// Format quietly (-qF) with no reserved blocks (-m0), 4 KiB blocks, 20,000 inodes and a 16 MiB journal. mkfs
	// inherits the anonymous image as file descriptor 3.
	mkfs := exec.Command("mkfs.ext4", "-qF", "-m0", "-b4096", "-N20000", "-Jsize=16", "-d", d.Dir, "/proc/self/fd/3")
	mkfs.ExtraFiles = []*os.File{d.image}
	if out, err := mkfs.CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.ext4: %w: %s", err, bytes.TrimSpace(out))
	}

	return d.attach()
}

// newImage returns an empty, anonymous file in memory with the size of a Disk.
func newImage() (*os.File, error) {
	fd, err := unix.MemfdCreate("unibus-test-disk", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create an image: %w", err)
	}
	image := os.NewFile(uintptr(fd), "image")
	return image, image.Truncate(diskBytes)
}

// attach gives the image a loop device, and mounts it.
func (d *Disk) attach() (err error) {
	if d.device, err = attachLoopDevice(d.image); err != nil {
		return err
	}
	return d.mount()
}

// attachLoopDevice attaches image to a free loop device, and returns the open device. The device detaches itself after
// its last use.
func attachLoopDevice(image *os.File) (*os.File, error) {
	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = control.Close() }()

	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}

	// Another process may take the free device before we attach to it, so retry.
	for range 100 {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a free loop device: %w", err)
		}
		device, err := os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errNoDeviceFile, err)
		}

		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			return device, nil
		}
		_ = device.Close()
		if !errors.Is(err, unix.EBUSY) { // EBUSY: another process took this device first
			return nil, fmt.Errorf("attach %s: %w", device.Name(), err)
		}
	}
	return nil, errors.New("others take every free loop device first")
}

func (d *Disk) mount() error {
	if err := unix.Mount(d.device.Name(), d.Dir, "ext4", 0, "noinit_itable"); err != nil {
		return fmt.Errorf("mount %s: %w", d.device.Name(), err)
	}
	return nil
}

// withRoot calls do with a file descriptor for the disk's root directory. It first checks that this very descriptor is
// on the disk's own loop device, so that a concurrent mount or unmount can't redirect the call to another file system.
func (d *Disk) withRoot(do func(fd int) error) error {
	root, err := os.Open(d.Dir)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()

	var dir, device unix.Stat_t
	if err := errors.Join(unix.Fstat(int(root.Fd()), &dir), unix.Fstat(int(d.device.Fd()), &device)); err != nil {
		return err
	}
	if dir.Dev != device.Rdev {
		return fmt.Errorf("%s: %w", d.Dir, ErrForeignMount)
	}

	return do(int(root.Fd()))
}

// CutPower discards all writes that haven't reached the disk. Every use of the disk then fails until Remount is called.
func (d *Disk) CutPower() error {
	return d.withRoot(func(fd int) error { return unix.IoctlSetPointerInt(fd, ext4Shutdown, ext4NoLogFlush) })
}

// Remount unmounts the disk and mounts it again, as a reboot does. No process may use it.
func (d *Disk) Remount(t testing.TB) {
	t.Helper()
	d.unmount(t)
	if err := d.mount(); err != nil {
		t.Fatal(err)
	}
}

// unmount unmounts the disk. It retries, because a child process that another test is just starting briefly holds a
// copy of our file descriptors, which keeps the disk busy.
func (d *Disk) unmount(t testing.TB) {
	t.Helper()
	WaitFor(t, stopTimeout, "the disk to be unmounted", func() error { return unix.Unmount(d.Dir, 0) })
}

// DiskSnapshot is an earlier state of a Disk.
type DiskSnapshot struct{ image *os.File }

// Snapshot copies the disk block by block, as a hypervisor does. No process may write meanwhile.
func (d *Disk) Snapshot(t testing.TB) DiskSnapshot {
	t.Helper()
	if err := d.withRoot(unix.Syncfs); err != nil {
		t.Fatal(err)
	}

	image, err := copyImage(d.image)
	t.Cleanup(func() { _ = image.Close() })
	if err != nil {
		t.Fatal(err)
	}
	return DiskSnapshot{image}
}

// Revert restores the disk to a snapshot. No process may be using the disk.
func (d *Disk) Revert(t testing.TB, s DiskSnapshot) {
	t.Helper()
	d.unmount(t)
	d.release()

	var err error
	if d.image, err = copyImage(s.image); err == nil {
		err = d.attach()
	}
	if err != nil {
		t.Fatal(err)
	}
}

// copyImage returns an in-memory copy of a disk image. It skips blocks of zeros, so that they use no memory.
func copyImage(from *os.File) (*os.File, error) {
	to, err := newImage()
	block := make([]byte, 1<<20)
	zeros := make([]byte, 1<<20)

	for offset := int64(0); err == nil && offset < diskBytes; offset += int64(len(block)) {
		if _, err = io.ReadFull(io.NewSectionReader(from, offset, diskBytes), block); err == nil && !bytes.Equal(block, zeros) {
			_, err = to.WriteAt(block, offset)
		}
	}
	return to, err
}

func (d *Disk) close() {
	if d.device != nil {
		_ = unix.Unmount(d.Dir, unix.MNT_DETACH)
	}
	d.release()
}

func (d *Disk) release() {
	_ = d.device.Close()
	_ = d.image.Close()
}
