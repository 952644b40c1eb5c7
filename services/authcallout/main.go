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
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/health/pacing"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/setting"
	"unibus.internal/services/authcallout/internal/callout"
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
	context.AfterFunc(ctx, stop)  // a second signal kills the process immediately
	signal.Ignore(syscall.SIGHUP) // there is nothing to reload, and a reload of all units must not kill this process
	setting.LimitMaxProcs(os.Getenv)
	os.Exit(run(ctx, os.Args[1:], os.Getenv, os.Environ(), os.Stderr))
}

// config holds the operator's settings. Each has a flag and an environment variable.
type config struct {
	node, natsURL, caFile, credsDir string
	adminListen, issuer             string
	serviceKeys                     []string // nkeys of the other services in account BUS
	backupKeys, restoreKeys         []string // nkeys of backups in application accounts
	lease, ttl                      time.Duration
	machineSessions                 bool
	stateDir                        string
	maxUserConns                    int // connection limit per user
	rateLimit                       callout.RateLimit
	pacingRate                      int // new connections per second during an overload; 0: unlimited
	logFormat                       string
	checkOnly                       bool
}

// parseConfig reads and validates the settings from the flags in args. Each flag defaults to its environment variable.
func parseConfig(args []string, getenv func(string) string, stderr io.Writer) (config, error) {
	var cfg config
	flags := flag.NewFlagSet("unibus-authcallout", flag.ContinueOnError)
	var raw rawSettings
	defineFlags(flags, &cfg, &raw, getenv)

	if err := setting.ParseFlags(flags, args, stderr); err != nil {
		return cfg, err
	}
	if flags.NArg() > 0 {
		return cfg, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}

	err := cfg.parseValues(raw)
	return cfg, err
}

// rawSettings holds the text of the settings that need parsing.
type rawSettings struct {
	lease, ttl, machineSessions          string
	maxUserConns, rateLimit, pacingRate  string
	serviceKeys, backupKeys, restoreKeys string
}

// defineFlags defines the service's flags, with defaults from the environment. Parsing them fills in cfg, or raw for the
// values that need converting.
func defineFlags(flags *flag.FlagSet, cfg *config, raw *rawSettings, getenv func(string) string) {
	envOr := func(name, fallback string) string {
		if v := getenv(name); v != "" {
			return v
		}
		return fallback
	}

	flags.StringVar(&cfg.node, "node", envOr("UNIBUS_NODE", ""), "name of this node ($UNIBUS_NODE)")
	flags.StringVar(&cfg.natsURL, "nats-url", envOr("UNIBUS_NATS_URL", "tls://127.0.0.1:4250"), "URL of this node's nats-server ($UNIBUS_NATS_URL)")
	flags.StringVar(&cfg.caFile, "ca", envOr("UNIBUS_CA", "/etc/unibus/tls/client-ca.crt"), "CA certificate used to verify nats-server ($UNIBUS_CA)")
	flags.StringVar(&cfg.credsDir, "creds-dir", envOr("UNIBUS_CREDS_DIR", envOr("CREDENTIALS_DIRECTORY", "/etc/unibus/creds")),
		"directory containing the service's private keys, unless systemd passes them as credentials ($UNIBUS_CREDS_DIR, $CREDENTIALS_DIRECTORY)")
	flags.StringVar(&cfg.adminListen, "admin-listen", envOr("UNIBUS_ADMIN_LISTEN", "127.0.0.1:9480"),
		"loopback address for metrics and profiling. Scraping through the API port requires 127.0.0.1 and the port set in "+
			"nodes.env ($UNIBUS_ADMIN_LISTEN)")
	flags.StringVar(&cfg.issuer, "issuer", envOr("UNIBUS_ISSUER", ""), "expected public key of issuer.nk, the key that signs login approvals ($UNIBUS_ISSUER)")
	flags.StringVar(&raw.serviceKeys, "service-keys", envOr("UNIBUS_SERVICE_KEYS", ""),
		"comma-separated public keys of authcallout-bus.nk, membership-bus.nk and membership-gateway.nk. The auth service "+
			"disconnects any other key that does not belong to a user. If unset, only its own key is exempt ($UNIBUS_SERVICE_KEYS)")
	flags.StringVar(&raw.backupKeys, "backup-keys", envOr("UNIBUS_BACKUP_KEYS", ""),
		"comma-separated public keys that may back up the streams in application accounts ($UNIBUS_BACKUP_KEYS)")
	flags.StringVar(&raw.restoreKeys, "restore-keys", envOr("UNIBUS_RESTORE_KEYS", ""),
		"comma-separated public keys that may back up and restore the streams in application accounts ($UNIBUS_RESTORE_KEYS)")
	flags.StringVar(&raw.lease, "lease", envOr("UNIBUS_LEASE", "10s"),
		"how long the service may keep authorising clients after it last reached a quorum, from 1s to 10s ($UNIBUS_LEASE)")
	flags.StringVar(&raw.ttl, "user-ttl", envOr("UNIBUS_USER_TTL", "12h"),
		"maximum session length, from 1m to 720h, after which clients reconnect automatically. A node that cannot reach a quorum "+
			"for this long closes all its client connections ($UNIBUS_USER_TTL)")
	flags.StringVar(&raw.machineSessions, "machine-sessions", envOr("UNIBUS_MACHINE_SESSIONS", ""),
		"on or off. If on, machine users' connections to application accounts also expire after UNIBUS_USER_TTL, even if no auth "+
			"service is running. Defaults to on if that time is below 12h. Use the same value everywhere, because one service set to "+
			"on closes old connections on all nodes ($UNIBUS_MACHINE_SESSIONS)")
	flags.StringVar(&cfg.stateDir, "state-dir", envOr("UNIBUS_STATE_DIR", getenv("RUNTIME_DIRECTORY")),
		"directory where the service records when it last reached a quorum, so that this survives a restart. Defaults to "+
			"systemd's runtime directory. Connection pacing only works with that default ($UNIBUS_STATE_DIR, $RUNTIME_DIRECTORY)")
	flags.StringVar(&raw.maxUserConns, "user-connections",
		envOr("UNIBUS_USER_CONNECTIONS", strconv.Itoa(callout.DefaultUserConnections)),
		"maximum connections per user, not counting application accounts. Above the limit, the user's oldest connections are "+
			"closed ($UNIBUS_USER_CONNECTIONS)")
	flags.StringVar(&raw.rateLimit, "user-connects", envOr("UNIBUS_USER_CONNECTS", callout.DefaultRateLimit),
		"login rate limit per user or token on this node, as PER_SECOND:BURST, to slow down reconnect loops. You need not raise "+
			"it for an application with many instances: the burst grows by 4 for each additional simultaneous connection to "+
			"application accounts in the last ten minutes ($UNIBUS_USER_CONNECTS)")
	flags.StringVar(&raw.pacingRate, "connection-pacing", envOr("UNIBUS_CONNECTION_PACING", pacing.Auto),
		"the most new client connections per second that the node accepts while it is overloaded by logins: auto (as many as it can handle), "+
			"off, or a number from 20 to 10000. Set CONNECTION_PACING in nodes.env to change it on all nodes ($UNIBUS_CONNECTION_PACING)")
	flags.StringVar(&cfg.logFormat, "log-format", envOr("UNIBUS_LOG_FORMAT", "text"), "log format: text or json ($UNIBUS_LOG_FORMAT)")
	flags.BoolVar(&cfg.checkOnly, "check", false, "check the configuration and exit")
}

// parseValues converts the settings in raw and stores them in c. It also validates the settings that c already has.
func (c *config) parseValues(raw rawSettings) error {
	var err error
	if c.rateLimit, err = callout.ParseRateLimit(raw.rateLimit); err != nil {
		return err
	}
	if c.pacingRate, err = pacing.ParseRate(raw.pacingRate); err != nil {
		return fmt.Errorf("UNIBUS_CONNECTION_PACING %w", err)
	}

	c.lease, err = time.ParseDuration(raw.lease)
	if err != nil || c.lease < lease.MinLease || c.lease > lease.MaxLease {
		return fmt.Errorf("lease %q is not a duration from 1s to 10s", raw.lease)
	}
	if c.ttl, err = time.ParseDuration(raw.ttl); err != nil {
		return fmt.Errorf("user ttl %q is not a duration", raw.ttl)
	}
	c.maxUserConns, err = strconv.Atoi(raw.maxUserConns)
	if err != nil || c.maxUserConns < 1 {
		return fmt.Errorf("user connections %q is not a number from 1 upwards; check UNIBUS_USER_CONNECTIONS", raw.maxUserConns)
	}

	switch {
	case c.logFormat != "text" && c.logFormat != "json":
		return fmt.Errorf("log format %q is not text or json", c.logFormat)
	case c.node == "":
		return errors.New("the node has no name; set UNIBUS_NODE")
	case !isLoopbackAddress(c.adminListen):
		return fmt.Errorf("admin address %q is not on loopback; set UNIBUS_ADMIN_LISTEN to 127.0.0.1:PORT", c.adminListen)
	}

	if c.machineSessions, err = parseMachineSessions(raw.machineSessions, c.ttl); err != nil {
		return err
	}
	if c.serviceKeys, err = parsePublicKeys("service", raw.serviceKeys); err != nil {
		return err
	}
	if c.backupKeys, err = parsePublicKeys("backup", raw.backupKeys); err != nil {
		return err
	}
	c.restoreKeys, err = parsePublicKeys("restore", raw.restoreKeys)
	return err
}

// isLoopbackAddress reports whether address has the form IP:PORT, with a loopback IP.
func isLoopbackAddress(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && net.ParseIP(host).IsLoopback()
}

// standardUserTTL is the UNIBUS_USER_TTL that unibusctl writes into the settings of every node.
const standardUserTTL = 12 * time.Hour

// parseMachineSessions parses UNIBUS_MACHINE_SESSIONS, which says whether the session TTL also applies to machine users
// in application accounts.
func parseMachineSessions(text string, ttl time.Duration) (bool, error) {
	switch text {
	case "":
		// An operator who has shortened the TTL relies on that limit, so by default keep the session expiry that
		// nats-server enforces even without an auth service.
		return ttl < standardUserTTL, nil
	case "on", "off":
		return text == "on", nil
	}
	return false, fmt.Errorf("machine sessions %q is not on or off; check UNIBUS_MACHINE_SESSIONS", text)
}

// parsePublicKeys parses a comma-separated list of user nkeys. kind describes the keys in an error.
func parsePublicKeys(kind, list string) (keys []string, err error) {
	for key := range strings.SplitSeq(list, ",") {
		key = strings.TrimSpace(key)
		if key == "" {
			continue
		}
		if !nkeys.IsValidPublicUserKey(key) {
			return nil, fmt.Errorf("%s key %q is not a public key of a user (U...)", kind, key)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// run runs the auth service until ctx is canceled or it fails, and returns the process's exit code.
func run(ctx context.Context, args []string, getenv func(string) string, environ []string, stderr io.Writer) int {
	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	cfg, err := parseConfig(args, getenv, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}

	// Set up logging before reporting a configuration error, so that the error has the requested format.
	if cfg.logFormat == "json" {
		log = slog.New(slog.NewJSONHandler(stderr, setting.LogOptions()))
	}
	for _, warning := range setting.CheckEnviron("unibus-authcallout", environ) {
		log.Warn("a variable has no effect", "problem", warning.Problem)
	}
	if err != nil {
		return logStartupError(log, exitConfig, err)
	}

	p, err := loadProcess(cfg, log)
	if err != nil {
		return logStartupError(log, exitConfig, err)
	}
	if cfg.checkOnly {
		fmt.Fprintln(stderr, "unibus-authcallout: the configuration is valid")
		return 0
	}

	adminListener, err := net.Listen("tcp", cfg.adminListen)
	if err != nil {
		return logStartupError(log, exitUnavailable, err)
	}
	defer func() { _ = adminListener.Close() }()

	// Watch for an overload before connecting, because an overload can prevent the connection.
	stopWatching := p.watchOverload(ctx)
	defer stopWatching()
	p.startAdmin(adminListener)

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

// loadProcess reads every file that the service needs, so that -check finds the same errors as a start.
func loadProcess(cfg config, log *slog.Logger) (*process, error) {
	keys, err := loadKeys(cfg)
	if err != nil {
		return nil, err
	}
	if _, err := userfile.LoadRootCAs(cfg.caFile); err != nil {
		return nil, err
	}

	// Check that all three seeds are readable. Only the public key for account BUS is kept.
	busKey := ""
	for _, seedFile := range []string{authSeedFile, ctrlSeedFile, busSeedFile} {
		public, err := readPublicKey(filepath.Join(cfg.credsDir, seedFile))
		if err != nil {
			return nil, err
		}
		if seedFile == busSeedFile {
			busKey = public
		}
	}

	p := newProcess(cfg, log, keys)
	p.busNKey = busKey
	return p, nil
}

// readPublicKey returns the public key of the user seed in a file.
func readPublicKey(file string) (string, error) {
	kp, err := userfile.ReadSeed(file)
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
// "-next" files), which exists while keys are being replaced. It returns an error if the configuration expects an
// issuer that is in neither pair.
func loadKeys(cfg config) ([]callout.Keys, error) {
	var keys []callout.Keys
	for _, suffix := range []string{"", "-next"} {
		issuerSeed, err := userfile.ReadSecret(filepath.Join(cfg.credsDir, "issuer"+suffix+".nk"))
		if suffix != "" && errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err != nil {
			return nil, err
		}
		curveSeed, err := userfile.ReadSecret(filepath.Join(cfg.credsDir, "xkey"+suffix+".nk"))
		if err != nil {
			return nil, err
		}

		pair, err := callout.ParseKeys(issuerSeed, curveSeed)
		clear(issuerSeed) // don't leave the seeds in memory
		clear(curveSeed)
		if err != nil {
			return nil, fmt.Errorf("%s, issuer%s.nk and xkey%s.nk: %w", cfg.credsDir, suffix, suffix, err)
		}
		keys = append(keys, pair)
	}

	// The issuer that the configuration expects, if any, must be one of those loaded.
	for _, pair := range keys {
		if cfg.issuer == "" || pair.Issuer.Public == cfg.issuer {
			return keys, nil
		}
	}
	return nil, fmt.Errorf("%s holds the seed of %s, and UNIBUS_ISSUER is %s", filepath.Join(cfg.credsDir, "issuer.nk"),
		keys[0].Issuer.Public, cfg.issuer)
}

// slowPingInterval is the ping interval for connections that need not detect a hung local server quickly.
const slowPingInterval = 20 * time.Second

// connSettings returns the settings for one NATS connection. seedFile is a file in the credentials directory, and
// purpose becomes part of the client name. A pingInterval of 0 selects the default.
func (p *process) connSettings(seedFile, purpose string, pingInterval time.Duration) sys.ConnectOptions {
	return sys.ConnectOptions{
		URL: p.cfg.natsURL, SeedFile: filepath.Join(p.cfg.credsDir, seedFile), CAFile: p.cfg.caFile,
		Name: "unibus-authcallout " + p.cfg.node + " " + purpose, Inbox: inboxPrefix, Timeout: 5 * time.Second, Pings: pingInterval,
		Options: []nats.Option{nats.ErrorHandler(p.logNATSError)}, Lost: func(err error) { p.connErrors <- err },
	}
}
