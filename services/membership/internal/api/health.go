package api

import (
	"net/http"

	"unibus.internal/services/membership/internal/api/problem"
)

// probeMethods are the HTTP methods with which load balancers and monitors probe the health endpoints. HAProxy sends
// OPTIONS by default.
var probeMethods = []string{http.MethodGet, http.MethodHead, http.MethodOptions}

// serveLivez responds with 200 for as long as the process runs.
func serveLivez(w http.ResponseWriter, _ *http.Request) {
	problem.WriteJSON(w, http.StatusOK, map[string]string{"status": "ok"})
}

// healthHandler returns the handler of /healthz or /readyz, which responds with the body that check returns. The status
// is 503 unless the node is ready.
func healthHandler[Body any](check func() (body Body, isReady bool)) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		body, isReady := check()
		status := http.StatusOK
		if !isReady {
			status = http.StatusServiceUnavailable
		}
		problem.WriteJSON(w, status, body)
	}
}
