package deploy

import (
	"bytes"
	"context"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/natsversion"
	"unibus.internal/internal/natsd/stream"
)

// levelMarkers maps each storage format level to the struct tag of a field that was added at that level. A binary that
// can read the level contains that tag. This is needed because released binaries can't be asked for their level, and
// those for another architecture can't even be run.
var levelMarkers = map[stream.Level]string{
	stream.Level7:  `json:"durable_since,omitempty"`,
	stream.Level8:  `json:"topics_changed_at,omitempty"`,
	stream.Level9:  `json:"default_app_account,omitempty"`,
	stream.Level10: `json:"workload_logins,omitempty"`,
	stream.Level11: `json:"leaf_node,omitempty"`,
	stream.Level12: `json:"key_disabled,omitempty"`,
	stream.Level13: `json:"ownerships,omitempty"`,
}

// recordReaders are the binaries on a node that read the cluster's records. They include unibusctl, which makes the
// backups.
var recordReaders = []string{programPaths["unibus-authcallout"], programPaths["unibus-membership"], programPaths["unibusctl"]}

// ProgramLevel returns the newest storage format level that a binary can read, among the levels that this build knows.
func ProgramLevel(program []byte) stream.Level {
	level := stream.NewestLevel
	for level > stream.FirstLevel && !bytes.Contains(program, []byte(levelMarkers[level])) {
		level--
	}
	return level
}

// programLevels maps the path of a binary on a node to the newest storage format level that it can read.
type programLevels map[string]stream.Level

func levelsOf(files []remote.File) programLevels {
	levels := programLevels{}
	for _, f := range files {
		if slices.Contains(recordReaders, f.Name) {
			levels[f.Name] = ProgramLevel(f.Data)
		}
	}
	return levels
}

// programVersions are the versions on a node's disk. An unknown one is empty.
type programVersions struct{ unibus, server string }

// inspectNodePrograms finds out which storage format levels the binaries on a node can read, and their versions. If
// backup is not empty, it inspects the binaries that a rollback to that backup would restore.
func inspectNodePrograms(ctx context.Context, h *remote.Host, backup string) (levels programLevels, versions programVersions, err error) {
	// A binary that can read a level contains that level's marker string. The node searches each binary for the
	// markers, and prints "marks PATH MARKER...".
	markers := strings.Join(slices.Sorted(maps.Values(levelMarkers)), "\n")
	output, err := h.Run(ctx, append([]string{"program_marks", backup, markers}, recordReaders...)...)

	levels = programLevels{}
	for _, line := range output.All("marks") {
		program, foundMarkers, _ := strings.Cut(line, " ")
		levels[program] = ProgramLevel([]byte(foundMarkers))
	}
	return levels, programVersions{unibus: output.Get("version"), server: natsversion.Parse(output.Get("server"))}, err
}

// parseStoreLevel returns the storage format level of the data in a node's store, or 0 if the node has no data.
func parseStoreLevel(output remote.ScriptOutput) stream.Level {
	level, err := strconv.Atoi(output.Get("level"))
	if err != nil {
		return 0
	}
	return max(stream.Level(level), stream.FirstLevel) // the first release wrote a lower number, and the build before it none
}

// checkLevel returns an error if one of the binaries can't read data at the cluster's storage format level. Otherwise
// the binary would fail only at its next start, perhaps months later and on all nodes. location is a phrase for the
// error message, such as "on n1".
func checkLevel(clusterLevel stream.Level, programs programLevels, location, hint string) error {
	if clusterLevel > stream.NewestLevel {
		return bus.E(bus.Conflict, "the cluster's storage format version is level %d, but your release only knows levels up to %d",
			clusterLevel, stream.NewestLevel).
			WithHint("install the release that the nodes run")
	}

	for _, program := range slices.Sorted(maps.Keys(programs)) {
		if programs[program] < clusterLevel {
			return bus.E(bus.Conflict, "the binary %s %s cannot read the cluster's data: they have level %d, "+
				"and it knows levels up to %d (the level is the storage format version)",
				path.Base(program), location, clusterLevel, programs[program]).WithHint("%s", bus.ShellLiteral(hint))
		}
	}
	return nil
}
