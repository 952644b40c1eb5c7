package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

const (
	// privateMountsEnv holds the ID of the process that has entered its own mount namespace.
	privateMountsEnv = "UNIBUS_TEST_PRIVATE_MOUNTS"
	loopControl      = "/dev/loop-control"
)

// errNoPrivateMounts is the reason why this process still shares its mounts with the host.
var errNoPrivateMounts = errors.New("TestMain has not called EnterPrivateMounts")

// EnterPrivateMounts re-executes the test binary, with the same process ID, in its own mount namespace. Call it first
// in TestMain. If that is impossible, it returns, and the tests that need a Disk are skipped.
func EnterPrivateMounts() {
	if hasPrivateMounts() {
		return
	}

	failed := make(chan error)
	go func() {
		// Only this thread enters the namespace, and exec then terminates all other threads. If exec fails, the locked
		// thread exits together with this goroutine.
		runtime.LockOSThread()
		failed <- execWithPrivateMounts()
	}()
	errNoPrivateMounts = <-failed
}

func hasPrivateMounts() bool { return os.Getenv(privateMountsEnv) == strconv.Itoa(os.Getpid()) }

// execWithPrivateMounts moves the calling thread into a new mount namespace, and re-executes the test binary there. It
// returns only on failure.
func execWithPrivateMounts() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("unshare: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("keep mounts from spreading: %w", err)
	}
	// The new value comes first, because a variable's first value takes precedence.
	return unix.Exec(self, os.Args, append([]string{fmt.Sprint(privateMountsEnv, "=", os.Getpid())}, os.Environ()...))
}

// RequireDisks skips the test unless the host can provide a Disk, which needs root, mkfs.ext4, loop devices and a
// private mount namespace.
func RequireDisks(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("disks that lose power need root")
	}
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		t.Skip("there is no mkfs.ext4 (Debian: apt-get install e2fsprogs)")
	}

	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		t.Skipf("this machine has no loop devices: %v", err)
	}
	_ = control.Close()

	if !hasPrivateMounts() {
		t.Skipf("no mount namespace can be made here: %v", errNoPrivateMounts)
	}
}
