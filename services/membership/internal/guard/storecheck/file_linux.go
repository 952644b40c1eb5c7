package storecheck

import (
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// stat returns a file's identity, size and modification time. It uses statx to also get the creation time, where the
// file system records it.
func stat(path string) (fileInfo, error) {
	var s unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &s); err != nil {
		return fileInfo{}, &fs.PathError{Op: "stat", Path: path, Err: err}
	}

	info := fileInfo{Inode: s.Ino, Size: int64(s.Size), ModTime: s.Mtime.Sec*1e9 + int64(s.Mtime.Nsec)}
	if s.Mask&unix.STATX_BTIME != 0 {
		info.CreatedAt = s.Btime.Sec*1e9 + int64(s.Btime.Nsec)
	}
	return info, nil
}

// dropCache makes the next read of a file come from the disk.
func dropCache(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }
