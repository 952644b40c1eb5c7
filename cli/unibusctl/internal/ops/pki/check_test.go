package pki

import (
	"crypto/ed25519"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"testing"
	"time"
)

func TestNameConstraintsOfARenewedCA(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	issued := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	sign := func(cert, by *x509.Certificate) *x509.Certificate {
		cert.SerialNumber, cert.NotAfter = big.NewInt(1), issued.AddDate(1, 0, 0)
		der, err := x509.CreateCertificate(nil, cert, by, public, private)
		if err == nil {
			cert, err = x509.ParseCertificate(der)
		}
		if err != nil {
			t.Fatal(err)
		}
		return cert
	}
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "renewed"}, NotBefore: issued.AddDate(0, 1, 0),
		IsCA: true, BasicConstraintsValid: true, PermittedDNSDomains: []string{"corp.net"},
	}
	ca = sign(ca, ca)
	for name, refused := range map[string]bool{"bus.corp.net": false, "n1": true} {
		leaf := sign(&x509.Certificate{NotBefore: issued, DNSNames: []string{name}}, ca)
		if err := checkNameConstraints(leaf, []*x509.Certificate{ca}); (err != nil) != refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
