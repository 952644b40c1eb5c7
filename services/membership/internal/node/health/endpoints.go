package health

import (
	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
)

// Endpoints builds the response bodies of /healthz and /readyz. It is safe for concurrent use.
type Endpoints struct {
	checker  *Checker
	cluster  func() bus.Cluster
	overview OverviewCache
}

// NewEndpoints returns Endpoints that report the results of checker. cluster returns what this node knows about all
// nodes.
func NewEndpoints(checker *Checker, cluster func() bus.Cluster) *Endpoints {
	return &Endpoints{checker: checker, cluster: cluster}
}

// Healthz returns the body of /healthz, and reports whether the node is ready.
func (e *Endpoints) Healthz() (report Report, isReady bool) {
	report, isReady = e.checker.report()

	// Without a connection to its server, this node knows nothing about the others.
	if e.checker.isConnected() {
		// The overview of the cluster is cached. Drop it if this node's own health has changed, so that the two
		// agree. Doubts is set if local replicas may be missing messages.
		e.overview.expireOnChange(report.Reason, report.Doubts != nil)
		report.Overview = e.overview.Get(e.cluster, e.checker.cfg.Now())
		report.addMeasuredConditions(e.overview.problemsOf(report.Node))
	}
	return report, isReady
}

// Readyz returns the body of /readyz, which lists the result of each individual check behind /healthz. It also reports
// whether the node is ready.
func (e *Endpoints) Readyz() (body map[string]any, isReady bool) {
	results := map[string]string{}
	isReady = true
	for _, c := range e.checker.checks() {
		results[c.name] = "ok"
		if c.failure != "" {
			results[c.name] = c.failure
			isReady = false
		}
	}

	body = map[string]any{"status": "ok", "checks": results}
	if !isReady {
		body["status"] = "unavailable"
	}

	// Also mention the node's most important problem, if any, with the command that fixes it.
	if fault := e.checker.cfg.DegradedReason(); fault != "" {
		body["fault"] = fault
	} else if notice := healthz.FirstNotice(e.checker.Notices()); notice != nil {
		body["fault"] = joinFix(*notice)
	}
	return body, isReady
}
