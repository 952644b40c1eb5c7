// Package promises checks backward compatibility. A program that follows the user manual of the newest release must keep
// working, except for the breaks that breaks_test.go lists with their upgrade steps. Files of any release must still open.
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

	"unibus.internal/test/cluster"
)

// A release is a released commit, or today.
type release string

const (
	baseline release = cluster.Release12b // the newest release, and the only one that programs are compared with
	today    release = "today"            // the working tree
)

// The reference pages, below docs.
const (
	openAPIPage    = "reference/openapi.json"
	metricsPage    = "reference/metrics.md"
	jsonOutputPage = "reference/json-output.md"
)

// eachRelease runs a comparison with each release, as parallel subtests. It leaves all but the baseline to full-size runs, so
// that .ci/run doesn't take longer with each release.
func eachRelease(t *testing.T, releases []release, test func(*testing.T, release)) {
	t.Helper()
	for _, r := range releases {
		t.Run(string(r), func(t *testing.T) {
			t.Parallel()
			if r != baseline {
				cluster.RequireFull(t)
			}
			test(t, r)
		})
	}
}

// tree returns the directory with the files of the release.
func (r release) tree(t *testing.T) string {
	t.Helper()
	if r == today {
		return cluster.RepositoryFile(".")
	}
	return cluster.ReleasedTree(t, string(r))
}

// bin returns the directory with the programs of the release.
func (r release) bin(t *testing.T) string {
	t.Helper()
	if r == today {
		return cluster.Binaries(t)
	}
	return cluster.Released(t, string(r))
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

// requireFacts stops the test if so few facts were found that the comparison would prove nothing.
func requireFacts(t *testing.T, f facts) {
	t.Helper()
	if len(f.promised) < 10 {
		t.Fatalf("only %d facts were found", len(f.promised))
	}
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
