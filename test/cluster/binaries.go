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
	"strings"
	"sync"
	"syscall"
	"testing"

	"unibus.internal/test/controls"
)

// programs lists the binaries of a cluster, each with its module directory and package.
var programs = []struct{ name, module, pkg string }{
	{"nats-server", "test", "github.com/nats-io/nats-server/v2"}, // at the version in test/go.mod
	{"unibusctl", "cli/unibusctl", "."},
	{"unibus-membership", "services/membership", "."},
	{"unibus-authcallout", "services/authcallout", "."},
	{"unibus-local", "test", "./cmd/unibus-local"},
}

// ProgramsEnv is the environment variable that overrides the directory of the binaries for all clusters of a
// test process. A negative control uses it to run binaries built without a protection.
const ProgramsEnv = "UNIBUS_TEST_PROGRAMS"

var buildCache sync.Map // by edits: func() (dir string, err error)

// Binaries builds every program of the repository as for a release, once per test
// process, and returns their directory. With edits it builds them from edited sources.
func Binaries(t testing.TB, edits ...controls.Edit) string {
	t.Helper()
	if dir := os.Getenv(ProgramsEnv); dir != "" {
		return dir
	}
	kind := ""
	if len(edits) > 0 {
		kind = fmt.Sprint(edits)
	}
	build, _ := buildCache.LoadOrStore(kind, sync.OnceValues(func() (string, error) {
		// In the user's cache directory the next go build finds the programs up to date.
		// The lock lets two test runs share them.
		dir, unlock, err := lockBinaryCache(kind)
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

// Build builds the programs into a directory. For overlay see controls.Overlay.
func Build(dir, overlay string) error {
	for _, p := range programs {
		// GOFLAGS of the Makefile apply, and the binaries are the same as those of make.
		cmd := goCommand(context.Background(), "build", "-trimpath", "-buildvcs=false", "-ldflags=-w", "-overlay="+overlay,
			"-o", filepath.Join(dir, p.name), p.pkg)
		cmd.Dir = filepath.Join(repositoryRoot(), p.module)
		cmd.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w\n%s", p.name, err, bytes.TrimSpace(out))
		}
	}
	return nil
}

// goCommand returns a command of the Go tool with a low priority. A compiler uses all processors, and
// the clusters of other tests would miss their deadlines.
func goCommand(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "nice", append([]string{"go"}, args...)...)
}

// NatsCLI builds the stock nats program at the version in tools.mk, once per user
// and version, and returns its path. Binaries does not build it, because most
// tests do not need it.
func NatsCLI(t testing.TB) string {
	t.Helper()
	version, err := pinnedVersion("NATSCLI_VERSION")
	if err != nil {
		t.Fatal(err)
	}
	return install(t, "nats", "github.com/nats-io/natscli/nats", version)
}

// OldServer builds a stock nats-server of the given version and returns its path.
func OldServer(t testing.TB, version string) string {
	t.Helper()
	return install(t, "nats-server", "github.com/nats-io/nats-server/v2", version)
}

// install builds an external program, once per user and version.
func install(t testing.TB, name, pkg, version string) string {
	t.Helper()
	path, err := installOnce(name, pkg, version)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func installOnce(name, pkg, version string) (string, error) {
	dir, unlock, err := lockBinaryCache(name + " " + version)
	if err != nil {
		return "", err
	}
	defer unlock()
	path := filepath.Join(dir, name)
	if _, err := os.Stat(path); err == nil { // go install renames the finished file, so it is complete
		return path, nil
	}
	cmd := goCommand(context.Background(), "install", "-trimpath", pkg+"@"+version)
	cmd.Dir = dir // outside of all modules
	cmd.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0", "GOBIN="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s %s: %w\n%s", name, version, err, bytes.TrimSpace(out))
	}
	return path, nil
}

// pinnedVersion reads a variable of tools.mk.
func pinnedVersion(name string) (string, error) {
	b, err := os.ReadFile(filepath.Join(repositoryRoot(), "tools.mk"))
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == name && f[1] == ":=" {
			return f[2], nil
		}
	}
	return "", fmt.Errorf("tools.mk does not set %s", name)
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

// repositoryRoot returns the root of the repository. The Go tool starts tests in the
// directory of their package.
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

// lockBinaryCache returns a directory of this user for one kind of binaries of this
// checkout. It is locked until unlock is called.
func lockBinaryCache(kind string) (dir string, unlock func(), err error) {
	id := sha256.Sum256([]byte(repositoryRoot() + "\x00" + kind))
	return lockUserCache(hex.EncodeToString(id[:8]))
}

// lockUserCache returns a directory that outlives the tests, and that all checkouts of
// this user share. It is locked until unlock is called.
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

// lockFile waits for an exclusive lock. It is released by unlock, or when the
// process ends.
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
