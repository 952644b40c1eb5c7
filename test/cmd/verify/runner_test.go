package main

import (
	"context"
	"errors"
	"maps"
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
	if err := os.CopyFS(filepath.Join(s.root, "test", "tier"), os.DirFS("../../tier")); err != nil {
		t.Fatal(err)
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
	tests, _, err := findTests(s.root)
	if err != nil {
		return "", err
	}
	jobs := slices.DeleteFunc(planJobs(tests, nil), func(j job) bool { return j.pkg != "./sample" })
	var out strings.Builder
	r.root = s.root
	r.resultsDir = filepath.Join(s.root, "results")
	r.parallel = max(1, r.parallel)
	r.processors = 2
	r.commit = func(context.Context) (string, error) {
		suffix, _ := os.ReadFile(filepath.Join(s.root, "test", "sample", "edited")) // a test creates this file to simulate a change of the source
		return s.commit + string(suffix), nil
	}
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
	s.expect(runner{}, nil, "TestGood TestBroken TestBroken TestBroken", "2 passed", "commits: 1 at first, 1 at second",
		"a release needs all of make verify at one commit")
}

func TestReleaseNeedsOneCommit(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); ran(t) }`)
	s.expect(runner{isWhole: true}, nil, "TestA", "all jobs have passed at commit first")
	s.commit = "second"
	s.expect(runner{}, nil, "TestA", "1 at first; the source is at second")
	s.expect(runner{listOnly: true}, errOtherCommits, "TestA", `outdated +test/sample/TestA \(sample\) at first`)
	s.expect(runner{isWhole: true, failedOnly: true}, errOtherCommits, "TestA", ": 1 outdated\n")
	s.expect(runner{isWhole: true}, nil, "TestA TestA", "all jobs have passed at commit second")

	s.commit = "second+edit"
	s.expect(runner{isWhole: true}, errUncommitted, "TestA TestA TestA", "this run cannot verify a release", ": 1 passed\n")
	s.expect(runner{listOnly: true}, errUncommitted, "TestA TestA TestA")
	s.expect(runner{}, nil, "TestA TestA TestA")
	s.commit = "second"
	s.expect(runner{isWhole: true, listOnly: true}, nil, "TestA TestA TestA", "all jobs have passed at commit second")
}

func TestResultOfAChangingSourceCountsForNoCommit(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); ran(t); os.WriteFile("edited", []byte("-later"), 0o600) }`)
	s.expect(runner{isWhole: true}, errOtherCommits, "TestA", "1 at first..first-later")
}

func TestResultsOfAnotherServerAreKeptApart(t *testing.T) {
	s := newSample(t, `
func TestA(t *testing.T) {
	tier.Long(t)
	if ran(t); strings.HasPrefix(os.Getenv("UNIBUS_TEST_SERVER"), "/") { t.Error("the other server loses a message") }
}`)
	var other runner
	if err := other.useServer("runner_test.go"); err == nil {
		t.Error("a file that is no program is accepted")
	}
	if err := other.useServer("../../tools.sh"); err != nil {
		t.Fatal(err)
	}
	s.expect(runner{}, nil, "TestA")
	s.expect(other, errNotVerified, "TestA TestA TestA", ": 1 failed\n", `nats-server: /\S+/tools.sh \(\w{8}\)`)
	s.expect(runner{listOnly: true}, nil, "TestA TestA TestA", ": 1 passed\n")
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
	for target, want := range map[string]status{"test": unavailable, "verify": skipped} {
		if got, _ := (outcome{skips: []string{"TestA: left to make " + target}}).judge(nil); got != want {
			t.Errorf("left to make %s: %s", target, got)
		}
	}
}

func TestJobFailsIfNothingRuns(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); missing() }`)
	s.expect(runner{}, errNotVerified, "", "does not compile", ": 1 failed\n")
	if got, _ := (outcome{passes: 1}).judge(errors.New("exit status 2")); got != failed {
		t.Errorf("the program has crashed after a pass: %s", got)
	}
	if got, _ := (outcome{}).judge(nil); got != failed {
		t.Errorf("go test has found no test: %s", got)
	}
}

func TestAloneTestHasNoNeighbour(t *testing.T) {
	s := newSample(t, `
func TestAlone(t *testing.T) { tier.Long(t, tier.Alone); if ran(t); tier.IsTimed() { t.Fail() } }
func TestTimed(t *testing.T) { tier.Quick(t, tier.Timed); if ran(t); !tier.IsTimed() { t.Fail() } }
func TestUndeclared(t *testing.T) { if ran(t); !tier.IsTimed() { t.Fail() } }
func TestShared(t *testing.T) { tier.Long(t); if ran(t); tier.IsTimed() { t.Fail() } }`)
	s.expect(runner{parallel: 6}, nil, "TestShared TestAlone TestTimed TestUndeclared",
		`passed +\S+/TestShared.*\nstart +\S+/TestAlone\npassed.*\nstart +\S+/TestTimed\npassed.*\nstart +test/sample-timed\n`)
}

func TestJobInheritsNoSetting(t *testing.T) {
	settings := new(runner).settings(job{})
	if !slices.Contains(settings, "UNIBUS_TIMED=") || !slices.Contains(settings, "UNIBUS_TEST_SERVER=") {
		t.Errorf("%q", settings)
	}
}

func TestLongestJobStartsFirstAndSerialOnesTakeTurns(t *testing.T) {
	s := newSample(t, `
func TestShort(t *testing.T) { tier.Long(t) }
func TestLong(t *testing.T) { tier.Long(t) }
func TestSerialA(t *testing.T) { tier.Long(t, tier.Serial) }
func TestSerialB(t *testing.T) { tier.Long(t, tier.Serial) }`)
	recorded := measurements{"test/sample/TestShort": {seconds: 10}, "test/sample/TestLong": {seconds: 500}}
	s.expect(runner{parallel: 6, recorded: recorded}, nil, "",
		`start +\S+/TestSerialA\nstart +\S+/TestLong\nstart +\S+/TestShort\npassed`, `passed +\S+/TestSerialA.*\nstart +\S+/TestSerialB`)
}

func TestListEstimatesAndNamesLongJobs(t *testing.T) {
	s := newSample(t, `
func TestLong(t *testing.T) { tier.Long(t) }
func TestTimed(t *testing.T) { tier.Long(t, tier.Timed) }
func TestNew(t *testing.T) { tier.Long(t) }`)
	writeFile(t, filepath.Join(s.root, "results", "results.jsonl"),
		`{"job":"test/sample/TestLong","pattern":"^(TestLong)$","status":"passed","commit":"first","seconds":660}`+"\n")
	recorded := measurements{"test/sample/TestLong": {seconds: 5}, "test/sample/TestTimed": {seconds: 180}}
	s.expect(runner{listOnly: true, recorded: recorded}, errNotVerified, "",
		`longer than 10 min, .*: test/sample/TestLong \(11m0s\)\n`,
		"about 21 min on 2 processors: 18 min for 2 jobs, up to 1 at a time, and 3 min for 1 that run alone",
		"2 of 3 jobs are measured; each of the others counts as 7m0s", "2 are left to run, in about 10 min")
}

func TestHalfALineIsDropped(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "results.jsonl"), `{"job":"a","status":"passed","seconds":30}`+"\n"+`{"job":"b","sta`)
	for _, name := range []string{"c", "d"} {
		h, err := openHistory(dir)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := h.add(result{input: input{Job: name}, Status: failed}); err != nil {
			t.Fatal(err)
		}
		got := []status{h.last(input{Job: "a"}, "").Status, h.last(input{Job: "b"}, "").Status, h.last(input{Job: "c"}, "").Status}
		if !slices.Equal(got, []status{passed, pending, failed}) || !maps.Equal(h.measurements(), measurements{"a": {seconds: 30}}) {
			t.Errorf("%s; measured: %v", got, h.measurements())
		}
		if err := h.file.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
