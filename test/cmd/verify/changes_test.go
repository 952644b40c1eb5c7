package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/controls"
)

const (
	releasedGuards = `package guard
func Admit() bool { prepare(); return isKnown }
func Limit() int { return 10 }
`
	releasedTests = `package guard
import "testing"
func TestAdmit(t *testing.T) { Admit() }
func TestLimit(t *testing.T) { fill(11) }
func TestRights(t *testing.T) {}
func fill(n int) { Limit() }
`
	releasedTable = `package controls
type object = map[string]any
func row(name, file, old, test string) object {
	return object{"Name": name, "Edits": []object{{"File": file, "Old": old, "New": "none"}}, "Tests": []object{{"Dir": "bus", "Name": test}}}
}
var Table = []object{
	row("admit", "bus/guards.go", "isKnown", "TestAdmit"),
	row("limit", "bus/guards.go", "10", "TestLimit/part"),
	row("rights", "bus/server.conf", "deny", "TestRights"),
}
`
)

// checkout is a real repository with one release, and the table of today.
type checkout struct {
	t     *testing.T
	root  string
	table []controls.Control
}

func newCheckout(t *testing.T) *checkout {
	row := func(name, file, old, test string) controls.Control {
		return controls.Control{
			Name: name, Edits: []controls.Edit{{File: file, Old: old, New: "none"}}, Tests: []controls.Test{{Dir: "bus", Name: test}},
		}
	}
	c := &checkout{t: t, root: t.TempDir(), table: []controls.Control{
		row("admit", "bus/guards.go", "isKnown", "TestAdmit"),
		row("limit", "bus/guards.go", "10", "TestLimit/part"),
		row("rights", "bus/server.conf", "deny", "TestRights"),
	}}
	writeTree(t, c.root, map[string]string{
		"bus/go.mod": "module bus\n", "bus/guards.go": releasedGuards, "bus/guards_test.go": releasedTests, "bus/server.conf": "deny all\n",
		"test/controls/table.go": releasedTable,
	})
	c.git("init")
	c.commit()
	c.git("tag", "release")
	return c
}

func (c *checkout) git(args ...string) {
	c.t.Helper()
	// Without the settings of the user, who may sign commits or have hooks.
	isolated := []string{"GIT_CONFIG_GLOBAL=/dev/null", "git", "-c", "user.name=test", "-c", "user.email=test@example.org"}
	if _, err := output(c.t.Context(), c.root, "env", append(isolated, args...)...); err != nil {
		c.t.Fatal(err)
	}
}

func (c *checkout) commit() {
	c.git("add", ".")
	c.git("commit", "-m", "change")
}

func (c *checkout) replace(file, old, replacement string) {
	text, err := os.ReadFile(filepath.Join(c.root, file))
	if err != nil {
		c.t.Fatal(err)
	}
	writeFile(c.t, filepath.Join(c.root, file), strings.Replace(string(text), old, replacement, 1))
}

func (c *checkout) renameGuards() {
	if err := os.Rename(filepath.Join(c.root, "bus/guards.go"), filepath.Join(c.root, "bus/rules.go")); err != nil {
		c.t.Fatal(err)
	}
	c.table[0].Edits[0].File = "bus/rules.go"
	c.table[1].Edits[0].File = "bus/rules.go"
}

func TestControlRunsIfSomethingOfItHasChanged(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("there is no git")
	}
	for _, test := range []struct {
		name, want string
		change     func(c *checkout)
	}{
		{"only comments, layout and file names", "", func(c *checkout) {
			c.replace("bus/guards.go", "prepare(); ", "\n// It must be first.\nprepare()\n")
			c.renameGuards()
			c.git("mv", "bus/guards_test.go", "bus/rules_test.go")
			c.commit()
		}},
		{"the function around the edit, in an untracked file", "admit", func(c *checkout) {
			c.replace("bus/guards.go", "prepare()", "prepareMore()")
			c.renameGuards()
		}},
		{"a test, and a file that is not Go", "admit rights", func(c *checkout) {
			c.replace("bus/guards_test.go", "{ Admit() }", "{}")
			c.replace("bus/server.conf", "all", "some")
			c.commit()
		}},
		{"a helper of a test", "limit", func(c *checkout) { c.replace("bus/guards_test.go", "{ Limit() }", "{}") }},
		{"the rows", "admit limit new", func(c *checkout) {
			c.table[0].Edits[0].New = "true"
			c.table[1].Tests[0].WantMessage = "too many"
			c.table[2].Name = "new"
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := newCheckout(t)
			test.change(c)
			code, err := readSource(c.root, nil)
			if err != nil {
				t.Fatal(err)
			}
			changed, err := findChanges(t.Context(), c.root, "release", code)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, control := range changed.selectControls(c.table) {
				got = append(got, control.Name)
			}
			if strings.Join(got, " ") != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestAllControlsRunWithoutTheHistory(t *testing.T) {
	var out strings.Builder
	r := runner{root: t.TempDir(), out: &out}
	writeFile(t, filepath.Join(r.root, "test/cluster/released.go"), "const (\n\tRelease10 = \"0000aaaa\"\n\tRelease9  = \"0000bbbb\"\n)\n")
	tests := []declaration{{module: "test", dir: ".", name: "TestControls", tier: "long", area: "controls"}}
	jobs, err := r.selectJobs(t.Context(), selection{only: regexp.MustCompile("")}, false, tests, nil)
	if err != nil || !slices.Equal(jobs, planJobs(tests, controls.Table)) || !strings.Contains(out.String(), "release 0000aaaa cannot be read") {
		t.Errorf("%d jobs, %v: %s", len(jobs), err, &out)
	}
	if _, err := newestRelease("../../.."); err != nil {
		t.Error(err)
	}
}
