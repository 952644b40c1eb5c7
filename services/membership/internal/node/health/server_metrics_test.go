package health

import (
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/internal/natsd/sys"
)

// TestMonitorWithUnreachableServer: if no nats-server answers in time at the monitor's
// address, a scrape ends soon. It returns 0 for unibus_nats_up and
// unibus_nats_healthy, and nothing else.
func TestMonitorWithUnreachableServer(t *testing.T) {
	done := make(chan struct{})
	defer close(done)
	for name, answer := range map[string]http.HandlerFunc{
		"garbage":  func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("hello")) },
		"an error": func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "{}", http.StatusInternalServerError) },
		"elsewhere": func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/other" {
				_, _ = w.Write([]byte("{}"))
				return
			}
			http.Redirect(w, r, "/other", http.StatusFound)
		},
		"silence": func(_ http.ResponseWriter, r *http.Request) {
			select {
			case <-r.Context().Done():
			case <-done:
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewServer(answer)
			defer server.Close()
			m, err := sys.NewMonitor(server.URL)
			if err != nil {
				t.Fatal(err)
			}
			reg := prometheus.NewRegistry()
			reg.MustRegister(MonitorCollector(m, &Checker{}))
			began := time.Now()
			families, err := reg.Gather()
			if err != nil {
				t.Fatal(err)
			}
			limit := 20 * monitorTimeout
			if os.Getenv("UNIBUS_TIMED") != "" {
				limit = 4 * monitorTimeout
			}
			if took := time.Since(began); took > limit {
				t.Errorf("a scrape took %s", took)
			}
			if len(families) != 2 {
				t.Errorf("%d metrics, want up and healthy", len(families))
			}
			for _, f := range families {
				if v := f.GetMetric()[0].GetGauge().GetValue(); v != 0 {
					t.Errorf("%s is %v", f.GetName(), v)
				}
			}
		})
	}
}
