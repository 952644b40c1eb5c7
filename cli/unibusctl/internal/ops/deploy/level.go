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
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsversion"
)

// levelMarks has, for each level, the tag of a field that its records have gained. A program that can read them contains it.
// Released programs cannot be asked for their level, and those for another architecture cannot even be run.
var levelMarks = map[stream.Level]string{
	stream.Level7:  `json:"durable_since,omitempty"`,
	stream.Level8:  `json:"topics_changed_at,omitempty"`,
	stream.Level9:  `json:"default_app_account,omitempty"`,
	stream.Level10: `json:"workload_logins,omitempty"`,
	stream.Level11: `json:"leaf_node,omitempty"`,
	stream.Level12: `json:"key_disabled,omitempty"`,
}

// recordReaders are the programs on a node that read the cluster's records. unibusctl makes the backups there.
var recordReaders = []string{programPaths["unibus-authcallout"], programPaths["unibus-membership"], programPaths["unibusctl"]}

// programLevel returns the newest level that a program can read, as far as this build knows levels.
func programLevel(program []byte) stream.Level {
	level := stream.NewestLevel
	for level > stream.FirstLevel && !bytes.Contains(program, []byte(levelMarks[level])) {
		level--
	}
	return level
}

// programLevels has the result of programLevel by the path of a program on a node.
type programLevels map[string]stream.Level

func levelsOf(files []remote.File) programLevels {
	levels := programLevels{}
	for _, f := range files {
		if slices.Contains(recordReaders, f.Name) {
			levels[f.Name] = programLevel(f.Data)
		}
	}
	return levels
}

// programVersions are the versions on a node's disk. An unknown one is empty.
type programVersions struct{ unibus, server string }

// readPrograms examines the programs on a node, or those that a rollback to a backup would restore.
func readPrograms(ctx context.Context, h *remote.Host, backup string) (levels programLevels, versions programVersions, err error) {
	marks := strings.Join(slices.Sorted(maps.Values(levelMarks)), "\n")
	output, err := h.Run(ctx, append([]string{"program_marks", backup, marks}, recordReaders...)...)
	levels = programLevels{}
	for _, line := range output.All("marks") {
		program, found, _ := strings.Cut(line, " ")
		levels[program] = programLevel([]byte(found))
	}
	return levels, programVersions{unibus: output.Get("version"), server: natsversion.Parse(output.Get("server"))}, err
}

// parseStoreLevel returns the level of the data in a node's store, or 0 if it has none.
func parseStoreLevel(output remote.ScriptOutput) stream.Level {
	level, err := strconv.Atoi(output.Get("level"))
	if err != nil {
		return 0
	}
	return max(stream.Level(level), stream.FirstLevel) // the first release wrote a lower number
}

// checkLevel returns an error if one of the programs cannot read the data of a cluster at this level. It would fail only at its next
// start, perhaps months later and on all nodes. whose says where the programs are.
func checkLevel(cluster stream.Level, programs programLevels, whose, hint string) error {
	if cluster > stream.NewestLevel {
		return bus.E(bus.Conflict, "the cluster's storage format version is level %d, but your release only knows levels up to %d",
			cluster, stream.NewestLevel).
			WithHint("install the release that the nodes run")
	}
	for _, program := range slices.Sorted(maps.Keys(programs)) {
		if programs[program] < cluster {
			return bus.E(bus.Conflict, "the binary %s %s cannot read the cluster's data: they have level %d, "+
				"and it knows levels up to %d (the level is the storage format version)",
				path.Base(program), whose, cluster, programs[program]).WithHint("%s", bus.ShellLiteral(hint))
		}
	}
	return nil
}
