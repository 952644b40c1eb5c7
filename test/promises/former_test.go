package promises

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/tools/txtar"

	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// The tests of each release pass with today's programs, in a cluster of that release's
// level: programs that were written and compiled with its SDK keep working.
// UNIBUS_FORMER selects others than TestSDK, as go test -run does.
func TestFormerTests(t *testing.T) {
	tier.Slow(t)
	eachRelease(t, runFormerTests)
}

func runFormerTests(t *testing.T, r release) {
	r.requireFullUnlessNewest(t)
	tree := r.tree(t)
	folders, tests := []string{"./rooms"}, os.Getenv("UNIBUS_FORMER")
	var atItsLevel []controls.Edit // today's programs must write the records of the release's level
	if r.level < stream.NewestLevel {
		atItsLevel = append(atItsLevel, controls.Edit{
			File: "bus/stream/level.go", Old: "newClusterLevel = NewestLevel", New: fmt.Sprintf("newClusterLevel = Level(%d)", r.level),
		})
	}
	env := append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0",
		"GIT_DIR="+cluster.RepositoryFile(".git"),                                                    // they build still older releases
		"PATH="+cluster.RepositoryFile("bin/tools")+string(filepath.ListSeparator)+os.Getenv("PATH")) // of make tools
	env = append(env, "UNIBUS_FULL=", tier.Env+"=") // a release runs only those of its long tests that UNIBUS_FORMER names
	var patience []controls.Edit
	if tests == "" {
		tests = "^TestSDK$"
		env = append(env, "UNIBUS_TODAY="+cluster.BinariesAtLevel(t, r.level))
		if r.level < stream.Level10 {
			patience = patientSDKTest
		}
	} else {
		folders = []string{"./access", "./api", "./rooms", "./operate"}
		if r.level >= stream.Level9 {
			folders = append(folders, "./accounts")
		}
		if !r.isBefore(releaseNamed(t, "10b")) { // it has split test/operate by area
			folders = []string{"./access", "./accounts", "./api", "./backup", "./cli", "./clients", "./damage", "./grants", "./nodes", "./rooms"}
		}
		if r.level >= stream.Level11 {
			folders = append(folders, "./leaves")
		}
		env = append(env, "UNIBUS_TODAY="+cluster.Binaries(t, atItsLevel...))
		env = append(env, "UNIBUS_TODAYcontrols="+cluster.Binaries(t, slices.Concat(controls.Points, atItsLevel)...))
	}
	edits := slices.Concat(r.amended(".go"), r.ownRoutesOnly(t), missingWaits[r.commit], patience, []controls.Edit{useTodaysPrograms[r.commit]})
	overlay, err := controls.Overlay(tree, t.TempDir(), edits)
	if err != nil {
		t.Fatalf("ended_test.go: commit %s: %v", r.commit, err)
	}
	args := []string{"test", "-count=1", "-parallel=32", "-timeout=60m", "-overlay", overlay, "-run", tests}
	if os.Getenv("UNIBUS_FORMER") != "" {
		args = append(args, "-v")
	}
	cmd := exec.CommandContext(t.Context(), "go", append(args, folders...)...)
	cmd.Dir, cmd.Env = filepath.Join(tree, "test"), env
	out, err := cmd.CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Errorf("a test of %s fails with today's programs (%v). If a corrected fault ends the assertion, amend it in ended_test.go",
			r.commit, err)
	}
}

// useTodaysPrograms makes the tests of a release find today's programs where they would have
// built their own.
var useTodaysPrograms = map[string]controls.Edit{
	cluster.Release6: {
		File: "test/cluster/binaries.go", Old: "\nfunc buildPrograms(tags, plain string) (string, error) {\n",
		New: "\nfunc buildPrograms(tags, plain string) (string, error) {\n" +
			`if dir := os.Getenv("UNIBUS_TODAY" + tags); dir != "" { return dir, nil }` + "\n",
	},
	cluster.Release7:   replaceProgramsEnv,
	cluster.Release8:   replaceProgramsEnv,
	cluster.Release9:   replaceProgramsEnv,
	cluster.Release10:  replaceProgramsEnv,
	cluster.Release10b: replaceProgramsEnv,
	cluster.Release11:  replaceProgramsEnv,
}

var replaceProgramsEnv = controls.Edit{
	File: "test/cluster/binaries.go", Old: `if dir := os.Getenv(ProgramsEnv); dir != "" {`,
	New: `if len(edits) > 0 { return os.Getenv("UNIBUS_TODAYcontrols") }; if dir := os.Getenv("UNIBUS_TODAY"); dir != "" {`,
}

// ownRoutesOnly limits the checks that the tests of a release call every route to the routes of that release.
func (r release) ownRoutesOnly(t *testing.T) []controls.Edit {
	document, wasCalled := "docs/reference/openapi.json", "a.Doc.Succeeded[id]"
	if r.level == stream.FirstLevel {
		document = strings.Replace(document, "reference/", "", 1)
	}
	if r.level < stream.Level8 {
		wasCalled = "a.Doc.Seen[id]"
	}
	ids := regexp.MustCompile(`"operationId": "\w+"`).FindAllString(r.readFile(t, document), -1)
	if len(ids) == 0 {
		t.Fatalf("%s of commit %s has no routes", document, r.commit)
	}
	isOwn := fmt.Sprintf(` && strings.Contains(%q, "\""+id+"\"")`, strings.Join(ids, ""))
	return []controls.Edit{
		{File: "test/api/api_test.go", Old: "!" + wasCalled, New: "!" + wasCalled + isOwn},
		{File: "test/api/threats_test.go", Old: "!asked[id]", New: "!asked[id]" + isOwn},
	}
}

// amended returns the amendments of files whose names end so.
func (r release) amended(suffix string) []controls.Edit {
	var edits []controls.Edit
	for _, a := range amendments[r.commit] {
		if strings.HasSuffix(a.file, suffix) {
			edits = append(edits, controls.Edit{File: a.file, Old: a.before, New: a.after})
		}
	}
	return edits
}

// The scripts of each release end with the same exit codes, and print the same for
// programs. What stderr says to people may change.
func TestFormerScripts(t *testing.T) {
	tier.Slow(t)
	eachRelease(t, runFormerScripts)
}

func runFormerScripts(t *testing.T, r release) {
	tree := r.tree(t)
	changed, err := controls.Apply(tree, r.amended(".txtar"))
	if err != nil {
		t.Fatalf("ended_test.go: commit %s: %v", r.commit, err)
	}
	scripts, err := filepath.Glob(filepath.Join(tree, "cli", "unibusctl", "testdata", "script", "*.txtar"))
	if err != nil || len(scripts) < 10 {
		t.Fatalf("%d scripts: %v", len(scripts), err)
	}
	dir := t.TempDir()
	for _, path := range scripts {
		text, ok := changed[path]
		if !ok {
			source, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			text = string(source)
		}
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(path)), stripStderrChecks([]byte(text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	bin := cluster.Binaries(t)
	testscript.Run(t, testscript.Params{
		Dir:                 dir,
		RequireExplicitExec: true,
		Cmds:                map[string]func(*testscript.TestScript, bool, []string){"exits": exits},
		Setup: func(env *testscript.Env) error {
			env.Setenv("PATH", bin+string(filepath.ListSeparator)+env.Getenv("PATH"))
			return nil
		},
	})
}

// stripStderrChecks removes what a script expects on stderr, but not that it is empty.
func stripStderrChecks(script []byte) []byte {
	archive := txtar.Parse(script)
	lines := strings.Split(string(archive.Comment), "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, "stderr ") || strings.HasPrefix(line, "cmp stderr ") {
			lines[i] = ""
		}
	}
	archive.Comment = []byte(strings.Join(lines, "\n"))
	return txtar.Format(archive)
}

func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND [ARG...]")
	}
	err := ts.Exec(args[1], args[2:]...)
	code := 0
	if failed := (*exec.ExitError)(nil); errors.As(err, &failed) {
		code = failed.ExitCode()
	} else {
		ts.Check(err)
	}
	if strconv.Itoa(code) != args[0] {
		ts.Fatalf("%v exits %d, want %s", args[1:], code, args[0])
	}
}
