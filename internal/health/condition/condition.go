// Package condition defines the health problems that unibus reports. /healthz, the metrics, unibusctl and the web UI
// all describe them using this package's table of conditions.
//
// To raise a condition, return a bus.NodeFault with one of this package's codes for as long as the problem lasts. Make decisions
// by that code and never by the message, which may be reworded.
package condition

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
)

// Severity says how soon an operator should act. It does not decide readiness or exit codes.
type Severity string

// The severities, as they appear in JSON and in metric labels.
const (
	Info     Severity = "info"     // clears without an operator
	Warning  Severity = "warning"  // act within a day
	Critical Severity = "critical" // act immediately
)

// The generic alerts, which fire for any row that specifies them. A new row therefore needs no new Prometheus rule.
const (
	RiskAlert  = "UnibusNodeAtRisk"
	FaultAlert = "UnibusNodeFaulty" // for problems that take a node out of service
)

// Traits is a set of flags that say how reports treat a condition.
type Traits uint8

const (
	// AboutReplica means that a replica may not be current. The readiness check (`cluster gate`) mentions this when it
	// passes.
	AboutReplica Traits = 1 << iota
	// ClusterWide means that several nodes report the same problem. Its metric names no node, so that it pages once.
	ClusterWide
	// Outage means that a stream is unusable although the nodes are ready. It causes the verdict streams_fail.
	Outage
	// Advisory conditions are listed, but change neither the verdict nor an exit code.
	Advisory
)

// RunbookPage is the manual page that has an entry for each code, with a link to its runbook.
const RunbookPage = "docs/operate/conditions.md"

// Row describes one kind of problem.
type Row struct {
	Code     bus.FaultCode
	Severity Severity
	Alert    string // the Prometheus alert that covers it; empty for Info
	Traits   Traits
	Summary  string // shown to callers who may not see the node's own message
}

// Is reports whether the row has a trait.
func (r Row) Is(trait Traits) bool { return r.Traits&trait != 0 }

// Runbook returns the path and anchor of the row's section in the manual.
func (r Row) Runbook() string { return RunbookPage + "#" + string(r.Code) }

// All returns every row of the table.
func All() []Row { return slices.Clone(table) }

// Lookup returns the row for a code. An unknown code, as from a newer release, keeps its name and is treated like Unclassified.
func Lookup(code bus.FaultCode) Row {
	if i := slices.IndexFunc(table, func(r Row) bool { return r.Code == code }); i >= 0 {
		return table[i]
	}
	row := Lookup(Unclassified)
	row.Code = cmp.Or(code, Unclassified)
	return row
}

// Of returns the table's row for a problem.
func Of(f bus.NodeFault) Row { return Lookup(f.Code) }

// WithoutAdvisories returns a copy of a list that leaves out the advisory conditions.
func WithoutAdvisories(problems []bus.NodeFault) []bus.NodeFault {
	return slices.DeleteFunc(slices.Clone(problems), func(f bus.NodeFault) bool { return Of(f).Is(Advisory) })
}

// IsRepairRestart reports whether a code means that the node restarts its server to carry out a repair.
func IsRepairRestart(code bus.FaultCode) bool {
	return code == RestartForDamage || code == RestartToCopy || code == RestartToRecover || code == RestartForMetadata
}

// AwaitsPeersSuffix ends the status of a node that can't compare its replicas until both peers serve. The readiness check
// of unibusctl matches it, also in rc.8.
const AwaitsPeersSuffix = "it waits until both other nodes serve"

// Active is a current problem together with what the table says about it.
type Active struct {
	bus.NodeFault
	Severity Severity `json:"severity"`
	Runbook  string   `json:"runbook"`
	// IsSummary is set if What is only the table's summary. Admins can get the details from /v1/cluster.
	IsSummary bool `json:"is_summary,omitempty"`
}

// Describe adds the code, severity and runbook to a problem.
func Describe(f bus.NodeFault) Active {
	row := Of(f)
	f.Code = row.Code
	return Active{NodeFault: f, Severity: row.Severity, Runbook: row.Runbook()}
}

// Has reports whether a list contains a code.
func Has(list []Active, code bus.FaultCode) bool {
	return slices.ContainsFunc(list, func(a Active) bool { return a.Code == code })
}

// ListPublic returns a list of conditions that is safe to show to anyone. The public problems keep their messages. The
// private ones may name rooms and accounts, so each of their codes that isn't listed yet appears once, with a generic
// summary.
func ListPublic(public, private []bus.NodeFault) []Active {
	list := []Active{}
	for _, f := range public {
		list = append(list, Describe(f))
	}

	for _, f := range private {
		if row := Of(f); !Has(list, row.Code) { // row is the condition's entry in the table of all conditions
			summary := Describe(bus.NodeFault{Code: row.Code, What: row.Summary, Next: "unibusctl cluster status"})
			summary.IsSummary = true
			list = append(list, summary)
		}
	}
	return list
}
