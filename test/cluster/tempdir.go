package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
)

const (
	tmpfsDir          = "/dev/shm"
	minTmpfsFreeBytes = 4 << 30 // bytes; a test rarely stores more than 300 MB
	tmpfsMagic        = 0x01021994
)

// tempDirPattern matches the names of our directories. They contain the process id,
// so that a later run can remove those of killed processes.
var tempDirPattern = regexp.MustCompile(`^unibus-test-(\d+)-`)

// TempDir returns a temporary directory for a cluster's stores, which is removed when the test ends. It is in memory if
// there is enough space, because the servers wait for the disk on every write. Full-size runs use the disk, unless
// tier.LightEnv is set.
//
// Using memory doesn't change any result: the tests only kill processes, and a write survives that in memory just as it
// does in a disk's page cache.
func TempDir(t testing.TB) string {
	t.Helper()
	var fs syscall.Statfs_t
	if !isLight || syscall.Statfs(tmpfsDir, &fs) != nil || fs.Type != tmpfsMagic ||
		fs.Bavail*uint64(fs.Bsize) < minTmpfsFreeBytes {
		return t.TempDir()
	}

	removeStaleEntries(tmpfsDir, tempDirPattern, func(name string) { _ = os.RemoveAll(filepath.Join(tmpfsDir, name)) })
	dir, err := os.MkdirTemp(tmpfsDir, fmt.Sprintf("unibus-test-%d-", os.Getpid()))
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("remove the cluster: %v", err)
		}
	})
	return dir
}

// removeStaleEntries calls remove for each entry in dir that belongs to a process that has exited. pattern selects the
// entries, and its first group must capture the process ID.
func removeStaleEntries(dir string, pattern *regexp.Regexp, remove func(name string)) {
	entries, _ := os.ReadDir(dir) // if dir does not exist, there is nothing to remove
	for _, entry := range entries {
		if match := pattern.FindStringSubmatch(entry.Name()); match != nil {
			if _, err := os.Stat(filepath.Join("/proc", match[1])); errors.Is(err, os.ErrNotExist) {
				remove(entry.Name())
			}
		}
	}
}
