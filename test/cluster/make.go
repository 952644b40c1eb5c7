package cluster

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Make runs a target of the Makefile. It fails if the target does, and skips if it prints SKIP.
func Make(t *testing.T, args ...string) {
	t.Helper()
	if server := os.Getenv(ServerEnv); server != "" { // bin keeps the server of make up
		args = append(args, "BIN="+RepositoryFile("bin/scripts"), "WITH_SERVER="+server)
	}
	var out bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "make", args...)
	cmd.Dir = RepositoryFile(".")
	cmd.Env = append(os.Environ(), "MAKEFLAGS=") // the variables of make verify are not meant for it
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
