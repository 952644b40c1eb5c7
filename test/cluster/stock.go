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

// stockProgram is a third-party program, built unmodified and outside of our modules. The nats CLI in bin/ has newer
// dependencies than the one in a release: see BUILD_NATS in the Makefile.
type stockProgram struct {
	name     string
	pkg      string
	variable string // of tools.mk, with its version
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
	tier.RefuseQuick(t, "nats-server "+version)
	path, err := natsServer.at(version)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// testedServer returns the path of the nats-server that runs beside today's programs.
func testedServer() (string, error) {
	if path := os.Getenv(ServerEnv); path != "" {
		return path, nil
	}
	return natsServer.pinnedIn(repositoryRoot())
}

// pinnedIn returns the path of the program at the version that a tree of unibus pins.
func (p stockProgram) pinnedIn(tree string) (string, error) {
	version, err := p.versionIn(tree)
	if err != nil {
		return "", err
	}
	return p.at(version)
}

func (p stockProgram) versionIn(tree string) (string, error) {
	text, err := os.ReadFile(filepath.Join(tree, "tools.mk"))
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == p.variable && f[1] == ":=" {
			return f[2], nil
		}
	}
	return "", fmt.Errorf("tools.mk does not set %s", p.variable)
}

// at returns the path of the program at a version: the binary that make build has put into bin/, or else a binary that
// is built once per user. Its directory has no other programs, so that a test can put it into PATH.
func (p stockProgram) at(version string) (string, error) {
	dir, unlock, err := lockBinaryCache(p.name + " " + version)
	if err != nil {
		return "", err
	}
	defer unlock()
	path := filepath.Join(dir, p.name)
	built := RepositoryFile("bin/" + p.name)
	if info, err := buildinfo.ReadFile(built); err == nil && info.Main.Version == version {
		return path, copyProgram(built, path)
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

// copyProgram replaces the file to, unless it is a copy of from already. Processes that run the old
// file are not affected.
func copyProgram(from, to string) error {
	source, err := os.Stat(from)
	if err != nil {
		return err
	}
	if old, err := os.Stat(to); err == nil && old.Size() == source.Size() && old.ModTime().Equal(source.ModTime()) {
		return nil
	}
	// Let cp write the file. If this process wrote it, a child that it starts meanwhile would inherit the open file,
	// and the kernel does not run a file that is open for writing.
	if out, err := exec.CommandContext(context.Background(), "cp", "-p", "--", from, to+".new").CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %w\n%s", from, err, bytes.TrimSpace(out))
	}
	return os.Rename(to+".new", to)
}
