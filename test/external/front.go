package external

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// Front is the side of a load balancer that clients see.
type Front struct {
	Name      string // by which clients call it
	Host      string // on which it listens
	Port      int
	Cert, Key string // files
}

// Address returns host:port of the listener.
func (f Front) Address() string { return net.JoinHostPort(f.Host, fmt.Sprint(f.Port)) }

// loopbackFront returns a Front with the certificate of a node, which the clients of the cluster trust.
func loopbackFront(t testing.TB, c *cluster.Cluster) Front {
	return Front{
		Name: BalancerName, Host: "127.0.0.1", Port: cluster.FreePort(t),
		Cert: filepath.Join(c.Etc(1), "tls", "api.crt"), Key: filepath.Join(c.Etc(1), "tls", "api.key"),
	}
}

// PublicFront returns a Front at an IP address, with a certificate that has nothing to do with any cluster. A program
// takes it for a public one if SSL_CERT_FILE names Cert.
func PublicFront(t testing.TB, ip string) Front {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "public"}, IPAddresses: []net.IP{net.ParseIP(ip)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return Front{
		Name: ip, Host: ip, Port: cluster.FreePort(t),
		Cert: writeTemp(t, "public.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))),
		Key:  writeTemp(t, "public.key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}))),
	}
}

// Balancer starts haproxy, nginx, caddy or traefik with the configuration of the manual.
func Balancer(t testing.TB, c *cluster.Cluster, program string, front Front) {
	t.Helper()
	Find(t, program, "")
	if program == "haproxy" {
		startHAProxy(t, c, front)
		return
	}
	startProxy(t, c, program, front)
}

// ForwardProxy starts tinyproxy on an IP address. It demands a password, and connects only to the given fronts.
// ForwardProxy returns the value for HTTPS_PROXY.
func ForwardProxy(t testing.TB, ip string, fronts ...Front) (url string) {
	t.Helper()
	path := Find(t, "tinyproxy", "tinyproxy-bin")
	port := cluster.FreePort(t)
	var hosts, config strings.Builder
	for _, f := range fronts {
		fmt.Fprintf(&hosts, "^%s$\n", strings.ReplaceAll(f.Host, ".", `\.`))
		fmt.Fprintf(&config, "ConnectPort %d\n", f.Port)
	}
	fmt.Fprintf(&config, "Listen %s\nPort %d\nTimeout 600\nMaxClients 200\nBasicAuth colleague opensesame\nFilterDefaultDeny Yes\nFilter %q\n",
		ip, port, writeTemp(t, "hosts", hosts.String()))
	Start(t, path, "-d", "-c", writeTemp(t, "tinyproxy.conf", config.String()))
	return fmt.Sprintf("http://colleague:opensesame@%s:%d", ip, port)
}

func writeTemp(t testing.TB, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}
