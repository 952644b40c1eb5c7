package catchup

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// A real server's replay is too short to stop it there reliably, so these responses are copied from nats-server.
// TestStopDuringMetadataReplayLosesConsumers shows the harm.
func TestServerIsKilledOnlyDuringItsReplay(t *testing.T) {
	const replaying = `{"status":"unavailable","error":"JetStream is still recovering meta layer"}`
	for name, c := range map[string]struct {
		health string
		routes int
		want   syscall.Signal
	}{
		"current":             {`{"status":"ok"}`, 2, syscall.SIGTERM},
		"behind":              {`{"status":"unavailable","error":"JetStream is not current with the meta leader"}`, 2, syscall.SIGTERM},
		"waiting for a route": {replaying, 0, syscall.SIGTERM},
		"replaying":           {replaying, 2, syscall.SIGKILL},
		"not responding":      {"", 2, syscall.SIGKILL},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			responses := map[string]string{"/healthz": c.health, "/routez": fmt.Sprintf(`{"num_routes":%d}`, c.routes)}
			endpoints := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.WriteString(w, responses[r.URL.Path])
			}))
			defer endpoints.Close()
			m := &monitor{portsDir: t.TempDir()}
			write(t, filepath.Join(m.portsDir, "ports"), fmt.Sprintf(`{"monitoring":[%q]}`, endpoints.URL))

			server := exec.CommandContext(t.Context(), "sleep", "600")
			if err := server.Start(); err != nil {
				t.Fatal(err)
			}
			Run{Log: slog.New(slog.DiscardHandler)}.stopServer(t.Context(), server.Process, m)
			_ = server.Wait() // it reports the signal

			if status, _ := server.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != c.want {
				t.Errorf("the server got %v, want %v", status.Signal(), c.want)
			}
		})
	}
}
