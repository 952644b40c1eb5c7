//go:build !unix

package client

import "os"

// lockFile does not lock on this system, so two programs must not share a file.
func lockFile(string) (unlock func(), err error) { return func() {}, nil }

// isOwnFile is always true on this system, where a new file inherits the rights of its directory.
func isOwnFile(os.FileInfo) bool { return true }
