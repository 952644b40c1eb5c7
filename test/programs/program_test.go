package programs

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

const runTimeout = 10 * time.Minute

// program is a program with its settings. It inherits no variable but PATH, and has an empty home.
type program struct {
	t    *testing.T
	path string
	args []string // precede those of each call
	env  []string
}

func natsCLI(t *testing.T, login []string) program {
	t.Helper()
	return program{t: t, path: cluster.NatsCLI(t), env: append(login, "NATS_TIMEOUT=30s")}
}

// nodeScript returns a script of testdata, after it has installed the modules of its directory.
func nodeScript(t *testing.T, name string) program {
	t.Helper()
	script := filepath.Join("testdata", name)
	modules := filepath.Join(external.InstallModules(t, script), "node_modules")
	return program{t: t, path: "node", args: []string{script}, env: []string{"NODE_PATH=" + modules}}
}

// goProgram compiles a package of testdata/go with a command such as "build". That is a module of its own, so that no module of
// unibus depends on these libraries.
func goProgram(t *testing.T, pkg string, command ...string) program {
	t.Helper()
	path := filepath.Join(t.TempDir(), pkg)
	cmd := exec.CommandContext(t.Context(), "go", append(command, "-o", path, "./"+pkg)...)
	cmd.Dir = filepath.Join("testdata", "go")
	cmd.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("compile %s: %v\n%s", pkg, err, out)
	}
	return program{t: t, path: path}
}

func (p program) with(env ...string) program {
	p.env = slices.Concat(p.env, env)
	return p
}

// process is a started program.
type process struct {
	t      *testing.T
	name   string
	stdout cluster.Buffer
	stderr cluster.Buffer
	kill   func()
	ended  chan struct{}
	err    error // valid once it has ended
}

// start starts the program. It is killed when the test ends.
func (p program) start(args ...string) *process {
	p.t.Helper()
	args = slices.Concat(p.args, args)
	started := &process{t: p.t, name: filepath.Base(p.path) + " " + strings.Join(args, " "), ended: make(chan struct{})}
	ctx, cancel := context.WithTimeout(p.t.Context(), runTimeout)
	started.kill = cancel
	home := p.t.TempDir()
	cmd := exec.CommandContext(ctx, p.path, args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + home, "XDG_CONFIG_HOME=" + home}, p.env...)
	cmd.Stdout = &started.stdout
	cmd.Stderr = &started.stderr
	if err := cmd.Start(); err != nil {
		cancel()
		p.t.Fatal(err)
	}
	go func() {
		defer close(started.ended)
		defer cancel()
		started.err = cmd.Wait()
	}()
	p.t.Cleanup(func() { <-started.ended })
	return started
}

// run runs the program, which must succeed, and returns its stdout. It tries again if the program could not connect in time, and so
// has done nothing: the nats CLI allows 2 s for that, which a busy machine can exceed.
func (p program) run(args ...string) string {
	p.t.Helper()
	for began := time.Now(); ; {
		attempt := p.start(args...)
		<-attempt.ended
		hasTimedOut := attempt.err != nil && strings.Contains(attempt.stderr.String(), "i/o timeout")
		if !hasTimedOut || time.Since(began) > waitTimeout {
			return attempt.wait()
		}
	}
}

// want runs the program, which must print exactly one text.
func (p program) want(text string, args ...string) {
	p.t.Helper()
	if got := strings.TrimSpace(p.run(args...)); got != text {
		p.t.Errorf("%s printed %q, want %q", strings.Join(args, " "), got, text)
	}
}

// wait waits until the process has succeeded, and returns its stdout.
func (p *process) wait() string {
	p.t.Helper()
	<-p.ended
	if p.err != nil {
		p.t.Fatalf("%s: %v\n%s", p.name, p.err, p.output())
	}
	return p.stdout.String()
}

func (p *process) waitForOutput(text string) {
	p.t.Helper()
	cluster.WaitFor(p.t, waitTimeout, p.name+" to print "+text, func() error {
		if output := p.output(); !strings.Contains(output, text) {
			return errors.New("it has printed: " + output)
		}
		return nil
	})
}

func (p *process) output() string { return p.stdout.String() + p.stderr.String() }

func (p *process) lastLines(count int) string {
	lines := strings.Split(strings.TrimSpace(p.output()), "\n")
	return strings.Join(lines[max(0, len(lines)-count):], "\n")
}

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// stop kills the process, and waits for its end.
func (p *process) stop() {
	p.kill()
	<-p.ended
}
