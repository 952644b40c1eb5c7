package deploy

import (
	"bytes"
	"context"
	"debug/buildinfo"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/natsversion"
)

// readServerVersion returns the version of the nats-server binary among programs, or "" if there is none or its version
// is unknown. It may leave a copy of the binary in workDir.
func readServerVersion(ctx context.Context, programs []remote.File, workDir string) string {
	i := slices.IndexFunc(programs, func(f remote.File) bool { return f.Name == programPaths["nats-server"] })
	if i < 0 {
		return ""
	}
	// Try the embedded build information first, because a binary for another architecture can't run here. Only a plain
	// release version counts.
	if info, err := buildinfo.Read(bytes.NewReader(programs[i].Data)); err == nil {
		if version, isTagged := strings.CutPrefix(info.Main.Version, "v"); isTagged && !strings.ContainsAny(version, "-+") {
			return version
		}
	}

	// Otherwise run a copy of the binary.
	binary := filepath.Join(workDir, "nats-server")
	if os.WriteFile(binary, programs[i].Data, 0o700) != nil {
		return ""
	}
	return natsversion.OfBinary(ctx, binary)
}

// nextServerVersion returns the version of the nats-server that a node will have on its disk after the run, or "" if
// that is unknown.
func (d *deployment) nextServerVersion(h *host) string {
	if d.programs == nil {
		return h.versions.server
	}
	return d.serverVersion
}

func (d *deployment) warnOfUntestedServer() {
	if d.programs == nil {
		return
	}
	for _, warning := range natsversion.Warnings(d.serverVersion) {
		d.WarnAlways("%s", warning)
	}
}
