package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/procgroup"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// drillStartTimeout limits the time for the three servers to elect a leader. It is generous, for busy hosts.
const drillStartTimeout = 2 * time.Minute

// Drill tests the backup by restoring it into three temporary servers on this host, which it then removes. It runs the
// same code as a real restore, whose checks need three replicas of every stream. serverPath is the nats-server binary.
// If verbose is set, logf also gets the reasons for waiting, which are normal while servers start.
func (r *Restorable) Drill(
	ctx context.Context, serverPath string, o Options, verbose bool, logf func(format string, args ...any),
) (Report, error) {
	accounts := sys.AppAccounts{}
	for _, a := range r.accounts {
		accounts[a.Account] = bus.AppAccountLimits{}
	}

	cluster, err := startDrillCluster(ctx, serverPath, accounts)
	if err != nil {
		return Report{}, err
	}

	report, err := r.drillInto(ctx, cluster, o, verbose, logf)
	return report, cmp.Or(err, cluster.stop())
}

// drillInto initializes the temporary cluster c, and restores the backup into it.
func (r *Restorable) drillInto(
	ctx context.Context, c *drillCluster, o Options, verbose bool, logf func(format string, args ...any),
) (Report, error) {
	nc, err := c.connect(ctx, "drill")
	if err != nil {
		return Report{}, err
	}

	// Create unibus's streams. Bootstrap calls progress to say what it is waiting for.
	progress := func(why string) {
		if verbose {
			logf("%s", why)
		}
	}
	if err := stream.Bootstrap(ctx, nc, drillStartTimeout, progress); err != nil {
		nc.Close()
		return Report{}, fmt.Errorf("%w; the restore drill's temporary servers logged:\n%s", err, c.logTails())
	}

	// Open the access records. live takes over nc, and Open closes it on failure. By is the deadline for loading the
	// records, and Raw keeps them undecoded too, which a restore needs.
	live, err := admin.Open(ctx, admin.OpenOptions{Conn: nc, Now: time.Now, By: time.Now().Add(drillStartTimeout), Raw: true})
	if err != nil {
		return Report{}, fmt.Errorf("%w; the restore drill's temporary servers logged:\n%s", err, c.logTails())
	}
	defer live.Close()

	// Connect to the rooms' account, and restore.
	roomsConn, err := c.connect(ctx, "rooms")
	if err != nil {
		return Report{}, err
	}
	rooms := OpenRooms(roomsConn, live.View)
	defer rooms.Close()

	o.Accounts.Login = c.accountLogin()
	o.Accounts.anyPlacement = true // the temporary servers don't have the original names and tags
	report, err := r.Restore(ctx, live, rooms, o, logf)

	// Drop the warnings that don't apply, because no user or site can connect to the temporary servers.
	report.EnabledKeys = nil
	report.UncheckedSites = nil
	if err != nil {
		return report, err
	}
	err = verifyLog(ctx, nc, &report, logf)
	return report, err
}

// accountLogin returns access to the drill's application accounts. A drill has no auth service, so each account has a
// user with the account's name.
func (c *drillCluster) accountLogin() AccountLogin {
	return AccountLogin{
		// Declared lists the accounts by node. One made-up node stands for all the servers.
		Declared: func(context.Context) (map[string]sys.AppAccounts, error) {
			return map[string]sys.AppAccounts{"the drill": c.accounts}, nil
		},
		Dial: func(ctx context.Context, account bus.AppAccount) (*nats.Conn, error) {
			return c.connect(ctx, account.NATSAccount())
		},
	}
}

// drillCluster is three nats-servers on the loopback interface, with their data in a temporary directory.
type drillCluster struct {
	dir      string
	password string
	urls     []string
	servers  []*exec.Cmd
	accounts sys.AppAccounts // their limits are not applied
}

// startDrillCluster starts three temporary nats-servers with a random password and the given accounts. It doesn't wait
// for them to be ready. The caller must call stop.
func startDrillCluster(ctx context.Context, serverPath string, accounts sys.AppAccounts) (_ *drillCluster, err error) {
	secret := make([]byte, 16)
	_, _ = rand.Read(secret)                     // never fails
	ports, err := freePorts(2 * stream.Replicas) // the client ports, followed by the route ports
	if err != nil {
		return nil, err
	}

	c := &drillCluster{password: hex.EncodeToString(secret), accounts: accounts}
	if c.dir, err = os.MkdirTemp("", "unibus-drill-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = c.stop()
		}
	}()

	for i := range stream.Replicas {
		c.urls = append(c.urls, fmt.Sprintf("nats://127.0.0.1:%d", ports[i]))
		conf := filepath.Join(c.dir, fmt.Sprintf("d%d.conf", i+1))
		if err := os.WriteFile(conf, []byte(c.config(i, ports)), 0o600); err != nil {
			return nil, err
		}

		cmd := exec.CommandContext(ctx, serverPath, "-c", conf)
		cmd.Dir = c.dir
		cmd.Env = []string{}
		procgroup.Detach(cmd) // Ctrl-C reaches only unibusctl, which then stops the servers
		if err := cmd.Start(); err != nil {
			return nil, fmt.Errorf("the restore drill cannot start %s: %w", serverPath, err)
		}
		c.servers = append(c.servers, cmd)
	}
	return c, nil
}

// config returns the nats-server configuration of temporary server i. It uses no TLS, because the servers listen only on
// loopback and only the current user can read their password. Its limits exceed those of any real cluster, because a large
// cluster's rooms reserve more space than a test restore needs.
func (c *drillCluster) config(i int, ports []int) string {
	routes := []string{}
	for j := range stream.Replicas {
		if j != i {
			routes = append(routes, fmt.Sprintf("nats-route://drill:%s@127.0.0.1:%d", c.password, ports[stream.Replicas+j]))
		}
	}

	var accounts strings.Builder
	for account := range c.accounts {
		fmt.Fprintf(&accounts, "  %[1]s { jetstream: enabled, users: [{user: %[1]q, password: %[2]q}] }\n", account.NATSAccount(), c.password)
	}

	return fmt.Sprintf(`server_name: d%d
listen: 127.0.0.1:%d
log_file: %q
max_payload: 64MB
jetstream { store_dir: %q, max_file_store: 8TB, max_memory_store: 64MB }
cluster {
  name: unibus-drill, listen: 127.0.0.1:%d, no_advertise: true
  authorization { user: drill, password: %q, timeout: 10 }
  routes: [%s]
}
system_account: SYS
accounts {
  SYS {}
  CTRL { jetstream: enabled, users: [{user: drill, password: %q}] }
  BUS { jetstream: enabled, users: [{user: rooms, password: %q}] }
%s}
`, i+1, ports[i], filepath.Join(c.dir, fmt.Sprintf("d%d.log", i+1)), filepath.Join(c.dir, fmt.Sprintf("d%d", i+1)),
		ports[stream.Replicas+i], c.password, strings.Join(routes, ", "), c.password, c.password, accounts.String())
}

// connect connects to the temporary servers as user. It retries until they are up or ctx is canceled.
func (c *drillCluster) connect(ctx context.Context, user string) (*nats.Conn, error) {
	for {
		nc, err := nats.Connect(strings.Join(c.urls, ","), nats.UserInfo(user, c.password), nats.Name("unibusctl drill"),
			nats.Timeout(time.Second))
		if err == nil {
			return nc, nil
		}
		if tick.Pause(ctx, 100*time.Millisecond) != nil {
			return nil, bus.E(bus.Unavailable, "the temporary servers for the restore drill aren't responding: %w", err)
		}
	}
}

// logTails returns the end of each server's log.
func (c *drillCluster) logTails() string {
	const maxTailBytes = 600
	var out []string
	for i := range c.servers {
		data, err := os.ReadFile(filepath.Join(c.dir, fmt.Sprintf("d%d.log", i+1)))
		if err == nil {
			out = append(out, string(data[max(0, len(data)-maxTailBytes):]))
		}
	}
	return strings.Join(out, "\n")
}

// stop kills the servers and removes their data.
func (c *drillCluster) stop() error {
	for _, s := range c.servers {
		_ = s.Process.Kill()
	}
	for _, s := range c.servers {
		_ = s.Wait() // the server was killed, so its exit code means nothing
	}

	if err := os.RemoveAll(c.dir); err != nil {
		return fmt.Errorf("cannot remove the drill's decrypted data in %s: %w", c.dir, err)
	}
	return nil
}

// freePorts returns n unused TCP ports. It keeps all listeners open until it has the last port, so that no port is
// returned twice.
func freePorts(n int) ([]int, error) {
	var ports []int
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close() //nolint:errcheck // nothing was sent
		ports = append(ports, l.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}
