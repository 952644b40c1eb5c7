package supervisor

import (
	"os"

	"golang.org/x/sys/unix"
)

// createMemoryFile needs no directory, of which a read-only container has none that is writable.
func createMemoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("stdin", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "stdin"), nil
}
