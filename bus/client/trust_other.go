//go:build !unix

package client

import "os"

// lockFile does nothing on non-Unix systems, so two applications must not share a file there.
func lockFile(string) (unlock func(), err error) { return func() {}, nil }

// isOwnFile is always true on this system, where a new file inherits the permissions of its directory.
func isOwnFile(os.FileInfo) bool { return true }
