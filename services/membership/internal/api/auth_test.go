package api

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-chi/chi/v5"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/api/webhook"
	"unibus.internal/services/membership/internal/node/health"
	"unibus.internal/services/membership/internal/watch/forecast"
)

// newTestServer returns a complete server without a nats-server, so it never has
// a lease. The tests on live clusters cover everything that needs one.
func newTestServer(t *testing.T, edit func(*Config)) (*Server, *prometheus.Registry) {
	t.Helper()
	nc, err := nats.Connect("nats://127.0.0.1:1", nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1),
		nats.ReconnectBufSize(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	view, err := lease.New(lease.Config{
		Conn: nc, Service: "membership", Node: "n1", Lease: lease.MaxLease,
		Keep: access.Keep{EncryptionKeys: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	store, err := change.New(change.Config{View: view})
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	reg := prometheus.NewRegistry()
	cfg := Config{
		Health: health.New(health.Config{
			Node: "n1", View: view, Conn: nc, Log: log, Now: time.Now,
			OutOfServiceReason: func() string { return "" }, DegradedReason: func() string { return "" },
			Notices: func() []bus.NodeFault { return nil }, CauseCode: func() bus.FaultCode { return "" },
			AuditDropped: func() uint64 { return 0 }, OnMeasured: store.SetStreamHealth,
		}),
		Log:  log,
		View: view, Store: store, Audit: audit.NewWriter(audit.Config{
			Conn: nc, Instance: "membership-n1", Log: log,
			Now: time.Now,
		}),
		Conn:  nc,
		Lease: lease.MaxLease, Authorities: []string{"127.0.0.1:8470"},
		KeyRate: throttle.Rate{PerSecond: 50, Burst: 200}, AddressRate: throttle.Rate{PerSecond: 200, Burst: 800}, MaxRequests: 4, Metrics: reg,
	}
	if edit != nil {
		edit(&cfg)
	}
	return NewServer(cfg), reg
}

func (s *Server) recordResponse(r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.serveHTTP(w, r)
	return w
}

// The auth middleware checks every path except the probes and the documentation, even a path without a
// route.
func TestEveryRouteRequiresAuth(t *testing.T) {
	s, _ := newTestServer(t, nil)
	var public []string
	routes := 0
	if err := chi.Walk(s.routes, func(method, route string, _ http.Handler, _ ...func(http.Handler) http.Handler) error {
		if !strings.HasPrefix(route, "/v1/") {
			public = append(public, method+" "+route)
			return nil
		}
		routes++
		// The auth middleware answers before the operation: without a lease everybody gets 503.
		path := strings.NewReplacer("{user}", "alice", "{room}", "ops", "{id}", "5f0c1f2e3d4c5b6a").Replace(route)
		if w := s.recordResponse(httptest.NewRequest(method, path, nil)); w.Code != http.StatusServiceUnavailable ||
			w.Header().Get("X-Request-Id") == "" {
			t.Errorf("%s %s: %d %v", method, route, w.Code, w.Header())
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(public)
	const want = "GET /healthz, GET /livez, GET /nats, GET /openapi.json, GET /readyz, GET /sso, " +
		"HEAD /healthz, HEAD /livez, HEAD /readyz, OPTIONS /healthz, OPTIONS /livez, OPTIONS /readyz"
	if got := strings.Join(public, ", "); got != want {
		t.Errorf("public routes: %s, want %s", got, want)
	}
	if routes != len(operations())+1 { // the publish stream route is not in operations
		t.Errorf("%d routes, %d operations", routes, len(operations()))
	}
	for _, path := range []string{"/", "/v1", "/v1/nothing", "/healthz/", "/metrics", "/debug/pprof/", "/v1/me/"} {
		for _, method := range []string{"GET", "POST", "HEAD", "BREW"} {
			w := s.recordResponse(httptest.NewRequest(method, path, nil))
			if w.Code != http.StatusServiceUnavailable || w.Header().Get("Retry-After") == "" ||
				w.Header().Get("Content-Type") != "application/problem+json" {
				t.Errorf("%s %s: %d %v", method, path, w.Code, w.Header())
			}
		}
	}
	if w := s.recordResponse(httptest.NewRequest("POST", "/healthz", nil)); w.Code != http.StatusServiceUnavailable ||
		w.Header().Get("X-Request-Id") == "" {
		t.Errorf("POST /healthz went past the gate: %d", w.Code)
	}
}

// Without a caller no handler runs, even if the auth middleware were missing.
func TestNoHandlerWithoutACaller(t *testing.T) {
	ungated := chi.NewRouter()
	g := &authMiddleware{
		cfg:     Config{Log: slog.New(slog.DiscardHandler), Now: time.Now},
		metrics: newMetrics(prometheus.NewRegistry(), func() uint64 { return 0 }),
	}
	for _, o := range operations() {
		ungated.MethodFunc(o.Method, o.Path, func(w http.ResponseWriter, r *http.Request) {
			x := &exchange{auth: g, op: &o, w: w, r: r}
			x.serve(&api{})
		})
		path := strings.NewReplacer("{user}", "alice", "{room}", "ops", "{id}", "5f0c1f2e3d4c5b6a").Replace(o.Path)
		w := httptest.NewRecorder()
		ungated.ServeHTTP(w, httptest.NewRequest(o.Method, path, strings.NewReader("{}")))
		if w.Code != http.StatusUnauthorized {
			t.Errorf("%s answered %d to nobody", o.ID, w.Code)
		}
	}
}

// The rate of an address is checked first, and each address has its own.
func TestAddressesAreLimitedFirst(t *testing.T) {
	s, reg := newTestServer(t, func(c *Config) { c.AddressRate = throttle.Rate{PerSecond: 1, Burst: 2} })
	ask := func(from string) int {
		r := httptest.NewRequest("GET", "/v1/me", nil)
		r.RemoteAddr = from
		return s.recordResponse(r).Code
	}
	for i, want := range []int{503, 503, 429, 429} {
		if got := ask("198.18.0.1:1000"); got != want {
			t.Errorf("request %d: %d, want %d", i, got, want)
		}
	}
	if got := ask("198.18.0.2:1000"); got != 503 {
		t.Errorf("another address: %d", got)
	}
	if got := counterSum(t, reg, "unibus_rate_limited_total"); got != 2 {
		t.Errorf("counted %v", got)
	}
}

func counterSum(t *testing.T, reg *prometheus.Registry, name string) (sum float64) {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name {
				sum += m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

func TestMetricsAreWellNamed(t *testing.T) {
	reg := prometheus.NewRegistry()
	m := newMetrics(reg, func() uint64 { return 1 })
	m.observeRequest("/v1/me", "GET", 200, time.Millisecond)
	m.observeRequest(unmatchedRoute, "BREW", 401, time.Millisecond)
	m.authRejected.WithLabelValues("skew").Inc()
	m.noncesRejected.WithLabelValues("replay").Inc()
	m.rateLimited.WithLabelValues("key").Inc()
	m.registerTransferGauge(reg, func() int { return 1 })
	forecast.New(forecast.Config{Metrics: reg})
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if len(families) != 16 {
		t.Errorf("%d metrics, want 16", len(families))
	}
	problems, err := promlint.NewWithMetricFamilies(families).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
	for _, f := range families {
		for _, series := range f.GetMetric() {
			for _, l := range series.GetLabel() {
				if !slices.Contains([]string{
					"route", "method", "code", "reason", "by", "change", "why", "direction",
					"result", "limit",
				}, l.GetName()) || l.GetValue() == "BREW" {
					t.Errorf("%s has the label %s=%s", f.GetName(), l.GetName(), l.GetValue())
				}
			}
		}
	}
}

// A client that sends a body slowly is cut off, and does not delay other clients.
func TestSlowBodyTimesOut(t *testing.T) {
	const patience = 300 * time.Millisecond
	refusals := make(chan error, 1)
	g := &authMiddleware{
		cfg: Config{Log: slog.New(slog.DiscardHandler), Now: time.Now}, bodyTimeout: patience, bodyReaders: throttle.NewSemaphore("", 1, 1),
		metrics: newMetrics(prometheus.NewRegistry(), func() uint64 { return 0 }),
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := &exchange{auth: g, op: &operation{}, w: w, r: r}
		if err := g.readBody(x); err != nil {
			x.writeError(err)
			refusals <- err
			return
		}
		x.writeResponse(http.StatusOK, len(x.body))
	}))
	t.Cleanup(srv.Close)
	conn, err := net.Dial("tcp", srv.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if _, err := io.WriteString(conn, "POST /v1/users HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n{"); err != nil {
		t.Fatal(err)
	}
	started := time.Now()
	select {
	case err := <-refusals:
		if bus.CodeOf(err) != bus.Unauthenticated {
			t.Errorf("slow body: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatalf("nothing happened in %s", time.Since(started))
	}
	for _, body := range []string{"", "{}"} {
		resp, err := http.Post(srv.URL, "application/json", strings.NewReader(body))
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Errorf("%q: %v %v", body, resp, err)
			continue
		}
		_ = resp.Body.Close()
	}
}

// Webhook messages do not use the in-flight slots of the hook's creator, who can therefore always revoke
// the hook. The creator's requests do not use the hook's slots either.
func TestHooksHaveSeparateConcurrencyLimit(t *testing.T) {
	s, _ := newTestServer(t, nil) // with one slot for each member
	creator := record.RandomPublicKey()
	startReading := func() (release func(), err error) {
		x := s.auth.newExchange(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, webhook.PostPath, nil), webhook.PostPath)
		return webhookGate{x}.AcquireBodyReader()
	}

	releaseSlow, err := startReading()
	if err != nil {
		t.Fatal(err)
	}
	defer releaseSlow()
	releaseCreator, err := s.auth.memberInFlight.Acquire(creator)
	if err != nil {
		t.Fatalf("while a hook sends slowly: %v", err)
	}
	defer releaseCreator()
	releaseNext, err := startReading()
	if err != nil {
		t.Fatalf("while its maker asks, a hook gets %v", err)
	}
	releaseNext()
}

// The client never gets the text of an error without a code, and all unauthenticated clients get the same
// response.
func TestProblemDocuments(t *testing.T) {
	p, _ := problem.New(errors.New("dial tcp 10.0.0.1: secret"), "id")
	if p.Status != 500 || p.Detail != "" || p.Type != "urn:unibus:error:internal" {
		t.Errorf("foreign: %+v", p)
	}
	if p, _ := problem.New(bus.E(bus.Internal, "record of secret"), "id"); p.Detail != "" {
		t.Errorf("internal: %+v", p)
	}
	if p, _ := problem.New(bus.E("made_up", "x"), "id"); p.Status != 500 {
		t.Errorf("unknown code: %+v", p)
	}
	x, hx := problem.New(bus.E(bus.Unauthenticated, "the nonce was used before").WithHint("x"), "id1")
	y, hy := problem.New(errUnauthenticated, "id2")
	if x != y || hx.Get("WWW-Authenticate") != hy.Get("WWW-Authenticate") {
		t.Errorf("%+v and %+v differ", x, y)
	}
	p, h := problem.New(throttle.TooManyRequests(1500*time.Millisecond, "key", throttle.Rate{PerSecond: 0.5, Burst: 3}, "UNIBUS_RATE_KEY"), "id")
	if p.Status != 429 || p.Type != "urn:unibus:error:unavailable" || h.Get("Retry-After") != "2" {
		t.Errorf("limited: %+v %v", p, h)
	}
	p, h = problem.New(bus.E(bus.Unavailable, "no quorum").WithHint("unibusctl cluster status"), "id")
	if p.Status != 503 || h.Get("Retry-After") != "2" || p.Hint == "" || p.RequestID != "id" {
		t.Errorf("unavailable: %+v %v", p, h)
	}
}

// A panic gives a 500 for its own request, and affects no other.
func TestPanicEndsOneRequest(t *testing.T) {
	var logged bytes.Buffer
	g := &authMiddleware{
		cfg:     Config{Log: slog.New(slog.NewTextHandler(&logged, nil)), Now: time.Now},
		metrics: newMetrics(prometheus.NewRegistry(), func() uint64 { return 0 }),
	}
	w := httptest.NewRecorder()
	func() {
		x := &exchange{auth: g, w: w, r: httptest.NewRequest("GET", "/v1/me", nil), requestID: "abc"}
		defer x.logRequest()
		panic("secret")
	}()
	if body, _ := io.ReadAll(w.Body); w.Code != 500 || bytes.Contains(body, []byte("secret")) ||
		!strings.Contains(logged.String(), "secret") {
		t.Errorf("%d %s\n%s", w.Code, body, logged.String())
	}
}
