package lint

import (
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// repeatNumbered joins count copies of format, each with its number, starting at 1, and the number before it.
func repeatNumbered(format string, count int) string {
	var text strings.Builder
	for i := range count {
		text.WriteString(strings.ReplaceAll(strings.ReplaceAll(format, "THIS", fmt.Sprint(i+1)), "LAST", fmt.Sprint(i)))
	}
	return text.String()
}

func TestConfLimits(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		want error
	}{
		"long list":              {"a: [" + strings.Repeat("1,", maxConfTokens) + "]", errTooManyTokens},
		"deep lists":             {"a: " + strings.Repeat("[", maxConfDepth+2), errTooDeep},
		"deep after a long text": {"a: (\n'\n)\nb: " + strings.Repeat("[", maxConfDepth+2) + "'", errTooDeep},
		"deep after an odd key":  {"(a: " + strings.Repeat("[", maxConfDepth+2), errTooDeep},
		"long value":             {`a: "` + strings.Repeat(`\n`, maxTokenSize) + `"`, errTokenTooLong},
		"many variables":         {"a: [" + repeatNumbered("$vTHIS,", maxVariables+1) + "]", errTooManyVariables},
		"deep variables":         {"a0: 1\n" + repeatNumbered("aTHIS: [$aLAST]\n", maxConfDepth+1), errTooDeep},
		"doubling variables":     {"a0: 1\n" + repeatNumbered("aTHIS: [$aLAST, $aLAST]\n", 20), errExpandsTooFar},
		"one long variable":      {"a: '" + strings.Repeat("x", 1<<16) + "'\nb: [" + strings.Repeat("$a,", 1<<10) + "]", errExpandsTooFar},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "nats.conf")
			writeFile(t, path, c.text+"\n", 0o600)
			_, ownErr := readConf(path)
			_, foreignErr := ParseForeignConf(path, func(string) {})
			for _, err := range []error{ownErr, foreignErr} {
				if err == nil || !strings.Contains(err.Error(), c.want.Error()) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			}
		})
	}
}

func TestConfWithManyUsersIsWithinTheLimits(t *testing.T) {
	const users = 50_000
	path := filepath.Join(t.TempDir(), "nats.conf")
	writeFile(t, path, "READER = {publish: [a, b], subscribe: [c]}\nauthorization { users: [\n"+
		repeatNumbered("{user: uTHIS, password: pTHIS, permissions: $READER}\n", users)+"]}\n", 0o600)
	c := must(readConf(path))(t)
	if got := len(c.root.lookup("authorization.users").list()); got != users {
		t.Errorf("read %d users, want %d", got, users)
	}
}

// writeIncludeChain writes files that each include the next, the last of which has text. It returns the first.
func writeIncludeChain(t *testing.T, includes int, text string) string {
	dir := t.TempDir()
	for i := range includes {
		writeFile(t, filepath.Join(dir, fmt.Sprint("f", i)), fmt.Sprintf("include f%d\n", i+1), 0o600)
	}
	writeFile(t, filepath.Join(dir, fmt.Sprint("f", includes)), text, 0o600)
	return filepath.Join(dir, "f0")
}

func TestNestedIncludesAreParsedOnce(t *testing.T) {
	allocated := func(includes int) uint64 {
		path := writeIncludeChain(t, includes, "a: ["+strings.Repeat("x,", 20_000)+"]\n")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		must(readConf(path))(t)
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if flat, nested := allocated(0), allocated(maxIncludeDepth); nested > 2*flat {
		t.Errorf("a file allocates %d bytes, and %d at the end of a chain of includes", flat, nested)
	}

	if _, err := readConf(writeIncludeChain(t, maxIncludeDepth+1, "")); !strings.Contains(fmt.Sprint(err), errIncludesTooDeep.Error()) {
		t.Errorf("got %v, want %v", err, errIncludesTooDeep)
	}
	if _, err := readConf(writeIncludeChain(t, 3, "a: 1\nb: $NOWHERE\n")); !strings.Contains(fmt.Sprint(err), "f3:2: nothing defines") {
		t.Errorf("the error isn't located in the included file: %v", err)
	}
}

// A rejected configuration stays rejected, even if warnings come first and the server already runs with them.
func TestFindingsAreLimited(t *testing.T) {
	f := newFixture(t).render(t)
	writeFile(t, filepath.Join(f.dir, nodeconf.LocalConf), strings.Repeat("a {}\n", 2*maxFindings), 0o600)

	l := &linter{dir: f.dir}
	l.check("" /* runningDir */)
	want := "more problems than the limit of 1000"
	if l.findings.Worst() != diag.Critical || len(l.findings) > maxFindings+10 || !strings.Contains(formatFindings(l), want) {
		t.Errorf("got %d findings, the worst of which is %v", len(l.findings), l.findings.Worst())
	}

	v := Review(t.Context(), Change{Options: Options{Dir: f.dir}, LoadedDir: f.dir, SkipsServer: true})
	if v.Rejection == nil || !strings.Contains(v.Rejection.Error(), want) {
		t.Errorf("the review ends with %v", v.Rejection)
	}
}
