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
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/services/authcallout/callout"
)

// process is the running service.
type process struct {
	cfg     config
	log     *slog.Logger
	keys    []callout.Keys
	reg     *prometheus.Registry
	status  atomic.Value // string, for systemd and /readyz
	auth    []*nats.Conn
	ctrl    *nats.Conn
	bus     *nats.Conn
	busKey  string // nkey of bus
	view    *lease.View
	audit   *audit.Writer
	service *callout.Service
	enforce *callout.Enforcer
	ready   atomic.Bool
	leases  chan bool
	lost    chan error                // connections that have ended for good
	judged  atomic.Pointer[time.Time] // time of the last judgement
}

// judgedFor is the time for which a judgement counts: a report of this node's
// membership service about the node. A new one arrives every two seconds. Without a
// judgement only the lease decides.
const judgedFor = 10 * time.Second

func newProcess(cfg config, log *slog.Logger, keys []callout.Keys) *process {
	p := &process{cfg: cfg, log: log, keys: keys, reg: prometheus.NewRegistry(), leases: make(chan bool, 16), lost: make(chan error, authConnections+2)}
	p.setStatus("starting")
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "unibus_build_info", Help: "The running build.",
		ConstLabels: prometheus.Labels{"version": version, "go": runtime.Version(), "service": "authcallout"},
	})
	info.Set(1)
	p.reg.MustRegister(info)
	return p
}

// roots returns the CAs that the probes trust. They are the same as for
// sys.Connect.
func (p *process) roots() (*x509.CertPool, error) { return bus.Roots(p.cfg.ca) }

// setStatus sets the status text of `systemctl status` and /readyz.
func (p *process) setStatus(status string) {
	if p.status.Swap(status) != status {
		_, _ = daemon.SdNotify(false, "STATUS="+status)
		p.log.Info("status", "is", status)
	}
}

func (p *process) natsError(_ *nats.Conn, sub *nats.Subscription, err error) {
	subject := ""
	if sub != nil {
		subject = sub.Subject
	}
	p.log.Error("nats", "err", err, "subject", subject)
}

// inspectServer waits for the node's own nats-server. It returns an error if the
// server's configuration could admit strangers: no authentication, no nonce, no
// TLS, or a version in which clients can bypass the auth callout.
func (p *process) inspectServer(ctx context.Context) error {
	for ctx.Err() == nil {
		info, err := p.readInfo(ctx)
		if err != nil {
			p.setStatus("waiting for the own nats-server: " + err.Error())
			_, _ = daemon.SdNotify(false, daemon.SdNotifyWatchdog)
			_ = stream.Pause(ctx, lookPause)
			continue
		}
		return fault(info, p.cfg.natsURL)
	}
	return nil
}

// fault returns the setting that could admit a stranger.
func fault(i sys.Info, server string) error {
	switch {
	case !i.AuthRequired:
		return fmt.Errorf("%s lets clients in without authentication: see authorization in conf.d/accounts.conf", server)
	case i.Nonce == "":
		return fmt.Errorf("%s offers no nonce to sign, so no key can be proven: at least one user of its configuration must be an nkey", server)
	case !i.TLSRequired:
		return fmt.Errorf("%s does not require TLS: see conf.d/tls.conf", server)
	case !sys.VersionAllowed(i.Version):
		return fmt.Errorf("%s is nats-server %s; the oldest allowed is %s", server, i.Version, sys.OldestVersion)
	}
	return nil
}

func (p *process) readInfo(ctx context.Context) (sys.Info, error) {
	u, err := url.Parse(p.cfg.natsURL)
	if err != nil {
		return sys.Info{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return sys.ReadInfo(ctx, u.Host)
}

func (p *process) connect() (err error) {
	for n := range authConnections {
		nc, err := sys.Connect(p.link(authSeed, fmt.Sprintf("auth %d", n+1), rarely))
		if err != nil {
			return err
		}
		p.auth = append(p.auth, nc)
	}
	if p.ctrl, err = sys.Connect(p.link(ctrlSeed, "control", 0)); err != nil {
		return err
	}
	p.view, err = lease.New(lease.Config{
		Conn: p.ctrl, Service: "authcallout", Node: p.cfg.node, Lease: p.cfg.lease, Log: p.log,
		OnLease:  func(held bool) { p.leases <- held },
		OnChange: func(c access.Change, done func(lease.Enforced)) { p.enforce.Changed(c, done) },
	})
	if err != nil {
		return err
	}
	if _, err = p.ctrl.Subscribe(bus.NodeSubject(p.cfg.node), p.onJudgement); err != nil {
		return err
	}
	p.audit = audit.NewWriter(audit.Config{Conn: p.ctrl, Instance: p.view.Instance(), Log: p.log})
	p.service, err = callout.New(callout.Config{
		View: p.view, Node: p.cfg.node, Keys: p.keys, TTL: p.cfg.ttl, Log: p.log, Metrics: callout.NewMetrics(p.reg), Audit: p.audit, Now: time.Now,
		Swept: func(node string) bool { return p.enforce.Swept(node) }, Pace: p.cfg.pace,
	})
	if err != nil {
		return err
	}
	if err := p.service.WatchClaims(p.ctrl); err != nil {
		return err
	}
	if p.bus, err = sys.Connect(p.link(busSeed, "notices", rarely)); err != nil {
		return err
	}
	p.enforce = callout.NewEnforcer(callout.EnforcerConfig{
		View: p.view, Service: p.service, Control: p.ctrl, Notices: p.bus, Services: append([]string{p.busKey}, p.cfg.services...),
		Peers: p.view.Nodes,
		Node:  p.cfg.node, Limit: p.cfg.perUser, TTL: p.cfg.ttl, Log: p.log, Metrics: callout.NewEnforceMetrics(p.reg), Now: time.Now,
	})
	p.ctrl.SetReconnectHandler(func(*nats.Conn) { p.enforce.Resync() })
	p.ctrl.SetErrorHandler(func(nc *nats.Conn, sub *nats.Subscription, err error) {
		p.natsError(nc, sub, err)
		if errors.Is(err, nats.ErrSlowConsumer) {
			p.enforce.Resync()
		}
	})
	p.service.Listen(p.auth...)
	p.reg.MustRegister(
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "unibus_audit_dropped_total", Help: "Audit entries lost, because there were too many at once or no quorum for too long.",
		}, func() float64 { return float64(p.audit.Dropped()) }),
		gauge("unibus_lease_held", "1 while the service has a lease and may decide.", func() float64 {
			_, held := p.view.Lease()
			return number(held)
		}),
		gauge("unibus_kv_broken_records", "Records that cannot be decoded. Each denies access to its own key.", func() float64 { return float64(len(p.view.State().Broken())) }),
		gauge("unibus_enforce_connections", "Open connections of users, on all servers that answer.", func() float64 { return float64(p.enforce.Connections()) }),
		gauge("unibus_enforce_connections_closing", "Connections that must close and that no server has reported closed.", func() float64 { return float64(p.enforce.Closing()) }),
	)
	return p.enforce.Watch()
}

func gauge(name, help string, f func() float64) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, f)
}

func number(ok bool) float64 {
	if ok {
		return 1
	}
	return 0
}

func (p *process) closeConnections() {
	for _, nc := range append(p.auth, p.ctrl, p.bus) {
		if nc != nil {
			nc.Close()
		}
	}
}

// serve answers requests until ctx ends. At the end it waits until no answer can
// have an effect any more. Only then it writes the rest of the audit and releases
// the lease.
func (p *process) serve(ctx context.Context) int {
	answering, stopAnswering := context.WithCancel(context.WithoutCancel(ctx))
	deciding, stopDeciding := context.WithCancel(context.WithoutCancel(ctx))
	defer stopDeciding()
	defer stopAnswering()
	var work, state sync.WaitGroup
	work.Go(func() { p.service.Run(answering) })
	state.Go(func() { p.view.Run(deciding) })
	state.Go(func() { p.audit.Run(deciding) })
	state.Go(func() { p.enforce.Run(deciding) })
	proven := make(chan error, 1)
	go func() { proven <- p.provePath(answering) }()
	p.setStatus("waiting for a lease")
	code := 0
loop:
	for {
		select {
		case <-ctx.Done():
			break loop
		case held := <-p.leases:
			p.leaseChanged(ctx, held)
		case err := <-p.lost:
			p.log.Error("cannot go on", "err", err)
			code = exitUnavailable
			break loop
		case err := <-proven:
			if err != nil {
				code = fail(p.log, exitConfig, err)
				break loop
			}
			p.ready.Store(true)
			p.log.Info("proven: the own server asks this service about strangers and refuses them")
		case <-bus.NextBeat(time.Now(), statusEvery):
			p.reportStatus(ctx)
		}
	}
	_, _ = daemon.SdNotify(false, daemon.SdNotifyStopping)
	p.ready.Store(false)
	stopAnswering()
	work.Wait()
	stopDeciding()
	state.Wait()
	p.log.Info("stopped")
	return code
}

// onJudgement receives the judgements. If the node has left service, this
// instance gives up its lease. It then leaves the queue group, and the other
// instances answer for the node's server.
func (p *process) onJudgement(m *nats.Msg) {
	var r bus.NodeReport
	if json.Unmarshal(m.Data, &r) != nil || r.V != 1 {
		return
	}
	away := ""
	if r.Away {
		away = "faulty"
		if len(r.Faults) > 0 {
			away = r.Faults[0].What
		}
	}
	now := time.Now()
	p.judged.Store(&now)
	p.view.SetAway(away)
}

func (p *process) leaseChanged(ctx context.Context, held bool) {
	if !held {
		p.service.Leave()
		return
	}
	if !p.enforce.SweepOwn(ctx) {
		p.setStatus("waiting for the own server's list of connections")
		return
	}
	if err := p.service.Join(); err != nil {
		p.log.Error("cannot answer", "err", err)
	}
	p.enforce.Resync()
}

// reportStatus reports to the systemd watchdog from the main loop, so a hanging loop is
// noticed. It also joins the queue group again if an earlier attempt failed.
func (p *process) reportStatus(ctx context.Context) {
	_, _ = daemon.SdNotify(false, daemon.SdNotifyWatchdog)
	if at := p.judged.Load(); at != nil && time.Since(*at) >= judgedFor { // onJudgement obeys the newer ones
		p.view.SetAway("")
	}
	_, held := p.view.Lease()
	switch {
	case !held:
		p.setStatus("no lease: " + p.view.Fault())
	case !p.service.Joined():
		p.leaseChanged(ctx, true)
	default:
		p.setStatus("answering")
	}
}

// provePath checks that the own server asks this service about strangers. It
// connects without a key and with an unknown key. Both must be refused, and the
// request for the unknown key must arrive here. A server that does not ask would
// either refuse all members or admit anybody.
func (p *process) provePath(ctx context.Context) error {
	stranger, err := nkeys.CreateUser()
	if err != nil {
		return err
	}
	pub, _ := stranger.PublicKey()
	key, err := bus.ParseUserKey(pub)
	if err != nil {
		return err
	}
	seen, forget := p.service.Expect(key)
	defer forget()
	for asked := 0; ctx.Err() == nil; {
		if err := p.view.WaitLease(ctx); err != nil {
			return nil // stopping
		}
		if !p.listening() {
			_ = stream.Pause(ctx, 100*time.Millisecond)
			continue
		}
		admitted, refused := p.probe(pub, stranger)
		if admitted {
			return fmt.Errorf("%s admits strangers", p.cfg.natsURL)
		}
		select {
		case <-seen:
			return nil
		default:
		}
		if refused && p.service.Joined() {
			if asked++; asked == probes {
				return fmt.Errorf("%s refuses strangers without asking this service: see auth_callout in conf.d/accounts.conf", p.cfg.natsURL)
			}
		}
		_ = stream.Pause(ctx, min(probePause, time.Duration(asked+1)*probePause/20))
	}
	return nil
}

// The first probe usually arrives. But beside an older release this instance reads it only
// when its turn has come, and on a busy machine another one may take it over. So the first
// pauses are short, and all fifty take 8 s.
const (
	probes     = 50
	probePause = 200 * time.Millisecond
)

// statusEvery is the interval at which the service reports to systemd.
const statusEvery = 2 * time.Second

// lookPause is the time between two attempts to reach the own server.
const lookPause = 100 * time.Millisecond

// listening reports whether the own server can send requests to this instance
// now.
func (p *process) listening() bool {
	for _, nc := range p.auth {
		if !nc.IsConnected() {
			return false
		}
	}
	return p.service.Joined()
}

// probe connects as two strangers. refused is about the one with a key, because only
// that request can arrive here.
func (p *process) probe(pub string, kp nkeys.KeyPair) (admitted, refused bool) {
	common := []nats.Option{nats.ClientTLSConfig(nil, p.roots), nats.NoReconnect(), nats.Timeout(2 * time.Second), nats.Name("unibus-authcallout probe")}
	for _, opts := range [][]nats.Option{common, append(common, nats.Nkey(pub, kp.Sign))} {
		nc, err := nats.Connect(p.cfg.natsURL, opts...)
		if err == nil {
			nc.Close()
			return true, false
		}
		refused = errors.Is(err, nats.ErrAuthorization)
	}
	return false, refused
}

// startAdmin serves metrics and profiles on loopback. It tells systemd that the
// unit has started. If the unit waited for a quorum instead, the first node of a
// cluster could never start.
func (p *process) startAdmin(ln net.Listener) {
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(p.reg, promhttp.HandlerOpts{}))
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprintln(w, `{"status":"ok"}`) })
	mux.HandleFunc("/readyz", p.serveReadyz)
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	srv := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go func() {
		if err := srv.Serve(ln); err != nil && !errors.Is(err, net.ErrClosed) {
			p.log.Error("admin listener", "err", err)
		}
	}()
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady)
}

// serveReadyz answers 200 if this instance answers requests and provePath has
// succeeded.
func (p *process) serveReadyz(w http.ResponseWriter, _ *http.Request) {
	status, _ := p.status.Load().(string)
	code := http.StatusServiceUnavailable
	if p.ready.Load() {
		if _, held := p.view.Lease(); held && p.service.Joined() {
			code = http.StatusOK
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(map[string]string{"status": status})
}
