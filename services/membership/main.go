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
	"unibus.internal/services/membership/internal/apicert"
	"unibus.internal/services/membership/internal/appwatch"
	"unibus.internal/services/membership/internal/backupwatch"
	"unibus.internal/services/membership/internal/connevents"
	"unibus.internal/services/membership/internal/expiry"
	"unibus.internal/services/membership/internal/exposition"
	"unibus.internal/services/membership/internal/gateway"
	"unibus.internal/services/membership/internal/health"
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
	context.AfterFunc(ctx, stop) // a second signal ends the process immediately

	// The "store" subcommands work directly on nats-server's files. Anything else runs the service.
	if len(os.Args) > 1 && os.Args[1] == "store" {
		os.Exit(runStore(ctx, os.Args[2:], os.Stdout, os.Stderr))
	}

	bus.LimitMaxProcs(os.Getenv)
	os.Exit(run(ctx, os.Args[1:], os.Getenv, os.Environ(), os.Stderr))
}

// run parses the configuration, connects to nats-server and wires up all components of the service. It then serves
// until ctx is canceled, and returns the process's exit code.
func run(ctx context.Context, args []string, getenv func(string) string, environ []string, stderr io.Writer) int {
	cfg, err := parseConfig(args, getenv, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}

	// Set up logging before reporting a configuration error. A failed parse still returns the log format.
	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	switch strings.ToLower(cfg.logFormat) {
	case "json":
		log = slog.New(slog.NewJSONHandler(stderr, setting.LogOptions()))
	case "text", "":
	default: // only a warning, because earlier releases started with any value
		log.Warn("the log format is neither text nor json, so it is text", "format", cfg.logFormat)
	}
	for _, m := range setting.CheckEnviron("unibus-membership", environ) {
		log.Warn("a variable has no effect", "problem", m.Problem)
	}
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	certs, err := apicert.Load(cfg.certFile, cfg.keyFile, cfg.caFile, log)
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}

	// Connect to the control account, which holds the access records, and to the account of the rooms.
	fatalErrs := make(chan error, 6) // room for an error from each of four connections and two listeners
	connectOptions := func(seed, purpose string, pingInterval time.Duration) sys.ConnectOptions {
		return sys.ConnectOptions{
			URL: cfg.natsURL, SeedFile: filepath.Join(cfg.credsDir, seed), CAFile: cfg.caFile,
			Name: "unibus-membership " + cfg.node + purpose, Inbox: "_INBOX_membership", Timeout: 5 * time.Second, Pings: pingInterval,
			Lost: func(err error) { fatalErrs <- err },
		}
	}
	ctrlOptions := connectOptions("membership-ctrl.nk", "", 0 /* default pings */)
	ctrlConn, err := sys.Connect(ctrlOptions)
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer ctrlConn.Close()
	roomsConn, err := sys.Connect(connectOptions("membership-bus.nk", "", 0))
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer roomsConn.Close()

	// The View is this service's in-memory copy of the access records. Its callbacks use components that are created
	// further down, which is safe because it doesn't run until serve starts it.
	roomsChanged := make(chan struct{}, 1)
	notifyRecorder := func() {
		select {
		case roomsChanged <- struct{}{}:
		default:
		}
	}

	var view *lease.View
	var rec *recorder.Recorder
	var roomGateway *gateway.Gateway
	var presenceTracker *presence.Tracker
	view, err = lease.New(lease.Config{
		Conn: ctrlConn, Service: "membership", Node: cfg.node, Lease: cfg.lease, Log: log,
		Keep: access.Keep{EncryptionKeys: true}, Memory: loadCheckpoint(cfg.stateDir, log),
		OnLease: func(held bool) {
			roomGateway.HandleLease(held)
			presenceTracker.HandleLease(held)
			notifyRecorder()
		},
		OnChange: func(ch access.Change, done func(lease.EnforcementResult)) {
			// Only durable rooms matter to the recorder, which stores their messages. If every new room woke it, many
			// new rooms would delay the View's acknowledgements of changes.
			if ch.Room != "" && ch.User == (bus.UserKey{}) {
				if r, _, ok := view.State().Room(ch.Room); !ok || r.Durable {
					notifyRecorder()
				}
			}
			rec.PublishStreams.Changed(ch)
			roomGateway.HandleChange(ch, done)
		},
	})
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}

	if cfg.checkOnly {
		return 0
	}

	// Track connections, and set up the writing of records and of the audit log.
	connEvents, err := connevents.New(connevents.Config{Conn: ctrlConn, View: view, Node: cfg.node, Now: time.Now})
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	presenceTracker, err = presence.New(presence.Config{
		Conn: ctrlConn, View: view, Node: cfg.node, StateDir: cfg.stateDir, Log: log, Now: time.Now, OnEvent: connEvents.HandleServerEvent,
	})
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	store, err := change.New(change.Config{View: view, Actor: "reconciler"})
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	auditWriter := audit.NewWriter(audit.Config{
		Conn: ctrlConn, Instance: view.Instance(), Log: log, Now: time.Now, Signer: audit.SeedSigner(ctrlOptions.SeedFile),
		Admin: func(nkey string) bool {
			k, err := bus.ParseUserKey(nkey)
			u, _, _ := view.State().User(k)
			return err == nil && u.Role == bus.Admin
		},
	})
	streamAudit := streamaudit.New(streamaudit.Config{
		Login: connectOptions("membership-ctrl.nk", " stream audit", 0), Conn: ctrlConn, View: view, Audit: auditWriter, Node: cfg.node,
		Log: log, Now: time.Now,
	})
	// Files use a separate connection, so that transfers delay no messages or access decisions.
	filesConn, err := sys.Connect(connectOptions("membership-bus.nk", " files", 20*time.Second))
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer filesConn.Close()
	blobs := files.Open(files.Config{
		Conn: filesConn, View: view, Limits: cfg.blobLimits, TotalBytes: cfg.fileStorage, Log: log,
		ExtraChunks: 32, // its server is on the same host
	})

	// Monitor the node's health. The auth service relays its problems over NATS. The node and the checker refer to
	// each other, hence the closures.
	roots := func() (*x509.CertPool, error) { return bus.LoadRootCAs(cfg.caFile) }
	var authConditions condition.Relay
	if _, err := ctrlConn.Subscribe(condition.RelaySubject(cfg.node), func(m *nats.Msg) { authConditions.Receive(m.Data, time.Now()) }); err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	dialAccount := func(account bus.AppAccount) (*nats.Conn, error) {
		options := ctrlOptions
		options.Lost = nil // the service keeps running without this connection
		return backuplogin.Connect(options, account)
	}

	var checker *health.Checker
	var workQueues *queues.Service
	localNode := node.New(node.Config{
		Node: cfg.node, Conn: ctrlConn, Rooms: roomsConn, StoreReport: cfg.storeReport, Monitor: cfg.monitor,
		ServerCommand: cfg.stopServer, APIAddress: cfg.authorities[0], Roots: roots, CertExpiry: certs.NotAfter,
		NATSAddress:   cfg.publicServerAddress(),
		IsOperational: func() bool { return checker.IsOperational() }, Ready: func() (bool, string) { return checker.Ready() },
		Notices: func() []bus.NodeFault { return checker.Notices() },
		IsArchived: func(name string) bool {
			room, _, known := view.State().Room(bus.RoomID(strings.TrimPrefix(name, bus.RoomStream(""))))
			return known && room.Status == bus.RoomArchived
		},
		Audit: auditWriter.RecordAsync, OnServiceChange: view.SetOutOfService, Log: log, Now: time.Now,
		Level: view.Level, Clock: newClockGuard(cfg.storeReport),
		DialAccount:  dialAccount,
		CheckSkips:   func(ctx context.Context, d *queues.Damage) bool { return workQueues.CheckSkips(ctx, d) },
		WaitReleased: func(ctx context.Context) error { return view.WaitReleased(ctx, cfg.node) },
	})
	checker = health.New(health.Config{
		Node: cfg.node, Version: version, View: view, Conn: ctrlConn, Monitor: cfg.monitor, Roots: roots, Certs: certs,
		SeedFile:           ctrlOptions.SeedFile,
		OutOfServiceReason: func() string { return cmp.Or(localNode.OutOfServiceReason(), roomGateway.Fault()) }, DegradedReason: localNode.DegradedReason,
		Doubts:          localNode.Doubts,
		DamagedReplicas: localNode.DamagedReplicas, CauseCode: localNode.CauseCode, AuditDropped: auditWriter.Dropped,
		Notices: func() []bus.NodeFault { return append(rec.Conditions(), authConditions.Current(time.Now())...) },
		Blocker: func() bus.NodeFault {
			return cmp.Or(localNode.DiskFault(), localNode.ClockFault(), localNode.Blocker())
		},
		UnavailableStreams: localNode.UnavailableStreams,
		OnMeasured:         store.SetStreamHealth, Log: log, Now: time.Now,
	})

	registry := newRegistry(checker, cfg.monitor)
	listExpiries := func() []expiry.Item { return expiry.All(view.State(), presenceTracker, localNode.Cluster().Nodes) }
	registry.MustRegister(localNode.Collector(), expiry.Collector{List: listExpiries, Now: time.Now})
	registry.MustRegister(connEvents.Collector())

	// Create the components that serve rooms: work queues, the gateway that authorizes JetStream calls, and the
	// recorder.
	workQueues = queues.New(queues.Config{
		View: view, Log: log, Now: time.Now, Metrics: registry, IsPrimary: func() bool { return isPrimary(view) },
		Publish: func(ctx context.Context, id bus.RoomID, m recorder.Message) bus.Recorded {
			return rec.PublishSystem(ctx, id, m)
		},
		Remove: func(ctx context.Context, id bus.RoomID, seqs []uint64) error {
			return rec.RemoveMessages(ctx, id, seqs)
		},
	})
	roomGateway = gateway.New(gateway.Config{
		View: view, Node: cfg.node, Limits: cfg.consumerLimits, OnFenced: notifyRecorder, IsClockConfirmed: localNode.IsClockConfirmed,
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
		IsFenced: roomGateway.IsFenced, RequestCleanup: workQueues.RequestCleanup,
		Conn: roomsConn, View: view, Log: log, Now: time.Now, Metrics: registry,
		Rate: rate.Limit(cfg.roomRate.PerSecond), Burst: cfg.roomRate.Burst, Changed: roomsChanged,
		SenderRate: rate.Limit(cfg.senderRate.PerSecond * 1024), SenderBurst: cfg.senderRate.Burst * 1024,
	})

	appStats := appwatch.New(appwatch.Config{
		Node: cfg.node, Conn: ctrlConn, Monitor: cfg.monitor, Cluster: localNode.Cluster, Reservations: localNode.AppReservations, Log: log, Now: time.Now,
		Sites:       func() []appwatch.KnownSite { return listSites(view.State(), presenceTracker, connEvents) },
		MayAskSites: func() bool { return view.Level() >= stream.Level12 }, DialAccount: dialAccount,
	})
	registry.MustRegister(appStats)
	issuerKeys := newIssuerKeys(ctrlConn, view, store, auditWriter, log)
	registry.MustRegister(issuerKeys)

	// Create the API server and its listeners.
	scrapeAccess := filepath.Join(filepath.Dir(cfg.caFile), scrape.AccessFile)
	backups := backupwatch.NewMonitor(view, backupDeclarationPath(cfg.caFile))
	server := api.NewServer(api.Config{
		Health: checker, Log: log, Version: version,
		TLS:  &tls.Config{GetCertificate: certs.Get, MinVersion: tls.VersionTLS12},
		View: view, Store: store, Audit: auditWriter, Rooms: rec, Conn: ctrlConn, Blobs: blobs, Lease: cfg.lease, Cluster: backups.AddTo(localNode.Cluster),
		IssuerKeys: issuerKeys, NodeAddresses: localNode.Addresses, Bridge: newBridge(cfg, roots, log, registry), BrowserOrigins: cfg.browserOrigins,
		Authorities: cfg.authorities, Proxies: cfg.proxies, KeyRate: cfg.keyRate, AddressRate: cfg.addressRate,
		MaxRequests: cfg.maxRequests, MaxConnections: cfg.maxConnections, MemberLimits: cfg.memberLimits,
		ConnEvents: connEvents, StreamAudit: streamAudit, IsClockContradicted: localNode.IsClockContradicted,
		Signer: audit.SeedSigner(ctrlOptions.SeedFile), Metrics: registry, Presence: presenceTracker, Queues: workQueues, Gateway: roomGateway,
		AppReservations: localNode.AppReservations, AppFigures: appStats, ClientCA: certs.ClientCA,
		Scrapes: exposition.New(scrapeAccess, promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), log),
	})

	apiListener, err := net.Listen("tcp", cfg.listen)
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	adminListener, err := net.Listen("tcp", cfg.adminListen)
	if err != nil {
		return startupFailure(log, exitUnavailable, err)
	}

	return serve(ctx, cfg, log, components{
		ctrlConn: ctrlConn, roomsConn: roomsConn, recorder: rec, gateway: roomGateway, view: view, store: store, blobs: blobs, audit: auditWriter,
		queues: workQueues, presence: presenceTracker, issuerKeys: issuerKeys, health: checker, node: localNode, appStats: appStats, certs: certs, registry: registry,
		connEvents: connEvents, streamAudit: streamAudit, backups: backups,
		server: server, apiListener: apiListener, adminListener: adminListener, fatalErrs: fatalErrs,
	})
}

// startupFailure logs why the service can't start, and returns code as the exit code.
func startupFailure(log *slog.Logger, code int, err error) int {
	log.Error("cannot start", "err", err)
	return code
}

// newRegistry returns a Prometheus registry with the metrics of the build, the node's health, nats-server and the Go
// process.
func newRegistry(checker *health.Checker, monitor *sys.Monitor) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "unibus_build_info", Help: "Always 1. The labels identify the service, its version and its Go version.",
		ConstLabels: prometheus.Labels{"version": version, "go": runtime.Version(), "service": "membership"},
	})
	info.Set(1)
	reg.MustRegister(info, checker.Collector(), health.MonitorCollector(monitor, checker))
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return reg
}

// adminHandler serves metrics and profiles on the loopback admin listener.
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
