// Command unibus-membership is the membership service, which runs on every node. It serves the HTTPS API: /healthz for load
// balancers, /v1 for users and admins, and /hooks for webhooks. It also creates the cluster's key-value buckets and stores
// the messages of durable rooms. That data lives in JetStream, so the service is safe to kill at any time.
//
// The subcommand "unibus-membership store" checks nats-server's files for corruption (see store.go).
//
// Exit codes follow sysexits(3), so systemd shows them by name: 0 after a normal stop, 69 if it can't listen, and 78 for
// invalid configuration (restarting won't help).
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/setting"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/backuplogin"
	"unibus.internal/internal/condition"
	"unibus.internal/internal/scrape"
	"unibus.internal/services/membership/api"
	"unibus.internal/services/membership/internal/appwatch"
	"unibus.internal/services/membership/internal/backupwatch"
	"unibus.internal/services/membership/internal/connevents"
	"unibus.internal/services/membership/internal/expiry"
	"unibus.internal/services/membership/internal/exposition"
	"unibus.internal/services/membership/internal/gateway"
	"unibus.internal/services/membership/internal/presence"
	"unibus.internal/services/membership/internal/queues"
	"unibus.internal/services/membership/internal/streamaudit"
	"unibus.internal/services/membership/node"
	"unibus.internal/services/membership/recorder"
)

var version = "devel" // set by the linker

const (
	exitUnavailable   = 69
	exitConfig        = 78
	bootstrapTimeout  = 120 * time.Second
	reconcileInterval = time.Minute
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	if len(os.Args) > 1 && os.Args[1] == "store" {
		os.Exit(runStore(ctx, os.Args[2:], os.Stdout, os.Stderr))
	}
	bus.LimitMaxProcs(os.Getenv)
	os.Exit(run(ctx, os.Args[1:], os.Getenv, os.Environ(), os.Stderr))
}

func run(ctx context.Context, args []string, getenv func(string) string, environ []string, stderr io.Writer) int {
	c, err := parseConfig(args, getenv, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	switch strings.ToLower(c.logFormat) {
	case "json":
		log = slog.New(slog.NewJSONHandler(stderr, setting.LogOptions()))
	case "text", "":
	default: // earlier releases have started with any value
		log.Warn("the log format is neither text nor json, so it is text", "format", c.logFormat)
	}
	for _, m := range setting.CheckEnviron("unibus-membership", environ) {
		log.Warn("a variable has no effect", "problem", m.Problem)
	}
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	certs, err := api.LoadCertificates(c.certFile, c.keyFile, c.caFile, log)
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	fatalErrs := make(chan error, 6) // room for an error from each of four connections and two listeners
	connectOptions := func(seed, purpose string, pings time.Duration) sys.ConnectOptions {
		return sys.ConnectOptions{
			URL: c.natsURL, SeedFile: filepath.Join(c.credsDir, seed), CAFile: c.caFile,
			Name: "unibus-membership " + c.node + purpose, Inbox: "_INBOX_membership", Timeout: 5 * time.Second, Pings: pings,
			Lost: func(err error) { fatalErrs <- err },
		}
	}
	control := connectOptions("membership-ctrl.nk", "", 0)
	nc, err := sys.Connect(control)
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer nc.Close()
	rooms, err := sys.Connect(connectOptions("membership-bus.nk", "", 0))
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer rooms.Close()
	roomsChanged := make(chan struct{}, 1)
	notifyRecorder := func() {
		select {
		case roomsChanged <- struct{}{}:
		default:
		}
	}
	var view *lease.View
	var rec *recorder.Recorder
	var gate *gateway.Gateway
	var tracker *presence.Tracker
	view, err = lease.New(lease.Config{
		Conn: nc, Service: "membership", Node: c.node, Lease: c.lease, Log: log,
		Keep: access.Keep{EncryptionKeys: true}, Memory: loadCheckpoint(c.stateDir, log),
		OnLease: func(held bool) {
			gate.HandleLease(held)
			tracker.HandleLease(held)
			notifyRecorder()
		},
		OnChange: func(ch access.Change, done func(lease.EnforcementResult)) {
			// Only durable rooms matter to the recorder. If every new room triggered
			// it, many new rooms would delay the acknowledgements of the View.
			if ch.Room != "" && ch.User == (bus.UserKey{}) {
				if r, _, ok := view.State().Room(ch.Room); !ok || r.Durable {
					notifyRecorder()
				}
			}
			rec.PublishStreams.Changed(ch)
			gate.HandleChange(ch, done)
		},
	})
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	if c.checkOnly {
		return 0
	}
	connEvents, err := connevents.New(connevents.Config{Conn: nc, View: view, Node: c.node, Now: time.Now})
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	tracker, err = presence.New(presence.Config{
		Conn: nc, View: view, Node: c.node, StateDir: c.stateDir, Log: log, Now: time.Now, OnEvent: connEvents.HandleServerEvent,
	})
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	store, err := change.New(change.Config{View: view, Actor: "reconciler"})
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	auditWriter := audit.NewWriter(audit.Config{
		Conn: nc, Instance: view.Instance(), Log: log, Now: time.Now, Signer: audit.SeedSigner(control.SeedFile),
		Admin: func(nkey string) bool {
			k, err := bus.ParseUserKey(nkey)
			u, _, _ := view.State().User(k)
			return err == nil && u.Role == bus.Admin
		},
	})
	streamAudit := streamaudit.New(streamaudit.Config{
		Login: connectOptions("membership-ctrl.nk", " stream audit", 0), Conn: nc, View: view, Audit: auditWriter, Node: c.node,
		Log: log, Now: time.Now,
	})
	// Files use a separate connection, so that they delay no messages or decisions.
	filesConn, err := sys.Connect(connectOptions("membership-bus.nk", " files", 20*time.Second))
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer filesConn.Close()
	blobs := files.Open(files.Config{
		Conn: filesConn, View: view, Limits: c.blobLimits, TotalBytes: c.fileStorage, Log: log,
		ExtraChunks: 32, // its server is on the same machine
	})
	roots := func() (*x509.CertPool, error) { return bus.LoadRootCAs(c.caFile) }
	var authConditions condition.Relay
	if _, err := nc.Subscribe(condition.RelaySubject(c.node), func(m *nats.Msg) { authConditions.Receive(m.Data, time.Now()) }); err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	dialAccount := func(account bus.AppAccount) (*nats.Conn, error) {
		options := control
		options.Lost = nil // the service keeps running without this connection
		return backuplogin.Connect(options, account)
	}
	var health *api.Health
	var workQueues *queues.Service
	self := node.New(node.Config{
		Node: c.node, Conn: nc, Rooms: rooms, StoreReport: c.storeReport, Monitor: c.monitor,
		ServerCommand: c.stopServer, APIAddress: c.authorities[0], Roots: roots, CertExpiry: certs.NotAfter,
		NATSAddress:   c.publicServerAddress(),
		IsOperational: func() bool { return health.IsOperational() }, Ready: func() (bool, string) { return health.Ready() },
		Notices: func() []bus.NodeFault { return health.Notices() },
		IsArchived: func(name string) bool {
			room, _, known := view.State().Room(bus.RoomID(strings.TrimPrefix(name, bus.RoomStream(""))))
			return known && room.Status == bus.RoomArchived
		},
		Audit: auditWriter.RecordAsync, OnServiceChange: view.SetOutOfService, Log: log, Now: time.Now,
		Level: view.Level, Clock: newClockGuard(c.storeReport),
		DialAccount:  dialAccount,
		CheckSkips:   func(ctx context.Context, d *queues.Damage) bool { return workQueues.CheckSkips(ctx, d) },
		WaitReleased: func(ctx context.Context) error { return view.WaitReleased(ctx, c.node) },
	})
	health = api.NewHealth(api.HealthConfig{
		Node: c.node, Version: version, View: view, Conn: nc, Monitor: c.monitor, Roots: roots, Certs: certs,
		SeedFile:           control.SeedFile,
		OutOfServiceReason: func() string { return cmp.Or(self.OutOfServiceReason(), gate.Fault()) }, DegradedReason: self.DegradedReason,
		Doubts:          self.Doubts,
		DamagedReplicas: self.DamagedReplicas, CauseCode: self.CauseCode, AuditDropped: auditWriter.Dropped,
		Notices:            func() []bus.NodeFault { return append(rec.Conditions(), authConditions.Current(time.Now())...) },
		Blocker:            func() bus.NodeFault { return cmp.Or(self.DiskFault(), self.ClockFault(), self.Blocker()) },
		UnavailableStreams: self.UnavailableStreams,
		OnMeasured:         store.SetStreamHealth, Log: log, Now: time.Now,
	})
	registry := newRegistry(health, c.monitor)
	listExpiries := func() []expiry.Item { return expiry.All(view.State(), tracker, self.Cluster().Nodes) }
	registry.MustRegister(self.Collector(), expiry.Collector{List: listExpiries, Now: time.Now})
	registry.MustRegister(connEvents.Collector())
	workQueues = queues.New(queues.Config{
		View: view, Log: log, Now: time.Now, Metrics: registry, IsPrimary: func() bool { return isPrimary(view) },
		Publish: func(ctx context.Context, id bus.RoomID, m recorder.Message) bus.Recorded {
			return rec.PublishSystem(ctx, id, m)
		},
		Remove: func(ctx context.Context, id bus.RoomID, seqs []uint64) error {
			return rec.RemoveMessages(ctx, id, seqs)
		},
	})
	gate = gateway.New(gateway.Config{
		View: view, Node: c.node, Limits: c.consumerLimits, OnFenced: notifyRecorder, IsClockConfirmed: self.IsClockConfirmed,
		OnTerminate: workQueues.Terminate, OnAck: workQueues.HandleAck,
		Audit: auditWriter.RecordAsync, Log: log, Now: time.Now, Metrics: registry,
		Connect: func(once bool) (*nats.Conn, error) {
			options := connectOptions("membership-gateway.nk", " gateway", 0)
			options.Inbox = "_INBOX_gateway"
			options.Once = once
			if once {
				options.Lost = nil
			}
			return sys.Connect(options)
		},
	})
	rec = recorder.New(recorder.Config{
		IsFenced: gate.IsFenced, RequestCleanup: workQueues.RequestCleanup,
		Conn: rooms, View: view, Log: log, Now: time.Now, Metrics: registry,
		Rate: rate.Limit(c.roomRate.PerSecond), Burst: c.roomRate.Burst, Changed: roomsChanged,
		SenderRate: rate.Limit(c.senderRate.PerSecond * 1024), SenderBurst: c.senderRate.Burst * 1024,
	})
	figures := appwatch.New(appwatch.Config{
		Node: c.node, Conn: nc, Monitor: c.monitor, Cluster: self.Cluster, Reservations: self.AppReservations, Log: log, Now: time.Now,
		Sites:       func() []appwatch.KnownSite { return listSites(view.State(), tracker, connEvents) },
		MayAskSites: func() bool { return view.Level() >= stream.Level12 }, DialAccount: dialAccount,
	})
	registry.MustRegister(figures)
	issuerKeys := newIssuerKeys(nc, view, store, auditWriter, log)
	registry.MustRegister(issuerKeys)
	scrapeAccess := filepath.Join(filepath.Dir(c.caFile), scrape.AccessFile)
	backups := backupwatch.NewMonitor(view, backupDeclarationPath(c.caFile))
	server := api.NewServer(api.Config{
		Health: health, Log: log, Version: version,
		TLS:  &tls.Config{GetCertificate: certs.Get, MinVersion: tls.VersionTLS12},
		View: view, Store: store, Audit: auditWriter, Rooms: rec, Conn: nc, Blobs: blobs, Lease: c.lease, Cluster: backups.AddTo(self.Cluster),
		IssuerKeys: issuerKeys, NodeAddresses: self.Addresses, Bridge: newBridge(c, roots, log, registry), BrowserOrigins: c.browserOrigins,
		Authorities: c.authorities, Proxies: c.proxies, KeyRate: c.keyRate, AddressRate: c.addressRate,
		MaxRequests: c.maxRequests, MaxConnections: c.maxConnections, MemberLimits: c.memberLimits,
		ConnEvents: connEvents, StreamAudit: streamAudit, IsClockContradicted: self.IsClockContradicted,
		Signer: audit.SeedSigner(control.SeedFile), Metrics: registry, Presence: tracker, Queues: workQueues, Gateway: gate,
		AppReservations: self.AppReservations, AppFigures: figures, ClientCA: certs.ClientCA,
		Scrapes: exposition.New(scrapeAccess, promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), log),
	})
	ln, err := net.Listen("tcp", c.listen)
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	admin, err := net.Listen("tcp", c.adminListen)
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	return serve(ctx, c, log, components{
		ctrlConn: nc, roomsConn: rooms, recorder: rec, gateway: gate, view: view, store: store, blobs: blobs, audit: auditWriter,
		queues: workQueues, presence: tracker, issuerKeys: issuerKeys, health: health, node: self, figures: figures, certs: certs, registry: registry,
		connEvents: connEvents, streamAudit: streamAudit, backups: backups,
		server: server, apiListener: ln, adminListener: admin, fatalErrs: fatalErrs,
	})
}

func startupFailure(log *slog.Logger, code int, err error) int {
	log.Error("cannot start", "err", err)
	return code
}

func newRegistry(health *api.Health, monitor *sys.Monitor) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "unibus_build_info", Help: "Always 1. The labels identify the service, its version and its Go version.",
		ConstLabels: prometheus.Labels{"version": version, "go": runtime.Version(), "service": "membership"},
	})
	info.Set(1)
	reg.MustRegister(info, health.Collector(), api.MonitorCollector(monitor, health))
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return reg
}

func adminHandler(reg *prometheus.Registry) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(reg, promhttp.HandlerOpts{}))
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

func sdNotify(state string) {
	_, _ = daemon.SdNotify(false, state) // without systemd this does nothing
}
