// Command unibus-membership serves the HTTPS API of a node: /healthz for load
// balancers, /v1 for users and admins, and /hooks for other programs. It also creates
// the buckets of the cluster and records durable rooms. It runs on every node, stores
// nothing itself and may crash at any time.
//
// "unibus-membership store" checks the files of the node's nats-server instead: see
// store.go.
//
// The exit codes are those of sysexits(3), which systemd shows by name: 0 stopped, 69
// cannot listen, 78 wrong configuration (do not restart).
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/api"
	"unibus.internal/services/membership/node"
	"unibus.internal/services/membership/recorder"
)

var version = "devel" // set by the linker

const (
	exitUnavailable = 69
	exitConfig      = 78
	bootstrapBudget = 120 * time.Second
	reconcileEvery  = time.Minute
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	if len(os.Args) > 1 && os.Args[1] == "store" {
		os.Exit(runStore(ctx, os.Args[2:], os.Stderr))
	}
	bus.LeaveProcessors(os.Getenv)
	os.Exit(run(ctx, os.Args[1:], os.Getenv, os.Stderr))
}

// config holds the operator's settings. Each has a flag and an environment variable.
type config struct {
	node, natsURL, ca, creds string
	monitor                  *sys.Monitor
	listen, adminListen      string
	cert, key                string
	lease, drainDelay        time.Duration
	authorities              []string
	proxies                  []netip.Prefix
	rateKey, rateAddress     api.Rate
	rateRoom                 api.Rate
	maxRequests              int
	maxConnections           int
	rateSender               api.Rate // in KiB
	member                   bus.MemberLimits
	blobs                    bus.BlobLimits
	stopServer               []string
	state, storeReport       string
	logFormat                string
	check                    bool
}

func parseConfig(args []string, getenv func(string) string, stderr io.Writer) (config, error) {
	var c config
	fs := flag.NewFlagSet("unibus-membership", flag.ContinueOnError)
	fs.SetOutput(stderr)
	env := func(name, fallback string) string { return cmp.Or(getenv(name), fallback) }
	text := func(into *string, name, variable, fallback, help string) {
		fs.StringVar(into, name, env(variable, fallback), help+" ($"+variable+")")
	}
	var parsers []func() error // in this order, when all flags are read
	parsed := func(name, variable, fallback, help string, parse func(string) error) {
		value := new(string)
		text(value, name, variable, fallback, help)
		parsers = append(parsers, func() error { return parse(*value) })
	}
	text(&c.node, "node", "UNIBUS_NODE", "", "name of this node")
	text(&c.natsURL, "nats-url", "UNIBUS_NATS_URL", "tls://127.0.0.1:4250", "this node's nats-server")
	text(&c.ca, "ca", "UNIBUS_CA", "/etc/unibus/tls/client-ca.crt", "client CA")
	fs.StringVar(&c.creds, "creds-dir", env("UNIBUS_CREDS_DIR", env("CREDENTIALS_DIRECTORY", "/etc/unibus/creds")), "directory of membership-ctrl.nk and membership-bus.nk ($UNIBUS_CREDS_DIR, $CREDENTIALS_DIRECTORY)")
	text(&c.listen, "listen", "UNIBUS_LISTEN", "0.0.0.0:8470", "HTTPS address")
	text(&c.cert, "api-cert", "UNIBUS_API_CERT", "/etc/unibus/tls/api.crt", "certificate")
	text(&c.key, "api-key", "UNIBUS_API_KEY", "/etc/unibus/tls/api.key", "its key file")
	text(&c.logFormat, "log-format", "UNIBUS_LOG_FORMAT", "text", "text or json")
	fs.BoolVar(&c.check, "check", false, "check the configuration and exit")
	parsed("lease", "UNIBUS_LEASE", "10s", "how long a barrier allows decisions, 1s to 10s",
		within(&c.lease, time.ParseDuration, lease.Shortest, lease.Longest, "lease %q is not a duration from 1s to 10s"))
	parsed("drain-delay", "UNIBUS_DRAIN_DELAY", "15s", "how long to say 503 before stopping",
		within(&c.drainDelay, time.ParseDuration, 0, math.MaxInt64, "drain delay %q is not a duration"))
	parsed("authorities", "UNIBUS_AUTHORITIES", "", "comma list of host:port under which clients reach this node, load balancers included; default: loopback", func(s string) (err error) {
		c.authorities, err = parseAuthorities(s, c.listen)
		return err
	})
	parsed("trusted-proxies", "UNIBUS_TRUSTED_PROXIES", "", "comma list of addresses or networks whose X-Forwarded-For is believed for rate limits and audit", into(&c.proxies, parseProxies))
	parsed("rate-key", "UNIBUS_RATE_KEY", "50:200", "requests of one user, PER_SECOND:BURST", into(&c.rateKey, api.ParseRate))
	parsed("rate-address", "UNIBUS_RATE_ADDRESS", "200:800", "requests of one address, PER_SECOND:BURST", into(&c.rateAddress, api.ParseRate))
	parsed("rate-room", "UNIBUS_RATE_ROOM", "2000:4000", "messages that this node records of one durable room, PER_SECOND:BURST", into(&c.rateRoom, api.ParseRate))
	parsed("max-requests", "UNIBUS_MAX_REQUESTS", "256", "signed requests in flight at most",
		within(&c.maxRequests, strconv.Atoi, 1, 1<<16, "max requests %q is not 1 to 65536"))
	parsed("max-connections", "UNIBUS_MAX_CONNECTIONS", "0", "connections to the API at most; 0: three quarters of the files that this process may have open",
		within(&c.maxConnections, strconv.Atoi, 0, math.MaxInt, "max connections %q is no number"))
	parsed("rate-sender", "UNIBUS_RATE_SENDER", "2048:16384", "KiB that this node records of one sender, in all durable rooms, PER_SECOND:BURST", into(&c.rateSender, api.ParseRate))
	parsed("member-limits", "UNIBUS_MEMBER_LIMITS", "500:5000:512MiB:2GiB", "what one member may cause, the same on every node: ROOMS that are not purged, CHANGES a day at one node, bytes that their durable rooms RESERVE, and bytes that their rooms have STORED as files", into(&c.member, bus.ParseMemberLimits))
	var stop string
	text(&stop, "stop-server", "UNIBUS_STOP_SERVER", "", "command that has this node's nats-server stopped while its disk or clock does harm: it is run with the word stop or start behind it; default: nobody stops it")
	parsed("monitor-url", "UNIBUS_MONITOR_URL", "http://127.0.0.1:8222", "monitor listener of this node's nats-server, for metrics", into(&c.monitor, sys.NewMonitor))
	parsed("blob-limits", "UNIBUS_BLOB_LIMITS", "2GiB:1000", "how much one room may store, SIZE:FILES; the same on every node", into(&c.blobs, bus.ParseBlobLimits))
	text(&c.state, "state-dir", "UNIBUS_STATE_DIR", getenv("STATE_DIRECTORY"), "directory in which this node remembers how far the records of the cluster had come; it must not be that of nats-server")
	text(&c.storeReport, "store-report", "UNIBUS_STORE_REPORT", "", "file in which \"unibus-membership store watch\" reports damaged replicas; default: nobody checks the store")
	text(&c.adminListen, "admin-listen", "UNIBUS_ADMIN_LISTEN", "127.0.0.1:9470", "metrics and profiles, loopback only")
	if err := fs.Parse(args); err != nil {
		return c, err
	}
	switch {
	case fs.NArg() > 0:
		return c, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	case c.node == "":
		return c, errors.New("the node has no name; set UNIBUS_NODE")
	}
	for _, parse := range parsers {
		if err := parse(); err != nil {
			return c, err
		}
	}
	c.stopServer = strings.Fields(stop)
	return c, errors.Join(onLoopback("admin", c.adminListen), onLoopback("monitor", c.monitor.Address()))
}

// into returns a function that parses a setting into a field.
func into[T any](field *T, parse func(string) (T, error)) func(string) error {
	return func(s string) (err error) {
		*field, err = parse(s)
		return err
	}
}

// within is into for a value that must lie between two others. wrong is the text of the
// error, with %q for the setting.
func within[T cmp.Ordered](field *T, parse func(string) (T, error), least, most T, wrong string) func(string) error {
	return func(s string) (err error) {
		if *field, err = parse(s); err != nil || *field < least || *field > most {
			return fmt.Errorf(wrong, s)
		}
		return nil
	}
}

func parseProxies(s string) (proxies []netip.Prefix, err error) {
	for _, text := range list(s) {
		p, err := netip.ParsePrefix(text)
		if a, notNetwork := netip.ParseAddr(text); notNetwork == nil {
			p, err = netip.PrefixFrom(a, a.BitLen()), nil
		}
		if err != nil {
			return nil, fmt.Errorf("trusted proxy %q is neither an address nor a network", text)
		}
		proxies = append(proxies, p.Masked())
	}
	return proxies, nil
}

func list(s string) []string {
	var out []string
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part != "" {
			out = append(out, part)
		}
	}
	return out
}

// parseAuthorities returns the names for which a request may be signed. Clients omit
// the default port, so it is omitted here too.
func parseAuthorities(s, listen string) ([]string, error) {
	names := list(s)
	if len(names) == 0 {
		_, port, err := net.SplitHostPort(listen)
		if err != nil {
			return nil, fmt.Errorf("listen address %q is not HOST:PORT", listen)
		}
		names = []string{net.JoinHostPort("127.0.0.1", port), net.JoinHostPort("localhost", port), net.JoinHostPort("::1", port)}
	}
	for i, name := range names {
		u, err := url.Parse("https://" + name)
		if err != nil || u.Host != name || u.Hostname() == "" {
			return nil, fmt.Errorf("authority %q is not HOST or HOST:PORT", name)
		}
		names[i] = strings.ToLower(strings.TrimSuffix(name, ":443"))
	}
	return names, nil
}

// onLoopback returns an error if an address is not on loopback. Other machines must
// not read metrics and profiles, and another machine must not answer for the node's
// own server.
func onLoopback(what, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err != nil || ip == nil || !ip.IsLoopback() {
		return fmt.Errorf("%s address %q is not on loopback", what, addr)
	}
	return nil
}

func run(ctx context.Context, args []string, getenv func(string) string, stderr io.Writer) int {
	c, err := parseConfig(args, getenv, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	log := slog.New(slog.NewTextHandler(stderr, nil))
	switch strings.ToLower(c.logFormat) {
	case "json":
		log = slog.New(slog.NewJSONHandler(stderr, nil))
	case "text", "":
	default: // earlier releases have started with any value
		log.Warn("the log format is neither text nor json, so it is text", "format", c.logFormat)
	}
	if err != nil {
		return fail(log, exitConfig, err)
	}
	certs, err := api.LoadCertificates(c.cert, c.key, c.ca, log)
	if err != nil {
		return fail(log, exitConfig, err)
	}
	failed := make(chan error, 5) // of three connections and two listeners
	link := func(seed, purpose string, pings time.Duration) sys.Link {
		return sys.Link{
			URL: c.natsURL, SeedFile: filepath.Join(c.creds, seed), CAFile: c.ca,
			Name: "unibus-membership " + c.node + purpose, Inbox: "_INBOX_membership", Timeout: 5 * time.Second, Pings: pings,
			Lost: func(err error) { failed <- err },
		}
	}
	control := link("membership-ctrl.nk", "", 0)
	nc, err := sys.Connect(control)
	if err != nil {
		return fail(log, exitConfig, err)
	}
	defer nc.Close()
	rooms, err := sys.Connect(link("membership-bus.nk", "", 0))
	if err != nil {
		return fail(log, exitConfig, err)
	}
	defer rooms.Close()
	poked := make(chan struct{}, 1)
	poke := func() {
		select {
		case poked <- struct{}{}:
		default:
		}
	}
	var view *lease.View
	var record *recorder.Recorder
	view, err = lease.New(lease.Config{
		Conn: nc, Service: "membership", Node: c.node, Lease: c.lease, Log: log, Keep: access.Keep{EncryptionKeys: true}, Memory: recall(c.state, log),
		OnLease: func(bool) { poke() },
		OnChange: func(ch access.Change, done func(lease.Enforced)) {
			// Only durable rooms matter to the recorder. If every new room triggered
			// it, many new rooms would delay the acknowledgements of the View.
			if ch.Room != "" && ch.User == (bus.UserKey{}) {
				if r, _, ok := view.State().Room(ch.Room); !ok || r.Durable {
					poke()
				}
			}
			record.Lines.Changed(ch)
			done(lease.Enforced{})
		},
	})
	if err != nil {
		return fail(log, exitConfig, err)
	}
	if c.check {
		return 0
	}
	store, err := change.New(change.Config{View: view, Actor: "reconciler"})
	if err != nil {
		return fail(log, exitConfig, err)
	}
	trail := audit.NewWriter(audit.Config{
		Conn: nc, Instance: view.Instance(), Log: log, Now: time.Now, Signer: audit.SeedSigner(control.SeedFile),
		Admin: func(nkey string) bool {
			k, err := bus.ParseUserKey(nkey)
			u, _, _ := view.State().User(k)
			return err == nil && u.Role == bus.Admin
		},
	})
	// Files use a separate connection, so that they delay no messages or decisions.
	busLink, err := sys.Connect(link("membership-bus.nk", " files", 20*time.Second))
	if err != nil {
		return fail(log, exitConfig, err)
	}
	defer busLink.Close()
	blobs := files.Open(files.Config{Conn: busLink, View: view, Limits: c.blobs, Log: log})
	roots := func() (*x509.CertPool, error) { return bus.Roots(c.ca) }
	var health *api.Health
	self := node.New(node.Config{
		Node: c.node, Conn: nc, Rooms: rooms, StoreReport: c.storeReport, Monitor: c.monitor, Server: c.stopServer, API: c.authorities[0], Roots: roots, Expires: certs.NotAfter,
		Able: func() bool { return health.IsOperational() }, Ready: func() (bool, string) { return health.Ready() },
		Closed: func(name string) bool {
			room, _, known := view.State().Room(bus.RoomID(strings.TrimPrefix(name, bus.RoomStream(""))))
			return known && room.Status == bus.RoomArchived
		},
		Record: trail.Note, Changed: view.SetAway, Log: log, Now: time.Now,
		Released: func(ctx context.Context) error { return view.WaitReleased(ctx, c.node) },
	})
	health = api.NewHealth(api.HealthConfig{
		Node: c.node, Version: version, View: view, Conn: nc, Monitor: c.monitor, Roots: roots, Certs: certs, OutOfServiceReason: self.Away, DegradedReason: self.Stays, DamagedReplicas: self.Damaged, MessageLoss: func() string { return record.Lost() }, OnMeasured: store.Measured, Log: log, Now: time.Now,
	})
	registry := newRegistry(health, c.monitor)
	registry.MustRegister(self.Collector())
	record = recorder.New(recorder.Config{
		Conn: rooms, View: view, Log: log, Now: time.Now, Metrics: registry,
		Rate: rate.Limit(c.rateRoom.PerSecond), Burst: c.rateRoom.Burst, Poked: poked,
		SenderRate: rate.Limit(c.rateSender.PerSecond * 1024), SenderBurst: c.rateSender.Burst * 1024,
	})
	server := api.NewServer(api.Config{
		Health: health, Log: log, Version: version,
		TLS:  &tls.Config{GetCertificate: certs.Get, MinVersion: tls.VersionTLS12},
		View: view, Store: store, Audit: trail, Rooms: record, Conn: nc, Blobs: blobs, Lease: c.lease, Cluster: self.Cluster,
		Authorities: c.authorities, Proxies: c.proxies, KeyRate: c.rateKey, AddressRate: c.rateAddress, MaxRequests: c.maxRequests, MaxConnections: c.maxConnections, MemberLimits: c.member,
		Signer: audit.SeedSigner(control.SeedFile), Metrics: registry,
	})
	ln, err := net.Listen("tcp", c.listen)
	if err != nil {
		return fail(log, exitUnavailable, err)
	}
	admin, err := net.Listen("tcp", c.adminListen)
	if err != nil {
		return fail(log, exitUnavailable, err)
	}
	return serve(ctx, c, log, parts{
		nc: nc, rooms: rooms, recorder: record, view: view, store: store, blobs: blobs, audit: trail, health: health, self: self, certs: certs, registry: registry,
		server: server, ln: ln, admin: admin, failed: failed,
	})
}

func fail(log *slog.Logger, code int, err error) int {
	log.Error("cannot start", "err", err)
	return code
}

func newRegistry(health *api.Health, monitor *sys.Monitor) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "unibus_build_info", Help: "The running build.",
		ConstLabels: prometheus.Labels{"version": version, "go": runtime.Version(), "service": "membership"},
	})
	info.Set(1)
	reg.MustRegister(info, health.Collector(), api.MonitorCollector(monitor))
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

func notify(state string) {
	_, _ = daemon.SdNotify(false, state) // without systemd this does nothing
}
