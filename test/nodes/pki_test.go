package nodes

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A certificate that clients see, of the API or of a server, gives no access to a
// route port. A client that trusts the client CA does not accept a route certificate.
func TestCAsDoNotTrustEachOther(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{})
	route, client := cluster.Loopback(c.Ports[0].Route), cluster.Loopback(c.Ports[0].NATS)

	for _, test := range []struct {
		shown   string // certificate of n2 that the route port of n1 gets
		greeted bool
	}{
		{"route", true},
		{"server", false},
		{"api", false},
		{"", false},
	} {
		greeting, err := routeGreeting(t, c, test.shown)
		if got := strings.HasPrefix(greeting, "INFO "); got != test.greeted {
			t.Errorf("route port, shown the certificate %q: greeting %q, %v", test.shown, greeting, err)
		}
	}

	var unknown x509.UnknownAuthorityError
	if _, err := tls.Dial("tcp", route, &tls.Config{RootCAs: certPool(t, c, "client-ca")}); !errors.As(err, &unknown) {
		t.Errorf("who trusts the client CA takes a route port for a server: %v", err)
	}
	nc, err := nats.Connect("tls://"+client, nats.Secure(&tls.Config{RootCAs: certPool(t, c, "cluster-ca")}))
	if !errors.As(err, &unknown) {
		t.Errorf("who trusts the cluster CA takes the client port for its own: %v", err)
	}
	if nc != nil {
		nc.Close()
	}
	c.Ops() // to compare: a client that trusts the client CA can connect
}

// routeGreeting connects to a route port with one of n2's certificates, or none if
// leaf is "", and returns the first line from the server.
func routeGreeting(t *testing.T, c *cluster.Cluster, leaf string) (string, error) {
	t.Helper()
	return greetingFor(t, c, filepath.Join(c.PKI(), c.Node(2)), leaf)
}

func greetingFor(t *testing.T, c *cluster.Cluster, dir, leaf string) (string, error) {
	t.Helper()
	conn, lines := dialRoute(t, c, dir, leaf)
	if conn == nil {
		return "", errors.New("no handshake")
	}
	defer func() { _ = conn.Close() }()
	return lines.ReadString('\n')
}

// dialRoute connects to the route port of n1 with a certificate from dir. conn is nil
// if the connection was refused.
func dialRoute(t *testing.T, c *cluster.Cluster, dir, leaf string) (net.Conn, *bufio.Reader) {
	t.Helper()
	config := &tls.Config{RootCAs: certPool(t, c, "cluster-ca")}
	if leaf != "" {
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, leaf+".crt"), filepath.Join(dir, leaf+".key"))
		if err != nil {
			t.Fatal(err)
		}
		// The client always offers the certificate, so that only the server can refuse
		// it.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	conn, err := tls.Dial("tcp", cluster.Loopback(c.Ports[0].Route), config)
	if err != nil {
		return nil, nil
	}
	if err := conn.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	return conn, bufio.NewReader(conn)
}

func certPool(t *testing.T, c *cluster.Cluster, authority string) *x509.CertPool {
	t.Helper()
	pem, err := os.ReadFile(filepath.Join(c.PKI(), authority+".crt"))
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		t.Fatalf("%s.crt holds no certificate", authority)
	}
	return pool
}

// TestAuthorities replaces both CAs and every certificate of a cluster in use, with
// the commands of docs/operate/certificates-and-keys.md. No process may restart, no
// route may break, and no user may be refused. A command must refuse to run a stage
// out of order, or while one node is not ready for it.
func TestAuthorities(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	w.WaitHealthy(30 * time.Second)
	p := &caRotation{w: w, t: t, users: filepath.Join(w.Dir, "users-ca.crt")}
	p.distributeCA()
	old := filepath.Join(w.Dir, "old-pki")
	if err := os.CopyFS(old, os.DirFS(w.PKI())); err != nil {
		t.Fatal(err)
	}

	w.Term(3, cluster.Membership)
	p.wantRefused(3, "n3 does not show the certificate of its api port", "renew", "--all")
	w.StartNode(3, cluster.Membership)
	w.WaitHealthy(30 * time.Second)

	pids, routes := p.pids(), listRoutes(w)
	p.connect(12)

	p.wantRefused(1, "the stage before is trust", p.stage("cluster", "issue")...)
	p.wantReloads(0, "n1", "renew", "--all")
	if r := p.status(); r.Code != 0 {
		t.Errorf("renewed: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}

	// The cluster CA. The test also changes files of nodes by hand, which the commands
	// must notice.
	p.wantReloads(3, "reloaded", p.stage("cluster", "trust")...)
	p.wantRefused(1, "the stage before is issue", p.stage("cluster", "retire")...)
	both := p.swap(2, "cluster-ca.crt", filepath.Join(old, "cluster-ca.crt"))
	p.wantRefused(1, "n2 does not trust unibus cluster-route CA", p.stage("cluster", "issue")...)
	if r := p.status(); r.Code != 1 || !strings.Contains(r.Stdout, "the running server still trusts other CAs") {
		t.Errorf("n2 has another file than it runs: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	p.reload(2)
	if err := cluster.WriteFile(filepath.Join(w.Etc(2), "tls", "cluster-ca.crt"), both, 0o644); err != nil {
		t.Fatal(err)
	}
	p.wantRefused(1, "its route port does not accept it yet", p.stage("cluster", "issue")...)
	p.wantReloads(1, "reloaded", p.stage("cluster", "trust")...) // only n2 still needs it
	p.wantReloads(3, "reloaded", p.stage("cluster", "issue")...)
	p.swap(3, "route.key", filepath.Join(old, "n3", "route.key"))
	p.swap(3, "route.crt", filepath.Join(old, "n3", "route.crt"))
	p.wantRefused(1, "n3 has on its disk a route certificate of unibus cluster-route CA", p.stage("cluster", "retire")...)
	if r := p.status(); r.Code != 1 || !strings.Contains(r.Stdout, "the node still presents another certificate") {
		t.Errorf("n3 has another certificate than it shows: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	p.reload(3)
	p.wantRefused(1, "route certificate of unibus cluster-route CA", p.stage("cluster", "retire")...)
	p.wantReloads(1, "reloaded", p.stage("cluster", "issue")...)
	p.wantReloads(3, "reloaded", p.stage("cluster", "retire")...)
	if greeting, _ := greetingFor(t, w.Cluster, filepath.Join(old, "n2"), "route"); strings.HasPrefix(greeting, "INFO ") {
		t.Error("a certificate of the old cluster CA still opens a route")
	}

	// The client CA.
	p.wantReloads(0, "client-ca.crt", p.stage("client", "trust")...)
	p.distributeCA()
	p.wantReloads(3, "reloaded", p.stage("client", "issue")...)
	p.wantReloads(0, "client-ca.crt", p.stage("client", "retire")...)
	p.distributeCA()
	if r := p.status(); r.Code != 0 || strings.Contains(r.Stdout, "is not the one in") {
		t.Errorf("at the end: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := w.In(t).CLI("pki", "verify", "--dir", w.PKI(), "--inventory", w.Inventory()); r.Code != 0 {
		t.Errorf("at the end: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}

	p.checkAllConnected()
	if now := p.pids(); !maps.Equal(now, pids) {
		t.Errorf("processes were restarted: %v, were %v", now, pids)
	}
	if now := listRoutes(w); !maps.Equal(now, routes) {
		t.Errorf("routes were dropped: %v, were %v", now, routes)
	}

	// The new certificates must also work after a restart.
	w.Kill(1, cluster.NATS)
	w.StartNode(1, cluster.NATS)
	w.WaitHealthy(60 * time.Second)
	p.checkAllConnected()
	w.WantNoSweepFindings()
}

// caRotation runs the stages of the rotation while users connect all the time.
type caRotation struct {
	w     *team.World
	t     *testing.T
	users string // the CA file of the users
	keys  []string
	alive []func() error

	reloads int

	mu                  sync.Mutex
	refused, unanswered int // numbers of connection attempts
	admitted            int
}

// distributeCA copies the current CA file to the users.
func (cr *caRotation) distributeCA() {
	cr.t.Helper()
	install(cr.t, cr.w.CA(), cr.users)
}

func (cr *caRotation) stage(authority, stage string) []string {
	return []string{"rotate-ca", "--authority", authority, "--stage", stage}
}

func (cr *caRotation) command(args []string) cluster.Result {
	cr.t.Helper()
	args = append(append([]string{"pki"}, args...), "--dir", cr.w.PKI(), "--inventory", cr.w.Inventory(), "--local", cr.w.Dir, "--yes")
	return cr.w.In(cr.t).CLI(args...)
}

// wantRefused runs a command that must fail for this reason and change no file.
func (cr *caRotation) wantRefused(code int, why string, args ...string) {
	cr.t.Helper()
	before := cr.tree()
	if r := cr.command(args); r.Code != code || !strings.Contains(r.Stderr, why) {
		cr.t.Errorf("pki %s: exit %d, want %d and %q\n%s%s", strings.Join(args, " "), r.Code, code, why, r.Stdout, r.Stderr)
	}
	if after := cr.tree(); !maps.Equal(before, after) {
		cr.t.Errorf("pki %s was refused and changed files", strings.Join(args, " "))
	}
}

// wantReloads runs a command that must reload this many servers and break no route.
func (cr *caRotation) wantReloads(reloads int, wantText string, args ...string) {
	cr.t.Helper()
	r := cr.command(args)
	cr.t.Logf("pki %s\n%s%s", strings.Join(args, " "), r.Stdout, r.Stderr)
	got := strings.Count(r.Stdout, "reloaded;")
	cr.reloads += got
	if r.Code != 0 || !strings.Contains(r.Stdout, wantText) ||
		(reloads > 0 && got != reloads) || !strings.Contains(r.Stderr, " 0 of them dropped") {
		cr.t.Fatalf("pki %s: exit %d, %d servers reloaded, want %d", strings.Join(args, " "), r.Code, got, reloads)
	}
}

func (cr *caRotation) status() cluster.Result {
	return cr.w.In(cr.t).CLI("pki", "status", "--dir", cr.w.PKI(), "--inventory", cr.w.Inventory(), "--live", "--local", cr.w.Dir)
}

func (cr *caRotation) tree() map[string]string {
	cr.t.Helper()
	out := map[string]string{}
	dirs := []string{cr.w.PKI()}
	for _, i := range cr.w.Nodes() {
		dirs = append(dirs, cr.w.Etc(i))
	}
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			data, err := os.ReadFile(path)
			out[path] = string(data)
			return err
		})
		if err != nil {
			cr.t.Fatal(err)
		}
	}
	return out
}

// swap replaces a file of a node, and returns the old content.
func (cr *caRotation) swap(i int, name, from string) []byte {
	cr.t.Helper()
	to := filepath.Join(cr.w.Etc(i), "tls", name)
	was, err := os.ReadFile(to)
	if err != nil {
		cr.t.Fatal(err)
	}
	install(cr.t, from, to)
	return was
}

// reload makes a server read its files again, without the pki command.
func (cr *caRotation) reload(i int) {
	cr.t.Helper()
	cr.reloads++
	if r := cr.w.In(cr.t).CLI("cluster", "reload", "--node", cr.w.Node(i), "--yes"); r.Code != 0 {
		cr.t.Fatal(r.Stderr)
	}
}

func (cr *caRotation) pids() map[string]int {
	out := map[string]int{}
	for _, i := range cr.w.Nodes() {
		for _, s := range cluster.Services() {
			out[cr.w.Node(i)+" "+string(s)] = cr.w.PID(i, s)
		}
	}
	return out
}

// connect connects n users, half of them with the SDK and half with a stock client.
// One more user connects again and again.
func (cr *caRotation) connect(n int) {
	cr.t.Helper()
	t := cr.t
	for i := range n {
		user := cr.w.AddUser(fmt.Sprintf("ca-%d", i))
		cr.keys = append(cr.keys, user.Key().NKey())
		if i%2 == 0 {
			c := cr.w.Connect(t, user, func(cfg *sdk.DialConfig) { cfg.API, cfg.TLS, cfg.CAFile = nil, nil, cr.users })
			cr.alive = append(cr.alive, func() error {
				ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
				defer cancel()
				return c.Flush(ctx)
			})
			continue
		}
		nc, err := nats.Connect(cr.w.URLs(cr.w.NATSURL), append(user.Options(cr.users), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(),
			nats.ReconnectWait(100*time.Millisecond),
			nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { cr.count(err) }))...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		cr.alive = append(cr.alive, func() error { return nc.FlushTimeout(cluster.Patience) })
	}
	newcomer := cr.w.AddUser("ca-newcomer")
	cr.keys = append(cr.keys, newcomer.Key().NKey())
	ctx, stop := context.WithCancel(t.Context())
	var work sync.WaitGroup
	t.Cleanup(func() { stop(); work.Wait() })
	every := 200 * time.Millisecond
	if cluster.Full {
		every = 50 * time.Millisecond
	}
	work.Go(func() {
		for i := 1; ctx.Err() == nil; i = i%3 + 1 {
			nc, err := nats.Connect(cr.w.NATSURL(i), append(newcomer.Options(cr.users), nats.NoReconnect(), nats.Timeout(5*time.Second))...)
			cr.count(err)
			if err == nil {
				nc.Close()
			}
			select {
			case <-ctx.Done():
			case <-time.After(every):
			}
		}
	})
}

func (cr *caRotation) count(err error) {
	cr.mu.Lock()
	defer cr.mu.Unlock()
	switch {
	case err == nil:
		cr.admitted++
	case errors.Is(err, nats.ErrAuthorization):
		cr.refused++
	default:
		cr.unanswered++
	}
}

// checkAllConnected checks that all users are still connected and that none was refused.
func (cr *caRotation) checkAllConnected() {
	cr.t.Helper()
	for i, alive := range cr.alive {
		if err := alive(); err != nil {
			cr.t.Errorf("client %d is lost: %v", i, err)
		}
	}
	cr.mu.Lock()
	defer cr.mu.Unlock()
	// During a reload, nats-server asks the auth service about connections that have
	// not yet sent a key, and these are refused. This takes some milliseconds, and a
	// client repeats it. No connection with a user's key may be refused.
	for _, i := range cr.w.Nodes() {
		log, err := os.ReadFile(cr.w.LogFile(i, cluster.Authcallout))
		if err != nil {
			cr.t.Fatal(err)
		}
		for line := range strings.SplitSeq(string(log), "\n") {
			if strings.Contains(line, "result=deny") &&
				slices.ContainsFunc(cr.keys, func(key string) bool { return strings.Contains(line, key) }) {
				cr.t.Errorf("n%d refused a user: %s", i, line)
			}
		}
	}
	if cr.refused > cr.reloads || cr.admitted == 0 {
		cr.t.Errorf("of all connects %d were refused, in %d reloads, %d unheard, %d admitted",
			cr.refused, cr.reloads, cr.unanswered, cr.admitted)
	}
	cr.t.Logf("connects: %d admitted, %d refused, %d that had to be repeated", cr.admitted, cr.refused, cr.unanswered)
}

// listRoutes waits until every server has a route to each other, and returns their ids,
// which nats-server never uses twice.
func listRoutes(w *team.World) map[string]int {
	w.T.Helper()
	out := map[string]int{}
	cluster.WaitReady(w.T, 10*time.Second, "two routes of every server", func() error {
		clear(out)
		for _, i := range w.Nodes() {
			var z struct {
				Routes []struct {
					ID     int    `json:"rid"`
					Remote string `json:"remote_name"`
				} `json:"routes"`
			}
			body, err := w.Monitor(w.T.Context(), i, "/routez")
			if err == nil {
				err = json.Unmarshal(body, &z)
			}
			if err != nil {
				return err
			}
			if len(z.Routes) != 2 {
				return fmt.Errorf("n%d has %d routes", i, len(z.Routes))
			}
			for _, r := range z.Routes {
				out[w.Node(i)+" "+r.Remote] = r.ID
			}
		}
		return nil
	})
	return out
}

func install(t *testing.T, from, to string) {
	t.Helper()
	data, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	if err := cluster.WriteFile(to, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
