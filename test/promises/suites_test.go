package promises

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus/stream"
	"unibus.internal/test/tier"
)

// The whole suite of each release passes with today's programs, as in make upgrade.

func TestSuiteOfLevel6(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, stream.FirstLevel)
}

func TestSuiteOfLevel7(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, stream.Level7)
}

func TestSuiteOfLevel8(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, stream.Level8)
}

func TestSuiteOfLevel9(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, stream.Level9)
}

func TestSuiteOfLevel10(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, stream.Level10)
}

func runSuite(t *testing.T, level stream.Level) {
	t.Setenv("UNIBUS_FORMER", ".")
	runFormerTests(t, releases[slices.IndexFunc(releases, func(r release) bool { return r.level == level })])
}

func TestEachReleaseHasItsSuite(t *testing.T) {
	const file = "test/promises/suites_test.go"
	for _, r := range releases {
		name := fmt.Sprintf("TestSuiteOfLevel%d", r.level)
		if !strings.Contains(today.readFile(t, file), "func "+name+"(t *testing.T) {\n\ttier.Long(") {
			t.Errorf("%s needs a %s that is tier.Long", file, name)
		}
	}
}
