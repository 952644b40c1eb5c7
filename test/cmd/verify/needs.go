package main

import (
	"cmp"
	"maps"
	"path"
	"path/filepath"
	"slices"

	"unibus.internal/test/tier"
)

const fullEnv = "UNIBUS_FULL"

var (
	// largerVariables are the environment variables that make a test do more than in .ci/run, which sets
	// none of them. All but the first name the tools that only make verify installs. A test that looks for a
	// tool in another way skips without it, and that fails .ci/run.
	largerVariables = []string{
		fullEnv, "UNIBUS_CLIENTS", "UNIBUS_BROWSER_MODULES", "UNIBUS_SITE", "UNIBUS_DEX", "UNIBUS_NATS_PY", "UNIBUS_NATS_RB", "UNIBUS_NATS_JAVA",
	}

	// sameAtEachSize has the functions of test/cluster that ask for the size only to choose the disk, the threads and a time
	// limit. Every test on a cluster calls them, but they add no assertion at full size.
	sameAtEachSize = []string{"TempDir", "environment", "CLICommand"}
)

// findTests returns the tests of the module test, and those of the other modules that do more in make verify than in .ci/run.
// It finds these tests by reading the source, so that nobody can forget to declare them.
func findTests(root string) ([]declaration, *source, error) {
	tests, err := scanTests(filepath.Join(root, "test"))
	if err != nil {
		return nil, nil, err
	}
	s, err := readSource(root, append([]string{tier.TimedEnv}, largerVariables...))
	if err != nil {
		return nil, nil, err
	}
	for _, importPath := range slices.Sorted(maps.Keys(s.packages)) {
		p := s.packages[importPath]
		if p.dir == "test/cmd/verify" || !s.mayRead(p, true) { // the runner names the variables only to set them
			continue
		}
		if err := s.load(p); err != nil {
			return nil, nil, err
		}
		for _, d := range p.definitions {
			if d.isTest() {
				tests = noteNeeds(tests, d)
			}
		}
	}
	return tests, s, nil
}

// mayAssertMore reports whether the use of the definition to by from may let a test assert more in make
// verify. A use of sameAtEachSize does not, and neither does a use of the waits of test/cluster, which only
// have shorter timeouts in a timed run.
func mayAssertMore(from, to *definition) bool {
	if from.pkg.dir != "test/cluster" {
		return true
	}
	isSameAtEachSize := to.name() == "Full" && slices.Contains(sameAtEachSize, from.name())
	isPatience := to.pkg.dir == "test/tier" && to.name() == "Limit"
	return !isSameAtEachSize && !isPatience
}

// noteNeeds marks or adds the declaration of a test that reads a variable of make verify.
func noteNeeds(tests []declaration, test *definition) []declaration {
	var variables []string
	for _, d := range test.reach(mayAssertMore) {
		variables = append(variables, d.variables...)
	}
	if len(variables) == 0 {
		return tests
	}
	p := test.pkg
	i := slices.IndexFunc(tests, func(d declaration) bool { return path.Join(d.module, d.dir) == p.dir && d.name == test.name() })
	if i < 0 {
		i = len(tests)
		dir := cmp.Or(p.dir[min(len(p.module)+1, len(p.dir)):], ".")
		tests = append(tests, declaration{module: p.module, dir: dir, name: test.name(), area: "units"})
	}
	tests[i].readsTimed = slices.Contains(variables, tier.TimedEnv)
	tests[i].isLarger = slices.ContainsFunc(variables, func(v string) bool { return v != tier.TimedEnv })
	return tests
}
