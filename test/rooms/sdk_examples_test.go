package rooms

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
)

// testExamplesRun runs the Examples of bus/client as an ordinary user. Package testing compares what
// each prints with its Output comment.
func (w *world) testExamplesRun(t *testing.T) {
	const source = "bus/client/example_test.go"
	text := cluster.ReadRepositoryFile(t, source)
	examples := strings.Count(text, "\nfunc Example")
	if n := strings.Count(text, "client.Environment(os.Getenv)"); examples < 8 || n != examples {
		t.Fatalf("%d of %d examples start from client.Environment; want all, and at least 8", n, examples)
	}

	// Only this file is compiled: the package's TestMain skips the examples. Without cgo, like the
	// programs, so that the build cache has all dependencies.
	dir := t.TempDir()
	binary := filepath.Join(dir, "examples")
	compile := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-trimpath", "-ldflags=-w",
		"-o", binary, filepath.Base(source))
	compile.Dir = filepath.Dir(cluster.RepositoryFile(source))
	compile.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0")
	if out, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("the examples do not build: %v\n%s", err, out)
	}

	users := w.In(t)
	users.AddUser("bob")
	settings := w.CLIEnv(users.AddUser("example-user").SeedFile(t))
	run := exec.CommandContext(timeoutContext(t), binary, "-test.v")
	run.Env = []string{"HOME=" + dir} // no profile
	for _, name := range []string{"UNIBUS_IDENTITY", "UNIBUS_CA", "UNIBUS_NATS_URL", "UNIBUS_API_URL"} {
		run.Env = append(run.Env, name+"="+settings[name])
	}
	out, err := run.CombinedOutput()
	if passed := strings.Count(string(out), "--- PASS: Example"); err != nil || passed != examples {
		t.Fatalf("%d of %d examples pass: %v\n%s", passed, examples, err, out)
	}
}
