package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"unibus.internal/test/tier"
)

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func scanSource(t *testing.T, source string) ([]declaration, error) {
	t.Helper()
	root := t.TempDir()
	writeFile(t, filepath.Join(root, "disks", "a_test.go"), "package disks\n"+source)
	return scanTests(root)
}

func TestScanReadsTierAreaAndOptions(t *testing.T) {
	got, err := scanSource(t, `
func TestMain(m *testing.M) {}
func TestPlain(t *testing.T) { t.Parallel() }
func TestSlow(t *testing.T) { tier.Slow(t) }
func TestLong(t *testing.T) { tier.Long(t, tier.Alone, tier.Area("ui")) }`)
	want := []declaration{
		{module: "test", dir: "disks", name: "TestPlain", area: "disks"},
		{module: "test", dir: "disks", name: "TestSlow", tier: "slow", area: "disks"},
		{module: "test", dir: "disks", name: "TestLong", tier: "long", area: "ui", options: []tier.Option{tier.Alone}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestScanRefusesWhatItCannotRead(t *testing.T) {
	for source, want := range map[string]string{
		`func TestA(t *testing.T) { t.Parallel(); tier.Long(t) }`:    "a_test.go:2:42: a tier must be the first statement",
		`func helper(t *testing.T) { tier.Long(t) }`:                 "a tier must be the first statement",
		`func TestA(t *testing.T) { tier.Long(t, options...) }`:      "an option must be a constant",
		`func TestA(t *testing.T) { tier.Long(t, tier.Area(name)) }`: "must be a literal",
	} {
		if _, err := scanSource(t, source); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", source, err)
		}
	}
}
