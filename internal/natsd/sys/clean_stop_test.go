package sys

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"
)

// These responses are copied from nats-server. TestHealthCheckRevealsTheReplay in test/upstream checks the real ones.
const (
	current   = `{"status":"ok"}`
	behind    = `{"status":"unavailable","error":"JetStream is not current with the meta leader"}`
	alone     = `{"status":"unavailable","error":"JetStream has not established contact with a meta leader"}`
	replaying = `{"status":"unavailable","error":"JetStream is still recovering meta layer"}`
	loading   = `{"status":"error","error":"failed to be ready for connections after 1ms: server, route"}`
	silent    = ""
)

func TestCleanStopNeedsAFinishedReplay(t *testing.T) {
	for name, test := range map[string]struct {
		responses []string // the last one is repeated
		want      bool
	}{
		"current":                 {[]string{current}, true},
		"behind":                  {[]string{behind}, true},
		"alone":                   {[]string{alone}, true},
		"slow":                    {[]string{silent, silent, current}, true},
		"loading, then current":   {[]string{loading, current}, true},
		"loading, then replaying": {[]string{loading, replaying, current}, false},
		"replaying":               {[]string{replaying}, false},
		"not responding":          {[]string{silent}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			var requests atomic.Int64
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				n := int(requests.Add(1))
				if n > len(test.responses) {
					cancel()
				}
				_, _ = io.WriteString(w, test.responses[min(n, len(test.responses))-1])
			}))
			defer server.Close()

			if got := CanStopCleanly(ctx, server.URL, func() bool { return true }); got != test.want {
				t.Errorf("a clean stop is allowed: %t, want %t", got, test.want)
			}
		})
	}
}

func TestCleanStopDoesNotWaitForAServerThatHasExited(t *testing.T) {
	server := httptest.NewServer(nil)
	server.Close()

	checks := 0
	if CanStopCleanly(t.Context(), server.URL, func() bool { checks++; return checks == 1 }) {
		t.Error("a clean stop is allowed")
	}
}
