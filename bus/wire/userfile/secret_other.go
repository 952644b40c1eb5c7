//go:build !unix

package userfile

import "io/fs"

func ownedByOtherUser(fs.FileInfo) bool { return false }
