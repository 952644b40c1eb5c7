package cluster

import (
	"bytes"
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/tier"
)

// ServerEnv is the environment variable with the path of a nats-server that tests run instead of the pinned one.
const ServerEnv = "UNIBUS_TEST_SERVER"

// stockProgram is a third-party tool that is built unmodified and outside our modules. The nats CLI in bin/ has newer
// dependencies than the one in a release: see BUILD_NATS in the Makefile.
type stockProgram struct {
	name     string
	pkg      string
	variable string // the variable in tools.mk that holds its version
}

var (
	natsServer = stockProgram{"nats-server", "github.com/nats-io/nats-server/v2", "NATS_SERVER_VERSION"}
	natsCLI    = stockProgram{"nats", "github.com/nats-io/natscli/nats", "NATSCLI_VERSION"}
)

// NatsCLI returns the path of the stock nats program at the version in tools.mk. Binaries does not provide it,
// because most tests do not need it.
func NatsCLI(t testing.TB) string {
	t.Helper()
	path, err := natsCLI.pinnedIn(repositoryRoot())
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// OldServer builds a stock nats-server of the given version and returns its path.
func OldServer(t testing.TB, version string) string {
	t.Helper()
	tier.RefuseQuick(t, "nats-server "+version) // fails the test in the quick tier, which builds nothing
	path, err := natsServer.binaryAt(version)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// testedServer returns the path of the nats-server that runs with the current binaries.
func testedServer() (string, error) {
	if path := os.Getenv(ServerEnv); path != "" {
		return path, nil
	}
	return natsServer.pinnedIn(repositoryRoot())
}

// pinnedIn returns the path of the tool's binary, at the version that the unibus source in tree pins.
func (p stockProgram) pinnedIn(tree string) (string, error) {
	version, err := p.versionIn(tree)
	if err != nil {
		return "", err
	}
	return p.binaryAt(version)
}

// versionIn returns the version of the tool that tools.mk pins in a unibus source tree.
func (p stockProgram) versionIn(tree string) (string, error) {
	text, err := os.ReadFile(filepath.Join(tree, "tools.mk"))
	if err != nil {
		return "", err
	}

	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[0] == p.variable && fields[1] == ":=" {
			return fields[2], nil
		}
	}
	return "", fmt.Errorf("tools.mk does not set %s", p.variable)
}

// binaryAt returns the path of the tool's binary at the given version. It copies the binary from bin/ if that has the
// right version, and otherwise builds it once and caches it. The directory contains no other binaries, so a test can
// add it to PATH.
func (p stockProgram) binaryAt(version string) (string, error) {
	dir, unlock, err := lockBinaryCache(p.name + " " + version)
	if err != nil {
		return "", err
	}
	defer unlock()

	path := filepath.Join(dir, p.name)
	prebuilt := RepositoryFile("bin/" + p.name)
	if info, err := buildinfo.ReadFile(prebuilt); err == nil && info.Main.Version == version {
		return path, copyProgram(prebuilt, path)
	}
	if _, err := os.Stat(path); err == nil { // go install renames the finished file, so it is complete
		return path, nil
	}

	cmd := goCommand(context.Background(), "install", "-trimpath", p.pkg+"@"+version)
	cmd.Dir = dir // outside of all modules
	cmd.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0", "GOBIN="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s %s: %w\n%s", p.name, version, err, bytes.TrimSpace(out))
	}
	return path, nil
}

// copyProgram copies an executable, unless the destination already has the same size and modification time. It replaces
// the destination atomically, so processes that are running the old file aren't affected.
func copyProgram(from, to string) error {
	source, err := os.Stat(from)
	if err != nil {
		return err
	}
	if old, err := os.Stat(to); err == nil && old.Size() == source.Size() && old.ModTime().Equal(source.ModTime()) {
		return nil
	}
	// Let cp write the file. If this process wrote it, a child started at the same time would inherit the open file,
	// and the kernel won't execute a file that is open for writing.
	if out, err := exec.CommandContext(context.Background(), "cp", "-p", "--", from, to+".new").CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %w\n%s", from, err, bytes.TrimSpace(out))
	}
	return os.Rename(to+".new", to)
}
