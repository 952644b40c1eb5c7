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
	// privateMountsEnv has the id of the process that has entered a mount namespace of its own.
	privateMountsEnv = "UNIBUS_TEST_PRIVATE_MOUNTS"
	loopControl      = "/dev/loop-control"
)

// errNoPrivateMounts is the reason why this process shares its mounts with the machine.
var errNoPrivateMounts = errors.New("TestMain has not called EnterPrivateMounts")

// EnterPrivateMounts starts the test program again, under the same process id, in a mount namespace of its own. Call it
// first in TestMain. Where that is impossible, the tests that need a Disk are skipped.
func EnterPrivateMounts() {
	if hasPrivateMounts() {
		return
	}
	failed := make(chan error)
	go func() {
		// Only this thread enters the namespace, and exec ends all others. If that fails, the thread
		// ends together with this goroutine.
		runtime.LockOSThread()
		failed <- execWithPrivateMounts()
	}()
	errNoPrivateMounts = <-failed
}

func hasPrivateMounts() bool { return os.Getenv(privateMountsEnv) == strconv.Itoa(os.Getpid()) }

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
	// The new value comes first, because the first value of a variable counts.
	return unix.Exec(self, os.Args, append([]string{fmt.Sprint(privateMountsEnv, "=", os.Getpid())}, os.Environ()...))
}

// RequireDisks skips the test if it cannot have a Disk.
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
