package proxy

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/client"
)

func TestOtherMachinesNeedAFlagOrCertificates(t *testing.T) {
	names := []string{"orders"}
	for _, c := range []struct {
		address  string
		listener Listener
		isValid  bool
	}{
		{DefaultAddress, Listener{}, true},
		{"localhost:1", Listener{}, true},
		{"[::1]:1", Listener{}, true},
		{":1", Listener{}, false},
		{"0.0.0.0:1", Listener{}, false},
		{"[::ffff:192.0.2.1]:1", Listener{}, false},
		{"example.org:1", Listener{}, false},
		{"4222", Listener{AllowRemote: true}, false},
		{":1", Listener{AllowRemote: true}, true},
		{":1", Listener{CertFile: "c", KeyFile: "k"}, false},
		{":1", Listener{CertFile: "c", KeyFile: "k", ClientCA: "ca"}, false},
		{":1", Listener{CertFile: "c", KeyFile: "k", ClientCA: "ca", ClientNames: names}, true},
		{":1", Listener{CertFile: "c", KeyFile: "k", ClientCA: "ca", ClientNames: []string{""}}, false},
		{":1", Listener{CertFile: "c", KeyFile: "k", ClientCA: "system", ClientNames: names}, false},
		{":1", Listener{ClientCA: "ca", ClientNames: names}, false},
		{DefaultAddress, Listener{ClientNames: names}, false},
	} {
		address, err := ParseAddress(c.address)
		if err == nil {
			c.listener.Addresses = []netip.AddrPort{netip.MustParseAddrPort(DefaultAddress), address}
			err = c.listener.Validate()
		}
		if (err == nil) != c.isValid {
			t.Errorf("listen on %s with %+v: %v", c.address, c.listener, err)
		}
	}
}

func TestClientNamesMatchExactly(t *testing.T) {
	certificate := &x509.Certificate{
		Subject:        pkix.Name{CommonName: "orders", Organization: []string{"shop"}},
		DNSNames:       []string{"*.example.org", "a.example.org", "CN=api,O=shop"},
		EmailAddresses: []string{"a@example.org"},
		URIs:           []*url.URL{{Scheme: "spiffe", Host: "example.org", Path: "/a"}},
	}
	for name, want := range map[string]bool{
		"orders": true, "a.example.org": true, "a@example.org": true, "spiffe://example.org/a": true,
		"order": false, "b.example.org": false, "*": false,
		"x, orders": true, "CN=orders,O=shop": true, "CN=orders,O=other": false, "CN=orders": false, "CN=api,O=shop": false,
	} {
		if err := checkClientName(certificate, ParseClientNames([]string{"other", name})); (err == nil) != want {
			t.Errorf("--client-name %s: %v", name, err)
		}
	}
}

// No real node behaves like these. The proxy gives them neither its login nor the program's message.
func TestProxyTrustsOnlyWhatANodeProves(t *testing.T) {
	own, ca := newCertificate(t)
	foreign, _ := newCertificate(t)
	const greeting = `INFO {"nonce":"0123456789abcde"}` + "\r\n"
	const inShop = `INFO {"connect_info":true,"remote_account":"APP_shop"}` + "\r\n"
	for name, c := range map[string]struct {
		node                   fakeNode
		getsLogin, getsMessage bool
		logged                 string
	}{
		"right":               {fakeNode{own, greeting, "APP_shop"}, true, true, "The login works"},
		"foreign certificate": {fakeNode{foreign, greeting, "APP_shop"}, false, false, "certificate"},
		"request as nonce":    {fakeNode{own, `INFO {"nonce":"POST /v1/users"}` + "\r\n", "APP_shop"}, false, false, "not a nonce"},
		"rooms":               {fakeNode{own, greeting, "BUS"}, true, false, `assigned it to "BUS"`},
		"account before TLS":  {fakeNode{own, greeting + inShop, "BUS"}, true, false, "cannot log in"},
	} {
		t.Run(name, func(t *testing.T) {
			var received, log recorder
			login := Login{Account: "shop", CredentialFile: writeCredential(t, c.node.start(t, &received), ca)}
			sendThroughProxy(t, login, &log, "CONNECT {\"pass\":\"hunter2\"}\r\nPUB orders 0\r\n\r\n")
			got := received.String()
			if strings.Contains(got, `"sig"`) != c.getsLogin || strings.Contains(got, "PUB orders") != c.getsMessage {
				t.Errorf("the node has received %q", got)
			}
			if !strings.Contains(log.String(), c.logged) || strings.Contains(got+log.String(), "hunter2") {
				t.Errorf("the log has %q, and the node %q", log.String(), got)
			}
		})
	}
}

// sendThroughProxy starts a proxy, and returns when it has closed the connection and has stopped.
func sendThroughProxy(t *testing.T, login Login, log Log, text string) {
	ctx, stop := context.WithCancel(t.Context())
	var group sync.WaitGroup
	defer group.Wait()
	defer stop()
	p, err := Listen(ctx, listenerAt("127.0.0.1:0"), login, Options{}, log)
	must(t, err)
	group.Go(func() { p.Serve(ctx) })
	program, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(p.Address()))
	must(t, err)
	// The proxy may have closed the connection already.
	_, _ = io.WriteString(program, text)
	_ = program.CloseWrite()
	_, _ = io.Copy(io.Discard, program)
	_ = program.Close()
}

// fakeNode admits everybody to one NATS account.
type fakeNode struct {
	certificate       tls.Certificate
	greeting, account string
}

func (n fakeNode) start(t *testing.T, received *recorder) (address string) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = port.Close() })
	go func() {
		for socket, err := port.Accept(); err == nil; socket, err = port.Accept() {
			go n.serve(socket, received)
		}
	}()
	return port.Addr().String()
}

func (n fakeNode) serve(socket net.Conn, received *recorder) {
	fmt.Fprint(socket, n.greeting)
	conn := tls.Server(socket, &tls.Config{Certificates: []tls.Certificate{n.certificate}})
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		received.Infof("%s", lines.Text())
		if lines.Text() == "PING" {
			fmt.Fprintf(conn, "PONG\r\nINFO {\"connect_info\":true,\"remote_account\":%q}\r\n", n.account)
		}
	}
	_ = conn.Close()
}

func newCertificate(t *testing.T) (_ tls.Certificate, ca string) {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	must(t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func writeCredential(t *testing.T, address, ca string) (file string) {
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	must(t, err)
	seed, err := pair.Seed()
	must(t, err)
	text, err := client.FormatCredential(client.Profile{APIURLs: []string{"unused"}, NATSURLs: []string{address}, CA: ca}, seed)
	must(t, err)
	file = filepath.Join(t.TempDir(), "credential")
	must(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

// recorder is a Log that keeps its lines.
type recorder struct {
	mu    sync.Mutex
	lines []string
}

func (r *recorder) Infof(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, fmt.Sprintf(format, args...))
}

func (r *recorder) WarnAlways(format string, args ...any) { r.Infof(format, args...) }

func (r *recorder) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.lines, "\n")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
