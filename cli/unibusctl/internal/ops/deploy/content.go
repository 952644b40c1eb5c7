package deploy

import (
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/deploy/systemd"
)

// Sources names the directories with the files for the nodes.
type Sources struct {
	Secrets string // the output of config init
	PKI     string // the output of pki init and pki issue
	Bin     string // the binaries; if empty, the directory of the running unibusctl, or the installed package
	Units   string // the systemd units; if empty, deploy/systemd here or beside the binaries, or else the built-in units

	KeepsPrograms bool // leave the nodes' binaries and units unchanged

	root string // filesystem root of the installed package; empty means /
}

// DefaultUnitsDir is the default directory of the systemd units, relative to a source checkout.
const DefaultUnitsDir = "deploy/systemd"

// programPaths maps each program's file name in Sources.Bin to its install path on a node. nats-server avoids /usr/sbin, where
// the distribution installs its own, outdated version.
var programPaths = map[string]string{
	"unibusctl":          "/usr/bin/unibusctl",
	"unibus-authcallout": "/usr/sbin/unibus-authcallout",
	"unibus-membership":  "/usr/sbin/unibus-membership",
	"nats-server":        "/usr/lib/unibus/nats-server",
}

// unitFileKinds maps glob patterns under Sources.Units to the directories on a node in which the matching systemd files are
// installed.
var unitFileKinds = []struct{ pattern, dir string }{
	{"*.service", "/usr/lib/systemd/system"},
	{"unibus-authcallout.service.d/*.conf", "/usr/lib/systemd/system/unibus-authcallout.service.d"},
	{"unibus-membership.service.d/*.conf", "/usr/lib/systemd/system/unibus-membership.service.d"},
	{"unibus-backup.service.d/*.conf", "/usr/lib/systemd/system/unibus-backup.service.d"},
	{"unibus-backup-state.service.d/*.conf", "/usr/lib/systemd/system/unibus-backup-state.service.d"},
	{"unibus-backup@.service.d/*.conf", "/usr/lib/systemd/system/unibus-backup@.service.d"},
	{"*.path", "/usr/lib/systemd/system"},
	{"*.socket", "/usr/lib/systemd/system"},
	{"*.target", "/usr/lib/systemd/system"},
	{"*.timer", "/usr/lib/systemd/system"},
	{"sysusers.d/*.conf", "/usr/lib/sysusers.d"},
	{"tmpfiles.d/*.conf", "/usr/lib/tmpfiles.d"},
	{"dropins/*.conf", "/usr/share/unibus/dropins"},
}

// commonFiles returns the files that are the same on every node: the binaries and systemd units. arch is the binaries'
// CPU architecture, as uname -m prints it.
func (s Sources) commonFiles() (files []remote.File, arch string, err error) {
	bin := s.Bin
	if bin == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, "", fmt.Errorf("cannot find the unibus binaries: %w", err)
		}
		bin = filepath.Dir(self)
	}

	programs, arch, err := s.readPrograms(bin)
	if err != nil {
		return nil, "", unusableProgramsError{err}
	}
	units, err := s.readUnits(bin)
	return append(programs, units...), arch, err
}

// readPrograms reads the binaries to deploy from the directory bin. It returns them with their CPU architecture, which
// must be the same for all.
func (s Sources) readPrograms(bin string) (files []remote.File, arch string, err error) {
	for _, name := range slices.Sorted(maps.Keys(programPaths)) {
		target := programPaths[name]
		f, err := readFile(filepath.Join(bin, name), target, 0o755)

		// If no directory was given, fall back to the locally installed package, which uses the same paths as a node.
		if errors.Is(err, fs.ErrNotExist) && s.Bin == "" {
			f, err = readFile(s.installedPath(target), target, 0o755)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil, "", bus.E(bus.NotFound, "cannot install the binaries on the nodes because %s is missing", filepath.Join(bin, name))
		}
		if err != nil {
			return nil, "", err
		}

		fileArch, err := binaryArch(f.Data)
		switch {
		case err != nil:
			return nil, "", bus.E(bus.Invalid, "%s: %w", filepath.Join(bin, name), err)
		case arch != "" && fileArch != arch:
			return nil, "", bus.E(bus.Invalid, "the binaries in directory %s were built for different architectures (%s, %s)", bin, arch, fileArch)
		}
		arch = fileArch
		files = append(files, f)
	}
	return files, arch, nil
}

// findUnits locates the systemd unit files to deploy, and returns them with a directory name for messages. bin is the
// directory of the binaries. It uses s.Units if that is set. Otherwise it looks for a deploy/systemd directory, here or
// next to bin. The units built into unibusctl come last, because the binaries may be from another release.
func (s Sources) findUnits(bin string) (units fs.FS, dir string) {
	if s.Units != "" {
		return os.DirFS(s.Units), s.Units
	}
	for _, dir := range []string{DefaultUnitsDir, filepath.Join(bin, "..", DefaultUnitsDir)} {
		if localfile.Exists(filepath.Join(dir, "unibus.target")) {
			return os.DirFS(dir), dir
		}
	}
	return systemd.Units, DefaultUnitsDir
}

// readUnits reads the systemd files of the release to deploy, and names each by its path on a node. binDir holds the
// release's binaries, next to which the files may be found. It returns an error if a kind of file is missing.
func (s Sources) readUnits(binDir string) (files []remote.File, err error) {
	units, dir := s.findUnits(binDir)

	// Each kind has a glob pattern, such as "*.service", and the directory on the node in which its files belong.
	for _, kind := range unitFileKinds {
		names, err := fs.Glob(units, kind.pattern)
		if err != nil {
			return nil, fmt.Errorf("cannot find the systemd unit files: %w", err)
		}

		if len(names) == 0 && kind.pattern != "*.socket" { // earlier releases have no socket unit
			return nil, bus.E(bus.NotFound, "cannot find the systemd unit files: there is no %s",
				filepath.Join(dir, kind.pattern)).WithHint("set --units DIR to the " +
				"deploy/systemd directory of a release")
		}

		for _, name := range names {
			data, err := fs.ReadFile(units, name)
			if err != nil {
				return nil, fmt.Errorf("cannot read a systemd unit file in %s: %w", dir, err)
			}
			files = append(files, remote.File{Name: path.Join(kind.dir, path.Base(name)), Mode: 0o644, Data: data})
		}
	}
	return files, nil
}

// Version returns the release version of the binaries to deploy, or a description of them if it is unknown. ownVersion
// is the version of the running unibusctl.
func (s Sources) Version(ctx context.Context, ownVersion string) string {
	if s.Bin == "" {
		return cmp.Or(ownVersion, "this release")
	}
	program, _ := filepath.Abs(filepath.Join(s.Bin, "unibusctl"))
	output, _ := exec.CommandContext(ctx, program, "--version").Output() // the output is like "unibusctl VERSION"; the call fails for a binary of another architecture
	if words := strings.Fields(string(output)); len(words) > 1 {
		return words[1]
	}
	return "the programs in " + s.Bin
}

// installedPath returns the local path of target, a file of the installed unibus package.
func (s Sources) installedPath(target string) string {
	return filepath.Join(cmp.Or(s.root, "/"), target)
}

// maxProgramSize limits a binary to deploy, in bytes. Released binaries are under 100 MiB.
const maxProgramSize = 1 << 30

func readFile(name, target string, mode fs.FileMode) (remote.File, error) {
	data, err := userfile.ReadFile(name, maxProgramSize)
	if err != nil {
		return remote.File{}, fmt.Errorf("cannot read a file to deploy: %w", err)
	}
	return remote.File{Name: target, Mode: mode, Data: data}, nil
}

// binaryArch returns the CPU architecture of a Linux binary, as uname -m prints it. Without this check, a binary for
// another architecture would fail only at the next restart.
func binaryArch(program []byte) (string, error) {
	f, err := elf.NewFile(bytes.NewReader(program))
	if err != nil {
		return "", errors.New("is not a Linux binary")
	}
	switch f.Machine {
	case elf.EM_X86_64:
		return "x86_64", nil
	case elf.EM_AARCH64:
		return "aarch64", nil
	}
	return "", fmt.Errorf("the binary was built for an architecture that unibus does not support (%s)", f.Machine)
}
