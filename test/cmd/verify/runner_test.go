package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// sampleHeader begins the tests of a sample. Each calls ran, which counts its runs in the file runs.
const sampleHeader = `package sample

import (
	"os"
	"strings"
	"testing"

	"unibus.internal/test/tier"
)

func ran(t *testing.T) (times int) {
	runs, _ := os.ReadFile("runs")
	os.WriteFile("runs", append(runs, t.Name()+" "...), 0o600)
	return 1 + strings.Count(string(runs), t.Name()+" ")
}
`

// sample is a repository with some tests, on which the real go test runs.
type sample struct {
	t      *testing.T
	root   string
	commit string
}

func newSample(t *testing.T, tests string) *sample {
	t.Helper()
	t.Parallel()
	s := &sample{t: t, root: t.TempDir(), commit: "first"}
	writeFile(t, filepath.Join(s.root, "test", "go.mod"), "module unibus.internal/test\ngo 1.26\n")
	writeFile(t, filepath.Join(s.root, "go.work"), "go 1.26\nuse ./test\n")
	for _, name := range []string{"tier.go", "seed.go"} {
		source, err := os.ReadFile(filepath.Join("..", "..", "tier", name))
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(s.root, "test", "tier", name), string(source))
	}
	s.write(tests)
	return s
}

func (s *sample) write(tests string) {
	writeFile(s.t, filepath.Join(s.root, "test", "sample", "a_test.go"), sampleHeader+tests)
}

// runs returns the names of the tests that have run, in order.
func (s *sample) runs() string {
	runs, _ := os.ReadFile(filepath.Join(s.root, "test", "sample", "runs")) // none has run if it is missing
	return strings.TrimSpace(string(runs))
}

// verify runs the runner, with the settings of r.
func (s *sample) verify(ctx context.Context, r runner) (output string, err error) {
	tests, err := scanTests(filepath.Join(s.root, "test"))
	if err != nil {
		return "", err
	}
	jobs := planJobs(tests, nil, nil)
	for i := range jobs {
		jobs[i].race = false // it would take most of this test's time
	}
	var out strings.Builder
	r.root = s.root
	r.resultsDir = filepath.Join(s.root, "results")
	r.parallel = max(1, r.parallel)
	r.commit = func(context.Context) (string, error) { return s.commit, nil }
	r.out = &out
	err = r.verify(ctx, jobs)
	return out.String(), err
}

// expect runs the runner, and checks its error, all runs so far, and that its output matches the patterns.
func (s *sample) expect(r runner, wantErr error, wantRuns string, patterns ...string) string {
	s.t.Helper()
	out, err := s.verify(s.t.Context(), r)
	if !errors.Is(err, wantErr) || s.runs() != wantRuns {
		s.t.Fatalf("error %v, want %v; runs %q, want %q\n%s", err, wantErr, s.runs(), wantRuns, out)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			s.t.Fatalf("the output lacks %q:\n%s", pattern, out)
		}
	}
	return out
}

func TestBrokenTestFailsUntilItIsCorrected(t *testing.T) {
	const tests = `
func TestGood(t *testing.T) { tier.Long(t); ran(t) }
func TestBroken(t *testing.T) { tier.Long(t); ran(t); t.Error("the guard lets a stranger in") }`
	s := newSample(t, tests)
	out := s.expect(runner{}, errNotVerified, "TestGood TestBroken TestBroken",
		`failed +test/sample/TestBroken \(sample\) at first`, "1 failed, 1 passed", `\[1/2, about \d+ min left\]`)
	log, err := os.ReadFile(regexp.MustCompile(`\S+\.log`).FindString(out))
	if err != nil || !strings.Contains(string(log), "the guard lets a stranger in") {
		t.Errorf("the log: %v\n%s", err, log)
	}
	s.expect(runner{}, errNotVerified, "TestGood TestBroken TestBroken", "1 failed, 1 passed")

	s.write(strings.Replace(tests, "t.Error", "t.Log", 1))
	s.commit = "second"
	s.expect(runner{}, nil, "TestGood TestBroken TestBroken TestBroken", "2 passed", "commits: 1 at first, 1 at second")
}

func TestFlakyTestIsNeverGreen(t *testing.T) {
	s := newSample(t, `func TestFlaky(t *testing.T) { tier.Long(t); if ran(t) == 1 { t.Error("too early") } }`)
	s.expect(runner{}, errNotVerified, "TestFlaky TestFlaky", `flaky +test/sample/TestFlaky`, ": 1 flaky\n")
	s.expect(runner{failedOnly: true}, errNotVerified, "TestFlaky TestFlaky TestFlaky", ": 1 flaky\n")
	s.expect(runner{again: true}, errNotVerified, "TestFlaky TestFlaky TestFlaky TestFlaky", ": 1 flaky\n")
}

func TestInterruptedRunResumes(t *testing.T) {
	s := newSample(t, `
func TestFirst(t *testing.T) { tier.Quick(t); ran(t) }
func TestHangs(t *testing.T) { tier.Slow(t); if ran(t) == 1 { <-t.Context().Done() } }
func TestLast(t *testing.T) { tier.Long(t); ran(t) }`)
	ctx, interrupt := context.WithTimeout(t.Context(), 5*time.Minute)
	defer interrupt()
	go func() {
		for !strings.Contains(s.runs(), "TestHangs") && ctx.Err() == nil {
			<-time.After(20 * time.Millisecond)
		}
		interrupt()
	}()
	if out, err := s.verify(ctx, runner{}); !errors.Is(err, errInterrupted) || !strings.Contains(out, "1 passed, 2 pending") {
		t.Fatalf("%v\n%s", err, out)
	}
	s.expect(runner{failedOnly: true}, errNotVerified, "TestFirst TestHangs", "1 passed, 2 pending")
	s.expect(runner{}, nil, "TestFirst TestHangs TestHangs TestLast", "2 jobs to run", ": 3 passed\n")
}

func TestSizeAndSeedReachTheTests(t *testing.T) {
	s := newSample(t, `
func TestRandom(t *testing.T) {
	tier.Soak(t)
	if ran(t) != int(tier.Seed(t))-6 || os.Getenv("UNIBUS_FULL") == "" { t.Fail() }
}`)
	s.expect(runner{seed: 7}, nil, "TestRandom", "with seed 7: 1 passed")
	s.expect(runner{seed: 8}, nil, "TestRandom TestRandom", "with seed 8: 1 passed")
	s.expect(runner{seed: 7, listOnly: true}, nil, "TestRandom TestRandom", `passed +test/sample/TestRandom`)
}

func TestJobWithANewTestRunsAgain(t *testing.T) {
	const first = "func TestFirst(t *testing.T) { ran(t); tier.Seed(t) }\n"
	s := newSample(t, first)
	s.expect(runner{}, nil, "TestFirst")
	s.write(first + "func TestSecond(t *testing.T) { ran(t) }")
	s.expect(runner{}, nil, "TestFirst TestFirst TestSecond")
}

func TestSkipIsNoPass(t *testing.T) {
	s := newSample(t, `func TestPart(t *testing.T) { tier.Long(t); ran(t); t.Run("ui", func(t *testing.T) { t.Skip("there is no chromium") }) }`)
	s.expect(runner{}, errNotVerified, "TestPart", "TestPart/ui: there is no chromium", ": 1 skipped\n")
	s.write(`func TestPart(t *testing.T) { tier.Long(t); ran(t); t.Skip("this machine has no IPv6") }`)
	s.expect(runner{}, nil, "TestPart TestPart", "TestPart: this machine has no IPv6", ": 1 unavailable\n")
}

func TestJobFailsIfNothingRuns(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); missing() }`)
	s.expect(runner{}, errNotVerified, "", "without a failed test", ": 1 failed\n")
	if got, _ := (outcome{}).judge(nil); got != failed {
		t.Errorf("go test has found no test: %s", got)
	}
}

func TestAloneTestHasNoNeighbour(t *testing.T) {
	s := newSample(t, `
func TestAlone(t *testing.T) { tier.Long(t, tier.Alone); ran(t) }
func TestShared(t *testing.T) { tier.Long(t); ran(t) }`)
	s.expect(runner{parallel: 2}, nil, "TestShared TestAlone", `passed +test/sample/TestShared.*\nstart +test/sample/TestAlone`)
}

func TestHalfALineIsDropped(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "results.jsonl"), `{"job":"a","status":"passed","seconds":30}`+"\n"+`{"job":"b","sta`)
	for _, name := range []string{"c", "d"} {
		h, err := openHistory(dir)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := h.add(result{Job: name, Status: failed}); err != nil {
			t.Fatal(err)
		}
		got := []status{h.last(job{name: "a"}, 0).Status, h.last(job{name: "b"}, 0).Status, h.last(job{name: "c"}, 0).Status}
		if !slices.Equal(got, []status{passed, pending, failed}) || h.estimate("a") != 30*time.Second {
			t.Errorf("%s; a takes %s", got, h.estimate("a"))
		}
		if err := h.file.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
