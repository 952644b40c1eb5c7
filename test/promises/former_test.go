package promises

import (
	"cmp"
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
	"unibus.internal/test/openapi"
	"unibus.internal/test/tier"
)

// Applications that were compiled with the SDK of any release keep working: that release's TestSDK passes with today's
// programs, in a cluster of the release's level.
func TestFormerTests(t *testing.T) {
	tier.Slow(t)
	eachRelease(t, func(t *testing.T, r release) {
		r.requireFullUnlessNewest(t)
		var edits []controls.Edit
		if r.level < stream.Level10 {
			edits = patientSDKTest
		}
		r.runTests(t, edits, []string{"UNIBUS_TODAY=" + cluster.BinariesAtLevel(t, r.level)}, "-run", "^TestSDK$", "./rooms")
	})
}

// The quick and slow tests of the newest release pass with today's programs. UNIBUS_FORMER selects among them, as go test -run
// does, and can also name a long test.
func TestSuiteOfNewestRelease(t *testing.T) {
	tier.Long(t, tier.Alone)

	// Today's programs must write the records of the release's level.
	var atItsLevel []controls.Edit
	if newest.level < stream.NewestLevel {
		atItsLevel = []controls.Edit{{
			File: "bus/stream/level.go", Old: "newClusterLevel = NewestLevel", New: fmt.Sprintf("newClusterLevel = Level(%d)", newest.level),
		}}
	}
	programs := []string{
		"UNIBUS_TODAY=" + cluster.Binaries(t, atItsLevel...),
		"UNIBUS_TODAY_CONTROLS=" + cluster.Binaries(t, slices.Concat(controls.Points, atItsLevel)...),
	}

	newest.runTests(t, newest.ownRoutesOnly(t), programs, "-v", "-run", cmp.Or(os.Getenv("UNIBUS_FORMER"), "."),
		"./access", "./accounts", "./api", "./backup", "./cli", "./clients", "./damage", "./grants", "./leaves", "./nodes", "./rooms")
}

// runTests runs go test with args in the release's test module, after applying edits and the release's amendments. programs has
// the environment variables from which useTodaysPrograms takes the directories of today's binaries.
func (r release) runTests(t *testing.T, edits []controls.Edit, programs []string, args ...string) {
	t.Helper()
	tree := r.tree(t)
	overlay, err := controls.Overlay(tree, t.TempDir(), slices.Concat(r.amended(".go"), edits, []controls.Edit{r.useTodaysPrograms()}))
	if err != nil {
		t.Fatalf("ended_test.go: commit %s: %v", r.commit, err)
	}

	args = append([]string{"test", "-count=1", "-parallel=32", "-timeout=60m", "-overlay", overlay}, args...)
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = filepath.Join(tree, "test")
	cmd.Env = slices.Concat(os.Environ(), programs, []string{
		"GOWORK=off", "CGO_ENABLED=0", "UNIBUS_FULL=", tier.Env + "=",
		"GIT_DIR=" + cluster.RepositoryFile(".git"), // the tests build still older releases
		"PATH=" + cluster.RepositoryFile("bin/tools") + string(filepath.ListSeparator) + os.Getenv("PATH"),
	})

	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Errorf("a test of %s fails with today's programs (%v). If a corrected fault ends the assertion, amend it in ended_test.go",
			r.commit, err)
	}
}

// patientSDKTest lets TestSDK of the releases before level 10 pass on a slow machine.
var patientSDKTest = []controls.Edit{
	{
		File: "test/cluster/probe.go", Old: "context.WithTimeout(t.Context(), timeout)",
		New: "context.WithTimeout(t.Context(), max(2*timeout, 25*time.Second))",
	},
	{File: "test/cluster/probe.go", Old: "probeTimeout = 2 * time.Second", New: "probeTimeout = 10 * time.Second"},
	{File: "test/rooms/sdk_test.go", Old: "(try == 0 || slow > time.Second)", New: "try == 0"},
	{File: "test/rooms/sdk_test.go", Old: "if slow > time.Second {", New: "if slow > 10*time.Second {"},
	{File: "test/rooms/sdk_test.go", Old: "WithTimeout(t.Context(), 3*time.Second)", New: "WithTimeout(t.Context(), 25*time.Second)"},
	{File: "test/rooms/sdk_test.go", Old: "WithTimeout(t.Context(), time.Second)", New: "WithTimeout(t.Context(), 5*time.Second)"},
}

// useTodaysPrograms returns the edit that makes the release's tests find today's programs instead of building their own.
func (r release) useTodaysPrograms() controls.Edit {
	const file = "test/cluster/binaries.go"
	if r.level == stream.FirstLevel {
		const signature = "\nfunc buildPrograms(tags, plain string) (string, error) {\n"
		return controls.Edit{
			File: file, Old: signature, New: signature + `if dir := os.Getenv("UNIBUS_TODAY" + tags); dir != "" { return dir, nil }` + "\n",
		}
	}
	return controls.Edit{
		File: file, Old: `if dir := os.Getenv(ProgramsEnv); dir != "" {`,
		New: `if len(edits) > 0 { return os.Getenv("UNIBUS_TODAY_CONTROLS") }; if dir := os.Getenv("UNIBUS_TODAY"); dir != "" {`,
	}
}

// ownRoutesOnly returns edits for the release's tests that demand a call of every route, which limit them to its own routes.
func (r release) ownRoutesOnly(t *testing.T) []controls.Edit {
	ids := regexp.MustCompile(`"operationId": "\w+"`).FindAllString(r.readPage(t, r.openAPI), -1)
	if len(ids) == 0 {
		t.Fatalf("%s of commit %s has no routes", r.openAPI, r.commit)
	}

	isOwn := fmt.Sprintf(` && strings.Contains(%q, "\""+id+"\"")`, strings.Join(ids, ""))
	dropSpecial := fmt.Sprintf(`for _, path := range %#v { delete(d.Raw["paths"].(map[string]any), path) }; `, openapi.SpecialRoutes)
	return []controls.Edit{
		{File: "test/api/api_test.go", Old: "!a.Doc.Succeeded[id]", New: "!a.Doc.Succeeded[id]" + isOwn},
		{File: "test/api/threats_test.go", Old: "!asked[id]", New: "!asked[id]" + isOwn},
		{File: "test/openapi/openapi.go", Old: "d.schema.DefaultDraft(", New: dropSpecial + "d.schema.DefaultDraft("},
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
