//go:build unix

package userfile

import (
	"io/fs"
	"os"
	"syscall"
)

// ownedByOtherUser reports whether a file belongs to another user than the one of this
// process.
func ownedByOtherUser(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) != os.Geteuid()
}
