package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// ClockFile is an environment variable for the programs that BuildWithClockSkew builds. It names a file with
// the offset of their wall clock in seconds. The offset may change while they run.
const ClockFile = "UNIBUS_TEST_CLOCK"

// skewedTimeSource is added to package time. It reads the file five times a second,
// because the clock of a machine can also be set while programs run. Now must not
// read it, because timers call Now where nothing may block.
const skewedTimeSource = `package time

import "syscall"

var wrongBy int64

func init() {
	if path, ok := syscall.Getenv("` + ClockFile + `"); ok {
		wrongBy = secondsIn(path, 0)
		go func() {
			for {
				Sleep(200 * Millisecond)
				wrongBy = secondsIn(path, wrongBy)
			}
		}()
	}
}

func secondsIn(path string, otherwise int64) int64 {
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return otherwise
	}
	defer syscall.Close(fd)
	text := make([]byte, 16)
	n, _ := syscall.Read(fd, text)
	seconds, sign := int64(0), int64(1)
	for _, c := range text[:max(n, 0)] {
		if c == '-' {
			sign = -1
		} else if '0' <= c && c <= '9' {
			seconds = 10*seconds + int64(c-'0')
		}
	}
	return sign * seconds
}
`

// CLI is unibusctl. No node runs it; BuildWithClockSkew builds it.
const CLI Service = "unibusctl"

// BuildWithClockSkew builds services, or CLI, with a changed package time, whose clock has
// the offset in ClockFile. It returns the path of each program. A container or a
// namespace would not help, because the kernel has only one wall clock.
func BuildWithClockSkew(t testing.TB, services ...Service) map[Service]string {
	t.Helper()
	dir := t.TempDir()
	root, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	std := filepath.Join(string(bytes.TrimSpace(root)), "src", "time")
	text, err := os.ReadFile(filepath.Join(std, "time.go"))
	if err != nil {
		t.Skipf("no source of package time: %v", err)
	}
	const now = "sec, nsec, mono := runtimeNow()\n"
	if bytes.Count(text, []byte(now)) != 1 {
		t.Fatal("package time reads the clock in another way now")
	}
	text = bytes.Replace(text, []byte(now), []byte(now+"\tsec += wrongBy\n"), 1)
	replace := map[string]string{}
	for name, content := range map[string][]byte{"time.go": text, "wrong.go": []byte(skewedTimeSource)} {
		replace[filepath.Join(std, name)] = filepath.Join(dir, name)
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	overlay, err2 := json.Marshal(map[string]any{"Replace": replace})
	if err := errors.Join(err, err2, os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600)); err != nil {
		t.Fatal(err)
	}
	out := map[Service]string{}
	for _, service := range services {
		out[service] = filepath.Join(dir, string(service))
		flags := []string{"-trimpath", "-overlay", filepath.Join(dir, "overlay.json")}
		module, isOurs := map[Service]string{Authcallout: "services/authcallout", Membership: "services/membership", CLI: "cli/unibusctl"}[service]
		args := slices.Concat([]string{"build"}, flags, []string{"-o", out[service], "."})
		if !isOurs {
			version, err := natsServer.versionIn(repositoryRoot())
			if err != nil {
				t.Fatal(err)
			}
			out[service] = filepath.Join(dir, natsServer.name)
			args = slices.Concat([]string{"install"}, flags, []string{natsServer.pkg + "@" + version})
		}
		build := exec.CommandContext(t.Context(), "go", args...)
		build.Dir = RepositoryFile(module)
		build.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0", "GOBIN="+dir)
		if output, err := build.CombinedOutput(); err != nil {
			t.Fatal(fmt.Errorf("build %s: %w\n%s", service, err, output))
		}
	}
	return out
}
