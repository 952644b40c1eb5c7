package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/controls"
)

// The list of this repository fits its budget, and has jobs below each promise of the README.
func TestGateFitsItsBudgetAndGuardsEachPromise(t *testing.T) {
	r := runner{root: "../../.."}
	tests, err := findTests(r.root)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.plan(planJobs(tests, controls.Table)); err != nil {
		t.Fatal(err)
	}
	readme, err := os.ReadFile(filepath.Join(r.root, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(readme), "## What you can rely on")
	section, _, _ = strings.Cut(section, "\n## ")
	promises := regexp.MustCompile(`(?m)^- \*\*(.+?)\.?\*\*`).FindAllStringSubmatch(section, -1)
	if len(promises) == 0 {
		t.Fatal("the README has no promises")
	}
	for _, promise := range promises {
		if !regexp.MustCompile(`# ` + regexp.QuoteMeta(promise[1]) + `.*\n *\d`).MatchString(strings.Join(r.gate.lines, "")) {
			t.Errorf("%s has no job below the comment %q", gateFile, promise[1])
		}
	}
}

func readSampleGate(t *testing.T, text string) (*gate, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "gate.txt")
	writeFile(t, file, text)
	return readGate(file, []job{{name: "a"}, {name: "b"}, {name: "c"}, {name: "d"}, {name: "e"}, {name: "timed", alone: true}})
}

func TestGateRefusesWrongRowsAndTooMany(t *testing.T) {
	const full = "600 a\n600 b\n600 c\n600 d\n3720 timed\n"
	for text, want := range map[string]string{
		full:                         "<nil>",
		full + "240 e":               "is 1m0s over its budget",
		"4380 a":                     "is 1m0s over its budget",
		"\ufeff# why\r\n5 a # b\r\n": "<nil>",
		"5 a\n5 gone":                "gate.txt:2: there is no job gone",
		"5 a\n6 a":                   "a is listed twice",
		"0 a":                        "not the measured time",
		"a":                          `want "SECONDS JOB"`,
		"excuse a 1234abcd":          "REASON",
	} {
		g, err := readSampleGate(t, text)
		if err == nil {
			err = g.checkBudget()
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestOnlyTimesOfPassesAreWritten(t *testing.T) {
	g, err := readSampleGate(t, "# 5 a\n   5 a # 5 faults\n   6 b\n")
	if err != nil {
		t.Fatal(err)
	}
	h := &history{all: []result{{Job: "a", Status: passed, Seconds: 120}, {Job: "b", Status: failed, Seconds: 1}}}
	if err := g.writeTimes(h); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(g.file); string(got) != "# 5 a\n 120 a # 5 faults\n   6 b\n" {
		t.Errorf("%q, %v", got, err)
	}
}
