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

// TempDir returns a temporary directory for the stores of a cluster. It is
// removed when the test ends. If there is space, it is in memory, because each
// server waits for its disk at every write. That changes no result: the tests
// only kill processes, and a write survives this in memory as well as in the page
// cache of a disk. In long runs, such as benchmarks, it is on disk.
func TempDir(t testing.TB) string {
	t.Helper()
	var fs syscall.Statfs_t
	if Full || syscall.Statfs(tmpfsDir, &fs) != nil || fs.Type != tmpfsMagic || fs.Bavail*uint64(fs.Bsize) < minTmpfsFreeBytes {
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

// removeStaleEntries removes the entries of dir whose names contain the id of a process
// that has ended.
func removeStaleEntries(dir string, names *regexp.Regexp, remove func(name string)) {
	entries, _ := os.ReadDir(dir) // if dir does not exist, there is nothing to remove
	for _, e := range entries {
		if m := names.FindStringSubmatch(e.Name()); m != nil {
			if _, err := os.Stat(filepath.Join("/proc", m[1])); errors.Is(err, os.ErrNotExist) {
				remove(e.Name())
			}
		}
	}
}
