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
	"context"
	"errors"
	"flag"
	"io"
	"log/slog"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/setting"
	"unibus.internal/services/membership/internal/api/apicert"
	"unibus.internal/services/membership/internal/node/health"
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

	setting.LimitMaxProcs(os.Getenv)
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
	log := newLogger(cfg.logFormat, stderr)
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

	// The builder holds the components. Each build step below adds some, and may use those of the earlier steps.
	b := &builder{cfg: cfg, log: log, roomsChanged: make(chan struct{}, 1)}
	b.certs = certs
	b.fatalErrs = make(chan error, 6) // room for an error from each of four connections and two listeners

	// Connect to two NATS accounts: the control account, which holds the access records, and the account of the rooms.
	// The .nk file is the service's key for an account.
	if b.ctrlConn, err = sys.Connect(b.ctrlOptions()); err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer b.ctrlConn.Close()
	if b.roomsConn, err = sys.Connect(b.connectOptions("membership-bus.nk", "", 0 /* default pings */)); err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer b.roomsConn.Close()

	// The view is this service's in-memory copy of the access records.
	if err := b.buildView(); err != nil {
		return startupFailure(log, exitConfig, err)
	}
	if cfg.checkOnly { // only the configuration was to be checked
		return 0
	}

	if err := b.buildConnectionTrackers(); err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	if err := b.buildWriters(); err != nil {
		return startupFailure(log, exitConfig, err)
	}

	// Files use a second connection to the rooms' account, so that transfers delay no messages or access decisions.
	filesConn, err := sys.Connect(b.connectOptions("membership-bus.nk", " files" /* name suffix */, 20*time.Second /* ping interval */))
	if err != nil {
		return startupFailure(log, exitConfig, err)
	}
	defer filesConn.Close()
	b.buildFileStore(filesConn)

	if err := b.buildHealth(); err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	b.buildRegistry()
	b.buildRoomServices()
	b.buildAppServices()
	b.buildAPIServer()

	if err := b.listen(); err != nil {
		return startupFailure(log, exitUnavailable, err)
	}
	return serve(ctx, cfg, log, b.components)
}

// newLogger returns a logger that writes to stderr in the given format, which is "json" or "text".
func newLogger(format string, stderr io.Writer) *slog.Logger {
	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	switch strings.ToLower(format) {
	case "json":
		log = slog.New(slog.NewJSONHandler(stderr, setting.LogOptions()))
	case "text", "":
	default: // only a warning, because earlier releases started with any value
		log.Warn("the log format is neither text nor json, so it is text", "format", format)
	}
	return log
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
