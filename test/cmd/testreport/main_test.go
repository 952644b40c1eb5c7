package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// reportOf runs go test on a package with these tests.
func reportOf(t *testing.T, tests string) (text string, passed bool) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":    "module sample\ngo 1.27\n",
		"a_test.go": "package sample\nimport \"testing\"\n" + tests,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), "go", "test", "-json", "-vet=off", ".")
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0")
	events, _ := cmd.CombinedOutput() // the report must tell whether it failed
	var out strings.Builder
	passed = report(strings.NewReader(string(events)), &out)
	return out.String(), passed
}

func TestSkipsAreReportedByReason(t *testing.T) {
	got, passed := reportOf(t, `
func TestA(t *testing.T) { t.Log("noise"); t.Skip("needs root") }
func TestB(t *testing.T) { t.Skip("needs root") }
func TestC(t *testing.T) { t.Run("part", func(t *testing.T) { t.Skip("there is no ntfy: make tools") }) }
func TestD(t *testing.T) { t.Skip("left to make soak; go test -run TestD runs it too") }
func TestE(t *testing.T) { t.Log("noise") }
func TestF(t *testing.T) { t.SkipNow() }
func TestG(t *testing.T) { t.Skip("exhaustive") }
`)
	first, skips, _ := strings.Cut(got, "\n")
	const want = "SKIP TestA, TestB: needs root\nSKIP TestF: no reason given\nSKIP TestC/part: there is no ntfy: make tools\n"
	if !passed || !strings.HasPrefix(first, "ok  \tsample") || skips != want {
		t.Errorf("passed: %t\n%s", passed, got)
	}
}

func TestFailuresAreShown(t *testing.T) {
	for tests, want := range map[string]string{
		`func TestA(t *testing.T) { t.Error("wrong result") }`:          "wrong result\n--- FAIL: TestA",
		`func TestA(t *testing.T) { go panic("in between"); select{} }`: "panic: in between",
		`func TestA(t *testing.T) { missing() }`:                        "undefined: missing",
	} {
		if got, passed := reportOf(t, tests); passed || !strings.Contains(got, want) {
			t.Errorf("%s: passed: %t\n%s", tests, passed, got)
		}
	}
}

func TestFailuresAreRepeatedWithoutLogs(t *testing.T) {
	got, _ := reportOf(t, `
func TestA(t *testing.T) {
	t.Error("wrong result")
	t.Log("a leader: 1.5s")
//line cluster.go:1
	t.Log("--- nats of n1 ---\nnoise")
}`)
	if want := "| TestA:\n|     a_test.go:5: wrong result\n"; !strings.HasSuffix(got, want) {
		t.Errorf("want the end %q:\n%s", want, got)
	}
}

func TestLongLogDoesNotHideTheError(t *testing.T) {
	messages := lastMessages(slices.Concat(
		[]string{"    a_test.go:5: wrong result\n", "    a_test.go:3: the log:\n"}, slices.Repeat([]string{"        noise\n"}, 100)))
	if messages[0] != "    a_test.go:5: wrong result" {
		t.Errorf("got %q", messages)
	}
}
