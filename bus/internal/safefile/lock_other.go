//go:build !unix

package safefile

import "os"

// Lock does nothing on non-Unix systems, so two applications must not share a file there.
func Lock(string) (unlock func(), err error) { return func() {}, nil }

// IsOwn is always true on this system, where a new file inherits the permissions of its directory.
func IsOwn(os.FileInfo) bool { return true }
