package main

import (
	"cmp"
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
	list   string // the gate; "": every job
	times  string // the content of timesFile
}

func newSample(t *testing.T, tests string) *sample {
	t.Helper()
	t.Parallel()
	s := &sample{t: t, root: t.TempDir(), commit: "first"}
	writeFile(t, filepath.Join(s.root, "test", "go.mod"), "module unibus.internal/test\ngo 1.27\n")
	writeFile(t, filepath.Join(s.root, "go.work"), "go 1.27\nuse ./test\n")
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
	tests, err := findTests(s.root)
	if err != nil {
		return "", err
	}
	jobs := slices.DeleteFunc(planJobs(tests, nil), func(j job) bool { return j.dir != "test/sample" })
	var everyJob, out strings.Builder
	for _, j := range jobs {
		everyJob.WriteString(j.name + "\n")
	}
	writeFile(s.t, filepath.Join(s.root, gateFile), cmp.Or(s.list, everyJob.String()))
	writeFile(s.t, filepath.Join(s.root, timesFile), s.times)
	r.root = s.root
	r.resultsDir = filepath.Join(s.root, "results", r.resultsDir)
	r.cpus, r.maxJobs = 2, max(1, r.maxJobs)
	r.commit = func(context.Context) (string, error) {
		suffix, _ := os.ReadFile(filepath.Join(s.root, "test", "sample", "edited")) // a test creates this file to simulate a change of the source
		return s.commit + string(suffix), nil
	}
	r.out = &out
	if err = r.plan(jobs); err == nil {
		err = r.run(ctx)
	}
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
	out := s.expect(runner{}, errNotPassed, "TestGood TestBroken",
		`failed +test/sample/TestBroken at first`, "1 failed, 1 passed", `\[1/2 after \d+ min\]`)
	log, err := os.ReadFile(regexp.MustCompile(`\S+\.log`).FindString(out))
	if err != nil || !strings.Contains(string(log), "the guard lets a stranger in") {
		t.Errorf("the log: %v\n%s", err, log)
	}
	s.expect(runner{}, errNotPassed, "TestGood TestBroken", "1 failed, 1 passed")

	s.write(strings.Replace(tests, "t.Error", "t.Log", 1))
	s.commit = "second"
	s.expect(runner{selection: only("Broken")}, nil, "TestGood TestBroken TestBroken", "a release needs all of make verify at one commit")
	s.expect(runner{}, nil, "TestGood TestBroken TestBroken TestGood", "all jobs of test/gate.txt have passed at commit second")
}

func only(pattern string) selection { return selection{only: regexp.MustCompile(pattern)} }

func TestReleaseNeedsOneCommit(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); ran(t) }`)
	s.expect(runner{}, nil, "TestA", "all jobs of test/gate.txt have passed at commit first")
	s.commit = "second"
	s.expect(runner{listOnly: true}, errNotPassed, "TestA", `pending +test/sample/TestA`)
	s.expect(runner{}, nil, "TestA TestA", "all jobs of test/gate.txt have passed at commit second")

	s.commit = "second+edit"
	s.expect(runner{}, errUncommitted, "TestA TestA TestA", "this run cannot verify a release", ": 1 passed\n")
	s.expect(runner{listOnly: true}, errUncommitted, "TestA TestA TestA")
	s.expect(runner{selection: only("A")}, nil, "TestA TestA TestA")
	s.commit = "second"
	s.expect(runner{listOnly: true}, nil, "TestA TestA TestA", "all jobs of test/gate.txt have passed at commit second")
}

func TestResultOfAChangingSourceCountsForNoCommit(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); ran(t); os.WriteFile("edited", []byte("-later"), 0o600) }`)
	s.expect(runner{}, errNotPassed, "TestA", "at first-later: 1 pending")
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
	s.expect(other, errNotPassed, "TestA TestA", ": 1 failed\n", `results/server-\w{8}`)
	s.expect(runner{listOnly: true}, nil, "TestA TestA", ": 1 passed\n")
}

// A loss stands although the job passes afterwards, and although a wait has failed beside it.
func TestLossInTheFirstTryFailsTheGate(t *testing.T) {
	const loss, wait = `t.Error("message 7 is lost")`, `tier.GiveUp(t, "no leader")`
	for name, fault := range map[string]string{
		"alone":            loss,
		"before a wait":    loss + ";" + wait,
		"in a cleanup":     "t.Cleanup(func() {" + loss + "});" + wait,
		"beside a subtest": `t.Run("a", func(t *testing.T) {` + wait + "});" + loss,
		"race":             `t.Log("WARNING: DATA RACE");` + wait,
	} {
		t.Run(name, func(t *testing.T) {
			s := newSample(t, "func TestA(t *testing.T) { tier.Long(t); if ran(t) == 1 {"+fault+"} }")
			s.expect(runner{}, errNotPassed, "TestA", ": 1 failed\n")
			s.expect(runner{soakTime: time.Hour, selection: only("A")}, errNotPassed, "TestA TestA", `passed +\S+/TestA in`, ": 1 failed\n")
			s.expect(runner{}, errNotPassed, "TestA TestA", ": 1 failed\n")
		})
	}
}

func TestNoLaterCommitForgetsARareLoss(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); if ran(t) == 1 { t.Error("message 7 is lost") } }`)
	night := runner{soakTime: time.Hour}
	s.expect(night, errNotPassed, "TestA")
	s.commit = "second"
	s.expect(night, errNotPassed, "TestA", "0 jobs to run", "a failure stands until")
	s.expect(runner{}, errSoakFailure, "TestA TestA", ": 1 passed")
}

func TestFailedSetUpGetsASecondTryAlone(t *testing.T) {
	s := newSample(t, `
func first(t *testing.T) bool { return os.Mkdir(t.Name(), 0o700) == nil }
func TestA(t *testing.T) { tier.Long(t); if first(t) { defer t.Log("the nodes' logs"); tier.GiveUp(t, "no leader") } }
func TestB(t *testing.T) { tier.Long(t); if first(t) { t.Run("part", func(t *testing.T) { tier.GiveUp(t, "no port") }) } }`)
	const report = `second try +\S+/TestA, because of\n +TestA: no leader\n.*\.log\nsecond try +\S+/TestB, because of\n +TestB/part: no port\n`
	s.expect(runner{maxJobs: 4}, nil, "", `inconclusive.*\ninconclusive.*\nstart.*\npassed.*\nstart.*\npassed`, report, "all jobs of test/gate.txt have passed")
	s.expect(runner{listOnly: true}, nil, "", report)
}

func TestThereIsNoThirdTry(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); if ran(t) < 3 { tier.GiveUp(t, "no leader") } }`)
	s.expect(runner{}, errNotPassed, "TestA TestA", ": 1 stalled\n")
	s.expect(runner{}, errNotPassed, "TestA TestA", ": 1 stalled\n")
}

func TestSecondTrySurvivesAnInterruption(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); ran(t); tier.GiveUp(t, "no leader") }`)
	writeFile(t, filepath.Join(s.root, "results", "results.jsonl"), `{"job":"test/sample/TestA","status":"inconclusive","commit":"first"}`+"\n")
	s.expect(runner{}, errNotPassed, "TestA", ": 1 stalled\n")
}

func TestSoakBeginsWithTheOldestPass(t *testing.T) {
	s := newSample(t, `
func TestA(t *testing.T) { tier.Long(t); ran(t) }
func TestB(t *testing.T) { tier.Long(t, tier.Alone); ran(t) }
func TestC(t *testing.T) { tier.Slow(t); ran(t) }`)
	s.list = "test/sample/TestA"
	s.expect(runner{}, nil, "TestA")
	moment := runner{soakTime: time.Nanosecond}
	s.expect(moment, nil, "TestA TestB", "2 passed, 1 pending")
	s.commit = "second"
	s.expect(moment, nil, "TestA TestB TestC", "each has passed since")
	s.expect(moment, nil, "TestA TestB TestC TestA")
	s.expect(runner{soakTime: time.Hour}, nil, "TestA TestB TestC TestA TestB TestC TestA")
}

func TestFullRunLeavesOutTheRotationUnlessItHasChanged(t *testing.T) {
	s := newSample(t, `
func TestListed(t *testing.T) { tier.Long(t); ran(t) }
func TestOther(t *testing.T) { tier.Long(t); ran(t) }
func TestRepeat(t *testing.T) { tier.Long(t, tier.Rotation); ran(t) }
func TestChanged(t *testing.T) { tier.Long(t, tier.Rotation); ran(t); t.Error("message 7 is lost") }`)
	s.list = "test/sample/TestListed"
	s.expect(runner{}, nil, "TestListed")
	s.expect(runner{isFull: true}, nil, "TestListed TestOther", "all jobs outside the rotation have passed", "2 of the 2 other jobs")

	// Only an earlier revision of TestChanged has passed. Its failure then blocks the gate too.
	writeFile(t, filepath.Join(s.root, "results", "older", "results.jsonl"), `{"job":"test/sample/TestChanged","revision":"old","status":"passed"}`+"\n")
	s.expect(runner{isFull: true, resultsDir: "older"}, errNotPassed, "TestListed TestOther TestListed TestOther TestChanged")
	s.expect(runner{listOnly: true, resultsDir: "older"}, errSoakFailure, "TestListed TestOther TestListed TestOther TestChanged")
}

func TestFailureInTheSoakBlocksTheRelease(t *testing.T) {
	const tests = `
func TestListed(t *testing.T) { tier.Long(t) }
func TestStalls(t *testing.T) { tier.Long(t); tier.GiveUp(t, "no leader") }
func TestRandom(t *testing.T) { tier.Long(t); if tier.Seed(t) == 7 { t.Error("message 7 is lost") } }`
	const list = "test/sample/TestListed\n"
	s := newSample(t, tests)
	s.list = list
	s.expect(runner{soakTime: time.Hour, seed: 7}, errNotPassed, "", "1 failed, 1 passed, 1 stalled")
	s.commit = "second"
	s.expect(runner{}, errSoakFailure, "", `blocked by +\S+/TestRandom, which failed at first with seed 7`)

	s.list = list + "excuse test/sample/TestRandom first the test miscounts"
	s.expect(runner{}, nil, "", `excused +\S+/TestRandom`, "2 of the 2 other jobs have no passing result")
	again := runner{soakTime: time.Hour, seed: 8, selection: only("Random")}
	s.expect(again, errNotPassed, "", `failed +\S+ at second with seed 7`)
	s.expect(runner{}, errSoakFailure, "")

	s.list = list
	s.write(strings.Replace(tests, "t.Error", "t.Log", 1))
	s.commit = "second+edit"
	s.expect(again, errNotPassed, "", `passed +\S+/TestRandom in`)
	s.commit = "third"
	s.expect(again, nil, "")
	s.expect(runner{}, nil, "", "all jobs of test/gate.txt have passed at commit third", "1 of the 2 other jobs have no passing result")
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
	s.expect(runner{listOnly: true}, errNotPassed, "TestFirst TestHangs", "1 passed, 2 pending")
	s.expect(runner{}, nil, "TestFirst TestHangs TestHangs TestLast", "2 jobs to run", ": 3 passed\n")
}

func TestSizeAndSeedReachTheTests(t *testing.T) {
	s := newSample(t, `
func TestRandom(t *testing.T) {
	tier.Long(t)
	if ran(t) != int(tier.Seed(t))-6 || os.Getenv("UNIBUS_FULL") == "" { t.Fail() }
}`)
	s.expect(runner{seed: 7}, nil, "TestRandom", "with seed 7", ": 1 passed")
	s.expect(runner{seed: 8, soakTime: time.Hour}, nil, "TestRandom TestRandom", "with seed 8", ": 1 passed")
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
	s.expect(runner{}, errNotPassed, "TestPart", "TestPart/ui: there is no chromium", ": 1 skipped\n")
	s.write(`func TestPart(t *testing.T) { tier.Long(t); ran(t); t.Skip("this machine has no IPv6") }`)
	s.expect(runner{}, nil, "TestPart TestPart", "TestPart: this machine has no IPv6", ": 1 unavailable\n")
	for target, want := range map[string]status{"test": unavailable, "soak": skipped} {
		if got, _ := (outcome{skips: []string{"TestA: left to make " + target}}).judge(nil); got != want {
			t.Errorf("left to make %s: %s", target, got)
		}
	}
}

func TestJobFailsIfNothingRuns(t *testing.T) {
	s := newSample(t, `func TestA(t *testing.T) { tier.Long(t); missing() }`)
	s.expect(runner{}, errNotPassed, "", "does not compile", ": 1 failed\n")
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
func TestBoth(t *testing.T) { tier.Long(t, tier.Timed, tier.Alone); if ran(t); !tier.IsTimed() { t.Fail() } }
func TestShared(t *testing.T) { tier.Long(t); if ran(t); tier.IsTimed() { t.Fail() } }`)
	s.expect(runner{maxJobs: 6}, nil, "TestShared TestTimed TestAlone TestBoth",
		`passed +\S+/TestShared.*\nstart +\S+/TestTimed\npassed.*\nstart +\S+/TestAlone\npassed.*\nstart +\S+/TestBoth\npassed`)
}

func TestJobInheritsNoSetting(t *testing.T) {
	settings := new(runner).settings(try{})
	if !slices.Contains(settings, "UNIBUS_TIMED=") || !slices.Contains(settings, "UNIBUS_TEST_SERVER=") {
		t.Errorf("%q", settings)
	}
}

func TestLongestJobStartsFirst(t *testing.T) {
	s := newSample(t, `
func TestShort(t *testing.T) { tier.Long(t); ran(t) }
func TestLong(t *testing.T) { tier.Long(t); ran(t) }
func TestOther(t *testing.T) { tier.Long(t); ran(t) }`)
	s.list = "test/sample/TestShort\ntest/sample/TestLong\n"
	s.times = "60 - test/sample/TestShort\n480 - test/sample/TestLong\n"
	s.expect(runner{}, nil, "TestLong TestShort", "2 jobs to run .* about 9 min")
}

func TestHalfALineIsDropped(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "results.jsonl"), `{"job":"a","status":"passed","seconds":30}`+"\n"+`{"job":"b","sta`)
	for _, name := range []string{"c", "d"} {
		h, err := openHistory(dir)
		if err != nil {
			t.Fatal(err)
		}
		if err := h.add(result{Job: name, Status: failed}); err != nil {
			t.Fatal(err)
		}
		got := []status{h.last(job{name: "a"}).Status, h.last(job{name: "b"}).Status, h.last(job{name: "c"}).Status}
		if !slices.Equal(got, []status{passed, pending, failed}) {
			t.Errorf("%s", got)
		}
		if err := h.file.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
