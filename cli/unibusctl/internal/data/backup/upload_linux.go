package backup

import (
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const canWatchCommands = true

// hasUnreadBytes reports whether there is data waiting in pipe.
func hasUnreadBytes(pipe *os.File) bool {
	unread, err := unix.IoctlGetUint32(int(pipe.Fd()), unix.TIOCINQ)
	return err == nil && unread > 0
}

// wasReadAfterWriting reports whether a file was read after its last change. It is always false on a file system
// mounted with noatime.
func wasReadAfterWriting(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Atim.Nano() > stat.Ctim.Nano()
}
