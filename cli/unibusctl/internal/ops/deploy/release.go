package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file tells the operator which release archive has the binaries that a node needs.

// releaseArchs maps CPU architectures, as uname -m prints them, to their names in release archives.
var releaseArchs = map[string]string{"x86_64": "amd64", "aarch64": "arm64"}

// unusableProgramsError marks an error about binaries that are missing, or can't run on the nodes.
type unusableProgramsError struct{ error }

func (e unusableProgramsError) Unwrap() error { return e.error }

// withArchiveHint adds a hint to an unusableProgramsError that names the release archive with the right binaries. It
// returns other errors unchanged. version and arch may be empty if they are unknown.
func withArchiveHint(err error, version, arch string) error {
	if !errors.As(err, new(unusableProgramsError)) {
		return err
	}
	name := fmt.Sprintf("unibus-%s-linux-%s", cmp.Or(strings.TrimPrefix(version, "v"), "VERSION"), cmp.Or(releaseArchs[arch], "ARCH"))
	return bus.E(bus.CodeOf(err), "%w", err).WithHint("unpack %s of the release, and add --bin %s", name+".tar.gz", name+"/bin")
}

// checkArch returns an error unless a node's CPU architecture matches that of the binaries. version is used in the
// hint.
func checkArch(node, nodeArch, programsArch, version string) error {
	switch {
	case nodeArch == programsArch:
		return nil
	case releaseArchs[nodeArch] == "":
		return bus.E(bus.Invalid, "node %s has the architecture %s, which unibus does not support", node, nodeArch).WithHint("use amd64 or arm64")
	}
	err := bus.E(bus.Invalid, "cannot install these binaries: node %s has the architecture %s, but the programs are for %s",
		node, nodeArch, programsArch)
	return withArchiveHint(unusableProgramsError{err}, version, nodeArch)
}

// CheckPrograms returns an error unless all binaries and systemd units are present, and match the CPU architecture of
// every host. version is the version of unibusctl, for use in hints.
func (s Sources) CheckPrograms(machines []*remote.Machine, version string) error {
	first := machines[0]
	for _, m := range machines {
		if m.Arch != first.Arch {
			return bus.E(bus.Invalid, "all nodes need the same CPU architecture: %s has the architecture %s, but %s has %s",
				m.Host.Name, m.Arch, first.Host.Name, first.Arch).
				WithHint("choose hosts that all have the same CPU architecture")
		}
	}

	_, arch, err := s.commonFiles()
	if err != nil {
		return withArchiveHint(err, version, first.Arch)
	}
	return checkArch(first.Host.Name, first.Arch, arch, version)
}

// askArch returns the CPU architecture of the first node that responds, or "".
func (d *deployment) askArch(ctx context.Context) string {
	for _, h := range d.selected {
		if probe, err := h.Probe(ctx, nil); err == nil {
			return probe.Arch
		}
	}
	return ""
}
