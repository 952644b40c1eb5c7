package join

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// The client accepts a CA from a connection only if it has the expected fingerprint,
// is a CA certificate, and has signed the certificate of that host.
func TestPinnedCA(t *testing.T) {
	minter := pki.Issuer{Now: time.Now(), Rand: rand.Reader}
	ours, err := minter.NewCA(pki.ClientCA)
	if err != nil {
		t.Fatal(err)
	}
	other, err := minter.NewCA(pki.ClientCA)
	if err != nil {
		t.Fatal(err)
	}
	leafOf := func(ca *pki.KeyPair, name string) *pki.KeyPair {
		leaf, err := minter.NewLeaf(ca, pki.APILeaf, "n1", []string{name})
		if err != nil {
			t.Fatal(err)
		}
		return leaf
	}
	pinOf := func(c *x509.Certificate) string {
		sum := sha256.Sum256(c.Raw)
		return hex.EncodeToString(sum[:])
	}
	good, foreign := leafOf(ours, "127.0.0.1"), leafOf(other, "127.0.0.1")
	elsewhere := leafOf(ours, "192.0.2.1")
	for _, tt := range []struct {
		name  string
		leaf  *pki.KeyPair
		chain []*x509.Certificate
		pin   string
		why   string // the expected error; empty: the CA is accepted
	}{
		{"the right one", good, []*x509.Certificate{ours.Cert}, pinOf(ours.Cert), ""},
		{"not shown", good, nil, pinOf(ours.Cert), "does not show a CA"},
		{"another one", foreign, []*x509.Certificate{other.Cert}, pinOf(ours.Cert), "does not show a CA"},
		{"shown by somebody else", foreign, []*x509.Certificate{ours.Cert}, pinOf(ours.Cert), "has not signed its certificate"},
		{"for another host", elsewhere, []*x509.Certificate{ours.Cert}, pinOf(ours.Cert), "shows the certificate of another name"},
		{"a leaf is no CA", good, []*x509.Certificate{ours.Cert}, pinOf(good.Cert), "does not show a CA"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := httptest.NewUnstartedServer(http.NotFoundHandler())
			pair := tls.Certificate{Certificate: [][]byte{tt.leaf.Cert.Raw}, PrivateKey: tt.leaf.Key}
			for _, c := range tt.chain {
				pair.Certificate = append(pair.Certificate, c.Raw)
			}
			srv.Config.ErrorLog = log.New(io.Discard, "", 0)
			srv.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
			srv.StartTLS()
			defer srv.Close()
			ca, err := fetchPinnedCA(t.Context(), srv.URL, tt.pin, time.Now())
			switch {
			case tt.why == "" && (err != nil || !ca.Equal(ours.Cert)):
				t.Errorf("not taken: %v", err)
			case tt.why != "" && (bus.CodeOf(err) != bus.Unauthenticated || !strings.Contains(err.Error(), tt.why)):
				t.Errorf("got %v, want %q", err, tt.why)
			case tt.why != "":
				if e := new(bus.Error); !errors.As(err, &e) || !strings.Contains(e.Hint, "the person who invited you") {
					t.Errorf("%v does not tell a newcomer whom to ask", err)
				}
			}
		})
	}
}
