package storecheck

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// knownServer is the prefix of the versions of nats-server whose files the check can read. Their formats are internal
// to the server, so a new minor version is added after test/upstream and the tests of damage have passed with it.
const knownServer = "2.15."

var versionPattern = regexp.MustCompile(`^\d+\.\d+\.\d+[\w.+-]*$`)

// IsKnownServer reports whether the check can read the files of a version of nats-server.
func IsKnownServer(version string) bool { return strings.HasPrefix(version, knownServer) }

// checkServerVersion returns an error if the server that last ran on this store has a version that the check does not
// know.
func (s *Store) checkServerVersion(orders Orders) error {
	version := s.remember("server-version", orders.ServerVersion)
	if !versionPattern.MatchString(version) || IsKnownServer(version) { // a damaged version file must not stop the checks
		return nil
	}
	return unknownServerError(version)
}

// remember keeps a value from the orders in a file of the store, because a reboot removes the orders. It returns value, or the
// stored value if value is empty.
func (s *Store) remember(name, value string) string {
	path := filepath.Join(s.stateDir, name)
	stored, _ := os.ReadFile(path) // missing before the first orders
	if value == "" || value == string(stored) {
		return string(stored)
	}
	if s.mkdir(s.stateDir) == nil {
		_ = writeFile(path, []byte(value), 0o600, true) // the next check tries again
	}
	return value
}

type unknownServerError string

func (e unknownServerError) Error() string {
	return fmt.Sprintf("this unibus knows the files of nats-server %sx, and not those of %s", knownServer, string(e))
}
