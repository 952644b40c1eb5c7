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

// CertExpiringIn returns a copy of a node's certificate that expires after the given time, in PEM form. It has the same
// key and is signed by the cluster's client CA.
func CertExpiringIn(t *testing.T, w *team.World, certFile string, validFor time.Duration) string {
	t.Helper()
	return ReissueCert(t, w.CA(), certFile, validFor)
}

// ReissueCert returns a copy of the certificate in certFile that expires after validFor, in PEM form. It is signed by
// the CA in caFile, whose key must be in the matching .key file.
func ReissueCert(t *testing.T, caFile, certFile string, validFor time.Duration) string {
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

	cert.NotAfter = time.Now().Add(validFor)
	der, err := x509.CreateCertificate(rand.Reader, cert, ca.Leaf, cert.PublicKey, ca.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}
