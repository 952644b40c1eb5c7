package api

import (
	"net/http"
)

// healthHandler returns the handler of /healthz or /readyz, which responds with the body that check returns. The status
// is 503 unless the node is ready.
func healthHandler[Body any](check func() (body Body, isReady bool)) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		body, isReady := check()
		status := http.StatusOK
		if !isReady {
			status = http.StatusServiceUnavailable
		}
		writeJSON(w, status, body)
	}
}
