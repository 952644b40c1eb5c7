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
	writeFile(t, filepath.Join(root, "test", "disks", "a_test.go"), "package disks\n"+source)
	return findTests(root)
}

func TestScanReadsTierAndOptions(t *testing.T) {
	got, err := scanSource(t, `
func TestMain(m *testing.M) {}
func TestPlain(t *testing.T) { t.Parallel() }
func TestSlow(t *testing.T) { tier.Slow(t) }
func TestLong(t *testing.T) { tier.Long(t, tier.Alone) }`)
	want := []declaration{
		{dir: "test/disks", name: "TestPlain"},
		{dir: "test/disks", name: "TestSlow", tier: "slow"},
		{dir: "test/disks", name: "TestLong", tier: "long", options: []tier.Option{tier.Alone}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestScanRefusesWhatItCannotRead(t *testing.T) {
	for source, want := range map[string]string{
		`func TestA(t *testing.T) { t.Parallel(); tier.Long(t) }`: "a_test.go:2:42: a tier must be the first statement",
		`func helper(t *testing.T) { tier.Long(t) }`:              "a tier must be the first statement",
		`func TestA(t *testing.T) { tier.Long(t, options...) }`:   "an option must be a constant",
	} {
		if _, err := scanSource(t, source); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", source, err)
		}
	}
}

func TestUnitTestsAreJobsIfTheyAskForSizeOrTime(t *testing.T) {
	root := t.TempDir()
	for dir, variable := range map[string]string{"bus/large": fullEnv, "bus/plain": "HOME", "bus/timed": tier.TimedEnv} {
		writeFile(t, filepath.Join(root, dir, "a_test.go"), "package p\nfunc TestA(t *testing.T) { helper() }")
		writeFile(t, filepath.Join(root, dir, "b_test.go"), "package p\nfunc helper() { os.Getenv(`"+variable+"`) }")
	}
	got, err := findTests(root)
	want := []declaration{{dir: "bus/large", name: "TestA"}, {dir: "bus/timed", name: "TestA", options: []tier.Option{tier.Timed}}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}
