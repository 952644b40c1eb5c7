package promises

import (
	"strings"
	"testing"

	"unibus.internal/test/tier"
)

// The whole suite of each release passes with today's programs, as in make upgrade.

func TestSuiteOfLevel6(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "6")
}

func TestSuiteOfLevel7(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "7")
}

func TestSuiteOfLevel8(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "8")
}

func TestSuiteOfLevel9(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "9")
}

func TestSuiteOfLevel10(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "10")
}

func TestSuiteOfLevel10b(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "10b")
}

func TestSuiteOfLevel11(t *testing.T) {
	tier.Long(t, tier.Alone)
	runSuite(t, "11")
}

func runSuite(t *testing.T, name string) {
	t.Setenv("UNIBUS_FORMER", ".")
	runFormerTests(t, releaseNamed(t, name))
}

func TestEachReleaseHasItsSuite(t *testing.T) {
	const file = "test/promises/suites_test.go"
	for _, r := range releases {
		name := "TestSuiteOfLevel" + r.name
		if !strings.Contains(today.readFile(t, file), "func "+name+"(t *testing.T) {\n\ttier.Long(") {
			t.Errorf("%s needs a %s that is tier.Long", file, name)
		}
	}
}
