package bench

import (
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file reads the table of BenchmarkScale, which describes its own syntax.

const scaleTableFile = "test/bench/testdata/scale.txt"

// scaleRow is something that a user asks for and waits for.
type scaleRow struct {
	label    string   // the tags and the words
	tags     []string // such as the actor
	words    []string // the first is the kind of row
	outFile  string   // where to save the result, if anywhere
	exitCode int      // a command may exit with this code too
	alsoUses []string // the routes and SDK calls that it times without naming them
}

func (r scaleRow) has(tag string) bool { return slices.Contains(r.tags, tag) }

// scaleTable is the content of scaleTableFile.
type scaleTable struct {
	chains  [][]scaleRow // each row of a chain needs those before it
	untimed []string     // commands, routes and SDK calls
}

var (
	rowSyntax     = regexp.MustCompile(`^((?:\[([a-z0-9 ]+)\] )?(.+?))(?: > (\S+))?(?: \|\| (\d))?(?: -> (.+))?$`)
	untimedSyntax = regexp.MustCompile(`^untimed (.+): \S.+$`)
	knownTag      = regexp.MustCompile(`^(owner|ann|bob|guest|local|setup|once|flat|\dx)$`)
)

func readScaleTable(t testing.TB) (parsed scaleTable) {
	t.Helper()
	for line := range strings.Lines(cluster.ReadRepositoryFile(t, scaleTableFile)) {
		text := strings.TrimSpace(line)
		if match := untimedSyntax.FindStringSubmatch(text); match != nil {
			parsed.untimed = append(parsed.untimed, strings.Split(match[1], ", ")...)
			continue
		}
		if text == "" || strings.HasPrefix(text, "#") {
			continue
		}

		row := parseScaleRow(text)
		if rowKinds[row.words[0]] == nil || slices.ContainsFunc(row.tags, func(tag string) bool { return !knownTag.MatchString(tag) }) {
			t.Fatalf("%s has an unknown kind of row, or an unknown tag: %s", scaleTableFile, text)
		}
		if !strings.HasPrefix(line, " ") {
			parsed.chains = append(parsed.chains, nil)
		}
		chain := &parsed.chains[len(parsed.chains)-1]
		*chain = append(*chain, row)
	}
	return parsed
}

func parseScaleRow(text string) scaleRow {
	match := rowSyntax.FindStringSubmatch(text)
	row := scaleRow{label: match[1], tags: strings.Fields(match[2]), words: strings.Fields(match[3]), outFile: match[4]}
	row.exitCode, _ = strconv.Atoi(match[5]) // 0 if there is none
	if match[6] != "" {
		row.alsoUses = strings.Split(match[6], ", ")
	}
	return row
}

// times reports whether r times a command, route or SDK call, such as "unibusctl user list", "GET /v1/me" or "sdk Me".
func (r scaleRow) times(name string) bool {
	words := slices.DeleteFunc(slices.Clone(r.words), func(word string) bool { return word == "--direct" })
	line := strings.Join(words, " ") + " "
	isNamed := strings.HasPrefix(line, name+" ") && !strings.Contains(line, "<TAB>")
	return !r.has("setup") && (isNamed || slices.Contains(r.alsoUses, name))
}

// Each command, route and SDK call has a row in the table of BenchmarkScale, or a reason why it has none.
func TestScaleTableIsComplete(t *testing.T) {
	parsed := readScaleTable(t)
	rows := slices.Concat(parsed.chains...)
	known := slices.Concat(knownCommands(t), knownRoutes(t), knownSDKCalls())

	for _, name := range known {
		isTimed := slices.ContainsFunc(rows, func(r scaleRow) bool { return r.times(name) })
		if isExcused := slices.Contains(parsed.untimed, name); isTimed == isExcused {
			t.Errorf("%s must either time %q, or list it as untimed", scaleTableFile, name)
		}
	}

	named := parsed.untimed
	for _, row := range rows {
		named = append(named, row.alsoUses...)
		if row.words[0] == "sdk" {
			named = append(named, "sdk "+row.words[1])
		}
	}
	for _, name := range named {
		if !slices.Contains(known, name) {
			t.Errorf("%s lists %q, which doesn't exist", scaleTableFile, name)
		}
	}
}

// knownCommands returns the commands in the reference, which another test compares with the program.
func knownCommands(t *testing.T) (names []string) {
	for line := range strings.Lines(cluster.ReadRepositoryFile(t, "docs/reference/commands.md")) {
		if strings.HasPrefix(line, "### unibusctl ") {
			names = append(names, strings.TrimSpace(strings.TrimPrefix(line, "### ")))
		}
	}
	return names
}

// knownRoutes returns the routes in the OpenAPI document, which another test compares with the service.
func knownRoutes(t *testing.T) (names []string) {
	var document struct{ Paths map[string]map[string]any }
	team.NoError(t, json.Unmarshal([]byte(cluster.ReadRepositoryFile(t, "docs/reference/openapi.json")), &document))
	for path, methods := range document.Paths {
		for method := range methods {
			names = append(names, strings.ToUpper(method)+" "+path)
		}
	}
	return names
}

func knownSDKCalls() (names []string) {
	for method := range reflect.TypeFor[*sdk.Client]().Methods() {
		names = append(names, "sdk "+method.Name)
	}
	return names
}
