package cluster

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Service is a kind of process of a node.
type Service string

// The services, in the order in which a node starts them.
const (
	NATS        Service = "nats"
	Authcallout Service = "authcallout"
	Membership  Service = "membership"
)

// Services returns all services in the order in which a node starts them.
func Services() []Service { return []Service{NATS, Authcallout, Membership} }

var binaryNames = map[Service]string{
	NATS: "nats-server", Authcallout: "unibus-authcallout", Membership: "unibus-membership",
}

// Layout holds the directory, binaries and ports of a cluster on this host. Its configuration is generated with the
// same unibusctl commands that an operator runs, so it can't differ from production.
//
//	DIR/nodes.env            inventory
//	DIR/secrets/, DIR/pki/   output of config init, pki init and pki issue
//	DIR/n1/etc/              output of config render
//	DIR/n1/state/, log/      JetStream store; one log per service
type Layout struct {
	Dir   string // absolute
	Bin   string // directory of the binaries
	Ports []Ports
	Env   map[Service]map[string]string // added to the rendered environment files

	// AccountsDiskGB raises the total disk space for all accounts above the default of 8 GB.
	AccountsDiskGB int
	// Accounts are the inventory's rows of application accounts, such as "shop" or "shop disk=8MB streams=3". Prepare renders them.
	Accounts []string
	// Shares are the inventory's rows of shares, such as "from=shop to=ci subjects=orders.>".
	Shares []string

	network  *network            // nil: all nodes use the host's network
	isPaused func(node int) bool // nil: no node is ever paused
}

// Node returns the name of node i: n1, n2, n3.
func (l *Layout) Node(i int) string { return fmt.Sprintf("n%d", i) }

// NodeDir returns the directory with all files of node i.
func (l *Layout) NodeDir(i int) string { return filepath.Join(l.Dir, l.Node(i)) }

// Etc returns the directory of node i that corresponds to /etc/unibus.
func (l *Layout) Etc(i int) string { return filepath.Join(l.NodeDir(i), "etc") }

// LogFile returns the log file of one service of node i.
func (l *Layout) LogFile(i int, s Service) string {
	return filepath.Join(l.NodeDir(i), "log", string(s)+".log")
}

// Inventory returns the path of the cluster's nodes.env.
func (l *Layout) Inventory() string { return filepath.Join(l.Dir, "nodes.env") }

// PKI returns the directory of both CAs and all certificates.
func (l *Layout) PKI() string { return filepath.Join(l.Dir, "pki") }

// Secrets returns the directory of the seeds.
func (l *Layout) Secrets() string { return filepath.Join(l.Dir, "secrets") }

// CA returns the path of the CA certificate that clients trust.
func (l *Layout) CA() string { return filepath.Join(l.PKI(), "client-ca.crt") }

// Seed returns the path of a seed, such as that of "ops" or "sys".
func (l *Layout) Seed(name string) string { return filepath.Join(l.Secrets(), name+".nk") }

// Host returns the address of node i.
func (l *Layout) Host(i int) string {
	if l.network == nil {
		return "127.0.0.1"
	}
	return l.network.host(i)
}

func (l *Layout) hostPort(i, port int) string { return net.JoinHostPort(l.Host(i), strconv.Itoa(port)) }

// NATSURL returns the URL of node i for NATS clients.
func (l *Layout) NATSURL(i int) string { return "tls://" + l.hostPort(i, l.Ports[i-1].NATS) }

// APIURL returns the URL of the membership API of node i.
func (l *Layout) APIURL(i int) string { return "https://" + l.hostPort(i, l.Ports[i-1].API) }

// MonitorURL returns the URL of the monitor of node i's nats-server, on loopback.
func (l *Layout) MonitorURL(i int) string { return "http://" + Loopback(l.Ports[i-1].Monitor) }

// AdminURL returns the URL of a service's metrics on node i, on loopback.
func (l *Layout) AdminURL(i int, s Service) string {
	port := l.Ports[i-1].MembershipAdmin
	if s == Authcallout {
		port = l.Ports[i-1].AuthcalloutAdmin
	}
	return "http://" + Loopback(port)
}

// URLs calls nodeURL for every node, and returns the results separated by commas.
func (l *Layout) URLs(nodeURL func(i int) string) string {
	urls := make([]string, len(l.Ports))
	for i := range urls {
		urls[i] = nodeURL(i + 1)
	}
	return strings.Join(urls, ",")
}

// CLIEnv returns the environment variables with which unibusctl uses this
// cluster. identity is the path of a seed.
func (l *Layout) CLIEnv(identity string) map[string]string {
	return map[string]string{
		"UNIBUS_API_URL":  l.URLs(l.APIURL),
		"UNIBUS_NATS_URL": l.URLs(l.NATSURL),
		"UNIBUS_CA":       l.CA(),
		"UNIBUS_IDENTITY": identity,
		"UNIBUS_OPS_SEED": l.Seed("ops"),
		// for unibusctl cluster refill
		"UNIBUS_INVENTORY": l.Inventory(),
		"UNIBUS_LOCAL":     l.Dir,
	}
}

// Prepare creates the cluster's inventory, secrets, certificates and configuration. It can be called again: existing
// secrets and certificates are kept, while the inventory and configuration are regenerated.
func (l *Layout) Prepare(ctx context.Context) error {
	if err := os.MkdirAll(l.Dir, 0o700); err != nil {
		return err
	}
	if err := WriteFile(l.Inventory(), l.inventory(), 0o600); err != nil {
		return err
	}

	if err := l.runIfMissing(ctx, l.Seed("issuer"), "config", "init", "--dir", l.Secrets()); err != nil {
		return err
	}
	if err := l.runIfMissing(ctx, l.CA(), "pki", "init", "--dir", l.PKI(), "--inventory", l.Inventory()); err != nil {
		return err
	}

	for i := range l.Ports {
		if err := l.prepareNode(ctx, i+1); err != nil {
			return err
		}
	}
	return nil
}

// prepareNode issues node i's certificate if it is missing, and renders the node's configuration.
func (l *Layout) prepareNode(ctx context.Context, i int) error {
	name := l.Node(i)
	err := l.runIfMissing(ctx, filepath.Join(l.PKI(), name, "server.crt"),
		"pki", "issue", "--dir", l.PKI(), "--inventory", l.Inventory(), "--node", name)
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Join(l.NodeDir(i), "log"), 0o700); err != nil {
		return err
	}
	render := []string{
		"config", "render", "--inventory", l.Inventory(), "--secrets", l.Secrets(), "--pki", l.PKI(),
		"--node", name, "--out", l.Etc(i), "--state", filepath.Join(l.NodeDir(i), "state"),
	}

	// With --keep-access, the cluster isn't asked about added accounts, so a test can stage any.
	var keep []string
	for _, row := range l.Accounts {
		account, _, _ := strings.Cut(row, " ")
		keep = append(keep, "--keep-access", account)
	}
	err = l.unibusctl(ctx, slices.Concat(render, keep)...)
	if err != nil && strings.Contains(err.Error(), "keep-access") { // rc.8 and earlier have no such flag
		return l.unibusctl(ctx, render...)
	}
	return err
}

// inventory returns the contents of nodes.env, which lists the cluster's nodes, application accounts and shares.
func (l *Layout) inventory() []byte {
	var b bytes.Buffer
	b.WriteString("# Local cluster: all nodes on this machine, each with ports of its own.\n")
	b.WriteString("UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=private\n")

	for i, ports := range l.Ports {
		host := l.Host(i + 1)
		fmt.Fprintf(&b,
			"NODE_%d=\"%s public=%s private=%s nats=%d route=%d monitor=%d api=%d membership_admin=%d authcallout_admin=%d%s\"\n",
			i+1, l.Node(i+1), host, host, ports.NATS, ports.Route, ports.Monitor, ports.API,
			ports.MembershipAdmin, ports.AuthcalloutAdmin, l.leafField(i+1))
	}

	for i, row := range l.Accounts {
		fmt.Fprintf(&b, "ACCOUNT_%d=\"%s\"\n", i+1, row)
	}
	for i, row := range l.Shares {
		fmt.Fprintf(&b, "SHARE_%d=\"%s\"\n", i+1, row)
	}

	// l.Accounts stays non-nil after a test removes the last account. The space for accounts must stay reserved then,
	// because a reload can't lower it.
	if l.Accounts != nil {
		fmt.Fprintf(&b, "ACCOUNTS_DISK_GB=%d\nACCOUNTS_MEMORY_MB=512\n", max(l.AccountsDiskGB, 8))
	}
	return b.Bytes()
}

// runIfMissing runs unibusctl with args to create the file at path, unless that file already exists.
func (l *Layout) runIfMissing(ctx context.Context, path string, args ...string) error {
	switch _, err := os.Stat(path); {
	case err == nil:
		return nil
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return l.unibusctl(ctx, args...)
}

// unibusctl runs a unibusctl subcommand of two words, such as "config render". An error includes the command's output.
func (l *Layout) unibusctl(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, filepath.Join(l.Bin, "unibusctl"), args...)
	cmd.Env = baseEnv(l.Dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		message := strings.TrimPrefix(string(bytes.TrimSpace(out)), "unibusctl: ")
		return fmt.Errorf("unibusctl %s %s: %w: %s", args[0], args[1], err, message)
	}
	return nil
}

// baseEnv returns the base environment for our processes. It leaves out the shell's UNIBUS_* variables, so that they
// can't affect a test or a local cluster.
func baseEnv(home string) []string {
	env := []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + home, "LC_ALL=C.UTF-8",
		"XDG_CONFIG_HOME=" + filepath.Join(home, ".config"), // contexts of the nats CLI do not follow HOME
	}
	return WithRaceOptions(env)
}

// WithRaceOptions adds the race detector's options (GORACE) to the environment for one of our processes. They say where
// `make test-race` collects the reports, which the exit code or log wouldn't always show.
func WithRaceOptions(env []string) []string {
	if options := os.Getenv("GORACE"); options != "" {
		return append(env, "GORACE="+options)
	}
	return env
}

// Command returns the command line and environment of one service on node i. They match the service's systemd unit,
// apart from the settings that systemd itself would provide.
func (l *Layout) Command(i int, s Service) (Command, error) {
	cmd := Command{
		Path: filepath.Join(l.Bin, binaryNames[s]),
		Env:  baseEnv(l.NodeDir(i)),
		Log:  l.LogFile(i, s),
	}

	path, err := filepath.EvalSymlinks(cmd.Path) // /proc/PID/exe has the real path
	if err != nil {
		return Command{}, err
	}
	cmd.Path = path

	env := map[string]string{}
	if s == NATS {
		cmd.Args = []string{"-c", filepath.Join(l.Etc(i), "nats", "nats-server.conf")}
	} else {
		if env, err = readEnvFile(filepath.Join(l.Etc(i), string(s)+".env")); err != nil {
			return Command{}, err
		}
		env["UNIBUS_CREDS_DIR"] = filepath.Join(l.Etc(i), "creds") // in production: LoadCredential of systemd
		env["UNIBUS_DRAIN_DELAY"] = "0s"                           // no load balancer needs time to notice a shutdown
		env["UNIBUS_STOP_SERVER"] = ""                             // in production the units do this
		env["UNIBUS_STATE_DIR"] = l.NodeDir(i)                     // in production: StateDirectory of systemd
	}
	if s == Membership {
		env["UNIBUS_STORE_REPORT"] = l.StoreReport(i) // in production: the unit
	}

	maps.Copy(env, l.Env[s])
	for _, k := range slices.Sorted(maps.Keys(env)) {
		cmd.Env = append(cmd.Env, k+"="+env[k])
	}
	return cmd, nil
}

// readEnvFile parses KEY=VALUE lines like systemd's EnvironmentFile. It supports only the forms that occur in our
// rendered files: comments, and values with or without quotes.
func readEnvFile(path string) (map[string]string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	env := map[string]string{}
	lines := bufio.NewScanner(bytes.NewReader(b))
	for lines.Scan() {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}

		key, value, ok := strings.Cut(line, "=")
		if !ok {
			return nil, fmt.Errorf("%s: %q is not KEY=VALUE", path, line)
		}

		// Strip matching quotes.
		if n := len(value); n >= 2 && (value[0] == '"' || value[0] == '\'') && value[n-1] == value[0] {
			value = value[1 : n-1]
		}
		env[key] = value
	}
	return env, lines.Err()
}

// Tail returns the last lines of a file, or "" if it cannot be read.
func Tail(file string, lines int) string {
	b, err := os.ReadFile(file)
	if err != nil {
		return ""
	}
	all := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// WriteFile replaces a file atomically. It leaves the file alone if the content is already the same.
func WriteFile(path string, content []byte, mode fs.FileMode) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}

	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(tmp.Name()) }()

	_, err = tmp.Write(content)
	if err := errors.Join(err, tmp.Chmod(mode), tmp.Close()); err != nil {
		return err
	}
	return os.Rename(tmp.Name(), path)
}
