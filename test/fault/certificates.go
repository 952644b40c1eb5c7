package fault

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/team"
)

// CertExpiringIn returns a node's certificate with another expiry, signed by the same CA for the same key.
func CertExpiringIn(t *testing.T, w *team.World, certFile string, left time.Duration) string {
	t.Helper()
	return ReissueCert(t, w.CA(), certFile, left)
}

// ReissueCert is CertExpiringIn for any CA whose key is beside its certificate.
func ReissueCert(t *testing.T, caFile, certFile string, left time.Duration) string {
	t.Helper()
	text, err := os.ReadFile(certFile)
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(text)
	if block == nil {
		t.Fatalf("no certificate in %s", certFile)
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	ca, err := tls.LoadX509KeyPair(caFile, strings.TrimSuffix(caFile, ".crt")+".key")
	if err != nil {
		t.Fatal(err)
	}
	cert.NotAfter = time.Now().Add(left)
	der, err := x509.CreateCertificate(rand.Reader, cert, ca.Leaf, cert.PublicKey, ca.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}
