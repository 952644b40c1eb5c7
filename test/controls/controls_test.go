package controls

import (
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const root = "../.."

// Each edit matches the current source, also in combination with the edits it is built with, and each named
// test exists. If you change a protected line, update its edit and run its control.
func TestTable(t *testing.T) {
	if _, err := Apply(root, Points); err != nil {
		t.Fatalf("test/controls/points.go no longer fits: %v", err)
	}
	isTaken := map[string]bool{}
	for _, c := range Table {
		if isTaken[c.Name] {
			t.Errorf("test/controls/table.go: two controls are called %s, and only one can be taken away by that name", c.Name)
		}
		isTaken[c.Name] = true
		files, err := Apply(root, c.Edits)
		if err != nil {
			t.Errorf("test/controls/table.go: %s no longer fits: %v", c.Name, err)
			continue
		}
		for path, text := range files {
			if _, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution); err != nil && strings.HasSuffix(path, ".go") {
				t.Errorf("test/controls/table.go: %s is no Go any more: %v", c.Name, err)
			}
		}
		for _, test := range c.Tests {
			if test.NeedsCluster() && test.WantMessage == "" {
				t.Errorf("test/controls/table.go: %s: %s needs a WantMessage, or any timeout would count as proof", c.Name, test.Name)
			}
			name, part, _ := strings.Cut(test.Name, "/")
			if !testSourceContains(t, test.Dir, "\nfunc "+name+"(") || (part != "" && !testSourceContains(t, test.Dir, `"`+strings.ReplaceAll(part, "_", " ")+`"`)) {
				t.Errorf("test/controls/table.go: %s: %s has no test %s", c.Name, test.Dir, test.Name)
			}
			without := []string{c.Name}
			if test.AlsoWithout != "" {
				without = append(without, test.AlsoWithout)
			}
			if _, err := Apply(root, slices.Concat(Points, Without(without...))); err != nil {
				t.Errorf("test/controls/table.go: %s cannot be taken away at the same time: %v", without, err)
			}
		}
	}
}

// testSourceContains reports whether the source of some test in dir contains text.
func testSourceContains(t *testing.T, dir, want string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(root, dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), want) {
			return true
		}
	}
	return false
}
