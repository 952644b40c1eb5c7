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

// planRepository plans a run of this repository's tests.
func planRepository(t *testing.T, r runner) runner {
	t.Helper()
	r.root = "../../.."
	tests, err := findTests(r.root)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.plan(planJobs(tests, controls.Table)); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestGateAndFullRunFitTheirBudgets(t *testing.T) {
	for _, isFull := range []bool{false, true} {
		r := planRepository(t, runner{isFull: isFull})
		if err := r.budget().check(r.selected, r.times); err != nil {
			t.Error(err)
		}
	}
}

// A typical time could be far too short for a job that the gate has to wait for.
func TestGateHasOnlyMeasuredJobs(t *testing.T) {
	r := planRepository(t, runner{})
	for _, j := range r.selected {
		if _, ok := r.times[j.name]; !ok {
			t.Errorf("%s lacks a job of the gate: run make verify ONLY=%s TIMES=1", timesFile, j.name)
		}
	}
}

func TestTestsOfDisksKeepARealDisk(t *testing.T) {
	for _, j := range planRepository(t, runner{}).all {
		if (j.area() == "power" || j.area() == "damage") && j.name != j.dir && !j.needsDisk {
			t.Errorf("%s lacks the option tier.Disk", j.name)
		}
	}
}

func TestGateGuardsEachPromise(t *testing.T) {
	r := planRepository(t, runner{})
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
		if !regexp.MustCompile(`# ` + regexp.QuoteMeta(promise[1]) + `.*\ntest/`).MatchString(strings.Join(r.gate.lines, "")) {
			t.Errorf("%s has no job below the comment %q", gateFile, promise[1])
		}
	}
}

func TestGateRefusesWrongRows(t *testing.T) {
	file := filepath.Join(t.TempDir(), "gate.txt")
	for text, want := range map[string]string{
		"\ufeff# why\r\na # b\r\n": "<nil>",
		"a\ngone":                  "gate.txt:2: there is no job gone",
		"a\na":                     "a is listed twice",
		"5 a":                      `want "JOB"`,
		"excuse a 1234abcd":        "REASON",
	} {
		writeFile(t, file, text)
		if _, err := readGate(file, []job{{name: "a"}}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestGateNamesTheTargetThatHasAJob(t *testing.T) {
	tests, err := findTests("../../..")
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]string{"TestHooks$": "try make test-full", "TestYear$": "try make soak"} {
		r := runner{root: "../../..", selection: only(name)}
		if err := r.plan(planJobs(tests, controls.Table)); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s: got error %v, want the advice %q", name, err, want)
		}
	}
}
