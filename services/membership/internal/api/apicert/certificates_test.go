package apicert

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"
)

// A CA file of another cluster cuts the services off from their own nats-server. The node says
// so, and not only that it waits.
func TestForeignCAIsReported(t *testing.T) {
	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		t.Helper()
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	certificate := func(name string, ca *x509.Certificate, by *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey) {
		t.Helper()
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		template := &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
			IsCA: ca == nil, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		}
		if ca == nil {
			ca, by = template, key
		}
		der, err := x509.CreateCertificate(rand.Reader, template, ca, &key.PublicKey, by)
		if err != nil {
			t.Fatal(err)
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		return cert, key
	}
	own, ownKey := certificate("own", nil, nil)
	other, _ := certificate("other", nil, nil)
	leaf, key := certificate("n1", own, ownKey)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	certFile := write("api.crt", "CERTIFICATE", leaf.Raw)
	keyFile := write("api.key", "PRIVATE KEY", der)
	for _, ca := range []*x509.Certificate{own, other} {
		c, err := Load(certFile, keyFile, write("client-ca.crt", "CERTIFICATE", ca.Raw), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		if why := c.CAMismatch(); (why != "") != (ca == other) {
			t.Errorf("with the CA %s: %q", ca.Subject.CommonName, why)
		}
	}

	t.Run("files saved on Windows", func(t *testing.T) {
		caFile := write("client-ca.crt", "CERTIFICATE", own.Raw)
		for _, file := range []string{certFile, keyFile, caFile} {
			saveAsUTF16(t, file)
		}
		c, err := Load(certFile, keyFile, caFile, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		if why := c.CAMismatch(); why != "" || c.ClientCA() == "" {
			t.Errorf("mismatch %q, client CA %q", why, c.ClientCA())
		}
	})
}

// saveAsUTF16 rewrites a text file as PowerShell saves it: in UTF-16, with a byte order mark.
func saveAsUTF16(t *testing.T, file string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	text, err = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(text)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
}
