package health

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"unibus.internal/internal/natsd/sys"
)

// Only a server that reports the second ack format as on is refused. A server of a later version, which cannot be run
// here, is not refused.
func TestOnlyAnIncompatibleFlagIsAFault(t *testing.T) {
	var varz atomic.Pointer[string]
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, *varz.Load())
	}))
	defer server.Close()
	monitor, err := sys.NewMonitor(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	h := New(Config{Monitor: monitor, Log: slog.New(slog.DiscardHandler)})
	for _, step := range []struct {
		varz    string
		refused bool
	}{
		{"", false},
		{`{"version":"2.15.3","feature_flags":{"js_ack_fc_v2":false,"js_raft_delete_range":true}}`, false},
		{`{"version":"2.15.3","feature_flags":{"js_ack_fc_v2":true}}`, true},
		{"", true},
		{`{"version":"2.19.0","feature_flags":{"js_ack_fc_v2":false,"js_of_tomorrow":true}}`, false},
		{`{"version":"2.19.0","feature_flags":{"js_ack_fc_v2":true}}`, true},
		{`{"version":"3.0.0"}`, false},
	} {
		varz.Store(&step.varz)
		h.probeFeatures(t.Context())
		if refused := h.featureFault != ""; refused != step.refused {
			t.Errorf("%s: fault %q", step.varz, h.featureFault)
		}
	}
}
