// Command unibus-authcallout is the auth service. It runs on every node and decides who may connect to that node's
// nats-server, and with which permissions. It also handles logins for any node whose own auth service is down. It stores
// only the time when it last reached a quorum, so it is safe to kill at any time.
//
// Exit codes follow sysexits(3), so systemd shows them by name: 0 after a normal stop, 69 if it can't listen, and 78 for
// invalid configuration (restarting won't help).
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/setting"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/pacing"
	"unibus.internal/services/authcallout/callout"
)

var version = "devel" // set by the linker

const (
	exitUnavailable = 69
	exitConfig      = 78
	// authConnections is the number of NATS connections used for authorization responses. There are several because a
	// server processes the responses on one connection sequentially.
	authConnections = 2
	inboxPrefix     = "_INBOX_authcallout"
	authSeedFile    = "authcallout-auth.nk"
	ctrlSeedFile    = "authcallout-ctrl.nk"
	busSeedFile     = "authcallout-bus.nk"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	context.AfterFunc(ctx, stop)  // a second signal ends the process at once
	signal.Ignore(syscall.SIGHUP) // there is nothing to reload, and a reload of all units must not end this process
	bus.LimitMaxProcs(os.Getenv)
	os.Exit(run(ctx, os.Args[1:], os.Getenv, os.Environ(), os.Stderr))
}

// config holds the operator's settings. Each has a flag and an environment
// variable.
type config struct {
	node, natsURL, caFile, credsDir string
	adminListen, issuer             string
	serviceKeys                     []string // nkeys of the other services in account BUS
	backupKeys, restoreKeys         []string // nkeys of backups in application accounts
	lease, ttl                      time.Duration
	machineSessions                 bool
	stateDir                        string
	maxUserConns                    int // limit of connections
	rateLimit                       callout.RateLimit
	pacingRate                      int // new connections per second during an overload; 0: unlimited
	logFormat                       string
	checkOnly                       bool
}

func parseConfig(args []string, getenv func(string) string, stderr io.Writer) (config, error) {
	var c config
	fs := flag.NewFlagSet("unibus-authcallout", flag.ContinueOnError)
	env := func(name, fallback string) string {
		if v := getenv(name); v != "" {
			return v
		}
		return fallback
	}
	var leaseText, ttl, perUser, services, backups, restores string
	fs.StringVar(&c.node, "node", env("UNIBUS_NODE", ""), "name of this node ($UNIBUS_NODE)")
	fs.StringVar(&c.natsURL, "nats-url", env("UNIBUS_NATS_URL", "tls://127.0.0.1:4250"), "URL of this node's nats-server ($UNIBUS_NATS_URL)")
	fs.StringVar(&c.caFile, "ca", env("UNIBUS_CA", "/etc/unibus/tls/client-ca.crt"), "CA certificate used to verify nats-server ($UNIBUS_CA)")
	fs.StringVar(&c.credsDir, "creds-dir", env("UNIBUS_CREDS_DIR", env("CREDENTIALS_DIRECTORY", "/etc/unibus/creds")),
		"directory containing the service's private keys, unless systemd passes them as credentials ($UNIBUS_CREDS_DIR, $CREDENTIALS_DIRECTORY)")
	fs.StringVar(&c.adminListen, "admin-listen", env("UNIBUS_ADMIN_LISTEN", "127.0.0.1:9480"),
		"loopback address for metrics and profiling. Scraping through the API port requires 127.0.0.1 and the port set in "+
			"nodes.env ($UNIBUS_ADMIN_LISTEN)")
	fs.StringVar(&c.issuer, "issuer", env("UNIBUS_ISSUER", ""), "expected public key of issuer.nk, the key that signs login approvals ($UNIBUS_ISSUER)")
	fs.StringVar(&services, "service-keys", env("UNIBUS_SERVICE_KEYS", ""),
		"comma-separated public keys of authcallout-bus.nk, membership-bus.nk and membership-gateway.nk. The auth service "+
			"disconnects any other key that does not belong to a user. If unset, only its own key is exempt ($UNIBUS_SERVICE_KEYS)")
	fs.StringVar(&backups, "backup-keys", env("UNIBUS_BACKUP_KEYS", ""),
		"comma-separated public keys that may back up the streams in application accounts ($UNIBUS_BACKUP_KEYS)")
	fs.StringVar(&restores, "restore-keys", env("UNIBUS_RESTORE_KEYS", ""),
		"comma-separated public keys that may back up and restore the streams in application accounts ($UNIBUS_RESTORE_KEYS)")
	fs.StringVar(&leaseText, "lease", env("UNIBUS_LEASE", "10s"),
		"how long the service may keep authorising clients after it last reached a quorum, from 1s to 10s ($UNIBUS_LEASE)")
	fs.StringVar(&ttl, "user-ttl", env("UNIBUS_USER_TTL", "12h"),
		"maximum session length, from 1m to 720h, after which clients reconnect automatically. A node that cannot reach a quorum "+
			"for this long closes all its client connections ($UNIBUS_USER_TTL)")
	machineSessions := fs.String("machine-sessions", env("UNIBUS_MACHINE_SESSIONS", ""),
		"on or off. If on, machine users' connections to application accounts also expire after UNIBUS_USER_TTL, even if no auth "+
			"service is running. Defaults to on if that time is below 12h. Use the same value everywhere, because one service set to "+
			"on closes old connections on all nodes ($UNIBUS_MACHINE_SESSIONS)")
	fs.StringVar(&c.stateDir, "state-dir", env("UNIBUS_STATE_DIR", getenv("RUNTIME_DIRECTORY")),
		"directory where the service records when it last reached a quorum, so that this survives a restart. Defaults to "+
			"systemd's runtime directory. Connection pacing only works with that default ($UNIBUS_STATE_DIR, $RUNTIME_DIRECTORY)")
	fs.StringVar(&perUser, "user-connections",
		env("UNIBUS_USER_CONNECTIONS", strconv.Itoa(callout.DefaultUserConnections)),
		"maximum connections per user, not counting application accounts. Above the limit, the user's oldest connections are "+
			"closed ($UNIBUS_USER_CONNECTIONS)")
	connectRate := fs.String("user-connects", env("UNIBUS_USER_CONNECTS", callout.DefaultRateLimit),
		"login rate limit per user or token on this node, as PER_SECOND:BURST, to slow down reconnect loops. You need not raise "+
			"it for an application with many instances: the burst grows by 4 for each additional simultaneous connection to "+
			"application accounts in the last ten minutes ($UNIBUS_USER_CONNECTS)")
	pacingRate := fs.String("connection-pacing", env("UNIBUS_CONNECTION_PACING", pacing.Auto),
		"how many new client connections per second the node accepts while it is overloaded by logins: auto (based on its CPUs), "+
			"off, or a number from 20 to 10000. Set CONNECTION_PACING in nodes.env to change it on all nodes ($UNIBUS_CONNECTION_PACING)")
	fs.StringVar(&c.logFormat, "log-format", env("UNIBUS_LOG_FORMAT", "text"), "log format: text or json ($UNIBUS_LOG_FORMAT)")
	fs.BoolVar(&c.checkOnly, "check", false, "check the configuration and exit")
	if err := setting.ParseFlags(fs, args, stderr); err != nil {
		return c, err
	}
	if fs.NArg() > 0 {
		return c, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}
	var leaseErr, ttlErr, perUserErr error
	var err error
	if c.rateLimit, err = callout.ParseRateLimit(*connectRate); err != nil {
		return c, err
	}
	if c.pacingRate, err = pacing.ParseRate(*pacingRate, runtime.NumCPU()); err != nil {
		return c, fmt.Errorf("UNIBUS_CONNECTION_PACING %w", err)
	}
	c.maxUserConns, perUserErr = strconv.Atoi(perUser)
	c.lease, leaseErr = time.ParseDuration(leaseText)
	c.ttl, ttlErr = time.ParseDuration(ttl)
	host, _, listenErr := net.SplitHostPort(c.adminListen)
	ip := net.ParseIP(host)
	switch {
	case leaseErr != nil || c.lease < lease.MinLease || c.lease > lease.MaxLease:
		return c, fmt.Errorf("lease %q is not a duration from 1s to 10s", leaseText)
	case ttlErr != nil:
		return c, fmt.Errorf("user ttl %q is not a duration", ttl)
	case perUserErr != nil || c.maxUserConns < 1:
		return c, fmt.Errorf("user connections %q is not a number from 1 upwards; check UNIBUS_USER_CONNECTIONS", perUser)
	case c.logFormat != "text" && c.logFormat != "json":
		return c, fmt.Errorf("log format %q is not text or json", c.logFormat)
	case c.node == "":
		return c, errors.New("the node has no name; set UNIBUS_NODE")
	case listenErr != nil || ip == nil || !ip.IsLoopback():
		return c, fmt.Errorf("admin address %q is not on loopback; set UNIBUS_ADMIN_LISTEN to 127.0.0.1:PORT", c.adminListen)
	}
	if c.machineSessions, err = parseMachineSessions(*machineSessions, c.ttl); err != nil {
		return c, err
	}
	if c.serviceKeys, err = parsePublicKeys("service", services); err != nil {
		return c, err
	}
	if c.backupKeys, err = parsePublicKeys("backup", backups); err != nil {
		return c, err
	}
	c.restoreKeys, err = parsePublicKeys("restore", restores)
	return c, err
}

// renderedTTL is the UNIBUS_USER_TTL that unibusctl writes into the settings of every node.
const renderedTTL = 12 * time.Hour

// parseMachineSessions reads UNIBUS_MACHINE_SESSIONS. An operator who has shortened the TTL relies on that bound, and so by default
// keeps the one that nats-server enforces without any auth service.
func parseMachineSessions(text string, ttl time.Duration) (bool, error) {
	switch text {
	case "":
		return ttl < renderedTTL, nil
	case "on", "off":
		return text == "on", nil
	}
	return false, fmt.Errorf("machine sessions %q is not on or off; check UNIBUS_MACHINE_SESSIONS", text)
}

// parsePublicKeys reads a list of users' nkeys, separated by commas. kind names them in an error.
func parsePublicKeys(kind, list string) (keys []string, err error) {
	for key := range strings.SplitSeq(list, ",") {
		if key = strings.TrimSpace(key); key == "" {
			continue
		}
		if !nkeys.IsValidPublicUserKey(key) {
			return nil, fmt.Errorf("%s key %q is not a public key of a user (U...)", kind, key)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

func run(ctx context.Context, args []string, getenv func(string) string, environ []string, stderr io.Writer) int {
	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	c, err := parseConfig(args, getenv, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if c.logFormat == "json" {
		log = slog.New(slog.NewJSONHandler(stderr, setting.LogOptions()))
	}
	for _, m := range setting.CheckEnviron("unibus-authcallout", environ) {
		log.Warn("a variable has no effect", "problem", m.Problem)
	}
	if err != nil {
		return logStartupError(log, exitConfig, err)
	}
	p, err := loadProcess(c, log)
	if err != nil {
		return logStartupError(log, exitConfig, err)
	}
	if c.checkOnly {
		fmt.Fprintln(stderr, "unibus-authcallout: the configuration is valid")
		return 0
	}
	admin, err := net.Listen("tcp", c.adminListen)
	if err != nil {
		return logStartupError(log, exitUnavailable, err)
	}
	defer func() { _ = admin.Close() }()
	stopWatching := p.watchOverload(ctx) // before connecting, which an overload can prevent
	defer stopWatching()
	p.startAdmin(admin)
	if err := p.inspectServer(ctx); err != nil {
		return logStartupError(log, exitConfig, err)
	}
	if ctx.Err() != nil {
		return 0
	}
	defer p.closeConnections()
	if err := p.connect(); err != nil {
		return logStartupError(log, exitConfig, err)
	}
	return p.serve(ctx)
}

// loadProcess reads every file that the service needs, so that -check finds the same
// errors as a start.
func loadProcess(c config, log *slog.Logger) (*process, error) {
	keys, err := loadKeys(c)
	if err != nil {
		return nil, err
	}
	if _, err := bus.LoadRootCAs(c.caFile); err != nil {
		return nil, err
	}
	busKey := ""
	for _, seed := range []string{authSeedFile, ctrlSeedFile, busSeedFile} {
		public, err := readPublicKey(filepath.Join(c.credsDir, seed))
		if err != nil {
			return nil, err
		}
		if seed == busSeedFile {
			busKey = public
		}
	}
	p := newProcess(c, log, keys)
	p.busKey = busKey
	return p, nil
}

// readPublicKey returns the public key of the user seed in a file.
func readPublicKey(file string) (string, error) {
	kp, err := bus.ReadSeed(file)
	if err != nil {
		return "", err
	}
	defer kp.Wipe()
	return kp.PublicKey()
}

func logStartupError(log *slog.Logger, code int, err error) int {
	log.Error("cannot start", "err", err)
	return code
}

// loadKeys reads the current issuer and curve keys from the credentials directory. It also reads the next pair (the
// "-next" files), which exists while keys are being replaced.
func loadKeys(c config) ([]callout.Keys, error) {
	var keys []callout.Keys
	for _, suffix := range []string{"", "-next"} {
		issuer, err := bus.ReadSecret(filepath.Join(c.credsDir, "issuer"+suffix+".nk"))
		if suffix != "" && errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err != nil {
			return nil, err
		}
		curve, err := bus.ReadSecret(filepath.Join(c.credsDir, "xkey"+suffix+".nk"))
		if err != nil {
			return nil, err
		}
		k, err := callout.ParseKeys(issuer, curve)
		clear(issuer)
		clear(curve)
		if err != nil {
			return nil, fmt.Errorf("%s, issuer%s.nk and xkey%s.nk: %w", c.credsDir, suffix, suffix, err)
		}
		keys = append(keys, k)
	}
	for _, k := range keys {
		if c.issuer == "" || k.Issuer.Public == c.issuer {
			return keys, nil
		}
	}
	return nil, fmt.Errorf("%s holds the seed of %s, and UNIBUS_ISSUER is %s", filepath.Join(c.credsDir, "issuer.nk"),
		keys[0].Issuer.Public, c.issuer)
}

// slowPingInterval is the ping interval for connections that need not detect a hung local server quickly.
const slowPingInterval = 20 * time.Second

// connSettings returns the settings for one NATS connection. A pings value of 0 selects the default interval.
func (p *process) connSettings(seed, purpose string, pings time.Duration) sys.ConnectOptions {
	return sys.ConnectOptions{
		URL: p.cfg.natsURL, SeedFile: filepath.Join(p.cfg.credsDir, seed), CAFile: p.cfg.caFile,
		Name: "unibus-authcallout " + p.cfg.node + " " + purpose, Inbox: inboxPrefix, Timeout: 5 * time.Second, Pings: pings,
		Options: []nats.Option{nats.ErrorHandler(p.logNATSError)}, Lost: func(err error) { p.connErrors <- err },
	}
}
