//go:build !unix

package bus

import "io/fs"

func ownedByOtherUser(fs.FileInfo) bool { return false }
