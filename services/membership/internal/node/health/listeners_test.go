package health

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"unibus.internal/internal/natsd/sys"
)

// Each kind of foreign listener is a fault. A monitor that does not answer neither proves that
// there is none, nor clears or causes a fault later.
func TestForeignListenerIsAFault(t *testing.T) {
	var varz atomic.Pointer[string]
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_,
			_ = io.WriteString(w, *varz.Load())
	}))
	defer server.Close()
	monitor, err := sys.NewMonitor(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	h := New(Config{Monitor: monitor, Log: slog.New(slog.DiscardHandler)})
	for _, step := range []struct{ varz, want string }{
		{"", "does not answer"},
		{`{"leaf":{},"gateway":{},"mqtt":{},"websocket":{}}`, ""},
		{"", ""},
		{`{"leaf":{"port":7422}}`, "(leafnode)"},
		{"", "(leafnode)"},
		{`{"leaf":{"remotes":[{"local_account":"BUS"}]}}`, "(leafnode)"},
		{`{"gateway":{"port":7222}}`, "(gateway)"},
		{`{"mqtt":{"port":1883},"websocket":{"port":8080}}`, "(mqtt, websocket)"},
		{`{}`, ""},
	} {
		varz.Store(&step.varz)
		if got := h.probeListeners(t.Context()); !strings.Contains(got, step.want) || (got == "") != (step.want == "") {
			t.Errorf("%s: fault %q, want %q", step.varz, got, step.want)
		}
	}
}
