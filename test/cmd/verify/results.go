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
	"strings"
	"sync"
	"time"
)

type status string

const (
	passed      status = "passed"
	failed      status = "failed"
	flaky       status = "flaky"       // it has failed and passed with the same source and seed
	skipped     status = "skipped"     // a tool or privilege is missing
	unavailable status = "unavailable" // this machine cannot run some of it, and the rest has passed
	pending     status = "pending"     // it has not run, or is to run again
	outdated    status = "outdated"    // it has passed with another source, which does not count for a release; never stored
)

func (s status) isGreen() bool { return s == passed || s == unavailable }

// input is what a result depends on, apart from the source.
type input struct {
	Job     string `json:"job"`
	Pattern string `json:"pattern,omitempty"` // of go test -run; without it a control that joins a group would never run
	Seed    uint64 `json:"seed"`
	Server  string `json:"server,omitempty"` // the digest of a nats-server other than the pinned one
}

// result is a line of results.jsonl.
type result struct {
	input
	Status     status    `json:"status"`
	Commit     string    `json:"commit"`
	Started    time.Time `json:"started"`
	Seconds    float64   `json:"seconds"`               // without compilation, and without the wait for other jobs
	CPUSeconds float64   `json:"cpu_seconds,omitempty"` // of the test and all that it has started
	Log        string    `json:"log,omitempty"`         // from the directory of the results
	Details    []string  `json:"details,omitempty"`     // the tests that failed, or the reasons for skips
}

func (r result) duration() time.Duration { return time.Duration(r.Seconds * float64(time.Second)) }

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
	file, err := os.OpenFile(filepath.Join(dir, "results.jsonl"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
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

// add stores a result and returns it. A pass becomes flaky if the same job has failed with this source and seed, in any
// run: only a change of the source can make it green.
func (h *history) add(r result) (result, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r.Status.isGreen() {
		for _, old := range h.all {
			if old.input == r.input && old.Commit == r.Commit && old.Status == failed {
				r.Status = flaky
				r.Log = old.Log // keep the failure's log, which is the one worth reading
				r.Details = old.Details
			}
		}
	}
	line, err := json.Marshal(r)
	if err != nil {
		return r, err
	}
	if _, err := h.file.Write(append(line, '\n')); err != nil {
		return r, err
	}
	h.all = append(h.all, r)
	return r, h.file.Sync()
}

// last returns the last result at a commit, or else the last one at any other.
func (h *history) last(in input, commit string) result {
	h.mu.Lock()
	defer h.mu.Unlock()
	found := result{input: in, Status: pending}
	for _, r := range h.all {
		if r.input == in && (r.Commit == commit || found.Commit != commit) {
			found = r
		}
	}
	return found
}

// measurements returns the time of each job's last pass with the pinned server. A failure may have ended early, or hung.
func (h *history) measurements() measurements {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := measurements{}
	for _, r := range h.all {
		if r.Status == passed && r.Server == "" {
			all[r.Job] = measurement{r.Seconds, r.CPUSeconds}
		}
	}
	return all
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

// digestOf names a program by its content, because another one may be put at the same path.
func digestOf(file string) (string, error) {
	content, err := os.ReadFile(file)
	return fmt.Sprintf("%.4x", sha256.Sum256(content)), err
}
