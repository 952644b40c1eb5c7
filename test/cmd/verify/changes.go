package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/test/controls"
)

var releaseLine = regexp.MustCompile(`(?m)^\s*Release(\d+) += "(\w+)"`)

// newestRelease returns the commit of the highest level in package cluster. It does not import that package, because each
// start of the runner would then wait for the product to compile.
func newestRelease(root string) (string, error) {
	const file = "test/cluster/released.go"
	text, err := os.ReadFile(filepath.Join(root, file))
	if err != nil {
		return "", err
	}
	commit, highest := "", 0
	for _, m := range releaseLine.FindAllStringSubmatch(string(text), -1) {
		if level, _ := strconv.Atoi(m[1]); level > highest {
			commit, highest = m[2], level
		}
	}
	if commit == "" {
		return "", errors.New(file + " names no release")
	}
	return commit, nil
}

// changes tells what differs from a release, including uncommitted changes. It compares contents and not paths, so code
// that has only moved to another file has not changed.
type changes struct {
	root     string
	source   *source
	files    map[string]bool             // the files that differ from the release, or that it lacks
	released map[string]bool             // what those files had in the release: the code of each definition, or else all the text
	table    map[string]controls.Control // of the release, by name
}

func findChanges(ctx context.Context, root, release string, s *source) (*changes, error) {
	c := &changes{root: root, source: s, files: map[string]bool{}, released: map[string]bool{}, table: map[string]controls.Control{}}
	differences, err := output(ctx, root, "git", "diff", "--name-status", "--no-renames", "-z", release, "--")
	if err != nil {
		return nil, err
	}
	for fields := strings.Split(string(differences), "\x00"); len(fields) >= 2; fields = fields[2:] {
		isAdded, file := fields[0] == "A", fields[1]
		c.files[file] = true
		if isAdded {
			continue
		}
		text, err := output(ctx, root, "git", "cat-file", "blob", release+":"+file)
		if err != nil {
			return nil, err
		}
		c.released[string(text)] = true
		for _, d := range parseDefinitions(file, text) {
			c.released[d.code()] = true
		}
	}
	untracked, err := output(ctx, root, "git", "ls-files", "-z", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	for file := range strings.SplitSeq(string(untracked), "\x00") {
		c.files[file] = true
	}
	return c, c.readTable(ctx, release)
}

// parseDefinitions returns the definitions of a file, and none if it is not Go.
func parseDefinitions(file string, text []byte) []*definition {
	if path.Ext(file) != ".go" {
		return nil
	}
	positions := token.NewFileSet()
	syntax, err := parser.ParseFile(positions, file, text, parser.SkipObjectResolution)
	if err != nil {
		return nil
	}
	return definitionsOf(positions, syntax, sourceFile{name: file, text: text})
}

const printTable = `package main

import (
	"encoding/json"
	"os"

	"unibus.internal/test/controls"
)

func main() { json.NewEncoder(os.Stdout).Encode(controls.Table) }
`

// readTable reads the controls of the release. It runs the release's package controls instead of parsing it, because
// functions build many of the edits.
func (c *changes) readTable(ctx context.Context, release string) error {
	dir, err := os.MkdirTemp("", "unibus-controls-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // it is temporary
	archive := filepath.Join(dir, "controls.tar")
	if _, err := output(ctx, c.root, "git", "archive", "--output", archive, release, "test/controls"); err != nil {
		return err
	}
	if _, err := output(ctx, dir, "tar", "-xf", archive); err != nil {
		return err
	}
	for name, text := range map[string]string{"go.mod": "module unibus.internal\ngo 1.26\n", "main.go": printTable} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	text, err := output(ctx, dir, "env", "GOWORK=off", "go", "run", "-trimpath", ".")
	if err != nil {
		return err
	}
	var table []controls.Control
	if err := json.Unmarshal(text, &table); err != nil {
		return fmt.Errorf("the controls of %s: %w", release, err)
	}
	for _, control := range table {
		c.table[control.Name] = control
	}
	return nil
}

func output(ctx context.Context, dir, program string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w: %s", program, args[0], err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// selectControls returns the controls that must run again, each with only the tests that are new to it,
// or whose code or edits have changed.
func (c *changes) selectControls(table []controls.Control) []controls.Control {
	isChanged := map[string]bool{}
	for _, control := range table {
		isChanged[control.Name] = c.hasChangedEdits(control)
	}
	var selected []controls.Control
	for _, control := range table {
		control.Tests = slices.DeleteFunc(slices.Clone(control.Tests), func(test controls.Test) bool {
			wasProven := slices.Contains(c.table[control.Name].Tests, test)
			return wasProven && !isChanged[control.Name] && !isChanged[test.AlsoWithout] && !c.hasChangedTest(test)
		})
		if len(control.Tests) > 0 {
			selected = append(selected, control)
		}
	}
	return selected
}

func (c *changes) hasChangedEdits(control controls.Control) bool {
	isSame := func(a, b controls.Edit) bool {
		return a.Old == b.Old && a.New == b.New && path.Dir(a.File) == path.Dir(b.File)
	}
	return !slices.EqualFunc(control.Edits, c.table[control.Name].Edits, isSame) || slices.ContainsFunc(control.Edits, c.hasChangedAround)
}

// hasChangedAround reports whether the definition in which an edit lies has changed. Outside of Go that is the whole file.
func (c *changes) hasChangedAround(e controls.Edit) bool {
	if !c.files[e.File] {
		return false
	}
	text, err := os.ReadFile(filepath.Join(c.root, e.File))
	at := bytes.Index(text, []byte(e.Old))
	if err != nil || at < 0 {
		return true // running the control will report what is wrong
	}
	definitions := parseDefinitions(e.File, text)
	if len(definitions) == 0 {
		return !c.released[string(text)]
	}
	return slices.ContainsFunc(definitions, func(d *definition) bool {
		return d.offset < at+len(e.Old) && at < d.offset+len(d.text) && c.isNew(d)
	})
}

// hasChangedTest reports whether the function of a test has changed, or what it uses in the test files of its package.
func (c *changes) hasChangedTest(test controls.Test) bool {
	name, _, _ := strings.Cut(test.Name, "/")
	function, err := c.source.findTest(test.Dir, name)
	if err != nil || function == nil {
		return true // running the control will report what is wrong
	}
	isOwnHelper := func(_, d *definition) bool { return d.pkg == function.pkg && isTestFile(d.file) }
	return slices.ContainsFunc(function.reach(isOwnHelper), c.isNew)
}

func (c *changes) isNew(d *definition) bool { return c.files[d.file] && !c.released[d.code()] }
