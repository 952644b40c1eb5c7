package backup

import (
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const canWatchCommands = true

func hasUnreadBytes(pipe *os.File) bool {
	unread, err := unix.IoctlGetUint32(int(pipe.Fd()), unix.TIOCINQ)
	return err == nil && unread > 0
}

// wasReadAfterWriting is always false on a file system with noatime.
func wasReadAfterWriting(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Atim.Nano() > stat.Ctim.Nano()
}
