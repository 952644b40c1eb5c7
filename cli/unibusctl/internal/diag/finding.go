// Package diag defines what checks return: severities, findings in files, and Nagios results.
package diag

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Severity says how bad a finding is. Its number is the Nagios exit code.
type Severity int

const (
	OK Severity = iota
	Warning
	Critical
	Unknown // the state could not be read
)

func (s Severity) String() string {
	return [...]string{"ok", "warning", "critical", "unknown"}[s]
}

// MarshalText returns the word for the severity, for JSON.
func (s Severity) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// rank orders severities for reports. Critical ranks highest, then Unknown, then Warning.
func (s Severity) rank() int { return [...]int{OK: 0, Warning: 1, Unknown: 2, Critical: 3}[s] }

// Worse returns the higher-ranked of two severities.
func (s Severity) Worse(t Severity) Severity {
	if t.rank() > s.rank() {
		return t
	}
	return s
}

// Finding is one problem in one file, together with its fix.
type Finding struct {
	File     string   `json:"file"`
	Line     int      `json:"line,omitempty" doc:"The line number, starting at 1. A finding without one applies to the whole file."`
	Severity Severity `json:"severity"`
	Problem  string   `json:"problem"`
	Fix      string   `json:"fix"`
}

// String formats the finding as "FILE:LINE: SEVERITY: PROBLEM; fix: FIX". The severity is left out if it is critical.
func (f Finding) String() string {
	prefix := f.File
	if f.Line > 0 {
		prefix = fmt.Sprintf("%s:%d", f.File, f.Line)
	}
	if f.Severity != Critical {
		prefix += ": " + f.Severity.String()
	}
	return fmt.Sprintf("%s: %s; fix: %s", prefix, f.Problem, f.Fix)
}

// Findings is the result of one check.
type Findings []Finding

// Worst returns the worst severity, or OK without findings.
func (findings Findings) Worst() Severity {
	s := OK
	for _, f := range findings {
		s = s.Worse(f.Severity)
	}
	return s
}

// Sort puts the worst findings first. It sorts those of the same severity by file and
// line.
func (findings Findings) Sort() {
	slices.SortStableFunc(findings, func(x, y Finding) int {
		return cmp.Or(-cmp.Compare(x.Severity.rank(), y.Severity.rank()), strings.Compare(x.File, y.File), cmp.Compare(x.Line, y.Line))
	})
}

// Summary returns the number of findings of each severity, such as "2 critical, 1
// warning", or "nothing found".
func (findings Findings) Summary() string {
	count := map[Severity]int{}
	for _, f := range findings {
		count[f.Severity]++
	}

	var parts []string
	for _, s := range []Severity{Critical, Unknown, Warning} {
		if count[s] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", count[s], s))
		}
	}
	return cmp.Or(strings.Join(parts, ", "), "nothing found")
}
