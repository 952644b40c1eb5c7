package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

var pkiEpoch = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const day = 24 * time.Hour

// pkiFixture is a directory with an inventory of two nodes, and a clock that the test
// sets.
type pkiFixture struct {
	t         *testing.T
	dir       pki.Dir
	inventory string
	now       time.Time
}

const twoNodeInventory = `UNIBUS_CLUSTER=unibus
ROUTE_NETWORK=private
NODE_1="n1 public=bus1.acme.test private=10.0.0.1"
NODE_2="n2 public=198.18.0.2 private=fd00::2"
`

func newPKIFixture(t *testing.T) *pkiFixture {
	t.Helper()
	root := t.TempDir()
	l := &pkiFixture{t: t, dir: pki.Dir(filepath.Join(root, "pki")), inventory: filepath.Join(root, "nodes.env"), now: pkiEpoch}
	l.write(l.inventory, []byte(twoNodeInventory), 0o644)
	return l
}

// newIssuedPKIFixture returns a lab with both CAs and the certificates of both nodes.
func newIssuedPKIFixture(t *testing.T) *pkiFixture {
	t.Helper()
	l := newPKIFixture(t)
	l.mustRun(0, "init", "--dir", string(l.dir))
	l.mustRun(0, "issue", "--dir", string(l.dir), "--inventory", l.inventory)
	return l
}

// run runs `unibusctl pki ARGS`.
func (f *pkiFixture) run(args ...string) (code int, out, errs string) {
	var stdout, stderr bytes.Buffer
	a := &cmdutil.App{
		In: strings.NewReader(""), Out: term.NewScreen(&stdout), Err: term.NewScreen(&stderr),
		Env: func(string) string { return "" }, Clock: func() time.Time { return f.now }, Rand: rand.Reader,
	}
	code = runCommandLine(f.t.Context(), a, append([]string{"pki"}, args...))
	return code, stdout.String(), stderr.String()
}

func (f *pkiFixture) mustRun(code int, args ...string) string {
	f.t.Helper()
	got, out, errs := f.run(args...)
	if got != code {
		f.t.Fatalf("pki %s: exit %d, want %d\n%s%s", strings.Join(args, " "), got, code, out, errs)
	}
	return out + errs
}

func (f *pkiFixture) cert(path string) *x509.Certificate {
	f.t.Helper()
	return must(pki.ReadCert(path))(f.t)
}

func (f *pkiFixture) write(path string, data []byte, mode os.FileMode) {
	f.t.Helper()
	if err := os.WriteFile(path, data, mode); err != nil {
		f.t.Fatal(err)
	}
}

func must[T any](v T, err error) func(t *testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// startTLSListener listens like one kind of port of nats-server or the API until the test ends.
// It returns the address.
func startTLSListener(t *testing.T, host string, dir pki.LeafDir, role pki.LeafRole, greeting string, config *tls.Config) string {
	t.Helper()
	config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(dir.Cert(role), dir.Key(role)))(t)}
	listener := must(net.Listen("tcp", host+":0"))(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			fmt.Fprint(conn, greeting)
			// The server completes the handshake, so that a refused client receives
			// the error.
			_ = tls.Server(conn, config).Handshake()
			_ = conn.Close()
		}
	}()
	t.Cleanup(func() { _ = listener.Close(); <-done })
	return listener.Addr().String()
}

const natsGreeting = `INFO {"server_id":"N","tls_required":true}` + "\r\n"

func TestPKIStatusOfLivePorts(t *testing.T) {
	l := newPKIFixture(t)
	l.now = time.Now() // a TLS handshake uses the real time
	l.mustRun(0, "init", "--dir", string(l.dir))
	l.mustRun(0, "issue", "--dir", string(l.dir), "--inventory", l.inventory)
	n1 := l.dir.Node("n1")
	routes := x509.NewCertPool()
	routes.AddCert(l.cert(l.dir.CACert(pki.ClusterCA)))
	mutual := func() *tls.Config { return &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: routes} }

	nats := startTLSListener(t, "127.0.0.1", n1, pki.ServerLeaf, natsGreeting, &tls.Config{})
	api := startTLSListener(t, "127.0.0.1", n1, pki.APILeaf, "", &tls.Config{})
	route := startTLSListener(t, "127.0.0.1", n1, pki.RouteLeaf, "", mutual())
	out := l.mustRun(0, "status", "--dir", string(l.dir), "--connect", nats, "--connect", api, "--connect", route)
	for _, want := range []string{nats + "  server ", api + "  api ", route + "  route "} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), strings.Join(strings.Fields(want), " ")) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}

	mixed := startTLSListener(t, "127.0.0.1", n1, pki.RouteLeaf, natsGreeting, &tls.Config{})
	if out := l.mustRun(2, "status", "--connect", mixed); !strings.Contains(out, "is not a server certificate, as this port needs") {
		t.Error(out)
	}
	elsewhere := startTLSListener(t, "127.0.0.2", n1, pki.APILeaf, "", &tls.Config{})
	if out := l.mustRun(2, "status", "--connect", elsewhere); !strings.Contains(out, "does not name 127.0.0.2") {
		t.Error(out)
	}
}

func TestPKIStatusOfOtherPorts(t *testing.T) {
	l := newIssuedPKIFixture(t)
	plain := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { _ = plain.Close() })
	go func() {
		for {
			conn, err := plain.Accept()
			if err != nil {
				return
			}
			fmt.Fprint(conn, "220 ready\r\n")
			_, _ = bufio.NewReader(conn).Peek(1)
			_ = conn.Close()
		}
	}()
	if out := l.mustRun(3, "status", "--connect", plain.Addr().String()); !strings.Contains(out, "does not speak TLS") {
		t.Error(out)
	}
	closed := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	_ = closed.Close()
	if out := l.mustRun(3, "status", "--connect", closed.Addr().String()); !strings.Contains(out, "no connection") {
		t.Error(out)
	}
	silent := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { _ = silent.Close() })
	if out := l.mustRun(3, "status", "--timeout", "50ms", "--connect", silent.Addr().String()); !strings.Contains(out, "no TLS handshake") {
		t.Error(out)
	}
	// A known fault decides the exit code, even if another node does not answer.
	l.now = pkiEpoch.Add(400 * day)
	l.mustRun(2, "status", "--dir", string(l.dir), "--connect", closed.Addr().String())
}

// The status command finds a port that still uses its old certificate after a renewal.
func TestPKIStatusNamesAnOldCertificate(t *testing.T) {
	l := newPKIFixture(t)
	l.now = time.Now()
	l.mustRun(0, "init", "--dir", string(l.dir))
	l.mustRun(0, "issue", "--dir", string(l.dir), "--inventory", l.inventory)
	nats := startTLSListener(t, "127.0.0.1", l.dir.Node("n1"), pki.ServerLeaf, natsGreeting, &tls.Config{})
	l.mustRun(0, "issue", "--dir", string(l.dir), "--inventory", l.inventory, "--force")
	if out := l.mustRun(1, "status", "--dir", string(l.dir), "--connect", nats); !strings.Contains(out, "install that and reload") {
		t.Error(out)
	}
	l.mustRun(0, "init", "--dir", string(l.dir), "--force")
	if out := l.mustRun(2, "status", "--dir", string(l.dir), "--connect", nats); !strings.Contains(out, "is not signed by the client CA") {
		t.Error(out)
	}
}

// An interrupted status command ends at once, and its exit code says nothing about the
// certificates.
func TestPKIStatusInterrupted(t *testing.T) {
	l := newIssuedPKIFixture(t)
	silent := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { _ = silent.Close() })
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		if conn, err := silent.Accept(); err == nil {
			cancel()
			_ = conn.Close()
		}
	}()
	a := &cmdutil.App{
		In: strings.NewReader(""), Out: term.NewScreen(new(bytes.Buffer)),
		Err: term.NewScreen(new(bytes.Buffer)), Env: func(string) string { return "" },
		Clock: func() time.Time { return l.now }, Rand: rand.Reader,
	}
	if code := runCommandLine(ctx, a, []string{"pki", "status", "--connect", silent.Addr().String()}); code != clierr.ExitInterrupted {
		t.Errorf("exit %d, want %d", code, clierr.ExitInterrupted)
	}
}

// A join by fingerprint refuses a CA file that contains any other certificate, because
// the client would trust that one too.
func TestPinnedCATrustsNothingElse(t *testing.T) {
	l, other := newPKIFixture(t), newPKIFixture(t)
	l.mustRun(0, "init", "--dir", string(l.dir))
	other.mustRun(0, "init", "--dir", string(other.dir))
	ca := must(os.ReadFile(l.dir.CACert(pki.ClientCA)))(t)
	both := filepath.Join(t.TempDir(), "both.crt")
	l.write(both, append(ca[:len(ca):len(ca)], must(os.ReadFile(other.dir.CACert(pki.ClientCA)))(t)...), 0o644)
	pin := join.Fingerprint(l.cert(l.dir.CACert(pki.ClientCA)))
	for file, want := range map[string]int{l.dir.CACert(pki.ClientCA): clierr.ExitDone, both: clierr.ExitFailed} {
		a, out, errw := testApp()
		a.Env = func(name string) string { return map[string]string{"HOME": t.TempDir()}[name] }
		code := runCommandLine(t.Context(), a, []string{
			"join", "https://127.0.0.1:1", "ubi_0123456789abcdef_abcdefghijklmnopqrstuvwxyz234567", "--ca", file, "--ca-pin", pin, "--out", filepath.Join(t.TempDir(), "k.nk"), "--dry-run",
		})
		if code != want {
			t.Errorf("%s: exit %d, want %d: %s%s", filepath.Base(file), code, want, out, errw)
		}
	}
}
