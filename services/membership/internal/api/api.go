// Package api serves a node's HTTPS API. Users and admins call it to manage users, invites, rooms and members, and to read
// the audit log. Load balancers call it to check whether the node is ready.
//
// Package health checks readiness every few seconds, and handlers use its latest result. Only the lease (a quorum's
// confirmation that the node's access data is current) is checked on every request. If a result is missing or stale, the
// response is 503, so that load balancers avoid the node.
//
// Requests under /v1 are signed with the user's key. After routing, each goes through these steps, even if it will end in
// 404 or 405:
//
//  1. auth.go checks the per-address rate limit, lease, size, concurrency limit, signature, key status, per-key rate limit and
//     nonce, in that order. Until the key is known to be an active user's, every failure gets the same response on every path.
//  2. Package schema validates the parameters.
//  3. may.go checks the caller's permissions.
//  4. For a change, package admin writes an audit entry. Before each write, operation.go repeats the checks that may be outdated.
//
// /hooks and /read use a token instead of a key (see package webhook). /metrics/… uses a separate secret for Prometheus (see
// package exposition).
//
// The route table in operations describes each route with its parameters, responses and errors. The
// router, the request validation and /openapi.json are all generated from it.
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
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/room/files"
	"unibus.internal/services/membership/internal/accounts/appwatch"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/accounts/issuerkeys"
	"unibus.internal/services/membership/internal/accounts/streamaudit"
	"unibus.internal/services/membership/internal/api/bridge"
	"unibus.internal/services/membership/internal/api/exposition"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/sso"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/api/webhook"
	"unibus.internal/services/membership/internal/node/health"
	"unibus.internal/services/membership/internal/rooms/gateway"
	"unibus.internal/services/membership/internal/rooms/presence"
	"unibus.internal/services/membership/internal/rooms/queues"
	"unibus.internal/services/membership/internal/rooms/recorder"
	"unibus.internal/services/membership/internal/watch/forecast"
)

// Config configures a Server.
type Config struct {
	Health  *health.Checker
	Log     *slog.Logger
	TLS     *tls.Config
	Version string
	// StateDir is the directory for files that must survive a restart. It may be empty.
	StateDir string

	View    *lease.View        // the in-memory copy of the access records
	Store   *change.Store      // shared with all other code in the process that changes records
	Rooms   *recorder.Recorder // the stored messages of durable rooms
	Audit   *audit.Writer      // must be running, like the View
	Conn    *nats.Conn         // reads the audit log
	Blobs   *files.Store
	Lease   time.Duration      // how long the View stays valid after it last heard from a quorum
	Cluster func() bus.Cluster // state of all nodes, as this node knows it
	// IsClockContradicted reports whether the other nodes find this node's clock wrong. It may be nil.
	IsClockContradicted func() bool

	AppReservations func(bus.AppAccount) *bus.AppReservations // returns nil if they are unknown
	AppFigures      *appwatch.Watcher                         // statistics of the streams and consumers in application accounts
	ClientCA        func() string                             // the CA certificates that clients must trust, as PEM

	Presence *presence.Tracker // who is connected, and who has been absent
	Queues   *queues.Service
	Gateway  *gateway.Gateway // creates queues

	IssuerKeys  *issuerkeys.Fetcher // may be nil
	ConnEvents  *connevents.Tracker // why logins were rejected and why connections were closed
	StreamAudit *streamaudit.Recorder

	NodeAddresses  func() string  // the value of protocol.NodesHeader; may be nil
	Bridge         *bridge.Bridge // serves WebSocket; nil if WebSocket is turned off
	BrowserOrigins []string       // origins of the web pages that may use WebSocket and /read

	Authorities  []string       // host:port for which clients may sign requests to this node; never empty
	Proxies      []netip.Prefix // proxies whose X-Forwarded-For is trusted
	KeyRate      throttle.Rate  // per admin; other users may send a tenth as many requests a second
	AddressRate  throttle.Rate  // per IPv4 address or IPv6 /64
	MaxRequests  int            // requests in flight after the signature check
	MemberLimits bus.MemberLimits
	// MaxConnections limits the number of HTTP connections. If it is 0, the limit is derived from the open file limit.
	MaxConnections int

	Signer  sso.Signer // signs SSO challenges; the key is the same on every node
	Metrics prometheus.Registerer
	Scrapes *exposition.Handler
	Now     func() time.Time // nil: time.Now
}

// Server serves the API over TLS.
type Server struct {
	http     *http.Server
	routes   chi.Router
	auth     *authMiddleware
	webhooks *webhook.Handler // serves /hooks and /read
	scrapes  http.Handler

	forecaster *forecast.Forecaster
	bridge     *bridge.Bridge // may be nil
}

// ProofMargin is the time allowed, on top of one lease duration, for confirming that all services have applied a
// change.
const ProofMargin = 5 * time.Second

// adminRateFactor is how many times more requests a second an admin may send than another user. Otherwise one member
// could keep two CPUs of each node busy, and a revocation would take ten times as long.
const adminRateFactor = 10

// NewServer returns a Server with all routes.
func NewServer(cfg Config) *Server {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}

	apiMetrics := newMetrics(cfg.Metrics, cfg.Audit.Dropped)

	// denials writes rejected requests to the audit log, at a limited rate for each user.
	denials := &denialAuditor{writer: cfg.Audit, now: cfg.Now, metrics: apiMetrics, denials: throttle.NewRateLimiter[bus.UserKey](denialRate)}

	auth := newAuthMiddleware(cfg, apiMetrics, denials)
	a := newAPI(cfg, apiMetrics, denials)

	s := &Server{
		auth:       auth,
		bridge:     cfg.Bridge,
		scrapes:    limitScrapes(cfg, apiMetrics),
		forecaster: a.forecaster,
		routes:     newRouter(cfg.Health, openAPIDocument(cfg.Version), auth, a),
		// Webhooks and read tokens authenticate with a secret, and have slots of their own.
		webhooks: webhook.New(webhook.Config{
			View: cfg.View, Store: cfg.Store, Recorder: cfg.Rooms, Now: cfg.Now, MaxRequests: cfg.MaxRequests,
			LargeBodies: throttle.NewSemaphore("large messages of hooks", maxLargeBodies, maxLargeBodiesPerUser),
		}),
	}

	s.http = &http.Server{
		Handler: http.HandlerFunc(s.serveHTTP), TLSConfig: cfg.TLS,
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: bodyTimeout,
		WriteTimeout: 2*lease.MaxLease + 2*ProofMargin, // twice the longest time that confirming a change may take
		IdleTimeout:  60 * time.Second, MaxHeaderBytes: 16 << 10, ConnState: auth.conns.OnConnState, ConnContext: auth.conns.ConnContext,
		ErrorLog: slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
	}

	// At shutdown, release the readers that are waiting for messages.
	s.http.RegisterOnShutdown(sync.OnceFunc(s.webhooks.Stop))
	return s
}

// newAuthMiddleware returns the middleware that authenticates requests, and limits them by source address, by user and in
// total. Most limits are fractions of cfg.MaxRequests, so that no kind of caller can take all request slots.
func newAuthMiddleware(cfg Config, apiMetrics *metrics, denials *denialAuditor) *authMiddleware {
	memberRate := throttle.Rate{PerSecond: cfg.KeyRate.PerSecond / adminRateFactor, Burst: cfg.KeyRate.Burst}
	maxReaders := readersPerSlot * cfg.MaxRequests
	quarter := max(1, cfg.MaxRequests/4)

	auth := &authMiddleware{
		cfg: cfg, audit: denials, metrics: apiMetrics, bodyTimeout: bodyTimeout,
		nonces: &nonceCache{capacity: maxCachedNonces}, ssoVerifier: sso.New(cfg.Signer, cfg.Now),

		addressLimiter: throttle.NewRateLimiter[netip.Prefix](cfg.AddressRate),
		adminLimiter:   throttle.NewRateLimiter[bus.UserKey](cfg.KeyRate),
		memberLimiter:  throttle.NewRateLimiter[bus.UserKey](memberRate),
		conns:          throttle.NewConnLimiter(cfg.MaxConnections, cfg.Proxies),

		// Bodies are read before a request gets its slot, so slow senders have a larger pool of their own.
		bodyReaders: throttle.NewSemaphore("requests in flight", maxReaders, maxReaders),
		inFlight:    throttle.NewSemaphore("requests in flight", cfg.MaxRequests, cfg.MaxRequests),
		// Members may use 7/8 of the slots, which leaves the rest to admins. One member may use a quarter.
		memberInFlight: throttle.NewSemaphore("requests of members in flight", max(1, cfg.MaxRequests*7/8), quarter),
		enrollments:    throttle.NewSemaphore("joining hosts", quarter, quarter),
	}
	auth.processID, _ = sig.NewNonce(rand.Reader) // processID stays empty, and so unusable, if the random source fails
	return auth
}

// newAPI returns the handlers of the signed API, with the services that they use.
func newAPI(cfg Config, apiMetrics *metrics, denials *denialAuditor) *api {
	forecaster := forecast.New(forecast.Config{
		View: cfg.View, Store: cfg.Store, Rooms: cfg.Rooms, Blobs: cfg.Blobs, Cluster: cfg.Cluster, MemberLimits: cfg.MemberLimits,
		Metrics: cfg.Metrics, Log: cfg.Log, Now: cfg.Now,
	})

	delayed := &delayedAudit{stateDir: cfg.StateDir, log: cfg.Log, countFailure: func() {
		cfg.Health.CountAuditFailure()
		apiMetrics.auditFailed.Inc()
	}}
	delayed.checkPreviousRun()

	a := &api{
		forecaster: forecaster, presence: cfg.Presence, issuerKeys: cfg.IssuerKeys, queues: cfg.Queues, gateway: cfg.Gateway,
		connEvents: cfg.ConnEvents, streamAudit: cfg.StreamAudit, isClockContradicted: cfg.IsClockContradicted,
		admin: admin.New(admin.Config{
			Conn: cfg.Conn, View: cfg.View, Store: cfg.Store, Audit: cfg.Audit, Now: cfg.Now,
			Contents: roomContents{cfg.Rooms, cfg.View, cfg.Blobs, cfg.Store},
			Unrecorded: func(e bus.AuditEntry, proceeds bool, err error) {
				cfg.Log.Warn("attempt not recorded", "action", e.Action, "request", e.Request, "actor", e.Actor,
					"user", e.User, "room", e.Room, "proceeds", proceeds, "err", err)
			},
			Delayed: func(e bus.AuditEntry, proceeds bool, result <-chan error) { go delayed.watch(e, proceeds, result) },
			Changed: apiMetrics.observeChange,
		}),
		view: cfg.View, recorder: cfg.Rooms, blobs: cfg.Blobs, audit: denials, cluster: cfg.Cluster,
		reservations:   cfg.AppReservations,
		appStats:       cfg.AppFigures,
		clientCA:       cfg.ClientCA,
		changeTimeout:  cfg.Lease + ProofMargin,                     // how long confirming a change may take
		auditVerifySem: make(chan struct{}, 1), metrics: apiMetrics, // one verification of the audit log at a time
		quotas: &quotaManager{
			limits: cfg.MemberLimits, view: cfg.View, blobs: cfg.Blobs,
			clusterSpace: cfg.Rooms.Space, now: cfg.Now, usage: map[quotaHolder]*quotaUsage{},
		},
		largeBodies: throttle.NewSemaphore("large requests", maxLargeBodies, maxLargeBodiesPerUser),
		transfers:   throttle.NewSemaphore("file transfers", maxTransfers, maxTransfersPerUser),
	}
	apiMetrics.registerTransferGauge(cfg.Metrics, a.transfers.InUse)
	return a
}

// newRouter returns the router for everything but webhooks and Prometheus scrapes, and stores it and its operations in
// a. The router matches a request to its operation before authentication. Only the health probes, the OpenAPI document,
// the single sign-on offer and WebSocket are public.
func newRouter(checker *health.Checker, openAPIDoc []byte, auth *authMiddleware, a *api) chi.Router {
	r := chi.NewRouter()

	endpoints := health.NewEndpoints(checker, a.knownCluster)
	for _, method := range probeMethods {
		r.Method(method, "/healthz", healthHandler(endpoints.Healthz))
		r.Method(method, "/readyz", healthHandler(endpoints.Readyz))
		r.MethodFunc(method, "/livez", serveLivez)
	}

	r.Get(protocol.WebSocketPath, auth.handleWebSocket)
	r.Get(route.SSOPath, auth.handleSSOOffer)
	r.Get("/openapi.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(openAPIDoc)
	})

	a.routes = r
	a.operations = map[string]*operation{}
	for _, o := range operations() {
		a.operations[o.Method+" "+o.Path] = &o // batch requests look up their operations here
		r.Method(o.Method, o.Path, auth.handler(a, &o))
	}

	// This route is kept out of operations(), because it upgrades the connection instead of returning JSON.
	publishStream := publishStreamOperation()
	r.Method(publishStream.Method, publishStream.Path, auth.handler(a, &publishStream))

	// Unknown routes go through authentication too, so that outsiders can't discover which paths exist.
	r.NotFound(auth.handler(a, fallbackOperation(func(*exchange) error {
		return bus.E(bus.NotFound, "there is no such route").WithReason(bus.ReasonNoRoute).WithHint("GET /openapi.json lists them")
	})))
	r.MethodNotAllowed(auth.handler(a, fallbackOperation(func(x *exchange) error {
		for _, method := range routedMethods {
			if r.Match(chi.NewRouteContext(), method, x.r.URL.Path) {
				x.w.Header().Add("Allow", method)
			}
		}
		return problem.ErrMethod
	})))
	return r
}

// routedMethods lists the HTTP methods that operations use.
var routedMethods = []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}

// fallbackOperation returns the operation for requests that match no route. Only authenticated callers get
// its response.
func fallbackOperation(respond func(x *exchange) error) *operation {
	return &operation{
		Path:  unmatchedRoute,
		serve: func(_ *api, x *exchange) error { return respond(x) },
	}
}

// serveHTTP passes each request to the webhook handler, the Prometheus scrape handler or the API router.
func (s *Server) serveHTTP(w http.ResponseWriter, r *http.Request) {
	// Set the header here so that no route can forget it. HTTP caches ignore our secrets and signatures, and would
	// serve one caller's response to the next.
	w.Header().Set("Cache-Control", "no-store")

	if webhook.HandlesPath(r.URL.Path) {
		s.serveWebhook(w, r)
		return
	}
	if exposition.IsScrape(r) {
		s.scrapes.ServeHTTP(w, r)
		return
	}

	// The auth middleware must see any trailers, which net/http adds to its own request after the body has been read.
	// The router works on a copy of the request, which shares the Trailer map only if that exists already. So create it
	// now, or unannounced trailers would go unnoticed.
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

// Shutdown closes the WebSocket connections, stops accepting connections, and waits for the requests in flight until
// ctx is canceled.
func (s *Server) Shutdown(ctx context.Context) error {
	if s.bridge != nil {
		s.bridge.Close()
	}
	return s.http.Shutdown(ctx)
}

// UpdateForecast measures the usage of all capacity limits and forecasts when each will be reached. It does nothing
// unless a new measurement is due.
func (s *Server) UpdateForecast(ctx context.Context) { s.forecaster.Update(ctx) }

// Drain tells the clients on WebSockets to move to another node.
func (s *Server) Drain() {
	if s.bridge != nil {
		s.bridge.Drain()
	}
}
