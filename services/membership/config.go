package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/setting"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/rooms/gateway"
)

// config holds the operator's settings. Each has a flag and an environment variable.
type config struct {
	node, natsURL, caFile, credsDir string
	monitor                         *sys.Monitor
	listen, adminListen             string
	certFile, keyFile               string
	lease, drainDelay               time.Duration
	authorities                     []string
	proxies                         []netip.Prefix
	keyRate, addressRate            throttle.Rate
	roomRate                        throttle.Rate
	maxRequests                     int
	maxConnections                  int
	maxWebSockets                   int
	browserOrigins                  []string
	senderRate                      throttle.Rate // rate limit of each sender, in KiB
	memberLimits                    bus.MemberLimits
	consumerLimits                  gateway.ConsumerLimits
	blobLimits                      bus.BlobLimits
	fileStorage                     int64
	stopServer                      []string
	stateDir, storeReport           string
	firstStream                     time.Time
	logFormat                       string
	checkOnly                       bool
}

// parseConfig reads the settings from the command line and the environment, and validates them. A flag overrides its
// environment variable. It returns flag.ErrHelp if the user asked for help.
func parseConfig(args []string, getenv func(string) string, stderr io.Writer) (config, error) {
	var c config
	fs := flag.NewFlagSet("unibus-membership", flag.ContinueOnError)

	flags := settingFlags{set: fs, getenv: getenv}
	c.declareSettings(&flags)

	if err := setting.ParseFlags(fs, args, stderr); err != nil {
		return c, err
	}
	switch {
	case fs.NArg() > 0:
		return c, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	case c.node == "":
		return c, errors.New("the node has no name; set UNIBUS_NODE")
	}

	for _, parse := range flags.parsers {
		if err := parse(); err != nil {
			return c, err
		}
	}

	return c, errors.Join(requireLoopback("admin", c.adminListen), requireLoopback("monitor", c.monitor.Address()))
}

// settingFlags declares flags whose defaults come from environment variables.
type settingFlags struct {
	set     *flag.FlagSet
	getenv  func(string) string
	parsers []func() error // to be run in order, once all flags have been read
}

func (f *settingFlags) envOr(variable, fallback string) string {
	return cmp.Or(f.getenv(variable), fallback)
}

// text declares a flag whose value is stored as it is.
func (f *settingFlags) text(into *string, name, variable, fallback, help string) {
	f.set.StringVar(into, name, f.envOr(variable, fallback), help+" ($"+variable+")")
}

// parsed declares a flag whose value is parsed later, by one of f.parsers.
func (f *settingFlags) parsed(name, variable, fallback, help string, parse func(string) error) {
	value := new(string)
	f.text(value, name, variable, fallback, help)
	f.parsers = append(f.parsers, func() error { return parse(*value) })
}

// declareSettings declares the flag and the environment variable for each field of c.
func (c *config) declareSettings(f *settingFlags) {
	f.text(&c.node, "node", "UNIBUS_NODE", "", "name of this node")
	f.text(&c.natsURL, "nats-url", "UNIBUS_NATS_URL", "tls://127.0.0.1:4250", "URL of this node's nats-server")
	f.text(&c.caFile, "ca", "UNIBUS_CA", "/etc/unibus/tls/client-ca.crt", "CA certificate used to verify nats-server")
	f.set.StringVar(&c.credsDir, "creds-dir", f.envOr("UNIBUS_CREDS_DIR", f.envOr("CREDENTIALS_DIRECTORY", "/etc/unibus/creds")),
		"directory containing the service's private keys, unless systemd passes them as credentials ($UNIBUS_CREDS_DIR, $CREDENTIALS_DIRECTORY)")
	f.text(&c.listen, "listen", "UNIBUS_LISTEN", "0.0.0.0:8470", "listen address of the HTTPS API")
	f.text(&c.certFile, "api-cert", "UNIBUS_API_CERT", "/etc/unibus/tls/api.crt", "TLS certificate file for the HTTPS API")
	f.text(&c.keyFile, "api-key", "UNIBUS_API_KEY", "/etc/unibus/tls/api.key", "TLS private key file for the HTTPS API")
	f.text(&c.logFormat, "log-format", "UNIBUS_LOG_FORMAT", "text", "log format: text or json")
	f.set.BoolVar(&c.checkOnly, "check", false, "check the configuration and exit")
	f.parsed("lease", "UNIBUS_LEASE", "10s", "how long the service may keep authorising clients after it last reached a quorum, from 1s to 10s",
		parseInRange(&c.lease, time.ParseDuration, lease.MinLease, lease.MaxLease, "lease %q is not a duration from 1s to 10s"))
	f.parsed("drain-delay", "UNIBUS_DRAIN_DELAY", "15s", "how long the node reports 503 before it shuts down, so that load balancers can stop using it",
		parseInRange(&c.drainDelay, time.ParseDuration, 0, math.MaxInt64, "drain delay %q is not a duration"))
	f.parsed("authorities", "UNIBUS_AUTHORITIES", "",
		"comma-separated host:port addresses that clients use for the API, including load balancers. Set it with API_AUTHORITIES "+
			"in nodes.env. If unset, only loopback addresses are accepted", func(s string) (err error) {
			c.authorities, err = parseAuthorities(s, c.listen)
			return err
		})
	f.parsed("trusted-proxies", "UNIBUS_TRUSTED_PROXIES", "",
		"comma-separated addresses or networks of proxies whose X-Forwarded-For header is trusted for rate limits and the audit log", parseInto(&c.proxies,
			parseProxies))
	f.parsed("rate-key", "UNIBUS_RATE_KEY", "50:200", "API rate limit per admin or auditor, as PER_SECOND:BURST. Other users get a tenth of the rate", parseInto(&c.keyRate, throttle.ParseRate))
	f.parsed("rate-address", "UNIBUS_RATE_ADDRESS", "200:800", "API rate limit per IP address, as PER_SECOND:BURST",
		parseInto(&c.addressRate, throttle.ParseRate))
	f.parsed("rate-room", "UNIBUS_RATE_ROOM", "2000:4000",
		"rate limit for messages stored in one durable room through this node, as PER_SECOND:BURST. A single sender may use half", parseInto(&c.roomRate, throttle.ParseRate))
	f.parsed("max-requests", "UNIBUS_MAX_REQUESTS", "256", "maximum number of signed API requests that this node handles at once",
		parseInRange(&c.maxRequests, strconv.Atoi, 1, 1<<16, "max requests %q is not a number from 1 to 65536"))
	f.parsed("max-connections", "UNIBUS_MAX_CONNECTIONS", "0",
		"maximum number of API connections. 0 means three quarters of the open file limit, up to 16384",
		parseInRange(&c.maxConnections, strconv.Atoi, 0, math.MaxInt, "max connections %q is not a number"))
	f.parsed("max-websockets", "UNIBUS_MAX_WEBSOCKETS", "2048", "maximum number of NATS connections over WebSocket on the API port. 0 disables WebSocket",
		parseInRange(&c.maxWebSockets, strconv.Atoi, 0, math.MaxInt, "max websockets %q is not a number"))
	f.parsed("browser-origins", "UNIBUS_BROWSER_ORIGINS", "",
		"comma-separated origins, as https://HOST[:PORT], of web pages that may use WebSocket and /read. If unset, all web pages are rejected", parseInto(&c.browserOrigins, parseOrigins))
	f.parsed("rate-sender", "UNIBUS_RATE_SENDER", "2048:16384",
		"rate limit in KiB for the data that one sender stores in durable rooms through this node, as PER_SECOND:BURST", parseInto(&c.senderRate, throttle.ParseRate))
	f.parsed("member-limits", "UNIBUS_MEMBER_LIMITS", "500:5000:512MiB:2GiB",
		"quota for each non-admin user, as ROOMS:CHANGES:RESERVE:STORED. These are the number of rooms (until purged), changes "+
			"per day on each node, space reserved by the user's durable rooms, and total file size in the user's rooms. Use the same "+
			"value on every node. To multiply all four for one user, run unibusctl user set USER --quota N", parseInto(&c.memberLimits,
			bus.ParseMemberLimits))
	f.parsed("consumer-limits", "UNIBUS_CONSUMER_LIMITS", "20:200:500:2000",
		"four limits on JetStream consumers in rooms: per user in one room, per user in all rooms, per room, and for the whole "+
			"cluster. Use the same value on every node",
		parseInto(&c.consumerLimits, gateway.ParseConsumerLimits))
	f.parsed("stop-server", "UNIBUS_STOP_SERVER", "",
		"command that stops and starts this node's nats-server. It is run with the argument stop when the disk or clock is faulty "+
			"or corrupt files must be moved aside, and with start afterwards", parseInto(&c.stopServer, splitCommand))
	f.parsed("monitor-url", "UNIBUS_MONITOR_URL", "http://127.0.0.1:8222",
		"URL of the monitoring port of this node's nats-server, used for metrics", parseInto(&c.monitor, sys.NewMonitor))
	f.parsed("blob-limits", "UNIBUS_BLOB_LIMITS", "2GiB:1000",
		"maximum total size and number of files per room, as SIZE:FILES. Use the same value on every node", parseInto(&c.blobLimits, bus.ParseBlobLimits))
	f.parsed("file-storage", "UNIBUS_FILE_STORAGE", "4GiB",
		"maximum total size of files in all rooms, in MiB or GiB. Files and durable rooms share the space set by STORAGE_GB in "+
			"nodes.env. Use the same value on every node", parseInto(&c.fileStorage, parseFileStorage))
	f.text(&c.stateDir, "state-dir", "UNIBUS_STATE_DIR", f.getenv("STATE_DIRECTORY"),
		"directory where the node keeps its state backups, and records the latest access change to detect a rollback. Defaults to "+
			"systemd's state directory. Never use nats-server's data directory")
	f.text(&c.storeReport, "store-report", "UNIBUS_STORE_REPORT", "",
		"file in which unibus-store.service reports corrupt replicas. The systemd unit sets this. If unset, the service receives no corruption reports")
	f.parsed("first-stream", "UNIBUS_FIRST_STREAM", "",
		"creation time of a new cluster's users stream, so that its first changes need not wait for earlier leases. "+
			"unibusctl local up sets this. Never set it yourself", parseInto(&c.firstStream, parseFirstStream))
	f.text(&c.adminListen, "admin-listen", "UNIBUS_ADMIN_LISTEN", "127.0.0.1:9470", "loopback address for metrics and profiling")
}

// splitCommand splits a command into its arguments. It never fails.
func splitCommand(s string) ([]string, error) { return strings.Fields(s), nil }

// parseInto returns a function that parses a setting into a field.
func parseInto[T any](field *T, parse func(string) (T, error)) func(string) error {
	return func(s string) (err error) {
		*field, err = parse(s)
		return err
	}
}

// parseInRange returns a function that parses a setting into field, and checks that it lies between minValue and
// maxValue. errFormat is the error text, with %q for the setting.
func parseInRange[T cmp.Ordered](
	field *T, parse func(string) (T, error), minValue, maxValue T, errFormat string,
) func(string) error {
	return func(s string) (err error) {
		*field, err = parse(s)
		if err != nil || *field < minValue || *field > maxValue {
			return fmt.Errorf(errFormat, s)
		}
		return nil
	}
}

// parseProxies parses a comma-separated list of IP addresses and CIDR networks.
func parseProxies(s string) (proxies []netip.Prefix, err error) {
	for _, text := range splitList(s) {
		p, err := netip.ParsePrefix(text)
		if a, addrErr := netip.ParseAddr(text); addrErr == nil { // a single address
			p = netip.PrefixFrom(a, a.BitLen())
			err = nil
		}
		if err != nil {
			return nil, fmt.Errorf("trusted proxy %q is neither an address nor a network", text)
		}
		proxies = append(proxies, p.Masked())
	}
	return proxies, nil
}

// splitList splits a comma-separated list, trimming spaces and dropping empty items.
func splitList(s string) []string {
	var out []string
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part != "" {
			out = append(out, part)
		}
	}
	return out
}

// parseAuthorities parses a comma-separated list of the HOST[:PORT] names for which clients may sign requests to this
// node. If the list is empty, it returns the loopback names with the port of listen. It strips the default port 443,
// because clients omit it.
func parseAuthorities(s, listen string) ([]string, error) {
	names := splitList(s)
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

// requireLoopback returns an error unless addr is a loopback address. It is applied to the admin listener, whose
// metrics and profiles other hosts must not read, and to the nats-server monitor, which no other host must be able to
// impersonate.
func requireLoopback(what, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err != nil || ip == nil || !ip.IsLoopback() {
		return fmt.Errorf("%s address %q is not on loopback; use 127.0.0.1 as the host", what, addr)
	}
	return nil
}

// minFileStorage is the lowest limit for all files together. It includes the space that deletions need.
const minFileStorage = 64 << 20

// parseFileStorage parses the limit on the total size of all files, such as "4GiB".
func parseFileStorage(s string) (int64, error) {
	limits, err := bus.ParseBlobLimits(s + ":1") // reuses the SIZE:FILES parser, with a dummy file count
	if err != nil || limits.Bytes < minFileStorage {
		return 0, fmt.Errorf("file storage %q is not a size of at least 64MiB, such as 4GiB", s)
	}
	return limits.Bytes, nil
}

// parseFirstStream parses UNIBUS_FIRST_STREAM. It returns the zero time if that is not set.
func parseFirstStream(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	created, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return time.Time{}, fmt.Errorf("first stream %q is not a time; unset UNIBUS_FIRST_STREAM", text)
	}
	return created, nil
}
