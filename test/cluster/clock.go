package cluster

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// ClockFile is an environment variable for the binaries that BuildWithClockSkew builds. It names a file with the offset
// of their wall clock, which SetClock must write before they start.
const ClockFile = "UNIBUS_TEST_CLOCK"

// skewedTimeSource is added to package time. It maps the file, so that all programs of a node see a step at the same instant, as
// they would on a real host. Any edit of this text recompiles every package.
const skewedTimeSource = `package time

import (
	"syscall"
	"unsafe"
)

var noOffset int64

var wrongBy = &noOffset

func init() {
	path, ok := syscall.Getenv("` + ClockFile + `")
	if !ok {
		return
	}
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		panic("open " + path + ": " + err.Error())
	}
	defer syscall.Close(fd)
	page, err := syscall.Mmap(fd, 0, 8, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		panic("map " + path + ": " + err.Error())
	}
	wrongBy = (*int64)(unsafe.Pointer(&page[0]))
}
`

// SetClock shifts the wall clock of the processes that use this clock file (see ClockFile) by offset, in whole seconds.
func SetClock(t testing.TB, file string, offset time.Duration) {
	t.Helper()
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE, 0o600) // truncating the file would crash the processes that have mapped it
	if err == nil {
		err = errors.Join(binary.Write(f, binary.NativeEndian, int64(offset/time.Second)), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// CLI stands for unibusctl in calls to BuildWithClockSkew. No node runs it as a service.
const CLI Service = "unibusctl"

// BuildWithClockSkew builds services, or CLI, with a patched package time that shifts the clock by the offset in
// ClockFile. It returns the path of each binary. A container or namespace wouldn't help, because the kernel has only
// one wall clock.
func BuildWithClockSkew(t testing.TB, services ...Service) map[Service]string {
	t.Helper()
	return buildWithClockSkew(t, repositoryRoot(), t.TempDir(), services)
}

// BinariesWithClockSkew is like Binaries, but the services shift their clock by the offset in a ClockFile. They are
// built from commit, or from the working tree if commit is empty. unibusctl is the normal build.
func BinariesWithClockSkew(t testing.TB, commit string) string {
	t.Helper()
	tree := repositoryRoot()
	if commit != "" {
		tree = ReleasedTree(t, commit)
	}

	dir := t.TempDir()
	buildWithClockSkew(t, tree, dir, Services())
	if err := copyProgram(filepath.Join(Binaries(t), string(CLI)), filepath.Join(dir, string(CLI))); err != nil {
		t.Fatal(err)
	}
	return dir
}

// buildWithClockSkew builds services from the source in tree into dir, and returns the path of each binary. It uses a
// build overlay to patch time.Now, so that the binaries add the offset in ClockFile to the wall clock.
func buildWithClockSkew(t testing.TB, tree, dir string, services []Service) map[Service]string {
	t.Helper()
	goroot, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	timeDir := filepath.Join(string(bytes.TrimSpace(goroot)), "src", "time")
	source, err := os.ReadFile(filepath.Join(timeDir, "time.go"))
	if err != nil {
		t.Skipf("no source of package time: %v", err)
	}

	const clockRead = "sec, nsec, mono := runtimeNow()\n"
	if bytes.Count(source, []byte(clockRead)) != 1 {
		t.Fatal("package time reads the clock in another way now")
	}
	source = bytes.Replace(source, []byte(clockRead), []byte(clockRead+"\tsec += *wrongBy\n"), 1) // wrongBy, the offset, is declared in skewedTimeSource

	// Write the patched file, the code that loads the offset, and the overlay that points the compiler at both.
	replace := map[string]string{}
	for name, content := range map[string][]byte{"time.go": source, "wrong.go": []byte(skewedTimeSource)} {
		replace[filepath.Join(timeDir, name)] = filepath.Join(dir, name)
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	overlay, marshalErr := json.Marshal(map[string]any{"Replace": replace})
	if err := errors.Join(err, marshalErr, os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600)); err != nil {
		t.Fatal(err)
	}
	// Changing package time recompiles nearly everything. Tests take turns, so that only the first one does that work.
	_, unlock, err := lockUserCache("clock-skew")
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()

	binaries := map[Service]string{}
	for _, service := range services {
		binaries[service] = filepath.Join(dir, cmp.Or(binaryNames[service], string(service)))
		flags := []string{"-trimpath", "-ldflags=-w", "-overlay", filepath.Join(dir, "overlay.json")}
		module, isOurs := map[Service]string{
			Authcallout: "services/authcallout", Membership: "services/membership",
			CLI: "cli/unibusctl",
		}[service]
		args := slices.Concat([]string{"build"}, flags, []string{"-o", binaries[service], "."})
		if !isOurs { // nats-server
			version, err := natsServer.versionIn(repositoryRoot())
			if err != nil {
				t.Fatal(err)
			}
			args = slices.Concat([]string{"install"}, flags, []string{natsServer.pkg + "@" + version})
		}

		build := goCommand(t.Context(), args...)
		build.Dir = filepath.Join(tree, module)
		build.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0", "GOBIN="+dir)
		if output, err := build.CombinedOutput(); err != nil {
			t.Fatal(fmt.Errorf("build %s: %w\n%s", service, err, output))
		}
	}
	return binaries
}
