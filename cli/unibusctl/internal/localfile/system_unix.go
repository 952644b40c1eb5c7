//go:build unix

package localfile

import (
	"io/fs"
	"os"
	"syscall"
)

// Lock blocks until it has an exclusive lock on a file or directory. Closing f releases the lock.
func Lock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX) }

// DiskSpace returns the free space and the size of a directory's file system, in bytes.
func DiskSpace(dir string) (free, size uint64, err error) {
	var fs syscall.Statfs_t
	err = syscall.Statfs(dir, &fs)
	return fs.Bavail * uint64(fs.Bsize), fs.Blocks * uint64(fs.Bsize), err
}

// keepOwner gives a new file the owner and mode of the file that it replaces, if this process is allowed to.
func keepOwner(f *os.File, old fs.FileInfo) {
	if s, ok := old.Sys().(*syscall.Stat_t); ok && f.Chown(int(s.Uid), int(s.Gid)) == nil {
		_ = f.Chmod(old.Mode().Perm()) // never fails for the owner
	}
}
