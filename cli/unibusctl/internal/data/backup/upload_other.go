//go:build !linux

package backup

import (
	"io/fs"
	"os"
)

const canWatchCommands = false

func hasUnreadBytes(*os.File) bool { return false }

func wasReadAfterWriting(fs.FileInfo) bool { return false }
