package main

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"net/url"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/health/probe"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/authcallout/internal/callout"
	"unibus.internal/services/authcallout/internal/connlimit"
	"unibus.internal/services/authcallout/internal/handover"
	"unibus.internal/services/authcallout/internal/lastlease"
	"unibus.internal/services/authcallout/internal/overload"
)

// process is the running service.
type process struct {
	cfg            config
	log            *slog.Logger
	keys           []callout.Keys
	registry       *prometheus.Registry
	status         atomic.Value // string, for systemd and /readyz
	authConns      []*nats.Conn
	ctrlConn       *nats.Conn
	hasConns       atomic.Bool // authConns and ctrlConn are set
	busConn        *nats.Conn
	busNKey        string // nkey of busConn
	view           *lease.View
	audit          *audit.Writer
	reports        connreport.Reporter
	service        *callout.Service
	enforcer       *callout.Enforcer
	overload       overload.Watcher
	isVerified     atomic.Bool               // verifyCallout has succeeded, and the service isn't stopping
	leaseChanges   chan bool                 // receives whether the lease is held, at each change
	connErrors     chan error                // errors of permanently closed connections
	lastNodeReport atomic.Pointer[time.Time] // when the last node health report arrived
}

// nodeReportTTL is how long a health report from this node's membership service stays valid. A new one arrives every
// two seconds. Without a valid report, the service responds to requests whenever it holds its lease.
const nodeReportTTL = 10 * time.Second

// newProcess returns a process that isn't connected yet, with its build and process metrics registered.
func newProcess(cfg config, log *slog.Logger, keys []callout.Keys) *process {
	p := &process{
		cfg: cfg, log: log, keys: keys, registry: prometheus.NewRegistry(), leaseChanges: make(chan bool, 16),
		connErrors: make(chan error, authConnections+2), // one for each NATS connection
	}
	p.setStatus("starting")

	buildInfo := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "unibus_build_info", Help: "Always 1. The labels identify the service, its version and its Go version.",
		ConstLabels: prometheus.Labels{"version": version, "go": runtime.Version(), "service": "authcallout"},
	})
	buildInfo.Set(1)
	p.registry.MustRegister(buildInfo)
	registerProcessMetrics(p.registry, time.Now())
	return p
}

// rootCAs returns the CAs that the test connections trust. They are the same as for sys.Connect.
func (p *process) rootCAs() (*x509.CertPool, error) { return userfile.LoadRootCAs(p.cfg.caFile) }

// setStatus sets the status text of `systemctl status` and /readyz.
func (p *process) setStatus(status string) {
	if p.status.Swap(status) != status {
		_, _ = daemon.SdNotify(false, "STATUS="+status)
		p.log.Info("status", "is", status)
	}
}

func (p *process) logNATSError(_ *nats.Conn, sub *nats.Subscription, err error) {
	subject := ""
	if sub != nil {
		subject = sub.Subject
	}
	p.log.Error("nats", "err", err, "subject", subject)
}

// inspectServer waits until the local nats-server responds, and checks the INFO that it sends. It returns an error if
// the server's configuration could admit unauthenticated clients: no authentication, no nonce, no TLS, or a version in
// which clients can bypass the auth callout. It returns nil if ctx is canceled first.
func (p *process) inspectServer(ctx context.Context) error {
	for ctx.Err() == nil {
		info, err := p.readInfo(ctx)
		if err != nil {
			p.setStatus("waiting for the own nats-server: " + err.Error())
			_, _ = daemon.SdNotify(false, daemon.SdNotifyWatchdog) // keep systemd's watchdog satisfied during the wait
			_ = tick.Pause(ctx, serverRetryInterval)
			continue
		}
		return checkServerInfo(info, p.cfg.natsURL)
	}
	return nil
}

// checkServerInfo returns an error if a server setting could admit unauthenticated clients.
func checkServerInfo(info natsinfo.Info, serverURL string) error {
	switch {
	case !info.AuthRequired:
		return fmt.Errorf("%s lets clients in without authentication: see authorization in conf.d/accounts.conf", serverURL)
	case info.Nonce == "":
		return fmt.Errorf("%s offers no nonce to sign, so clients cannot log in with a key: its "+
			"configuration must contain at least one nkey user", serverURL)
	case !info.TLSRequired:
		return fmt.Errorf("%s does not require TLS: see conf.d/tls.conf", serverURL)
	case !sys.VersionAllowed(info.Version):
		return fmt.Errorf("%s is nats-server %s; the oldest allowed is %s", serverURL, info.Version, sys.OldestVersion)
	}
	return nil
}

// readInfo fetches the INFO with which the local nats-server greets a new connection.
func (p *process) readInfo(ctx context.Context) (natsinfo.Info, error) {
	u, err := url.Parse(p.cfg.natsURL)
	if err != nil {
		return natsinfo.Info{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return natsinfo.ReadInfo(ctx, u.Host)
}

// connect opens the service's NATS connections, creates its components, and subscribes to authorization requests. serve
// then starts the components.
func (p *process) connect() error {
	if err := p.openConnections(); err != nil {
		return err
	}

	// The View and the Service have callbacks that use p.enforcer, which is created last. That is safe, because the View
	// doesn't run until serve, and the Service gets no requests until Listen.
	if err := p.createView(); err != nil {
		return err
	}
	if err := p.createService(); err != nil {
		return err
	}
	if err := p.createEnforcer(); err != nil {
		return err
	}
	p.registerComponentMetrics()

	if err := p.enforcer.Watch(); err != nil {
		return err
	}
	return p.service.Listen(p.authConns...)
}

// openConnections connects to account AUTH for the authorization requests, and to account CTRL for the access records
// and the requests to servers.
func (p *process) openConnections() (err error) {
	for n := range authConnections {
		nc, err := sys.Connect(p.connSettings(authSeedFile, fmt.Sprintf("auth %d", n+1), slowPingInterval))
		if err != nil {
			return err
		}
		p.authConns = append(p.authConns, nc)
	}
	if p.ctrlConn, err = sys.Connect(p.connSettings(ctrlSeedFile, "control", 0 /* default ping interval */)); err != nil {
		return err
	}
	p.hasConns.Store(true)
	return nil
}

// createView creates the in-memory copy of the access records, and subscribes to this node's health reports.
func (p *process) createView() (err error) {
	p.view, err = lease.New(lease.Config{
		Conn: p.ctrlConn, Service: "authcallout", Node: p.cfg.node, Lease: p.cfg.lease, Log: p.log,
		OnLease:  func(held bool) { p.leaseChanges <- held },
		OnChange: func(c access.Change, done func(lease.EnforcementResult)) { p.enforcer.HandleChange(c, done) },
	})
	if err != nil {
		return err
	}

	_, err = p.ctrlConn.Subscribe(protocol.NodeSubject(p.cfg.node), p.handleNodeReport)
	return err
}

// createService creates the Service, which decides logins, with its audit log writer and connection limiter.
func (p *process) createService() (err error) {
	p.audit = audit.NewWriter(audit.Config{
		Conn: p.ctrlConn, Instance: p.view.Instance(), Log: p.log,
		Home: func(nkey string) bus.AppAccount { return access.HomeOf(p.view.State(), nkey) },
	})
	connLimiter := connlimit.New()
	if err := connLimiter.Watch(p.ctrlConn); err != nil {
		return err
	}

	mover, err := handover.Listen(handover.Config{Node: p.cfg.node, Control: p.ctrlConn, URL: p.cfg.natsURL, Roots: p.rootCAs, Log: p.log})
	if err != nil {
		return err
	}

	p.service, err = callout.New(callout.Config{
		View: p.view, Node: p.cfg.node, Keys: p.keys, TTL: p.cfg.ttl, Log: p.log, Metrics: callout.NewMetrics(p.registry),
		Audit: p.audit, Now: time.Now, MachineSessions: p.cfg.machineSessions, RateLimit: p.cfg.rateLimit,

		Places:  connLimiter, // enforces the connection limits of application accounts
		Reports: &p.reports,  // publishes rejected logins and closed connections

		// unibus signs its own test logins with these keys, so that they aren't reported as real rejections.
		ProbeKeys: slices.Concat([]string{p.busNKey}, p.cfg.backupKeys, p.cfg.restoreKeys),

		// After an outage, a server admits nobody until the Enforcer has checked its open connections.
		IsSwept: func(node string) bool { return p.enforcer.IsSwept(node) },

		BackupKeys:  callout.BackupKeys{Snapshot: p.cfg.backupKeys, Restore: p.cfg.restoreKeys},
		HandoverKey: mover.PublicKey(),
	})
	if err != nil {
		return err
	}
	return p.service.UseControl(p.ctrlConn)
}

// createEnforcer creates the Enforcer, which closes connections that have lost access. It also opens the connection to
// account BUS, through which the Enforcer notifies their users.
func (p *process) createEnforcer() (err error) {
	if p.busConn, err = sys.Connect(p.connSettings(busSeedFile, "notices", slowPingInterval)); err != nil {
		return err
	}
	p.enforcer = callout.NewEnforcer(callout.EnforcerConfig{
		View: p.view, Service: p.service, Control: p.ctrlConn, Notices: p.busConn,
		Services: slices.Concat([]string{p.busNKey}, p.cfg.serviceKeys, p.cfg.backupKeys, p.cfg.restoreKeys),
		Peers:    p.view.Nodes,
		Node:     p.cfg.node, Limit: p.cfg.maxUserConns, TTL: p.cfg.ttl, Log: p.log, Metrics: callout.NewEnforceMetrics(p.registry), Now: time.Now,
		MachineSessions: p.cfg.machineSessions,
	})

	// Connection events may be lost during a reconnect, or by a slow subscription.
	p.ctrlConn.SetReconnectHandler(func(*nats.Conn) { p.enforcer.Resync() })
	p.ctrlConn.SetErrorHandler(func(nc *nats.Conn, sub *nats.Subscription, err error) {
		p.logNATSError(nc, sub, err)
		if errors.Is(err, nats.ErrSlowConsumer) {
			p.enforcer.Resync()
		}
	})
	return nil
}

// registerComponentMetrics registers the metrics that are read from the audit log writer, the View and the Enforcer.
func (p *process) registerComponentMetrics() {
	p.registry.MustRegister(
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "unibus_audit_dropped_total",
			Help: "Audit log entries lost because too many arrived at once or the cluster had no quorum for too long.",
		}, func() float64 { return float64(p.audit.Dropped()) }),
		newGaugeFunc("unibus_lease_held",
			"1 if a quorum has recently confirmed that this service's access data is current. Otherwise the service cannot accept "+
				"logins.", func() float64 {
				_, held := p.view.Lease()
				return boolToFloat(held)
			}),
		newGaugeFunc("unibus_kv_broken_records", "Stored access records that cannot be decoded. unibus denies the access that such a record describes.", func() float64 {
			return float64(len(p.view.State().UnreadableRecords()))
		}),
		newGaugeFunc("unibus_enforce_connections", "Open user connections on all reachable NATS servers.", func() float64 {
			return float64(p.enforcer.NumConnections())
		}),
		newGaugeFunc("unibus_enforce_connections_closing",
			"Connections that unibus is trying to close, and that nats-server has not yet reported as closed.", func() float64 {
				return float64(p.enforcer.NumClosing())
			}),
	)
}

func newGaugeFunc(name, help string, f func() float64) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, f)
}

func boolToFloat(ok bool) float64 {
	if ok {
		return 1
	}
	return 0
}

func (p *process) closeConnections() {
	for _, nc := range append(p.authConns, p.ctrlConn, p.busConn) {
		if nc != nil {
			nc.Close()
		}
	}
}

// serve runs the service's components and its main loop until ctx is canceled or the service fails, and returns the
// exit code.
func (p *process) serve(ctx context.Context) int {
	// Neither context follows ctx, so that the components can be stopped in order below.
	loginCtx, stopLogins := context.WithCancel(context.WithoutCancel(ctx))
	backgroundCtx, stopBackground := context.WithCancel(context.WithoutCancel(ctx))
	defer stopBackground()
	defer stopLogins()

	var logins, background sync.WaitGroup
	logins.Go(func() { p.service.Run(loginCtx) })
	background.Go(func() { p.view.Run(backgroundCtx) })
	background.Go(func() { p.audit.Run(backgroundCtx) })
	background.Go(func() { p.enforcer.Run(backgroundCtx) })
	background.Go(func() { p.relayConditions(backgroundCtx) })
	background.Go(func() { p.reports.Run(backgroundCtx, p.ctrlConn.Publish) })
	background.Go(func() {
		lastlease.Watch(backgroundCtx, lastlease.Config{
			Dir: p.cfg.stateDir, TTL: p.cfg.ttl, Lease: p.view.Lease, OnOverdue: p.enforcer.CloseOverdue, Log: p.log, Now: time.Now,
		})
	})

	verified := make(chan error, 1)
	go func() { verified <- p.verifyCallout(loginCtx) }()
	p.setStatus("waiting for a lease")
	exitCode := p.handleEvents(ctx, verified)

	_, _ = daemon.SdNotify(false, daemon.SdNotifyStopping)
	p.isVerified.Store(false)

	// First wait until no server can act on an authorization response any more. Only then flush the audit log and
	// release the lease.
	stopLogins()
	logins.Wait()
	stopBackground()
	background.Wait()
	p.log.Info("stopped")
	return exitCode
}

// handleEvents is the service's main loop. It runs until ctx is canceled or the service fails, and returns the exit
// code. verified receives the result of the startup self-test.
func (p *process) handleEvents(ctx context.Context, verified <-chan error) int {
	for {
		select {
		case <-ctx.Done():
			return 0
		case held := <-p.leaseChanges:
			p.handleLeaseChange(ctx, held)
		case err := <-p.connErrors:
			p.log.Error("cannot go on", "err", err)
			return exitUnavailable
		case err := <-verified:
			if err != nil {
				return logStartupError(p.log, exitConfig, err)
			}
			p.isVerified.Store(true)
			p.log.Info("verified: the local server asks this service about unknown clients, and refuses them")
		case <-tick.NextTick(time.Now(), statusInterval):
			p.reportStatus(ctx)
		}
	}
}

// handleNodeReport handles a health report from this node's membership service. If the node is out of service, this
// instance releases its lease and handles no more logins, and the other nodes' instances respond for the node's server.
func (p *process) handleNodeReport(msg *nats.Msg) {
	var report protocol.NodeReport
	if json.Unmarshal(msg.Data, &report) != nil || report.V != 1 {
		return
	}

	outOfServiceReason := "" // empty while the node is in service
	if report.Away {         // the node has taken itself out of service
		outOfServiceReason = "faulty"
		if len(report.Faults) > 0 {
			outOfServiceReason = report.Faults[0].What
		}
	}

	now := time.Now()
	p.lastNodeReport.Store(&now)
	p.view.SetOutOfService(outOfServiceReason)
}

// handleLeaseChange stops deciding logins when the lease is lost, and resumes when it is held again. The lease
// guarantees that the service's copy of the access records is current. Before resuming, it closes the local server's
// connections that lost access in the meantime. If that fails, reportStatus tries again.
func (p *process) handleLeaseChange(ctx context.Context, held bool) {
	if !held {
		p.service.Leave()
		return
	}

	if !p.enforcer.SweepLocalServer(ctx) {
		p.setStatus("waiting for the own server's list of connections")
		return
	}
	p.service.Join()
	p.enforcer.Resync() // recheck the connections on all servers
}

// reportStatus notifies the systemd watchdog and updates the status text. It runs in the main loop, so that a hanging
// loop is noticed. If the service has a lease but isn't deciding logins yet (Joined), it tries again to start doing so.
func (p *process) reportStatus(ctx context.Context) {
	_, _ = daemon.SdNotify(false, daemon.SdNotifyWatchdog)

	// A health report may have taken this instance out of service. Undo that if the report is outdated.
	// handleNodeReport applies any newer one.
	if at := p.lastNodeReport.Load(); at != nil && time.Since(*at) >= nodeReportTTL {
		p.view.SetOutOfService("")
	}

	_, held := p.view.Lease()
	switch {
	case !held:
		p.setStatus("no lease: " + p.view.Fault())
	case !p.service.Joined():
		p.handleLeaseChange(ctx, true /* held */)
	default:
		p.setStatus("answering")
	}
}

// verifyCallout is a startup self-test that the local server sends authorization requests to this service. A server
// without the auth callout would either deny all users or admit anybody. The test connects without a key and with an
// unknown key. Both must be denied, and the request for the unknown key must arrive here.
//
// It returns nil if the test passes. It also returns nil if ctx is canceled, which happens only at shutdown, when the
// caller no longer reads the result.
func (p *process) verifyCallout(ctx context.Context) error {
	unknownUser, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		return err
	}
	publicKey, _ := unknownUser.PublicKey()
	key, err := bus.ParseUserKey(publicKey)
	if err != nil {
		return err
	}

	requestArrived, forget := p.service.Expect(key)
	defer forget()

	for rejections := 0; ctx.Err() == nil; {
		if err := p.view.WaitLease(ctx); err != nil {
			return nil // stopping
		}

		// Wait until a request could arrive here: this instance must be connected, and have joined the instances that
		// take requests.
		if !p.isListening() {
			_ = tick.Pause(ctx, 100*time.Millisecond)
			continue
		}

		admitted, rejected := p.probe(publicKey, unknownUser)
		if admitted {
			return fmt.Errorf("%s admits unauthenticated clients", p.cfg.natsURL)
		}
		select {
		case <-requestArrived:
			return nil // the test has passed
		default:
		}

		// The request didn't arrive here. Another instance may have taken it, so try several times, with growing
		// pauses. Count the attempt only if the server denied the login, and this instance is still taking requests
		// (Joined). It stops taking them if it loses its lease, which may have happened during the probe.
		if rejected && p.service.Joined() {
			rejections++
			if rejections == maxProbes {
				return fmt.Errorf("%s refuses unknown clients without asking this service: see auth_callout in conf.d/accounts.conf", p.cfg.natsURL)
			}
		}
		_ = tick.Pause(ctx, min(maxProbeInterval, time.Duration(rejections+1)*maxProbeInterval/20))
	}
	return nil
}

// maxProbes and maxProbeInterval bound the test connections with which verifyCallout checks the local server at
// startup. The first probe usually reaches this instance. Retries are needed if another instance takes the request, as
// it may on a busy host. The first pauses are short, and all fifty probes take 8 s.
const (
	maxProbes        = 50
	maxProbeInterval = 200 * time.Millisecond
)

// statusInterval is the interval at which the service reports to systemd.
const statusInterval = 2 * time.Second

// serverRetryInterval is the time between two attempts to reach the local nats-server.
const serverRetryInterval = 100 * time.Millisecond

// isListening reports whether the local nats-server can currently send authorization requests to this instance.
func (p *process) isListening() bool {
	for _, nc := range p.authConns {
		if !nc.IsConnected() {
			return false
		}
	}
	return p.service.Joined()
}

// probe tries to connect to the local server twice: without a key, and with the unregistered publicKey. admitted
// reports whether either attempt succeeded. rejected reports whether the second attempt was denied; only that attempt
// can be recognized when it reaches this service.
func (p *process) probe(publicKey string, keyPair nkeys.KeyPair) (admitted, rejected bool) {
	common := []nats.Option{
		nats.ClientTLSConfig(nil, p.rootCAs), nats.NoReconnect(), nats.Timeout(2 * time.Second),
		nats.Name(p.probeName()),
	}

	for _, opts := range [][]nats.Option{common, append(common, nats.Nkey(publicKey, keyPair.Sign))} {
		nc, err := nats.Connect(p.cfg.natsURL, opts...)
		if err == nil {
			nc.Close()
			return true, false
		}
		rejected = errors.Is(err, nats.ErrAuthorization)
	}
	return false, rejected
}

// probeName returns the client name for this instance's test connections. It carries a signature by which every auth
// service tells them from ordinary rejected clients. If the key can't be read, the name is unsigned.
func (p *process) probeName() string {
	key, err := userfile.ReadSeed(filepath.Join(p.cfg.credsDir, busSeedFile))
	if err != nil {
		return callout.ProbeName
	}
	defer key.Wipe()
	return probe.Name(callout.ProbeName, key, time.Now())
}

// startAdmin serves metrics, health checks and profiles on the loopback listener ln, and tells systemd that the unit
// has started.
func (p *process) startAdmin(ln net.Listener) {
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(p.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintln(w, `{"status":"ok"}`) })
	mux.HandleFunc("/readyz", p.serveReadyz)
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)

	srv := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go func() {
		if err := srv.Serve(ln); err != nil && !errors.Is(err, net.ErrClosed) {
			p.log.Error("the admin listener has failed", "err", err)
		}
	}()

	// Don't wait for a quorum before telling systemd, or the first node of a cluster could never start.
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady)
}

// serveReadyz responds with the service's status text. The HTTP status is 200 if verifyCallout has succeeded and this
// instance is deciding logins, and 503 otherwise.
func (p *process) serveReadyz(w http.ResponseWriter, _ *http.Request) {
	status, _ := p.status.Load().(string)
	code := http.StatusServiceUnavailable
	if p.isVerified.Load() {
		if _, held := p.view.Lease(); held && p.service.Joined() { // Joined means that it takes authorization requests
			code = http.StatusOK
		}
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(map[string]string{"status": status})
}
