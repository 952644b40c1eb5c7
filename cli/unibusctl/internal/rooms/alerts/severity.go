package alerts

import (
	"strings"

	"unibus.internal/bus"
)

// Severity says how urgent an alert is. A greater one is more urgent.
type Severity int

// Severities in ascending order. DefaultThreshold is the lowest severity that pages by default.
const (
	SeverityInfo Severity = iota
	SeverityWarning
	SeverityCritical

	DefaultThreshold = SeverityWarning
)

// severityHeader is the header that carries the severity of an alert published by a user under the topic "alert".
const severityHeader = bus.HeaderPrefix + "Severity"

// SeverityOf returns the severity for the label of a monitoring tool. An unknown or empty label is critical, so that it
// pages at every threshold.
func SeverityOf(label string) Severity {
	switch strings.ToLower(strings.TrimSpace(label)) {
	case "info", "information", "informational", "notice", "low", "none", "note", "debug", "p4", "p5", "sev4":
		return SeverityInfo
	case "warning", "warn", "medium", "moderate", "average", "minor", "ticket", "p3", "sev3":
		return SeverityWarning
	}
	return SeverityCritical
}

// ParseSeverity accepts the names that String returns.
func ParseSeverity(name string) (Severity, error) {
	for s := SeverityInfo; s <= SeverityCritical; s++ {
		if strings.EqualFold(name, s.String()) {
			return s, nil
		}
	}
	return 0, bus.E(bus.Invalid, "the severity must be info, warning or critical, not %.40q", bus.RedactSecrets(name))
}

func (s Severity) String() string {
	switch s {
	case SeverityInfo:
		return "info"
	case SeverityWarning:
		return "warning"
	default:
		return "critical"
	}
}

// Level returns the alert's severity.
func (a Alert) Level() Severity { return SeverityOf(a.Severity) }

// ShouldPage reports whether the alert is urgent enough to page somebody.
func (a Alert) ShouldPage(threshold Severity) bool { return !a.AutoGranted && a.Level() >= threshold }
