package nodes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// exitConfig is EX_CONFIG of sysexits(3), after which systemd does not restart the
// unit.
const exitConfig = 78

// TestCallout checks that the auth service stops without harm to users. It also checks
// that the service ends with a one-line reason if its own configuration, or that of its
// server, could admit strangers.
func TestCallout(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true})
	t.Run("stops without harm", func(t *testing.T) { checkGracefulStop(t, w.In(t)) })
	w.Kill(1, cluster.Authcallout) // the test uses its credentials and ports
	t.Run("configuration", func(t *testing.T) { checkBadConfigRefused(t, w) })
	t.Run("server", func(t *testing.T) { checkInsecureServerRefused(t, w) })
	t.Run("no server", func(t *testing.T) { checkWaitsForServer(t, w) })
	t.Run("not in path", func(t *testing.T) { checkBypassRefused(t, w) })
}

// calloutExit is the result of one run of unibus-authcallout.
type calloutExit struct {
	code int
	log  string
}

// runCallout runs the auth service of node 1 with its own files until it ends. change can
// modify its environment. When ctx ends, the process receives SIGTERM.
func runCallout(ctx context.Context, w *team.World, t *testing.T, change func(env map[string]string), args ...string) calloutExit {
	t.Helper()
	c, err := w.Command(1, cluster.Authcallout)
	if err != nil {
		t.Fatal(err)
	}
	env := map[string]string{}
	for _, kv := range c.Env {
		k, v, _ := strings.Cut(kv, "=")
		env[k] = v
	}
	if change != nil {
		change(env)
	}
	bound, cancel := context.WithTimeout(ctx, 40*time.Second)
	defer cancel()
	cmd := exec.CommandContext(bound, c.Path, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	for k, v := range env {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr = &log, &log
	err = cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) && bound.Err() == nil {
		t.Fatal(err)
	}
	return calloutExit{cmd.ProcessState.ExitCode(), log.String()}
}

func (e calloutExit) want(t *testing.T, code int, wantText string) {
	t.Helper()
	if e.code != code || !strings.Contains(e.log, wantText) {
		t.Errorf("exit %d, want %d and %q:\n%s", e.code, code, wantText, e.log)
	}
}

// copyCreds returns a copy of the credentials of node 1, which the test may damage.
func copyCreds(t *testing.T, w *team.World) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(w.Etc(1), "creds"))); err != nil {
		t.Fatal(err)
	}
	names, err := filepath.Glob(filepath.Join(dir, "*.nk"))
	if err != nil || len(names) == 0 {
		t.Fatalf("no credentials in %s: %v", dir, err)
	}
	for _, n := range names {
		if err := os.Chmod(n, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func checkBadConfigRefused(t *testing.T, w *team.World) {
	set := func(k, v string) func(map[string]string) { return func(env map[string]string) { env[k] = v } }
	runCallout(t.Context(), w, t, nil, "-check").want(t, 0, "is valid")
	for name, tt := range map[string]struct {
		change func(map[string]string)
		args   []string
		says   string
	}{
		"no name":             {set("UNIBUS_NODE", ""), nil, "has no name"},
		"unknown flag":        {nil, []string{"-admit-everyone"}, "not defined"},
		"argument":            {nil, []string{"start"}, "unexpected argument"},
		"lease too long":      {set("UNIBUS_LEASE", "11s"), nil, "1s to 10s"},
		"lease is no time":    {set("UNIBUS_LEASE", "ten"), nil, "1s to 10s"},
		"sessions for ever":   {set("UNIBUS_USER_TTL", "87600h"), nil, "1m and 720h"},
		"no connections":      {set("UNIBUS_USER_CONNECTIONS", "0"), nil, "a number from 1"},
		"metrics to all":      {set("UNIBUS_ADMIN_LISTEN", "0.0.0.0:9480"), nil, "not on loopback"},
		"metrics by name":     {set("UNIBUS_ADMIN_LISTEN", "localhost:9480"), nil, "not on loopback"},
		"log of another form": {set("UNIBUS_LOG_FORMAT", "xml"), nil, "text or json"},
		"no CA":               {set("UNIBUS_CA", "/nonexistent/ca.crt"), nil, "ca.crt"},
		"service of no key":   {set("UNIBUS_SERVICE_KEYS", "AAAA"), nil, "not a public key of a user"},
		"another issuer":      {set("UNIBUS_ISSUER", "AAAA"), nil, "UNIBUS_ISSUER"},
	} {
		t.Run(name, func(t *testing.T) {
			runCallout(t.Context(), w, t, tt.change, tt.args...).want(t, exitConfig, tt.says)
		})
	}
	for name, tt := range map[string]struct {
		spoil func(dir string) error
		says  string
	}{
		"issuer readable by others": {func(d string) error { return os.Chmod(filepath.Join(d, "issuer.nk"), 0o644) }, "others can read"},
		"own seed readable by others": {
			func(d string) error { return os.Chmod(filepath.Join(d, "authcallout-ctrl.nk"), 0o640) }, "others can read",
		},
		"no issuer":        {func(d string) error { return os.Remove(filepath.Join(d, "issuer.nk")) }, "issuer.nk"},
		"no xkey":          {func(d string) error { return os.Remove(filepath.Join(d, "xkey.nk")) }, "xkey.nk"},
		"xkey is no curve": {func(d string) error { return copyFile(d, "issuer.nk", "xkey.nk") }, "curve seed"},
		"issuer is a user": {func(d string) error { return copyFile(d, "authcallout-auth.nk", "issuer.nk") }, "account seed"},
		"half of a rotation": {
			func(d string) error { return os.Remove(filepath.Join(d, "xkey-next.nk")) }, "xkey-next.nk",
		},
		"own seed is an account": {func(d string) error { return copyFile(d, "issuer.nk", "authcallout-auth.nk") }, "not of a user"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := copyCreds(t, w)
			if err := tt.spoil(dir); err != nil {
				t.Fatal(err)
			}
			for _, args := range [][]string{nil, {"-check"}} {
				runCallout(t.Context(), w, t, set("UNIBUS_CREDS_DIR", dir), args...).want(t, exitConfig, tt.says)
			}
		})
	}
}

func copyFile(dir, from, to string) error {
	b, err := os.ReadFile(filepath.Join(dir, from))
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, to), b, 0o600)
}

// checkInsecureServerRefused starts the auth service with stock servers that have insecure
// settings.
func checkInsecureServerRefused(t *testing.T, w *team.World) {
	nkey := team.NewPerson(t, "x").Key().NKey()
	tls := fmt.Sprintf("tls { cert_file: %q, key_file: %q }",
		filepath.Join(w.Etc(1), "tls", "server.crt"), filepath.Join(w.Etc(1), "tls", "server.key"))
	for name, tt := range map[string]struct{ config, says string }{
		"open to all":   {tls, "lets clients in without authentication"},
		"no nonce":      {tls + "\nauthorization { user: a, password: b }", "offers no nonce"},
		"no encryption": {fmt.Sprintf("authorization { users: [ { nkey: %q } ] }", nkey), "does not require TLS"},
	} {
		t.Run(name, func(t *testing.T) {
			url := w.StartBareServer(t, tt.config)
			runCallout(t.Context(), w, t, func(env map[string]string) { env["UNIBUS_NATS_URL"] = url }).want(t, exitConfig, tt.says)
		})
	}
}

// checkWaitsForServer checks that the auth service waits for a server that does not run,
// because that is no error in the configuration.
func checkWaitsForServer(t *testing.T, w *team.World) {
	nowhere := cluster.Loopback(cluster.BlockPorts(1, cluster.ReservePorts(t)).NATS)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	over := make(chan calloutExit, 1)
	go func() {
		over <- runCallout(ctx, w, t, func(env map[string]string) { env["UNIBUS_NATS_URL"] = "tls://" + nowhere })
	}()
	admin := w.AdminURL(1, cluster.Authcallout)
	cluster.WaitFor(t, 10*time.Second, "the callout to say what it waits for", func() error {
		if code, body, err := cluster.Get(t.Context(), admin+"/livez"); err != nil || code != 200 {
			return fmt.Errorf("livez: %d %s: %w", code, body, err)
		}
		code, body, err := cluster.Get(t.Context(), admin+"/readyz")
		if err != nil || code != 503 || !strings.Contains(body, "waiting for the own nats-server") {
			return fmt.Errorf("readyz: %d %s: %w", code, body, err)
		}
		return nil
	})
	stop()
	(<-over).want(t, 0, "waiting for the own nats-server")
}

// checkBypassRefused changes the server of node 1 so that it no longer asks the auth
// service, and then so that it admits clients without credentials. The service must
// refuse to start in both cases.
func checkBypassRefused(t *testing.T, w *team.World) {
	file := filepath.Join(w.Etc(1), "nats", "conf.d", "accounts.conf")
	original, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, ok := strings.Cut(string(original), "  auth_callout {\n")
	_, after, ok2 := strings.Cut(rest, "\n  }\n")
	if !ok || !ok2 {
		t.Fatalf("no auth_callout block in %s", file)
	}
	head, bus, ok := strings.Cut(before+after, "  BUS {\n")
	if !ok {
		t.Fatalf("no account BUS in %s", file)
	}
	anyone := strings.Replace(bus, "users: [", "users: [ { user: anyone, password: anyone, permissions: { publish: x, subscribe: x } }", 1)
	for _, tt := range []struct{ name, config, says string }{
		{"not asked", before + after, "without asking this service"},
		{"anonymous", head + "  BUS {\n" + anyone + "\nno_auth_user: anyone\n", "lets clients in without authentication"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			reconfigure(t, w, file, tt.config)
			runCallout(t.Context(), w, t, nil).want(t, exitConfig, tt.says)
		})
	}
	reconfigure(t, w, file, string(original))
	w.StartNode(1, cluster.Authcallout)
	w.WaitForLogin(w.Admin, 1, 2, 3)
}

// reconfigure restarts the server of node 1 with a new text in one of its files.
func reconfigure(t *testing.T, w *team.World, file, text string) {
	t.Helper()
	w.Term(1, cluster.NATS)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	w.StartNode(1, cluster.NATS)
	cluster.WaitReady(t, 20*time.Second, "n1 to be back", func() error { return w.NATSHealthy(t.Context(), 1) })
}

// checkGracefulStop stops the auth services one after the other while users connect all
// the time. No user may be refused, and no change may wait for the lease of a stopped
// service.
func checkGracefulStop(t *testing.T, w *team.World) {
	p := w.AddUser("alice")
	w.WaitForLogin(p, 1, 2, 3)
	w.Reload(1, cluster.Authcallout) // the service must ignore SIGHUP

	stop := make(chan struct{})
	var guests sync.WaitGroup
	counts := [3]int{}
	var mu sync.Mutex
	for _, i := range w.Nodes() {
		guests.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(20 * time.Millisecond):
				}
				v, err := w.TryLogin(i, p)
				mu.Lock()
				counts[v]++
				mu.Unlock()
				if v != team.LoginAccepted {
					t.Logf("n%d: %s: %v", i, v, err)
				}
			}
		})
	}
	for _, i := range w.Nodes() {
		stopping := time.Now()
		w.Term(i, cluster.Authcallout)
		t.Logf("n%d's callout took %s to stop", i, time.Since(stopping).Round(time.Millisecond))
		started := time.Now()
		res, err := w.Store.RevokeUser(t.Context(), w.AddUser(fmt.Sprintf("gone%d", i)).Key())
		if err != nil || len(res.Expired) > 0 {
			t.Errorf("a revoke after n%d's callout stopped waited for %+v: %v", i, res.Expired, err)
		}
		t.Logf("add and revoke took %s without n%d's callout", time.Since(started).Round(time.Millisecond), i)
		w.StartNode(i, cluster.Authcallout)
		cluster.WaitReady(t, 20*time.Second, "the callout to be back", func() error { return w.CalloutReady(t.Context(), i) })
	}
	close(stop)
	guests.Wait()
	t.Logf("admitted %d, refused %d, unanswered %d", counts[team.LoginAccepted], counts[team.LoginDenied], counts[team.LoginTimedOut])
	if counts[team.LoginDenied] > 0 || counts[team.LoginAccepted] == 0 {
		t.Errorf("%d members were refused, %d admitted", counts[team.LoginDenied], counts[team.LoginAccepted])
	}
	// When the last auth service of a server stops, a request may already be on its
	// way to it. At most one request per stop may stay unanswered.
	if counts[team.LoginTimedOut] > 3 {
		t.Errorf("%d members had no answer", counts[team.LoginTimedOut])
	}
}

// TestCalloutKeyRotation replaces the issuer key and the xkey of a live cluster, one
// node after the other. Meanwhile the auth services must accept both the old and the
// new keys. This is also the drill for a stolen issuer seed (T40): the thief can admit
// anybody before the rotation, and nobody after it.
func TestCalloutKeyRotation(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	p := w.AddUser("alice")
	stranger := team.NewPerson(t, "stranger")
	stolen := &issuerThief{w: w, issuer: team.ReadKeyPair(t, w.Seed("issuer"))}
	stolen.replaceAuthServices(t, func() {
		for _, i := range w.Nodes() {
			if v, err := w.TryLogin(i, stranger); v != team.LoginAccepted {
				t.Errorf("n%d: with the issuer's seed anybody gets in, before the rotation: %s: %v", i, v, err)
			}
		}
	})
	secrets := []string{
		"issuer", "xkey", "authcallout-auth", "authcallout-ctrl", "authcallout-bus", "membership-ctrl", "membership-bus", "membership-gateway",
		"ops", "sys",
	}
	rotate := func(stage string) {
		t.Helper()
		wantRotated(t, w, stage, secrets...)
	}
	render := func() { // writes the files of all nodes, as deploy stage does over ssh
		t.Helper()
		if err := w.Prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	// restart restarts what has changed, as `cluster rollout upgrade` does.
	restart := func() {
		t.Helper()
		for _, i := range w.Nodes() { // one node at a time
			restartCallout(w, i)
			w.Term(i, cluster.Membership)
			w.Term(i, cluster.NATS)
			w.StartNode(i)
			w.WaitHealthy(60 * time.Second)
			w.WaitForLogin(p, 1, 2, 3) // old and new keys are in use
			// While a restarted server is not up to date, it may leave a stranger
			// unanswered.
			cluster.WaitFor(w.T, 20*time.Second, fmt.Sprintf("n%d to refuse a stranger", i), func() error {
				v, err := w.TryLogin(i, stranger)
				if v == team.LoginAccepted {
					t.Errorf("n%d admits a stranger", i)
				}
				if v != team.LoginDenied {
					return fmt.Errorf("%s: %w", v, err)
				}
				return nil
			})
		}
	}
	rotate("trust")
	wantRotateRefused(t, w, "does not have the files of the previous stage", "issue", "issuer")
	wantRotateRefused(t, w, "the stage before is issue", "retire", "issuer")
	render()
	restart()
	rotate("issue")
	render()
	wantRotateRefused(t, w, "the server of n1 does not run the previous stage yet", "retire", "xkey")
	restart()
	rotate("retire")
	render()
	restart() // the old keys are gone
	w.WantNoSweepFindings()

	stolen.replaceAuthServices(t, func() {
		for _, i := range w.Nodes() {
			if v, _ := w.TryLogin(i, stranger); v == team.LoginAccepted {
				t.Errorf("n%d admits by the old seed", i)
			}
		}
	})
}

// issuerThief answers authorization requests with a stolen issuer seed. As the worst
// case, it also has all other current credentials of an auth service.
type issuerThief struct {
	w      *team.World
	issuer nkeys.KeyPair
}

// replaceAuthServices stops all auth services while do runs, so that only the thief answers.
func (it *issuerThief) replaceAuthServices(t *testing.T, do func()) {
	t.Helper()
	for _, i := range it.w.Nodes() {
		it.w.Term(i, cluster.Authcallout)
	}
	creds := filepath.Join(it.w.Etc(1), "creds")
	xkey := team.ReadKeyPair(t, filepath.Join(creds, "xkey.nk"))
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: it.w.URLs(it.w.NATSURL), SeedFile: filepath.Join(creds, "authcallout-auth.nk"), CAFile: it.w.CA(), Name: "thief",
		Inbox: "_INBOX_authcallout", Timeout: 5 * time.Second, Once: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	var answered atomic.Int64
	if _, err := nc.Subscribe("$SYS.REQ.USER.AUTH", func(m *nats.Msg) {
		switch err := it.respond(m, xkey); {
		case err == nil:
			answered.Add(1)
		case !errors.Is(err, nats.ErrConnectionClosed): // the test closes the connection when do has returned
			t.Error(err)
		}
	}); err != nil {
		t.Fatal(err)
	}
	if err := nc.Flush(); err != nil {
		t.Fatal(err)
	}
	do()
	cluster.WaitFor(t, 10*time.Second, "the thief to answer each node", func() error { // it counts after the client has its verdict
		if n := answered.Load(); n < int64(len(it.w.Nodes())) {
			return fmt.Errorf("it has answered %d times", n)
		}
		return nil
	})
	for _, i := range it.w.Nodes() {
		it.w.StartNode(i, cluster.Authcallout)
	}
	it.w.WaitForLogin(it.w.Admin, it.w.Nodes()...)
}

// respond admits any user, with all permissions in account BUS.
func (it *issuerThief) respond(m *nats.Msg, xkey nkeys.KeyPair) error {
	server := m.Header.Get("Nats-Server-Xkey")
	plain, err := xkey.Open(m.Data, server)
	if err != nil {
		return err
	}
	request, err := jwt.DecodeAuthorizationRequestClaims(string(plain))
	if err != nil {
		return err
	}
	user := jwt.NewUserClaims(request.UserNkey)
	user.Audience = "BUS"
	answer := jwt.NewAuthorizationResponseClaims(request.UserNkey)
	answer.Audience = request.Server.ID
	if answer.Jwt, err = user.Encode(it.issuer); err != nil {
		return err
	}
	token, err := answer.Encode(it.issuer)
	if err != nil {
		return err
	}
	sealed, err := xkey.Seal([]byte(token), server)
	if err != nil {
		return err
	}
	return m.Respond(sealed)
}

// restartCallout restarts the auth service of one node, and waits until it is ready.
func restartCallout(w *team.World, i int) {
	w.T.Helper()
	w.Term(i, cluster.Authcallout)
	w.StartNode(i, cluster.Authcallout)
	cluster.WaitReady(w.T, 20*time.Second, "the callout to be back", func() error { return w.CalloutReady(w.T.Context(), i) })
}
