package cluster

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// programs lists our own binaries of a cluster, each with its module directory and package.
var programs = []struct{ name, module, pkg string }{
	{"unibusctl", "cli/unibusctl", "."},
	{"unibus-membership", "services/membership", "."},
	{"unibus-authcallout", "services/authcallout", "."},
	{"unibus-local", "test", "./cmd/unibus-local"},
}

// ProgramsEnv is the environment variable that overrides the directory of the binaries for all clusters in a test
// process. `make test` sets it to bin/. A negative control sets it to binaries that it has built with one protection
// removed.
const ProgramsEnv = "UNIBUS_TEST_PROGRAMS"

var buildCache sync.Map // by build variant: func() (dir string, err error)

// Binaries builds all of the repository's binaries as for a release, once per test process, and returns their
// directory. Any edits are applied to the sources first. If ProgramsEnv is set, it returns that directory instead.
func Binaries(t testing.TB, edits ...controls.Edit) string {
	t.Helper()
	if len(edits) > 0 {
		tier.RefuseQuick(t, "edited programs") // fails the test in the quick tier, which builds nothing
	}
	if dir := os.Getenv(ProgramsEnv); dir != "" {
		return dir
	}

	// Build once for each combination of edits, race detector and nats-server.
	variant := fmt.Sprint(edits, tier.HasRaceDetector(), os.Getenv(ServerEnv))
	build, _ := buildCache.LoadOrStore(variant, sync.OnceValues(func() (string, error) {
		// Build in the user's cache directory, where the next go build finds the binaries up to date. The lock lets two
		// test runs share them.
		dir, unlock, err := lockBinaryCache(variant)
		if err != nil {
			return "", err
		}
		defer unlock()

		overlay, err := controls.Overlay(repositoryRoot(), dir, edits)
		if err != nil {
			return "", err
		}
		return dir, Build(dir, overlay)
	}))

	dir, err := build.(func() (string, error))()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// These are RACE_FLAGS and RACE_ENV of test/tests.mk, so that the programs reuse what was compiled for the unit tests.
var (
	raceFlags = []string{"-race", "-gcflags=all=-dwarf=false", "-gcflags=crypto/internal/...=-race=false"}
	raceEnv   = []string{"CGO_ENABLED=1", "GOEXPERIMENT=nosizespecializedmalloc"}
)

// Build builds unibus's binaries into dir, and puts nats-server beside them. overlay is the file for go build -overlay,
// which lets a test substitute edited source files (see controls.Overlay).
func Build(dir, overlay string) error {
	// The Makefile's GOFLAGS still apply, so the binaries are the same as those that make builds.
	buildArgs := []string{"build", "-trimpath", "-buildvcs=false", "-ldflags=-w", "-overlay=" + overlay}
	buildEnv := []string{"CGO_ENABLED=0"}
	if tier.HasRaceDetector() {
		buildArgs = append(buildArgs, raceFlags...)
		buildEnv = raceEnv
	}

	for _, p := range programs {
		cmd := goCommand(context.Background(), slices.Concat(buildArgs, []string{"-o", filepath.Join(dir, p.name), p.pkg})...)
		cmd.Dir = filepath.Join(repositoryRoot(), p.module)
		cmd.Env = slices.Concat(os.Environ(), []string{"GOWORK=off"}, buildEnv)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w\n%s", p.name, err, bytes.TrimSpace(out))
		}
	}

	server, err := testedServer()
	if err != nil {
		return err
	}
	return copyProgram(server, filepath.Join(dir, natsServer.name))
}

// goCommand returns a command that runs the Go tool at low priority. The compiler uses every CPU, and would otherwise
// make other tests' clusters miss their deadlines.
func goCommand(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "nice", append([]string{"go"}, args...)...)
}

// RepositoryFile returns the path of a file of the repository, such as
// "docs/reference/metrics.md".
func RepositoryFile(name string) string {
	return filepath.Join(repositoryRoot(), filepath.FromSlash(name))
}

// ReadRepositoryFile returns the content of a file of the repository.
func ReadRepositoryFile(t testing.TB, name string) string {
	t.Helper()
	text, err := os.ReadFile(RepositoryFile(name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// repositoryRoot returns the nearest directory at or above the working directory that contains go.work. The Go tool
// starts tests in their package's directory.
func repositoryRoot() string {
	dir, err := os.Getwd()
	if err != nil {
		return ""
	}

	for dir != "/" {
		if _, err := os.Stat(filepath.Join(dir, "go.work")); err == nil {
			return dir
		}
		dir = filepath.Dir(dir)
	}
	return dir
}

// lockBinaryCache returns this user's cache directory for one variant of this checkout's binaries. It stays locked
// until unlock is called.
func lockBinaryCache(variant string) (dir string, unlock func(), err error) {
	id := sha256.Sum256([]byte(repositoryRoot() + "\x00" + variant))
	return lockUserCache(hex.EncodeToString(id[:8]))
}

// lockUserCache returns the named cache directory, which outlives the tests and is shared by all of this user's
// checkouts. It stays locked until unlock is called.
func lockUserCache(name string) (dir string, unlock func(), err error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = os.TempDir()
	}

	dir = filepath.Join(cache, "unibus-test", name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", nil, err
	}
	unlock, err = lockFile(filepath.Join(dir, ".lock"))
	return dir, unlock, err
}

// lockFile waits for an exclusive lock on path. The lock is released by unlock, or when the process exits.
func lockFile(path string) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}

	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return func() { _ = f.Close() }, nil
}
