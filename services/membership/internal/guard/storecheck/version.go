package storecheck

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/natsd/natsversion"
)

var versionPattern = regexp.MustCompile(`^\d+\.\d+\.\d+[\w.+-]*$`)

// IsKnownServer reports whether the check can read the files of a version of nats-server.
func IsKnownServer(version string) bool { return natsversion.IsTested(version) }

// checkServerVersion returns an error if the server that last ran on this store has a version that the check doesn't
// know. It also saves the version from the orders.
func (s *Store) checkServerVersion(orders Orders) error {
	version := s.rememberServerVersion(orders.ServerVersion)
	if !versionPattern.MatchString(version) || IsKnownServer(version) { // a damaged version file must not stop the checks
		return nil
	}
	return unknownServerError(version)
}

// knowsServerFileFormat reports whether a stopped server's files can be checked, which needs a known server version. That can
// be the version that ran last, or the one about to start: after a rollback to a tested version, that server needs the
// repairs whichever version ran last.
func (s *Store) knowsServerFileFormat(ctx context.Context, orders Orders) bool {
	return s.checkServerVersion(orders) == nil || IsKnownServer(natsversion.OfBinary(ctx, s.ServerBinary))
}

// rememberServerVersion saves the server version from the nodes' repair orders in the store, because the orders are lost
// in a reboot, and returns it. If version is empty, it saves nothing and returns the stored one.
func (s *Store) rememberServerVersion(version string) string {
	path := filepath.Join(s.stateDir, "server-version")
	stored, _ := os.ReadFile(path) // missing before the first orders
	if version == "" || version == string(stored) {
		return string(stored)
	}

	if s.mkdir(s.stateDir) == nil {
		_ = atomicfile.Write(path, []byte(version), 0o600, atomicfile.SyncFile) // on error, the next check tries again
	}
	return version
}

type unknownServerError string

func (e unknownServerError) Error() string {
	return fmt.Sprintf("this unibus knows the files of nats-server %s.x, and not those of %s, so it also repairs nothing, even after a power cut",
		natsversion.Tested, string(e))
}
