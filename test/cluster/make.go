package cluster

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Make runs make with args in the repository root. It fails the test if make fails, and skips the test if make prints a
// line that starts with "SKIP ".
func Make(t *testing.T, args ...string) {
	t.Helper()

	// If the tests run with a different nats-server binary, build in a separate directory, so that bin/ keeps the
	// normal server for `make up`.
	if server := os.Getenv(ServerEnv); server != "" {
		args = append(args, "BIN="+RepositoryFile("bin/scripts"), "WITH_SERVER="+server)
	}

	var out bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "make", args...)
	cmd.Dir = RepositoryFile(".")
	cmd.Env = append(os.Environ(), "MAKEFLAGS=") // don't pass on the variables of an enclosing `make verify`
	cmd.Stdout = io.MultiWriter(&out, t.Output())
	cmd.Stderr = cmd.Stdout
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}

	for line := range strings.Lines(out.String()) {
		if reason, ok := strings.CutPrefix(line, "SKIP "); ok {
			t.Skip(strings.TrimSpace(reason))
		}
	}
}
