package programs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"unibus.internal/test/external"
)

// The names of the libraries.
const (
	natsGo   = "nats.go"
	natsJS   = "nats.js"
	natsJS2  = "nats.js-2"
	natsC    = "nats.c"
	natsPy   = "nats.py"
	natsRuby = "nats-pure"
	natsJava = "jnats"
)

// library is the program of ./echo in one client library.
type library struct {
	name string
	program
}

// installedLibraries compiles the programs. Debian, conda-forge and npm lack three of the libraries, so variables name copies of
// them. One without its variable is left out, with a line that says so.
func installedLibraries(t *testing.T) []library {
	t.Helper()
	script := nodeScript(t, "echo/echo.cjs")
	libraries := []library{
		{natsGo, compileGoEcho(t)},
		{natsJS, script.with("NATS_MODULE=@nats-io/transport-node")},
		{natsJS2, script.with("NATS_MODULE=nats")},
		{natsC, compileCEcho(t)},
	}
	for _, optional := range []struct {
		name, variable string
		prepare        func(t *testing.T, searchPath string) program
	}{
		{natsPy, "NATS_PY", pythonEcho},
		{natsRuby, "NATS_RB", rubyEcho},
		{natsJava, "NATS_JAVA", compileJavaEcho},
	} {
		searchPath := os.Getenv("UNIBUS_" + optional.variable)
		if searchPath == "" {
			t.Logf("SKIP %s is not installed here: see %s in the Makefile", optional.name, optional.variable)
			continue
		}
		libraries = append(libraries, library{optional.name, optional.prepare(t, searchPath)})
	}
	return libraries
}

func compileGoEcho(t *testing.T) program {
	path := filepath.Join(t.TempDir(), "echo")
	compile(t, "go", "build", "-o", path, "./echo")
	return program{t: t, path: path}
}

func compileCEcho(t *testing.T) program {
	if _, err := os.Stat("/usr/include/nats/nats.h"); err != nil {
		t.Skip("there is no nats.c (Debian: apt-get install libnats-dev)")
	}
	path := filepath.Join(t.TempDir(), "echo")
	compile(t, external.Find(t, "gcc", "gcc"), "-o", path, "testdata/echo/echo.c", "-lnats")
	return program{t: t, path: path}
}

func pythonEcho(t *testing.T, searchPath string) program {
	python := "/usr/bin/python3" // nkeys.py needs PyNaCl, which Debian installs only for this one
	if _, err := os.Stat("/usr/lib/python3/dist-packages/nacl"); err != nil {
		python = external.Find(t, "python3", "python3")
	}
	return program{t: t, path: python, args: []string{"-B", "testdata/echo/echo.py"}, env: []string{"PYTHONPATH=" + searchPath}}
}

func rubyEcho(t *testing.T, searchPath string) program {
	return program{t: t, path: external.Find(t, "ruby", "ruby"), args: []string{"testdata/echo/echo.rb"}, env: []string{"RUBYLIB=" + searchPath}}
}

func compileJavaEcho(t *testing.T, classPath string) program {
	classes := t.TempDir()
	compile(t, external.Find(t, "javac", "default-jdk-headless"), "-cp", classPath, "-d", classes, "testdata/echo/Echo.java")
	// Without its optimizing compiler, a JVM starts in a fraction of the processor time.
	args := []string{"-XX:TieredStopAtLevel=1", "-cp", classPath + ":" + classes, "Echo"}
	return program{t: t, path: external.Find(t, "java", "default-jdk-headless"), args: args}
}

func compile(t *testing.T, compiler string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), compiler, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %v: %v\n%s", compiler, args, err, out)
	}
}
