package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func writeTree(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		writeFile(t, filepath.Join(root, name), text)
	}
}

// Each test whose name has Larger or Timed reaches a variable of make verify in another way.
var treeWithSizes = map[string]string{
	"test/go.mod": "module unibus.internal/test\n",
	"test/tier/timed.go": `package tier
import "os"
func Limit() { os.Getenv("UNIBUS_TIMED") }`,
	"test/cluster/size.go": `package cluster
import ("os"; "unibus.internal/test/tier")
func WaitFor() { tier.Limit() }
var Full = os.Getenv("UNIBUS_FULL") != ""
func RequireFull() { _ = Full }
func TempDir() { _ = Full }
func Start() { TempDir() }`,
	"test/team/team.go": `package team
import "unibus.internal/test/cluster"
type World struct{}
func (*World) Crowd() { _ = cluster.Full }
func (*World) Greet() {}`,
	"test/rooms/a_test.go": `package rooms
import ("net/http"; "os"; "slices"; "testing"; "unibus.internal/test/cluster"; "unibus.internal/test/team"; "unibus.internal/test/tier")
type large struct{ *team.World }
type small struct{ Full bool }
type server struct{}
type sizer interface{ size() }
func (large) run(*testing.T) { cluster.RequireFull() }
func (small) run(*testing.T) {}
func (large) size() { _ = cluster.Full }
func (server) ServeHTTP() { _ = cluster.Full }
func forgotten() { _ = cluster.Full }
var steps = []func(){cluster.RequireFull}

func TestLargerDirectly(t *testing.T) { tier.Quick(t); _ = cluster.Full }
func TestLargerInASubtest(t *testing.T) { tier.Slow(t); t.Run("", func(t *testing.T) { t.Run("", large{}.run) }) }
func TestLargerInAnotherPackage(t *testing.T) { large{}.Crowd() }
func TestLargerByATable(t *testing.T) { _ = steps }
func TestLargerByAnInterface(t *testing.T) { var s sizer; s.size() }
func TestLargerByAnUnknownType(t *testing.T) { slices.Clone([]large{})[0].Crowd() }
func TestLargerByAForeignCall(t *testing.T) { http.Handle("", server{}) }
func TestLargerWithATool(t *testing.T) { os.Getenv("UNIBUS_CLIENTS") }
func TestTimedByOption(t *testing.T) { tier.Quick(t, tier.Timed); tier.Limit() }
func TestTimedWithoutATier(t *testing.T) { tier.Limit() }
func TestLong(t *testing.T) { tier.Long(t) }
func TestCoveredThoughItWaits(t *testing.T) { cluster.WaitFor() }
func TestCoveredOnACluster(t *testing.T) { tier.Quick(t); cluster.Start(); large{}.Greet() }
func TestCoveredDespiteTheSameNames(t *testing.T) { tier.Slow(t); small{Full: true}.run(t); _ = http.Other{}.Full }`,
	"test/main/a_test.go": `package main
import ("testing"; "unibus.internal/test/cluster")
var rounds = 1
func TestMain(m *testing.M) { if cluster.Full { rounds = 9 } }
func TestLargerByTestMain(t *testing.T) { _ = rounds }`,
	"bus/go.mod": "module unibus.internal/bus\n",
	"bus/limits/limits.go": `package limits
import "os"
const variable = "UNIBUS_TIMED"
func IsTimed() bool { return os.Getenv(variable) != "" }`,
	"bus/a_test.go": `package bus_test
import ("os"; "testing"; "unibus.internal/bus/limits")
func TestLargerUnit(t *testing.T) { os.Getenv("UNIBUS_FULL") }
func TestTimedUnit(t *testing.T) { limits.IsTimed() }
func TestCoveredUnit(t *testing.T) {}`,
}

func TestOnlyWhatDoesMoreIsRepeated(t *testing.T) {
	root := t.TempDir()
	writeTree(t, root, treeWithSizes)
	tests, code, err := findTests(root)
	if err != nil || len(tests) != 17 {
		t.Fatalf("%d tests: %v", len(tests), err)
	}
	for _, d := range tests {
		is := func(word string) bool { return strings.HasPrefix(d.name, "Test"+word) }
		if d.isLarger != is("Larger") || d.isTimed() != is("Timed") || d.isCoveredByCI() != is("Covered") {
			t.Errorf("%+v", d)
		}
	}
	if got := findUnreachedReaders(code.packages["unibus.internal/test/rooms"]); len(got) != 1 || got[0].name() != "forgotten" {
		t.Errorf("%d helpers are not reached, want only forgotten", len(got))
	}
	for _, c := range []struct {
		server string
		all    bool
		only   string
		want   string
	}{
		{"", false, "^bus", "bus ^(TestLargerUnit)$ bus-timed ^(TestTimedUnit)$"},
		{"", false, "OnACluster", "ALL=1 runs them"},
		{"", true, "OnACluster", "test/rooms/TestCoveredOnACluster"},
		{"other", false, "OnACluster", "test/rooms/TestCoveredOnACluster"},
	} {
		r := runner{server: c.server}
		jobs, err := r.selectJobs(t.Context(), selection{only: regexp.MustCompile(c.only)}, c.all, tests, code)
		var got []string
		for _, j := range jobs {
			got = append(got, j.name, j.pattern)
		}
		if err != nil {
			got = append(got, err.Error())
		}
		if !strings.Contains(strings.Join(got, " "), c.want) {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

// In this repository some tests do more at full size, and many do not. If all of them seem to, a function that every
// cluster calls has begun to ask for the size: see sameAtEachSize.
func TestSizesOfThisRepository(t *testing.T) {
	tests, code, err := findTests("../../..")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"TestAccessModel": true, "TestFormerScripts": true, "TestRooms": true, "TestAccessMatrix": false, "TestConnect": false,
	} {
		i := slices.IndexFunc(tests, func(d declaration) bool { return d.name == name })
		if i < 0 || tests[i].isLarger != want {
			t.Errorf("%s: found: %t; want it to be larger: %t", name, i >= 0, want)
		}
	}
	for _, p := range code.packages {
		for _, d := range findUnreachedReaders(p) {
			t.Errorf("%s: %s asks for the size or the times of make verify, but the runner sees no test that calls it", d.file, d.name())
		}
	}
}

// findUnreachedReaders returns the helpers of tests that read a variable, and to which no test or benchmark leads.
func findUnreachedReaders(p *sourcePackage) []*definition {
	var entries definition
	for _, d := range p.definitions {
		if d.isTest() || strings.HasPrefix(d.name(), "Benchmark") {
			entries.uses = append(entries.uses, d)
		}
	}
	reached := entries.reach(func(_, _ *definition) bool { return true })
	namesVariable := func(d *definition) bool { return len(d.variables) > 0 || d.name() == "RequireFull" }
	return slices.DeleteFunc(slices.Clone(p.definitions), func(d *definition) bool {
		isReader := namesVariable(d) || slices.ContainsFunc(d.uses, namesVariable)
		return !isReader || !isTestFile(d.file) || slices.Contains(reached, d)
	})
}

func TestEachToolOfTheMakefileIsKnown(t *testing.T) {
	makefile, err := os.ReadFile("../../../Makefile")
	toolsEnv := regexp.MustCompile(`(?m)^TOOLS_ENV (.*\\\n)*.*`).FindString(string(makefile))
	if toolsEnv == "" {
		t.Fatalf("the Makefile has no TOOLS_ENV: %v", err)
	}
	outputs := []string{"UNIBUS_PICTURES", "UNIBUS_UPDATE"}
	for _, variable := range regexp.MustCompile(`UNIBUS_\w+`).FindAllString(toolsEnv, -1) {
		if !slices.Contains(largerVariables, variable) && !slices.Contains(outputs, variable) {
			t.Errorf("add %s to largerVariables, or a slow test that reads it would run in no target", variable)
		}
	}
}
