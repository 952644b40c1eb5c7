package accounts

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Programs without TLS or a login use an account through unibusctl proxy, as its user and as nobody else.
func TestProxy(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	for name, run := range map[string]func(loginWorld){
		"any login":           loginWorld.proxyTakesAnyLogin,
		"rights and limits":   loginWorld.proxyKeepsRightsAndLimits,
		"raw programs":        loginWorld.proxyServesRawPrograms,
		"last message ID":     loginWorld.proxyRejectsLastMsgID,
		"only its account":    loginWorld.proxyLeadsOnlyToItsAccount,
		"end of access":       loginWorld.proxyEndsWithAccess,
		"workload token":      loginWorld.proxyReadsWorkloadTokens,
		"client certificates": loginWorld.proxyChecksCertificates,
	} {
		t.Run(name, func(t *testing.T) { run(w.in(t)) })
	}
}

// A first connection, which no library repeats, succeeds with the default timeout beside a node that is frozen, dead or has no
// auth service.
func TestProxyChoosesANodeThatWorks(t *testing.T) {
	tier.Long(t, tier.Timed)
	w := startLoginWorld(t, cluster.Options{})
	p := w.startProxy("orders")
	for _, fault := range []func(){func() { w.Kill(1, cluster.Authcallout) }, func() { w.Pause(1, cluster.NATS) }, func() { w.Kill(1) }} {
		fault()
		w.WaitHealthy(time.Minute, 2, 3)
		w.WaitForLogin(w.Admin, 2, 3)
		for range 10 {
			p.Stop() // so that it knows nothing of the fault
			p.Start()
			nc, err := nats.Connect(p.URL(), nats.Timeout(tier.Limit(nats.DefaultTimeout, 7*time.Second)))
			noError(t, err)
			nc.Close()
		}
	}
	w.Kill(2)
	w.Kill(3)
	w.run(1, "proxy --check --listen "+p.Address, "reaches no node")
	p.WaitForLog("connection refused")
}

// addShopMachine creates a machine with a grant for shop.
func (w loginWorld) addShopMachine(machine string, flags ...string) (file string) {
	w.t.Helper()
	file = filepath.Join(w.t.TempDir(), "credential")
	w.admin(append([]string{"credential", "create", machine, "--account", "shop", "--out", file}, flags...)...)
	return file
}

func (w loginWorld) startProxy(machine string, flags ...string) *team.Proxy {
	w.t.Helper()
	return team.StartProxy(w.t, "--account", "shop", "--credential", w.addShopMachine(machine, flags...))
}

func (w loginWorld) proxyTakesAnyLogin() {
	t := w.t
	p := w.startProxy("orders")
	p.WaitForLog("every process on this machine acts as the proxy's user in account shop, with any password or none")
	nc := p.Connect(nats.Name("plain"))
	p.Connect(nats.Name("password"), nats.UserInfo("old", "hunter2"))
	p.Connect(nats.Name("admin-key"), team.KeyOfPerson(w.Admin), nats.Token("APP_billing"))
	p.Connect(nats.Name("verbose"), func(o *nats.Options) error { o.Verbose = true; return nil })
	w.run(0, "conn list --user orders --json", "plain", "password", "admin-key", "verbose", `"shop"`)
	w.run(0, "proxy --check --listen "+p.Address, "leads to account shop")

	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	noError(t, err)
	files, err := js.CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: "files"})
	noError(t, err)
	content := strings.Repeat("\r\nCONNECT {}\r\nINFO {}\r\n", 100_000)
	_, err = files.PutString(t.Context(), "big", content)
	noError(t, err)
	if got, err := files.GetString(t.Context(), "big"); got != content {
		t.Errorf("the object has come back with %d bytes: %v", len(got), err)
	}
	if known := nc.Servers(); len(known) != 2 || known[1] != strings.Replace(p.URL(), "127.0.0.1", "localhost", 1) {
		t.Errorf("the library knows %v", known)
	}
}

func (w loginWorld) proxyKeepsRightsAndLimits() {
	p := w.startProxy("limited", "--full", "--deny-publish", "secret")
	w.admin("account", "grant", "shop", "limited", "--max-connections", "1")
	nc := p.Connect(ignoreErrors())
	noError(w.t, nc.Publish("secret", nil))
	noError(w.t, nc.FlushTimeout(patience))
	if err := nc.LastError(); !strings.Contains(fmt.Sprint(err), `Publish to "secret"`) {
		w.t.Errorf("a denied publish: %v", err)
	}
	w.waitUntilProxyCloses(p, "at a limit of connections")
	nc.Close()
	p.Connect()
}

// waitUntilProxyCloses waits until a program gets neither a PONG nor an error, and the log says why.
func (w loginWorld) waitUntilProxyCloses(p *team.Proxy, why string) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, "the proxy to log "+why, func() error {
		got := w.exchange(p, "CONNECT {}\r\nPING\r\n")
		if strings.Contains(got, "-ERR") {
			w.t.Errorf("the program has got %q", got)
		}
		if got != "" || !strings.Contains(p.Log.String(), why) {
			return fmt.Errorf("the program has got %q", got)
		}
		return nil
	})
}

func (w loginWorld) sendRaw(p *team.Proxy, text string) net.Conn {
	w.t.Helper()
	conn, err := net.Dial("tcp", p.Address)
	noError(w.t, err)
	noError(w.t, conn.SetDeadline(time.Now().Add(patience)))
	_, _ = io.WriteString(conn, text) // the proxy may close first
	return conn
}

// exchange sends text, and returns all but INFO and PING up to the first PONG, or the end of the connection.
func (w loginWorld) exchange(p *team.Proxy, text string) string {
	w.t.Helper()
	conn := w.sendRaw(p, text)
	defer func() { _ = conn.Close() }()
	var got []string
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		line := lines.Text()
		if line != "PING" && !strings.HasPrefix(line, "INFO") {
			got = append(got, line)
		}
		if line == "PONG" {
			break
		}
	}
	return strings.Join(got, "|")
}

// recordSubject creates a stream in shop, and returns a function that waits until it has exactly count messages.
func (w loginWorld) recordSubject(subject string) (_ jetstream.JetStream, waitForCount func(count uint64)) {
	w.t.Helper()
	nc, err := w.Dial(1, team.KeyOfPerson(w.granted("reads-"+subject)), nats.Token("APP_shop"))
	noError(w.t, err)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	noError(w.t, err)
	stream, err := js.CreateStream(w.t.Context(), jetstream.StreamConfig{Name: subject, Replicas: 3})
	noError(w.t, err)
	return js, func(count uint64) {
		w.t.Helper()
		cluster.WaitFor(w.t, patience, fmt.Sprint(count, " messages"), func() error {
			info, err := stream.Info(w.t.Context())
			if err == nil && info.State.Msgs != count {
				err = fmt.Errorf("the stream has %d", info.State.Msgs)
			}
			return err
		})
	}
}

func (w loginWorld) proxyServesRawPrograms() {
	_, waitForCount := w.recordSubject("logs")
	p := w.startProxy("logger")
	p.Connect()
	const quiet, publish = "CONNECT {\"verbose\":false}\r\n", "PUB logs 2\r\nhi\r\n"
	const asBilling = "CONNECT {\"user\":\"APP_billing\"}\r\n"
	for _, c := range []struct{ name, sent, want string }{
		{"a web page", "POST / HTTP/1.1\r\nHost: localhost\r\n\r\n" + quiet + publish + "PING\r\n", ""},
		{"a web page with its own method", "SUB /a HTTP/1.1\r\n" + publish + "PING\r\n", ""},
		{"an endless line", "CONNECT " + strings.Repeat("hunter2", 2000), ""},
		{"no CONNECT", publish + "PING\n", "+OK|PONG"},
		{"a verbose program", "CONNECT {}\r\n" + publish + "PING\r\n", "+OK|+OK|PONG"},
		{"a second CONNECT", quiet + publish + asBilling + publish + "PING\r\n", "PONG"},
	} {
		if got := w.exchange(p, c.sent); got != c.want {
			w.t.Errorf("%s gets %q, want %q", c.name, got, c.want)
		}
	}
	p.WaitForLog("HTTP request")
	p.WaitForLog("more than 8 KiB")
	waitForCount(4)

	for range 10 { // programs that never read
		noError(w.t, w.sendRaw(p, quiet+strings.Repeat(publish, 100)).Close())
	}
	waitForCount(1004)

	nc := p.Connect()
	for range 500 { // a job that ends, and its sidecar with it
		noError(w.t, nc.Publish("logs", make([]byte, 100)))
	}
	nc.Close()
	p.Stop()
	waitForCount(1504)
	w.run(1, "proxy --check --listen "+p.Address, "nothing listens")
	w.run(1, "proxy --check --listen "+strings.TrimPrefix(w.NATSURL(1), "tls://"), "another program")
	w.wantNoSecretInLog(p)
}

func (w loginWorld) wantNoSecretInLog(p *team.Proxy) {
	w.t.Helper()
	if log := p.Log.String(); bus.ContainsSecret(log) || strings.Contains(log, "hunter2") {
		w.t.Error("the log has a secret")
	}
}

func (w loginWorld) proxyLeadsOnlyToItsAccount() {
	t := w.t
	w.run(2, "proxy --account shop --listen 127.0.0.1:0", "never uses your profile")
	user := w.granted("tokens")
	w.admin("account", "grant", "billing", "tokens")
	file := filepath.Join(t.TempDir(), "token")
	right, _ := w.token(user, "--account", "shop")
	noError(t, os.WriteFile(file, []byte("\ufeff"+right+"\r\n"), 0o600))
	p := team.StartTokenProxy(t, w.Cluster, "shop", file)
	p.Connect()
	for _, flag := range []string{"--rooms", "--account=billing"} {
		other, id := w.token(user, flag)
		noError(t, os.WriteFile(file, []byte(other), 0o600))
		w.waitUntilProxyCloses(p, id+" has ended, or is not for account shop")
	}
	w.wantNoSecretInLog(p)

	withoutGrant := team.StartProxy(t, "--account", "billing", "--credential", w.addShopMachine("elsewhere"))
	w.waitUntilProxyCloses(withoutGrant, "no grant for account billing")
	w.run(1, "proxy --check --listen "+withoutGrant.Address, "cannot log in")
}

func (w loginWorld) proxyEndsWithAccess() {
	t := w.t
	js, waitForCount := w.recordSubject("events")
	file := w.addShopMachine("leaver")
	p := team.StartProxy(t, "--account", "shop", "--credential", file)
	nc := p.Connect(ignoreErrors(), nats.MaxReconnects(-1), nats.ReconnectWait(200*time.Millisecond))
	w.admin("user", "suspend", "leaver", "--yes")
	p.WaitForLog("is suspended")
	w.run(1, "proxy --check --listen "+p.Address, "is suspended")
	w.admin("user", "resume", "leaver", "--yes")
	w.admin("credential", "create", "leaver", "--replace", "--yes", "--out", file)
	cluster.WaitFor(t, patience, "a login with the new key", func() error {
		_, err := nc.Request("$JS.API.INFO", nil, time.Second)
		return err
	})
	events, err := nc.SubscribeSync("events")
	noError(t, err)
	noError(t, nc.Publish("events", nil))
	_, err = events.NextMsg(patience)
	noError(t, err)
	waitForCount(1)

	w.admin("user", "revoke", "leaver", "--yes")
	stored := uint64(1)
	cluster.Hold(t, 2*time.Second, "the end of access", func() error {
		_ = nc.Publish("events", []byte("after the revoke"))
		_, err := js.Publish(t.Context(), "events", nil)
		stored++
		if count, _, _ := events.Pending(); count != 0 {
			return fmt.Errorf("the program has received %d messages", count)
		}
		return err
	})
	waitForCount(stored)
	w.waitUntilProxyCloses(p, "is revoked")
}

func (w loginWorld) proxyReadsWorkloadTokens() {
	t := w.t
	issuer := external.StartIssuer(t)
	w.run(0, "issuer add pods "+issuer.URL+" --keys "+issuer.KeysFile)
	w.addShopMachine("pod")
	audience := w.createWorkload("pod", "k8s", "--issuer pods --claim sub=orders")
	own := external.Claims{"sub": "orders"}
	file := filepath.Join(t.TempDir(), "token")
	noError(t, os.WriteFile(file, []byte(issuer.Token(audience, own)), 0o600))
	p := team.StartTokenProxy(t, w.Cluster, "shop", file)
	nc := p.Connect(ignoreErrors(), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	past := time.Now().Add(-time.Hour).Unix()
	for why, token := range map[string]string{
		"the file is empty":         "",
		"token has expired at":      issuer.Token(audience, own, external.Claims{"iat": past - 60, "nbf": past - 60, "exp": past}),
		`with the audience "other"`: issuer.Token("other", own),
	} {
		noError(t, os.WriteFile(file, []byte(token), 0o600))
		w.admin("conn", "kick", "pod", "--yes")
		w.waitUntilProxyCloses(p, why)
	}
	noError(t, os.WriteFile(file, []byte(issuer.Token(audience, own)), 0o600))
	cluster.WaitFor(t, patience, "the program's return", func() error { return nc.FlushTimeout(time.Second) })
	w.wantNoSecretInLog(p)
}

// The certificates of the routes stand in for those of programs, because they are the cluster's only ones for clients.
func (w loginWorld) proxyChecksCertificates() {
	inPKI := func(name string) string { return filepath.Join(w.PKI(), name) }
	certificate := func(name string) nats.Option { return nats.ClientCert(inPKI(name+".crt"), inPKI(name+".key")) }
	credential := w.addShopMachine("certified")
	start := func(clientCA string) *team.Proxy {
		return team.StartProxy(w.t, "--account", "shop", "--credential", credential, "--client-ca", clientCA,
			"--client-name", "n1", "--tls-cert", inPKI("n1/server.crt"), "--tls-key", inPKI("n1/server.key"))
	}
	wantClosed := func(p *team.Proxy, why string, option nats.Option) {
		if nc, err := nats.Connect(p.URL(), nats.RootCAs(w.CA()), nats.Timeout(patience), option); err == nil {
			nc.Close()
			w.t.Fatalf("a wrong client is admitted, want %q", why)
		}
		p.WaitForLog(why)
	}
	p := start(inPKI("cluster-ca.crt"))
	p.Connect(nats.RootCAs(w.CA()), certificate("n1/route"))
	w.run(0, "proxy --check --listen "+p.Address, "login was not tried")
	wantClosed(p, "--client-name does not list", certificate("n2/route"))
	wantClosed(p, "provide a certificate", nats.Name("none"))
	w.waitUntilProxyCloses(p, "TLS handshake")
	wantClosed(start(w.CA()), "closed a connection", certificate("n1/route"))
}
