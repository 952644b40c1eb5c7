package supervisor

import (
	"os"

	"golang.org/x/sys/unix"
)

// createMemoryFile creates a file in memory. It needs no directory, because a read-only container may
// have no writable one.
func createMemoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("stdin", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "stdin"), nil
}
