package upgrades

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/team"
)

const auditCommand = "audit list --limit 100000 --json"

// contents has the output of commands that show what a cluster stores, by command line.
type contents map[string]string

// readContents runs the commands that a release of the given level has, with the unibusctl in w.Bin.
func readContents(w *team.World, level stream.Level) contents {
	w.T.Helper()
	commands := []string{
		"user list --json", "room list --json", "invite list --json", auditCommand,
		"room members kept --json", "room members plain --json", "room members safe --json",
		"room history kept --limit 0 --json", "room history safe --limit 0 --json", "room history over-0 --limit 0 --json",
		"room files kept --json", "room get kept notes.txt -", "room get safe notes.txt -",
	}
	if level >= stream.FirstLevel {
		commands = append(commands, "hook list --json")
	}
	if level >= stream.Level9 {
		commands = append(commands, "token list --json", "user show admin --json")
	}
	if level >= stream.Level10 {
		commands = append(commands, "user show with-preset --json", "workload list --json")
	}

	c := contents{}
	for _, command := range commands {
		c[command] = mustRun(w, strings.Fields(command)...)
	}
	return c
}

// wantAllOf fails the test unless c has every file and every JSON value of before. A later release may add fields, and the audit
// log may have grown.
func (c contents) wantAllOf(t *testing.T, before contents) {
	t.Helper()
	for command, old := range before {
		if !strings.HasSuffix(command, "--json") {
			if c[command] != old {
				t.Errorf("%s prints %d bytes that differ from the former %d", command, len(c[command]), len(old))
			}
			continue
		}

		want, got := decodeAll(t, old), decodeAll(t, c[command])
		if len(want) == 0 {
			t.Errorf("%s has printed nothing to compare", command)
		}
		for _, difference := range missingValues("", want, got, command == auditCommand) {
			t.Errorf("%s: %s", command, difference)
		}
	}
}

func decodeAll(t *testing.T, text string) (values []any) {
	t.Helper()
	for decoder := json.NewDecoder(strings.NewReader(text)); decoder.More(); {
		var value any
		team.NoError(t, decoder.Decode(&value))
		values = append(values, value)
	}
	return values
}

// volatileFields change although the contents stay the same: a rewritten record gets a new revision, an archived room gives back its
// reserved space, and the others describe connections.
var volatileFields = []string{"revision", "reserved", "last_used", "diagnosis"}

// missingValues describes each value in want that got doesn't have at the same path. Lists must have the same length, unless mayGrow.
func missingValues(path string, want, got any, mayGrow bool) (differences []string) {
	switch want := want.(type) {
	case map[string]any:
		fields, _ := got.(map[string]any)
		for name, value := range want {
			if !slices.Contains(volatileFields, name) {
				differences = append(differences, missingValues(path+"."+name, value, fields[name], mayGrow)...)
			}
		}
	case []any:
		list, _ := got.([]any)
		if len(list) < len(want) || (len(list) > len(want) && !mayGrow) {
			return []string{fmt.Sprintf("%s has %d elements, want %d", path, len(list), len(want))}
		}
		for i, value := range want {
			differences = append(differences, missingValues(fmt.Sprintf("%s[%d]", path, i), value, list[i], mayGrow)...)
		}
	default:
		if want != got {
			return []string{fmt.Sprintf("%s is %v, want %v", path, got, want)}
		}
	}
	return differences
}
