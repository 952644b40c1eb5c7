package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

type status string

const (
	passed       status = "passed"
	failed       status = "failed"
	inconclusive status = "inconclusive" // only a set-up or wait has failed, and it gets a second try
	stalled      status = "stalled"      // that has happened in the second try too
	skipped      status = "skipped"      // a tool or privilege is missing
	unavailable  status = "unavailable"  // this machine cannot run some of it, and the rest has passed
	pending      status = "pending"      // it has not run; never stored
)

func (s status) isGreen() bool { return s == passed || s == unavailable }

// isFinal reports whether the gate runs the job again only after a change of the source.
func (s status) isFinal() bool { return s.isGreen() || s == failed || s == stalled }

// resultsFile holds all saved results, in the results directory.
const resultsFile = "results.jsonl"

// result is a line of resultsFile.
type result struct {
	Job        string    `json:"job"`
	Revision   string    `json:"revision,omitempty"` // of the job
	Seed       uint64    `json:"seed"`
	IsNamed    bool      `json:"named,omitempty"` // somebody has asked for this job with ONLY
	Status     status    `json:"status"`
	Commit     string    `json:"commit"`
	Started    time.Time `json:"started"`
	Seconds    float64   `json:"seconds"`           // without compilation
	CPUSeconds float64   `json:"cpu,omitempty"`     // of the test and of the processes that it waited for
	Log        string    `json:"log,omitempty"`     // from the directory of the results
	Details    []string  `json:"details,omitempty"` // the tests that failed, or why they gave up or were skipped
}

func (r result) duration() time.Duration { return time.Duration(r.Seconds) * time.Second }

// history is every result that a directory has. It only grows.
type history struct {
	mu   sync.Mutex
	file *os.File
	all  []result
}

func openHistory(dir string) (*history, error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(filepath.Join(dir, resultsFile), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	h := &history{file: file}
	if err := h.read(); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return h, nil
}

func (h *history) read() error {
	text, err := os.ReadFile(h.file.Name())
	if err != nil {
		return err
	}
	// A machine that has crashed can leave half a line. Its job runs again.
	complete := text[:bytes.LastIndexByte(text, '\n')+1]
	for line := range bytes.Lines(complete) {
		var r result
		if err := json.Unmarshal(line, &r); err != nil {
			return fmt.Errorf("%s:%d: %w", h.file.Name(), len(h.all)+1, err)
		}
		h.all = append(h.all, r)
	}
	if len(complete) < len(text) {
		return h.file.Truncate(int64(len(complete)))
	}
	return nil
}

func (h *history) add(r result) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	line, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if _, err := h.file.Write(append(line, '\n')); err != nil {
		return err
	}
	h.all = append(h.all, r)
	return h.file.Sync()
}

// of returns the results of a job, the oldest first.
func (h *history) of(j job) (results []result) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.all {
		if r.Job == j.name {
			results = append(results, r)
		}
	}
	return results
}

func (h *history) findLast(j job, matches func(result) bool) result {
	for _, r := range slices.Backward(h.of(j)) {
		if r.Revision == j.revision && matches(r) {
			return r
		}
	}
	return result{Job: j.name, Status: pending}
}

func (h *history) last(j job) result { return h.findLast(j, func(result) bool { return true }) }

func (h *history) lastPass(j job) result {
	return h.findLast(j, func(r result) bool { return r.Status.isGreen() })
}

// hasChanged reports whether a job has passed before, but not since its tests or controls changed.
func (h *history) hasChanged(j job) bool {
	return h.lastPass(j).Status == pending && slices.ContainsFunc(h.of(j), func(r result) bool { return r.Status.isGreen() })
}

// at returns the result of a job at a commit. A failure stands, however often the job passes with the same source.
func (h *history) at(j job, commit string) result {
	failure := h.findLast(j, func(r result) bool { return r.Commit == commit && (r.Status == failed || r.Status == stalled) })
	if failure.Status != pending {
		return failure
	}
	return h.findLast(j, func(r result) bool { return r.Commit == commit })
}

// openFailures returns the failures of a job that no later pass has closed. That takes the same seed, another source, and
// somebody who names the job: a rare loss would otherwise be forgotten after any commit, with its log unread.
func (h *history) openFailures(j job) (open []result) {
	for _, r := range h.of(j) {
		switch {
		case r.Status == failed:
			open = slices.DeleteFunc(open, func(same result) bool { return same.Seed == r.Seed && same.Commit == r.Commit })
			open = append(open, r)
		case r.Status.isGreen() && r.IsNamed:
			open = slices.DeleteFunc(open, func(failure result) bool {
				// An uncommitted change may be taken back, so it mends only what was uncommitted too.
				isLasting := !hasUncommittedChanges(r.Commit) || hasUncommittedChanges(failure.Commit)
				return failure.Seed == r.Seed && failure.Commit != r.Commit && isLasting
			})
		}
	}
	return open
}

// hasUncommittedChanges reports whether a result of currentCommit includes uncommitted changes.
func hasUncommittedChanges(commit string) bool { return strings.Contains(commit, "+") }

// currentCommit names the source: the commit, and a digest of the uncommitted changes if there are any.
func currentCommit(ctx context.Context) (string, error) {
	head, err := exec.CommandContext(ctx, "git", "rev-parse", "--short=8", "HEAD").Output()
	if err != nil {
		return "", fmt.Errorf("each result names its commit, so this must be a git clone: %w", err)
	}
	const printChanges = "git diff HEAD && git ls-files -z --others --exclude-standard :/ | xargs -0 -r git hash-object --"
	changes, err := exec.CommandContext(ctx, "sh", "-c", printChanges).Output()
	if err != nil {
		return "", fmt.Errorf("read the uncommitted changes: %w", err)
	}
	commit := string(bytes.TrimSpace(head))
	if len(changes) > 0 {
		commit += fmt.Sprintf("+%.3x", sha256.Sum256(changes))
	}
	return commit, nil
}

// checkResultsDir rejects a directory whose files currentCommit would count as uncommitted changes.
// Saving a result there would change the commit, so no job could ever pass.
func checkResultsDir(ctx context.Context, dir string) error {
	// Git exits with 0 for an ignored file, 1 for any other file in the checkout, and 128 for a file outside it.
	err := exec.CommandContext(ctx, "git", "check-ignore", "--quiet", "--", filepath.Join(dir, resultsFile)).Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		return fmt.Errorf("results in %s would count as changes to the source: use a directory in bin/ or outside the checkout", dir)
	}
	return nil
}

func digestOf(content []byte) string { return fmt.Sprintf("%.4x", sha256.Sum256(content)) }
