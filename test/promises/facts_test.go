// Package promises checks backward compatibility. It compares this commit with every release, to ensure that applications
// and scripts written for a release keep working.
package promises

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
)

// release is a released commit, whose interfaces must keep working.
type release struct {
	name                       string // its level, and a letter if it is not the first release of that level
	commit                     string
	level                      stream.Level
	openAPI, metrics, commands string // its reference pages, below docs
}

var (
	// releases has every released commit, the oldest first.
	releases = []release{
		{"6", cluster.Release6, stream.FirstLevel, "openapi.json", "metrics.md", "cli-json.md"},
		{"7", cluster.Release7, stream.Level7, today.openAPI, today.metrics, "reference/commands.md"},
		{"8", cluster.Release8, stream.Level8, today.openAPI, today.metrics, "reference/commands.md"},
		{"9", cluster.Release9, stream.Level9, today.openAPI, today.metrics, "reference/commands.md"},
		{"10", cluster.Release10, stream.Level10, today.openAPI, today.metrics, "reference/commands.md"},
		{"10b", cluster.Release10b, stream.Level10, today.openAPI, today.metrics, "reference/commands.md"},
		{"11", cluster.Release11, stream.Level11, today.openAPI, today.metrics, "reference/commands.md"},
		{"12", cluster.Release12, stream.Level12, today.openAPI, today.metrics, today.commands},
	}
	newest = releases[len(releases)-1]
	today  = release{"today", "", stream.NewestLevel, "reference/openapi.json", "reference/metrics.md", "reference/json-output.md"}
)

func releaseNamed(t *testing.T, name string) release {
	t.Helper()
	i := slices.IndexFunc(releases, func(r release) bool { return r.name == name })
	if i < 0 {
		t.Fatalf("there is no release %q", name)
	}
	return releases[i]
}

// isBefore reports whether r was released before other. No release is after today.
func (r release) isBefore(other release) bool {
	all := append(slices.Clone(releases), today)
	return slices.Index(all, r) < slices.Index(all, other)
}

// eachRelease runs a comparison for each release, as parallel subtests.
func eachRelease(t *testing.T, test func(*testing.T, release)) {
	t.Helper()
	t.Parallel()
	for _, r := range releases {
		t.Run(r.commit, func(t *testing.T) {
			t.Parallel()
			if r.isLeftToSoak() {
				r.requireFullUnlessNewest(t)
			}
			test(t, r)
		})
	}
}

// isLeftToSoak reports whether only full-size runs compare with the release, so that .ci/run does not take longer with each one.
// .ci/run keeps the newest release, and the first two, which differ most from today.
func (r release) isLeftToSoak() bool {
	return r.level > stream.Level7 && r != newest
}

// requireFullUnlessNewest leaves a costly comparison with an older release to full-size runs. The newest release has passed
// that comparison, and every commit is compared with the newest release.
func (r release) requireFullUnlessNewest(t *testing.T) {
	t.Helper()
	if r != newest {
		cluster.RequireFull(t)
	}
}

// tree returns the directory with the files of the release.
func (r release) tree(t *testing.T) string {
	t.Helper()
	if r == today {
		return cluster.RepositoryFile(".")
	}
	return cluster.ReleasedTree(t, r.commit)
}

// bin returns the directory with the programs of the release.
func (r release) bin(t *testing.T) string {
	t.Helper()
	if r == today {
		return cluster.Binaries(t)
	}
	return cluster.Released(t, r.commit)
}

func (r release) readPage(t *testing.T, name string) string {
	t.Helper()
	return r.readFile(t, filepath.Join("docs", name))
}

func (r release) readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(r.tree(t), name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// facts is what programs may rely on.
type facts struct {
	promised map[string]bool   // a fact may not disappear
	demanded map[string]string // maps each requirement to the promise that it narrows; none may be added to an old promise
}

func newFacts() facts { return facts{promised: map[string]bool{}, demanded: map[string]string{}} }

func (f facts) promise(format string, args ...any) string {
	fact := fmt.Sprintf(format, args...)
	f.promised[fact] = true
	return fact
}

func (f facts) demand(of, what string) { f.demanded[of+" demands "+what] = of }

// brokenPromises returns the sorted facts that a program written for old misses now. If something is gone
// entirely, its parts are not listed.
func brokenPromises(old, now facts) []string {
	var out []string
	whole := "\x00"
	for _, fact := range slices.Sorted(maps.Keys(old.promised)) {
		if part, ok := strings.CutPrefix(fact, whole); now.promised[fact] || (ok && !nameContinuation.MatchString(part)) {
			continue
		}
		whole = fact
		out = append(out, "gone: "+fact)
	}
	for _, demand := range slices.Sorted(maps.Keys(now.demanded)) {
		if _, before := old.demanded[demand]; !before && old.promised[now.demanded[demand]] {
			out = append(out, "new: "+demand)
		}
	}
	return out
}

// nameContinuation matches what continues a name.
var nameContinuation = regexp.MustCompile(`^[A-Za-z0-9_-]`)

// compare fails the test for each broken promise that ended does not list, and for each entry that
// is no longer needed. what is the prefix of this comparison's entries.
func (r release) compare(t *testing.T, what string, problems []string) {
	t.Helper()
	left := maps.Collect(func(yield func(string, string) bool) {
		for problem, reason := range ended[r.commit] {
			if p, ok := strings.CutPrefix(problem, what+": "); ok && !yield(p, reason) {
				return
			}
		}
	})
	relied := false
	for _, p := range problems {
		if _, listed := left[p]; !listed {
			t.Errorf("%s: %s", what, p)
			relied = true
		}
		delete(left, p)
	}
	if relied {
		t.Logf("programs written for %s rely on this. If a corrected fault ends it, list it with its reason in ended_test.go", r.commit)
	}
	for p := range left {
		t.Errorf("ended_test.go lists %q, which still holds: remove the entry", what+": "+p)
	}
}

// check compares what a function reads in a tree of the repository.
func (r release) check(t *testing.T, what string, old, now facts) {
	t.Helper()
	if len(old.promised) < 10 {
		t.Fatalf("%s: only %d facts were found in %s", what, len(old.promised), r.commit)
	}
	r.compare(t, what, brokenPromises(old, now))
}

func TestBrokenPromises(t *testing.T) {
	old, now := newFacts(), newFacts()
	old.demand(old.promise("command a"), "--x")
	old.promise("command b")
	old.promise("command b --flag")
	old.promise("command b2")
	now.demand(now.promise("command a"), "--x")
	now.demand("command a", "--y")
	now.demand(now.promise("command c"), "--z") // a new command may have any requirements
	want := []string{"gone: command b", "gone: command b2", "new: command a demands --y"}
	if got := brokenPromises(old, now); !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}
