// Command testreport turns the output of "go test -json" into normal, non-verbose test output, followed by a summary.
//
// The summary lists the reasons why tests couldn't run on this host, which go test would hide. It also repeats the last
// messages of each failed test, which would otherwise be buried in cluster logs. The command exits with code 1 if anything
// failed.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/test/tier"
)

func main() {
	if !report(os.Stdin, os.Stdout) {
		os.Exit(1)
	}
}

// event is a line of go test -json.
type event struct{ Action, Package, Test, Output string }

type testID struct{ pkg, name string }

// reporter holds the output of each test until its result is known.
type reporter struct {
	out     io.Writer
	pending map[testID][]string
	skipped map[string][]string // names of tests, by reason
	digest  []string            // the last messages of failed tests
	failed  bool
}

// report returns false if a test or a build failed.
func report(in io.Reader, out io.Writer) bool {
	r := reporter{out: out, pending: map[testID][]string{}, skipped: map[string][]string{}}
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		if e := (event{}); json.Unmarshal(line, &e) == nil {
			r.handle(e)
		} else {
			fmt.Fprintf(out, "%s", line)
		}
		if err != nil {
			break
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		fmt.Fprintf(out, "SKIP %s: %s\n", summarize(r.skipped[reason]), reason)
	}
	for _, line := range r.digest {
		fmt.Fprintf(out, "| %s\n", line)
	}
	return !r.failed
}

func (r *reporter) handle(e event) {
	id := testID{e.Package, e.Test}
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			r.pending[id] = append(r.pending[id], e.Output)
		}
	case "fail":
		r.failed = true
		r.printFailure(id)
	case "pass":
		if lines := r.pending[id]; e.Test == "" && len(lines) > 0 {
			fmt.Fprint(r.out, lines[len(lines)-1]) // ok, the package, and its time
		}
		delete(r.pending, id)
	case "skip":
		if reason := skipReason(r.pending[id]); e.Test != "" && !isLeftToAnotherTarget(reason) {
			r.skipped[reason] = append(r.skipped[reason], e.Test)
		}
		delete(r.pending, id)
	}
}

// printFailure prints the output of a test. For a package it first prints that of the tests
// without a result, which a panic or a timeout has ended.
func (r *reporter) printFailure(id testID) {
	if id.name == "" {
		for other := range r.pending {
			if other.pkg == id.pkg && other != id {
				r.printFailure(other)
			}
		}
	}
	if id.name != "" {
		fmt.Fprintf(r.out, "=== %s\n", id.name)
		if messages := lastMessages(r.pending[id]); len(messages) > 0 {
			r.digest = append(append(r.digest, id.name+":"), messages...)
		}
	}
	fmt.Fprint(r.out, strings.Join(r.pending[id], ""))
	delete(r.pending, id)
}

// lastMessages returns the last lines that a test logged, without those of package cluster. It shortens long messages, so
// that a log which the test prints at its end can't hide the error.
func lastMessages(output []string) []string {
	const maxLines, maxLinesPerMessage = 30, 12
	var lines []string
	lineInMessage := 0
	for _, line := range output {
		if clusterLog.MatchString(line) || strings.HasPrefix(line, "--- FAIL") {
			break
		}

		if lineInMessage++; logLine.MatchString(line) {
			lineInMessage = 1
		}
		if !waitTime.MatchString(line) && lineInMessage <= maxLinesPerMessage {
			lines = append(lines, fmt.Sprintf("%.300s", strings.TrimSuffix(line, "\n")))
		}
	}
	return lines[max(0, len(lines)-maxLines):]
}

var (
	clusterLog = regexp.MustCompile(`^\s+cluster\.go:\d+: --- `)
	waitTime   = regexp.MustCompile(`: ([\d.]+(h|m|s|ms|µs))+\n$`) // what cluster.WaitFor logs on success
	logLine    = regexp.MustCompile(`^\s+[\w.-]+\.go:\d+: (.*)`)
)

// skipReason returns the first line of what a test logged last.
func skipReason(output []string) string {
	for _, line := range slices.Backward(output) {
		if m := logLine.FindStringSubmatch(line); m != nil {
			return m[1]
		}
	}
	return "no reason given"
}

// isLeftToAnotherTarget reports whether a test was skipped because of its tier, or because it is an exhaustive unit test and
// go test ran with -short.
func isLeftToAnotherTarget(reason string) bool {
	return strings.HasPrefix(reason, tier.SkipPrefix) || reason == "exhaustive"
}

func summarize(tests []string) string {
	slices.Sort(tests)
	if len(tests) > 2 {
		return fmt.Sprintf("%s and %d more", tests[0], len(tests)-1)
	}
	return strings.Join(tests, ", ")
}
