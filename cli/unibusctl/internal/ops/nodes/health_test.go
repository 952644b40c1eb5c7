package nodes

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// The code is that of the worst problem, and the line names it. A cluster is
// critical if no node is ready or a stream refuses writes. One missing node or
// replica is a warning.
func TestEvaluateHealth(t *testing.T) {
	up := Health{Node: "n1", Reached: true, Ready: true}
	down := Health{URL: "https://n2:8470", Error: "no connection"}
	sick := Health{Node: "n2", Reached: true, Error: "no lease"}
	whole := StreamHealth{Stream: "KV_UNIBUS_users", Leader: "n1", FollowersCurrent: stream.Replicas - 1}
	behind, broken := whole, whole
	behind.FollowersCurrent--
	broken.Error = "KV_UNIBUS_users has 1 replica"
	refused := map[string]error{"KV_UNIBUS_handles": errors.New("no quorum")}
	for _, tt := range []struct {
		name    string
		nodes   []Health
		streams []StreamHealth
		writes  map[string]error
		code    int
		line    string
	}{
		{"whole", []Health{up, up}, []StreamHealth{whole}, nil, 0, "OK: 2 of 2"},
		{"a node is down", []Health{up, down}, []StreamHealth{whole}, nil, 1, "https://n2:8470: no connection"},
		{"a replica is behind", []Health{up, up}, []StreamHealth{behind}, nil, 1, "followers_current=1/2"},
		{"a stream is wrong", []Health{up, down}, []StreamHealth{broken}, nil, 2, "has 1 replica"},
		{"a write is refused", []Health{up, up}, []StreamHealth{whole}, refused, 2, "KV_UNIBUS_handles accepts no writes: no quorum"},
		{"no node is ready", []Health{sick, down}, nil, nil, 2, "n2: no lease"},
		{"two of three, and one may be empty", []Health{sick, sick, down}, nil, nil, 2, "start the third node too"},
		{"no node answers", []Health{down, down}, nil, nil, 3, "no node answers"},
	} {
		if got := EvaluateHealth(tt.nodes, tt.streams, tt.writes); got.Code != tt.code || !strings.Contains(got.Line, tt.line) {
			t.Errorf("%s: %d %s, want %d ... %s", tt.name, got.Code, got.Line, tt.code, tt.line)
		}
	}
}

// A problem on a ready node is a warning, but does not stop a rollout.
func TestWarningStopsNoRollout(t *testing.T) {
	up := Health{Node: "n1", Reached: true, Ready: true}
	troubled := Health{
		Node: "n2", Reached: true, Ready: true,
		Error: "no auth service",
	}
	if got := Assess(Evidence{Health: []Health{up, troubled}}, time.Now()).Check(); got.Code != 1 || got.Line != "WARNING: n2: no auth service" {
		t.Errorf("%+v", got)
	}
	if got := Assess(Evidence{Health: []Health{up, up}}, time.Now()).Check(); got.Code != 0 {
		t.Errorf("without a problem: %+v", got)
	}
	if got := EvaluateHealth([]Health{up, troubled}, nil, nil); got.Code != 0 {
		t.Errorf("the gate sees %+v", got)
	}
}

// A certificate that expires soon is reported in time. For an expired one the
// suggested command renews it.
func TestHealthNamesTheCertificate(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	in := func(days int) *time.Time {
		at := now.AddDate(0, 0, days)
		return &at
	}
	for want, h := range map[string]Health{
		"":                                      {Node: "n3", Until: in(31)},
		"its certificate expires on 2027-01-30": {Node: "n3", Until: in(29)},
		"no lease":                              {Node: "n3", Until: in(29), Error: "no lease"},
	} {
		if got := h.Problem(now); !strings.HasPrefix(got, want) || (want == "" && got != "") {
			t.Errorf("%q, want %q", got, want)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "n3"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(-time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	node := httptest.NewUnstartedServer(http.NotFoundHandler())
	node.Config.ErrorLog = log.New(io.Discard, "", 0)
	node.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, MinVersion: tls.VersionTLS12}
	node.StartTLS()
	t.Cleanup(node.Close)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	health, err := Reach{API: []string{node.URL}, CA: ca}.Health(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if next := NextCommand(health); !strings.Contains(health[0].Error, "has expired on") ||
		!strings.HasPrefix(next, "unibusctl pki renew ") {
		t.Errorf("%+v; next: %s", health[0], next)
	}
}
