package api

import (
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/internal/healthz"
)

// healthzHandler returns the handler of /healthz. cluster returns what this node knows about all nodes.
func (h *Health) healthzHandler(cluster func() bus.Cluster) http.HandlerFunc {
	var overview overviewCache
	return func(w http.ResponseWriter, _ *http.Request) {
		report, isReady := h.report()

		// Without a connection to its server, this node knows nothing about the others.
		if h.isConnected() {
			// The overview of the cluster is cached. Drop it if this node's own health has changed, so that the two
			// agree. Doubts is set if local replicas may be missing messages.
			overview.expireOnChange(report.Reason, report.Doubts != nil)
			report.Overview = overview.get(cluster, h.cfg.Now())
			report.addMeasuredConditions(overview.problemsOf(report.Node))
		}
		writeJSON(w, healthStatusCode(isReady), report)
	}
}

// serveReadyz serves /readyz, which lists the result of each individual check behind /healthz.
func (h *Health) serveReadyz(w http.ResponseWriter, _ *http.Request) {
	results := map[string]string{}
	ok := true
	for _, c := range h.checks() {
		results[c.name] = "ok"
		if c.failure != "" {
			results[c.name] = c.failure
			ok = false
		}
	}

	response := map[string]any{"status": map[bool]string{true: "ok", false: "unavailable"}[ok], "checks": results}

	// Also mention the node's most important problem, if any, with the command that fixes it.
	if fault := h.cfg.DegradedReason(); fault != "" {
		response["fault"] = fault
	} else if notice := healthz.FirstNotice(h.Notices()); notice != nil {
		response["fault"] = joinFix(*notice)
	}
	writeJSON(w, healthStatusCode(ok), response)
}

func healthStatusCode(ok bool) int {
	if ok {
		return http.StatusOK
	}
	return http.StatusServiceUnavailable
}
