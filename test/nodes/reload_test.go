package nodes

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestClusterReload changes the configuration of every node, and reloads the servers
// one by one. A changed limit must close no user's connection. A changed tag closes
// all of them: all must come back, and the command must say how long that took. If a
// server refuses its configuration, the command must stop there.
func TestClusterReload(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	t.Run("what closes users", func(t *testing.T) { checkReloadDisconnects(t, w.In(t)) })
	w.WaitHealthy(30 * time.Second)
	edit := func(i int, name, old, new string) {
		t.Helper()
		file := filepath.Join(w.Etc(i), "nats", "conf.d", name)
		conf, err := os.ReadFile(file)
		if err != nil || !strings.Contains(string(conf), old) {
			t.Fatalf("%s: %v, no %q", file, err, old)
		}
		if err := os.WriteFile(file, []byte(strings.Replace(string(conf), old, new, 1)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if r := w.In(t).CLI("cluster", "reload", "--dry-run"); r.Code != 0 || !strings.Contains(r.Stdout, "would reload n1, n2, n3") {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := w.In(t).CLI("cluster", "reload", "--node", "n9", "--yes"); r.Code != 1 || !strings.Contains(r.Stderr, "no server") {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}

	type gap struct {
		mu    sync.Mutex
		since time.Time
		worst time.Duration
		times int
	}
	down := func(g *gap) { g.mu.Lock(); defer g.mu.Unlock(); g.since = time.Now(); g.times++ }
	up := func(g *gap) {
		g.mu.Lock()
		defer g.mu.Unlock()
		if !g.since.IsZero() {
			g.worst, g.since = max(g.worst, time.Since(g.since)), time.Time{}
		}
	}
	var gaps []*gap
	var alive []func() error
	for n := range 30 {
		p := w.AddUser(fmt.Sprintf("reload-%d", n))
		g := &gap{}
		gaps = append(gaps, g)
		if n%2 == 0 {
			c := w.Connect(t, p, func(cfg *sdk.DialConfig) {
				cfg.API = nil
				cfg.OnStatus = func(s sdk.Status) {
					if s == sdk.Connected {
						up(g)
					} else {
						down(g)
					}
				}
			})
			alive = append(alive, func() error { return c.Flush(t.Context()) })
			continue
		}
		// The options are those of docs/rooms/clients.md.
		opts := append(p.Options(w.CA()), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.ReconnectWait(100*time.Millisecond),
			nats.DisconnectErrHandler(func(*nats.Conn, error) { down(g) }), nats.ReconnectHandler(func(*nats.Conn) { up(g) }))
		nc, err := nats.Connect(w.URLs(w.NATSURL), opts...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		alive = append(alive, func() error { return nc.FlushTimeout(cluster.Patience) })
	}
	rotateRoutePassword(t, w)
	for _, i := range w.Nodes() {
		edit(i, "accounts.conf", "max_streams: 16", "max_streams: 17")
	}
	r := w.In(t).CLI("cluster", "reload", "--yes")
	t.Logf("%s", r.Stdout)
	if r.Code != 0 || strings.Count(r.Stdout, "reloaded n") != 3 || strings.Count(r.Stdout, "; none of ") != 3 {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	for n, g := range gaps {
		g.mu.Lock()
		if g.times > 0 {
			t.Errorf("client %d was cut off %d times by a password of routes or a limit", n, g.times)
		}
		g.mu.Unlock()
	}
	for _, i := range w.Nodes() {
		edit(i, "local.conf", "", "server_tags: [a]\n")
	}
	r = w.In(t).CLI("cluster", "reload", "--yes")
	t.Logf("%s", r.Stdout)
	if r.Code != 0 || strings.Count(r.Stdout, "reloaded n") != 3 || !strings.Contains(r.Stdout, "were cut off and back after") {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	worst, times := time.Duration(0), 0
	for n, g := range gaps {
		if err := alive[n](); err != nil {
			t.Errorf("client %d is lost: %v", n, err)
		}
		g.mu.Lock()
		if !g.since.IsZero() {
			t.Errorf("client %d is not back", n)
		}
		worst, times = max(worst, g.worst), times+g.times
		g.mu.Unlock()
	}
	if times < len(gaps) {
		t.Errorf("%d times was a client cut off, want each of %d at least once", times, len(gaps))
	}
	t.Logf("30 clients were cut off %d times, the longest gap took %s", times, worst.Round(time.Millisecond))
	w.WantNoSweepFindings()

	// The command reports a smaller message limit once. If it is repeated, the change
	// is taken as intended.
	edit(3, "local.conf", "", "max_payload: 512KB\n")
	for _, want := range []int{1, 0} {
		r = w.In(t).CLI("cluster", "reload", "--node", "n3", "--yes")
		if r.Code != want || strings.Contains(r.Stderr, "max_payload is 524288 now, not 1048576") != (want == 1) {
			t.Errorf("a smaller max_payload: exit %d, want %d: %s%s", r.Code, want, r.Stdout, r.Stderr)
		}
	}
	edit(3, "cluster.conf", `name: "unibus"`, `name: "other"`)
	r = w.In(t).CLI("cluster", "reload", "--node", "n3", "--yes")
	if r.Code != 1 || !strings.Contains(r.Stderr, `n3: its cluster.name is "other" now, and that of n1 is "unibus"`) {
		t.Errorf("another cluster name: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	edit(3, "cluster.conf", `name: "other"`, `name: "unibus"`)
	if r = w.In(t).CLI("cluster", "reload", "--node", "n3", "--yes"); r.Code != 0 {
		t.Errorf("the old cluster name: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}

	edit(2, "accounts.conf", "max_streams: 17", "max_streams: no number")
	r = w.In(t).CLI("cluster", "reload", "--yes")
	if r.Code != 1 || !strings.Contains(r.Stderr, "n2: the server refuses its new configuration") ||
		!strings.Contains(r.Stderr, "not reloaded: n3") || !strings.Contains(r.Stderr, "--node n2 --node n3") {
		t.Errorf("a configuration that n2 refuses: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	w.WaitHealthy(30 * time.Second)
	checkServicesRestart(t, w.In(t))
}

// checkServicesRestart lowers a limit of which clients are not told. nats.go does not connect
// again after that error, so the services of the node must end, and systemd starts them.
func checkServicesRestart(t *testing.T, w *team.World) {
	t.Run("a limit that ends connections", func(t *testing.T) {
		configEditor{t, w.Cluster}.edit("conf.d/local.conf", "", "max_control_line: 32")
		reload(t, w.Cluster, 1)
		cluster.WaitFor(t, 30*time.Second, "the services to end", func() error {
			if !w.Alive(1, cluster.Membership) && !w.Alive(1, cluster.Authcallout) {
				return nil
			}
			// Both send something now.
			nc, err := w.Dial(1, w.Admin.Options(w.CA())...)
			if err == nil {
				nc.Close()
			}
			_, err2 := w.API(1, w.Admin).Send(t.Context(),
				team.Request{Method: http.MethodPost, Path: "/v1/rooms", Body: []byte(`{"room":"any"}`)})
			return errors.Join(errors.New("they run"), err, err2)
		})
	})
	reload(t, w.Cluster, 1) // with the old configuration
	w.StartNode(1, cluster.Authcallout, cluster.Membership)
	w.WaitHealthy(30 * time.Second)
}

// A reload closes the users' connections to a server only if it changes the server's
// tags or its static users, except for their permissions. Both are part of the
// requests to the auth service. Before 2.15.3, nats-server closed the connections at
// every reload.
func checkReloadDisconnects(t *testing.T, w *team.World) {
	connect := func(node int) *nats.Conn {
		nc, err := w.Dial(node,
			append(w.Admin.Options(w.CA()), nats.ReconnectWait(100*time.Millisecond), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(),
				nats.IgnoreDiscoveredServers())...) // it stays connected to its node
		if err != nil {
			t.Fatal(err)
		}
		return nc
	}
	here, elsewhere := connect(1), connect(2)
	stranger, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	static, err := stranger.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range []struct {
		name, file, old, replacement string
		closes                       bool
	}{
		{"nothing", "conf.d/local.conf", "", "# nothing", false},
		{"a limit", "nats-server.conf", "max_connections:   10000", "max_connections: 20000", false},
		{"an account", "conf.d/accounts.conf", "  BUS {", "  OTHER {}\n  BUS {", false},
		{"a limit of an account", "conf.d/accounts.conf", "max_streams: 16", "max_streams: 17", false},
		{"a right of a static user", "conf.d/accounts.conf", `publish: ["notice.*.>"]`, `publish: ["notice.*.>", "x"]`, false},
		{"a static user", "conf.d/accounts.conf", "  SYS {\n    users: [", "  SYS {\n    users: [\n      { nkey: " + static + " }", true},
		{"the tags", "conf.d/local.conf", "", "server_tags: [a]", true},
		{"certificates of clients", "conf.d/tls.conf", "\ntimeout: 10", "\ntimeout: 10\nverify: true", false},
	} {
		t.Run(change.name, func(t *testing.T) {
			configEditor{t, w.Cluster}.edit(change.file, change.old, change.replacement)
			before := here.Stats().Reconnects
			if reload(t, w.Cluster, 1) {
				t.Fatal("the reload was refused")
			}
			if change.closes {
				cluster.WaitFor(t, 20*time.Second, "the connection to be closed", func() error {
					if here.IsConnected() && here.Stats().Reconnects == before {
						return errors.New("it is open")
					}
					return nil
				})
				return
			}
			// The server closes connections before it logs the reload. If the old
			// connection still answers now, it was not closed.
			if err := here.FlushTimeout(cluster.Patience); err != nil || here.Stats().Reconnects != before {
				t.Errorf("closed: %d reconnects, %v", here.Stats().Reconnects-before, err)
			}
		})
		reload(t, w.Cluster, 1) // restores the old configuration
		cluster.WaitFor(t, 20*time.Second, "the connection to answer", func() error { return here.FlushTimeout(time.Second) })
	}
	if err := elsewhere.FlushTimeout(cluster.Patience); err != nil || elsewhere.Stats().Reconnects > 0 {
		t.Errorf("the connection to another node: %d reconnects, %v", elsewhere.Stats().Reconnects, err)
	}
}

// rotateRoutePassword replaces the password of the routes by reloads. Each route may
// reconnect only once, in the middle stage.
func rotateRoutePassword(t *testing.T, w *team.World) {
	t.Helper()
	old, err := os.ReadFile(filepath.Join(w.Secrets(), "route.pass"))
	if err != nil {
		t.Fatal(err)
	}
	routes := listRoutes(w)
	kept := func() int {
		n := 0
		now := listRoutes(w)
		for name, id := range routes {
			if now[name] == id {
				n++
			}
		}
		return n
	}
	for _, step := range []struct {
		stage    string
		keeps    bool
		old, new bool // whether each password opens a route after this stage
	}{
		{"trust", true, true, true},
		{"issue", false, true, true},
		{"retire", true, false, true},
	} {
		if step.stage != "trust" {
			routes = listRoutes(w)
		}
		wantRotated(t, w, step.stage, "route-password")
		if step.stage == "trust" {
			wantRotateRefused(t, w, "does not have the files of the previous stage", "issue", "route-password")
		}
		if err := w.Prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		if step.stage == "trust" {
			wantRotateRefused(t, w, "the server of n1 does not run the previous stage yet", "issue", "route-password")
			wantRotateRefused(t, w, "the stage before is issue", "retire", "route-password")
		}
		if r := w.In(t).CLI("cluster", "reload", "--yes"); r.Code != 0 {
			t.Fatalf("%s: exit %d: %s%s", step.stage, r.Code, r.Stdout, r.Stderr)
		}
		n := kept()
		t.Logf("route password, %s: %d of %d routes kept", step.stage, n, len(routes))
		if step.keeps && n != len(routes) {
			t.Errorf("%s: %d of %d routes kept, want all", step.stage, n, len(routes))
		}
		now, err := os.ReadFile(filepath.Join(w.Secrets(), "route.pass"))
		if err != nil {
			t.Fatal(err)
		}
		for _, try := range []struct {
			name, password string
			want           bool
		}{{"old", string(old), step.old || step.stage == "trust"}, {"new", string(now), step.new}} {
			if output, got := routeLogin(t, w.Cluster, strings.TrimSpace(try.password)); got != try.want {
				t.Errorf("%s: a node that says the %s password is a route: %v, want %v (%s)", step.stage, try.name, got, try.want, output)
			}
		}
	}
	w.WaitHealthy(30 * time.Second)
}

func rotate(t *testing.T, w *team.World, stage string, secrets ...string) cluster.Result {
	t.Helper()
	return w.In(t).CLI(append([]string{
		"config", "rotate", "--stage", stage, "--secrets", w.Secrets(), "--pki", w.PKI(),
		"--inventory", w.Inventory(), "--local", w.Dir, "--yes",
	}, secrets...)...)
}

func wantRotated(t *testing.T, w *team.World, stage string, secrets ...string) {
	t.Helper()
	if r := rotate(t, w, stage, secrets...); r.Code != 0 || strings.Count(r.Stdout, " "+stage+" ") != len(secrets) {
		t.Fatalf("config rotate %v --stage %s: exit %d: %s%s", secrets, stage, r.Code, r.Stdout, r.Stderr)
	}
}

func wantRotateRefused(t *testing.T, w *team.World, why, stage string, secrets ...string) {
	t.Helper()
	if r := rotate(t, w, stage, secrets...); r.Code != 1 || !strings.Contains(r.Stderr, why) {
		t.Errorf("config rotate %v --stage %s: exit %d, want 1 and %q: %s%s", secrets, stage, r.Code, why, r.Stdout, r.Stderr)
	}
}

// routeLogin connects to the route port of n1 as n2 would, and reports whether the
// server accepts the password.
func routeLogin(t *testing.T, c *cluster.Cluster, password string) (output string, in bool) {
	t.Helper()
	conn, lines := dialRoute(t, c, filepath.Join(c.PKI(), c.Node(2)), "route")
	if conn == nil {
		t.Fatal("no route port")
	}
	defer func() { _ = conn.Close() }()
	if _, err := lines.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Fprintf(conn,
		"CONNECT {\"verbose\":false,\"pedantic\":false,\"user\":\"unibus-route\",\"pass\":%q,\"tls_required\":true,\"name\":\"NDTEST\",\"cluster\":\"unibus\"}\r\nPING\r\n",
		password); err != nil {
		t.Fatal(err)
	}
	for {
		line, err := lines.ReadString('\n')
		switch {
		case err != nil:
			return output, false
		case strings.HasPrefix(line, "-ERR"):
			return line, false
		case strings.HasPrefix(line, "PONG"):
			return line, true
		}
		output = line
	}
}
