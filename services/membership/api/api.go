// Package api serves the HTTPS API of a node. It tells load balancers whether the
// node may serve, and lets users and admins manage users, invites, rooms and
// members, and read the audit.
//
// A background probe measures every few seconds whether the node may serve. The
// handlers only read its results, except for the lease, which they check on each
// request. If a part is unknown or the measurement is too old, the answer is 503,
// so that load balancers send no clients here.
//
// /hooks and /read are for programs without a key: see speaker.
//
// The router finds the operation of a request below /v1, or the one that answers 404 or
// 405. The request then passes these checks, in this order: rate of its address, lease,
// size, number of requests in flight, signature, status of the key, rate of the key,
// nonce (auth.go); form of all parameters (decode.go); authorization (may.go). A change is
// then recorded in the audit (package admin), and the checks that can have changed
// meanwhile run again before each write (operation.go). Until the key is known to be an
// active user's, every failure gets the same answer, whatever the path.
//
// The table operations describes each route with its parameters, answers and
// errors. The router, the checks and /openapi.json are all made from it.
package api

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/go-chi/chi/v5"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sig"
	"unibus.internal/services/membership/recorder"
	"unibus.internal/services/membership/sso"
)

// Config configures a Server.
type Config struct {
	Health  *Health
	Log     *slog.Logger
	TLS     *tls.Config
	Version string

	View    *lease.View
	Store   *change.Store      // shared with all other code in the process that changes records
	Rooms   *recorder.Recorder // the stored messages of durable rooms
	Audit   *audit.Writer      // must be running, like the View
	Conn    *nats.Conn         // reads the audit
	Blobs   *files.Store
	Lease   time.Duration
	Cluster func() bus.Cluster // state of all nodes, as this node knows it

	Authorities []string       // host:port for which clients may sign requests to this node; never empty
	Proxies     []netip.Prefix // proxies whose X-Forwarded-For is trusted
	RateKey     Rate           // per admin; other users may send a tenth as many requests a second
	RateAddress Rate           // per IPv4 address or IPv6 /64
	MaxRequests int            // requests in flight after the signature check
	Member      bus.MemberLimits
	// MaxConnections limits the number of connections. 0: the limit of open files
	// decides.
	MaxConnections int

	Signer  sso.Signer // of challenges; its key is the same on every node
	Metrics prometheus.Registerer
	Now     func() time.Time // nil: time.Now
}

// Server serves the API over TLS.
type Server struct {
	http   *http.Server
	routes chi.Router
	spoken *speaker // hooks

	foresight *foresight
}

// ProofMargin is the time that a change may take in addition to the lease for
// which it waits.
const ProofMargin = 5 * time.Second

// NewServer makes a Server with all routes.
func NewServer(cfg Config) *Server {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	m := newMetrics(cfg.Metrics, cfg.Audit.Dropped)
	t := &trail{audit: cfg.Audit, log: cfg.Log, now: cfg.Now, metrics: m, denials: newLimiter[bus.UserKey](denialRate)}
	g := &gate{
		cfg: cfg, audit: t, metrics: m, patience: bodyTimeout,
		addresses: newLimiter[netip.Prefix](cfg.RateAddress), keys: newLimiter[bus.UserKey](cfg.RateKey),
		members: newLimiter[bus.UserKey](Rate{cfg.RateKey.PerSecond / memberPart, cfg.RateKey.Burst}),
		readers: newPlaces("requests in flight", readersPerSlot*cfg.MaxRequests, readersPerSlot*cfg.MaxRequests), slots: newPlaces("requests in flight", cfg.MaxRequests, cfg.MaxRequests),
		spent: &spent{most: maxSpent}, accounts: sso.New(cfg.Signer, cfg.Now),
		busy: newPlaces("requests of members in flight", max(1, cfg.MaxRequests*7/8), max(1, cfg.MaxRequests/4)), door: newDoor(cfg.MaxConnections, cfg.Proxies),
	}
	g.run, _ = sig.NewNonce(rand.Reader)
	f := &foresight{cfg: cfg, metrics: m}
	a := &api{
		foresight: f,
		live: admin.New(admin.Config{
			Conn: cfg.Conn, View: cfg.View, Store: cfg.Store, Audit: cfg.Audit, Now: cfg.Now,
			Contents: contents{cfg.Rooms, cfg.View, cfg.Blobs, cfg.Store}, Unrecorded: t.unrecorded, Changed: m.proof,
		}),
		view: cfg.View, stored: cfg.Rooms, blobs: cfg.Blobs, audit: t, cluster: cfg.Cluster, patrol: cfg.Lease + ProofMargin,
		verifying: make(chan struct{}, 1), metrics: m,
		budgets: &budgets{limits: cfg.Member, view: cfg.View, blobs: cfg.Blobs, space: cfg.Rooms.Space, now: cfg.Now, accounts: map[bus.UserKey]*account{}},
		larges:  newPlaces("large requests", maxLarge, maxLargeOf), transfers: newPlaces("files on their way", maxTransfers, maxTransfersOf),
	}
	m.underWay(cfg.Metrics, a.transfers.count)
	s := &Server{
		foresight: f,
		routes:    routes(cfg.Health, openAPI(cfg.Version), g, a),
		spoken: &speaker{
			told: map[string]bool{},
			gate: g, rooms: cfg.Rooms, understand: make(chan struct{}, 2), larges: newPlaces("large messages of hooks", maxLarge, maxLargeOf),
			busy:    newPlaces("messages of hooks in flight", max(1, cfg.MaxRequests/2), max(1, cfg.MaxRequests/4)),
			waiting: newPlaces("programs that read by hooks", max(1, cfg.MaxRequests/4), max(1, cfg.MaxRequests/16)), stopping: make(chan struct{}),
			polling: newPlaces("reads by hooks in flight", max(1, cfg.MaxRequests/4), max(1, cfg.MaxRequests/16)),
		},
	}
	s.http = &http.Server{
		Handler: http.HandlerFunc(s.route), TLSConfig: cfg.TLS,
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: bodyTimeout, WriteTimeout: 2*lease.Longest + 2*ProofMargin,
		IdleTimeout: 60 * time.Second, MaxHeaderBytes: 16 << 10, ConnState: g.door.state, ConnContext: g.door.connContext,
		ErrorLog: slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
	}
	s.http.RegisterOnShutdown(sync.OnceFunc(func() { close(s.spoken.stopping) }))
	return s
}

// routes returns the router of everything but hooks. It finds the operation of a request
// before the gate looks at the caller. Only the probes, the documentation and
// the provider of accounts are public.
func routes(health *Health, doc []byte, g *gate, a *api) chi.Router {
	r := chi.NewRouter()
	r.Get("/healthz", health.serveHealthz)
	r.Head("/healthz", health.serveHealthz)
	r.Get("/livez", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, map[string]string{"status": "ok"})
	})
	r.Get("/readyz", health.serveReadyz)
	r.Get(ssoPath, g.offerSignIn)
	r.Get("/openapi.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(doc)
	})
	a.routes, a.operations = r, map[string]*operation{}
	for _, o := range operations() {
		a.operations[o.method+" "+o.path] = &o
		r.Method(o.method, o.path, g.handler(a, &o))
	}
	line := lineOperation()
	r.Method(line.method, line.path, g.handler(a, &line))
	r.NotFound(g.handler(a, nowhere(func(*exchange) error {
		return bus.E(bus.NotFound, "there is no such route").WithHint("GET /openapi.json lists them")
	})))
	r.MethodNotAllowed(g.handler(a, nowhere(func(x *exchange) error {
		for _, method := range methods {
			if r.Match(chi.NewRouteContext(), method, x.r.URL.Path) {
				x.w.Header().Add("Allow", method)
			}
		}
		return errMethod
	})))
	return r
}

// methods are those of all operations.
var methods = []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}

// nowhere returns the operation of requests without a route. Only admitted callers get its
// answer.
func nowhere(answer func(x *exchange) error) *operation {
	return &operation{spec: spec{path: unmatched}, serve: func(_ *api, x *exchange) error { return answer(x) }}
}

func (s *Server) route(w http.ResponseWriter, r *http.Request) {
	// Here, so that no route can forget it. A cache ignores our secrets and signatures, and would
	// give one caller's answer to the next.
	w.Header().Set("Cache-Control", "no-store")
	if isSpoken(r.URL.Path) {
		s.spoken.ServeHTTP(w, r)
		return
	}
	// Trailers arrive after the body, in the server's own request. The router
	// copies the request, and the copy shares the map only if it exists already.
	// Without this map the gate would not see unannounced trailers.
	if r.Trailer == nil {
		r.Trailer = http.Header{}
	}
	s.routes.ServeHTTP(w, r)
}

// Serve serves until Shutdown. ln must be a plain TCP listener.
func (s *Server) Serve(ln net.Listener) error {
	err := s.http.ServeTLS(ln, "", "")
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// Shutdown stops accepting connections, and waits for the requests in flight
// until ctx ends.
func (s *Server) Shutdown(ctx context.Context) error { return s.http.Shutdown(ctx) }
