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

// This file says which file of a release has the programs that a node needs.

// releaseArchs has the names in a release for the architectures as uname -m prints them.
var releaseArchs = map[string]string{"x86_64": "amd64", "aarch64": "arm64"}

// unfitProgramsError marks programs that are missing, or not for the nodes.
type unfitProgramsError struct{ error }

func (e unfitProgramsError) Unwrap() error { return e.error }

// withArchiveHint adds to an unfitProgramsError where the right programs are. version and arch may be unknown.
func withArchiveHint(err error, version, arch string) error {
	if !errors.As(err, new(unfitProgramsError)) {
		return err
	}
	name := fmt.Sprintf("unibus-%s-linux-%s", cmp.Or(strings.TrimPrefix(version, "v"), "VERSION"), cmp.Or(releaseArchs[arch], "ARCH"))
	return bus.E(bus.CodeOf(err), "%w", err).WithHint("unpack %s of the release, and add --bin %s", name+".tar.gz", name+"/bin")
}

func checkArch(node, nodeArch, programsArch, version string) error {
	switch {
	case nodeArch == programsArch:
		return nil
	case releaseArchs[nodeArch] == "":
		return bus.E(bus.Invalid, "node %s has the architecture %s, which unibus does not support", node, nodeArch).WithHint("use amd64 or arm64")
	}
	err := bus.E(bus.Invalid, "cannot install these binaries: node %s has the architecture %s, but the programs are for %s",
		node, nodeArch, programsArch)
	return withArchiveHint(unfitProgramsError{err}, version, nodeArch)
}

// CheckPrograms returns an error unless the programs and units are complete, and fit all machines. version is that of unibusctl.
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

// askArch returns the architecture of the first node that answers, or "".
func (d *deployment) askArch(ctx context.Context) string {
	for _, h := range d.selected {
		if probe, err := h.Probe(ctx, nil); err == nil {
			return probe.Arch
		}
	}
	return ""
}
