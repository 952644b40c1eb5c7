package external

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// Script is a running client in JavaScript that shares no code with unibus. It reads
// one request a line and answers each with one line. Its modules are installed once,
// from a lock file that pins their content, and kept in the user's cache directory.
type Script struct {
	mu        sync.Mutex
	stdin     io.Writer
	responses *bufio.Reader
	kill      func() error
}

// NewScript starts a program of testdata, which runs until the test ends. Beside it
// are package.json and package-lock.json. Without Node.js, or if npm cannot install
// the modules, it skips the test.
func NewScript(t testing.TB, program string) *Script {
	t.Helper()
	modules := InstallModules(t, program)
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), "node", program, modules)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return &Script{stdin: stdin, responses: bufio.NewReader(stdout), kill: cmd.Process.Kill}
}

// InstallModules installs the modules of the package-lock.json beside a program, and returns the directory that has
// node_modules. It skips the test as NewScript does.
func InstallModules(t testing.TB, program string) string {
	t.Helper()
	for _, needed := range []string{"node", "npm"} {
		if _, err := exec.LookPath(needed); err != nil {
			t.Skipf("needs %s (Node.js 26 or newer): %v", needed, err)
		}
	}
	lock, err := os.ReadFile(filepath.Join(filepath.Dir(program), "package-lock.json"))
	if err != nil {
		t.Fatal(err)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = t.TempDir()
	}
	sum := sha256.Sum256(lock)
	dir := filepath.Join(cache, "unibus-test", "node-"+hex.EncodeToString(sum[:8]))
	if _, err := os.Stat(dir); err == nil {
		return dir
	} else if !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	// A complete directory is renamed, so that test runs at the same time, or
	// interrupted ones, leave nothing half installed.
	fresh, err := os.MkdirTemp(filepath.Dir(dir), "install-")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(fresh) }()
	for _, name := range []string{"package.json", "package-lock.json"} {
		data, err := os.ReadFile(filepath.Join(filepath.Dir(program), name))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(fresh, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, "npm", "ci", "--prefix", fresh, "--ignore-scripts", "--prefer-offline",
		"--engine-strict", "--no-audit", "--no-fund").CombinedOutput()
	if err != nil && bytes.Contains(out, []byte("EINTEGRITY")) {
		t.Fatalf("the modules are not those of package-lock.json: %s", out)
	}
	if err != nil {
		t.Skipf("npm cannot install the modules of %s here: %v\n%s", program, err, out)
	}
	if err := os.Rename(fresh, dir); err != nil {
		if _, there := os.Stat(dir); there != nil { // else another run was faster
			t.Fatal(err)
		}
	}
	return dir
}

// MustCall sends a request to the program, and decodes its response. It fails the test if the program reports
// an error.
func (s *Script) MustCall(t testing.TB, request map[string]any, response any) {
	t.Helper()
	if err := s.Call(request, response); err != nil {
		t.Fatalf("node: %v", err)
	}
}

// Call is like MustCall, but returns the error. It may be called from any goroutine. It kills a program that
// does not answer within a minute.
func (s *Script) Call(request map[string]any, response any) error {
	in, err := json.Marshal(request)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	defer time.AfterFunc(time.Minute, func() { _ = s.kill() }).Stop()
	if _, err := s.stdin.Write(append(in, '\n')); err != nil {
		return err
	}
	out, err := s.responses.ReadBytes('\n')
	if err != nil {
		return err
	}
	var failed struct{ Error string }
	if err := json.Unmarshal(out, &failed); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	if failed.Error != "" {
		return errors.New(failed.Error)
	}
	return json.Unmarshal(out, response)
}
