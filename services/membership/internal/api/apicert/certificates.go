// Package apicert loads the TLS certificate of the HTTPS API, and reloads it when its files change.
package apicert

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/tick"
)

// Certificates serves the API's TLS certificate from files, and loads a renewed certificate and key without a restart.
// If the new pair is invalid, it logs the error and keeps the old one. The served chain includes the CA, for new users
// who know only its fingerprint (unibusctl join --ca-pin).
type Certificates struct {
	certFile, keyFile, caFile string
	log                       *slog.Logger

	current atomic.Pointer[loadedCertificate]
}

type loadedCertificate struct {
	tls.Certificate
	mtime      time.Time
	signedByCA bool // signed by a CA in caFile, as far as that is known
}

// Load reads the certificate, its key and the CA. It returns an error if they are invalid.
func Load(certFile, keyFile, caFile string, log *slog.Logger) (*Certificates, error) {
	c := &Certificates{certFile: certFile, keyFile: keyFile, caFile: caFile, log: log}
	if err := c.Reload(); err != nil {
		return nil, err
	}
	return c, nil
}

// Reload reads the certificate and key again and starts serving them. If the file contains no chain, the issuing CA is
// appended. On an error, the previous certificate stays in use.
func (c *Certificates) Reload() error {
	pair, err := readKeyPair(c.certFile, c.keyFile)
	if err != nil {
		return fmt.Errorf("certificate %s: %w", c.certFile, err)
	}

	if len(pair.Certificate) == 1 { // a file with its own chain is served unchanged
		if pair.Certificate, err = withIssuer(pair.Leaf, c.caFile); err != nil {
			return err
		}
	}

	c.current.Store(&loadedCertificate{pair, c.newestModTime(), len(pair.Certificate) > 1 /* signedByCA */})
	return nil
}

// readKeyPair reads a PEM certificate chain and its key, in any encoding that userfile.ReadText accepts.
func readKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	certPEM, err := userfile.ReadText(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyPEM, err := userfile.ReadText(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(certPEM, keyPEM)
}

// withIssuer returns a DER chain of leaf and the CA in caFile that signed it. If no CA in the file signed leaf, the
// chain contains only leaf.
func withIssuer(leaf *x509.Certificate, caFile string) ([][]byte, error) {
	caPEM, err := userfile.ReadText(caFile)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA: %w", err)
	}

	for _, block := range pemBlocks(caPEM) {
		ca, err := x509.ParseCertificate(block.Bytes)
		if err == nil && leaf.CheckSignatureFrom(ca) == nil {
			return [][]byte{leaf.Raw, ca.Raw}, nil
		}
	}
	return [][]byte{leaf.Raw}, nil
}

// pemBlocks returns the PEM blocks in text.
func pemBlocks(text []byte) (blocks []*pem.Block) {
	for {
		block, rest := pem.Decode(text)
		if block == nil {
			return blocks
		}
		blocks = append(blocks, block)
		text = rest
	}
}

// ClientCA returns the certificates in the node's CA file as PEM, or "" if the file is unreadable. During a CA rotation, they include
// both the old and the new CA. Anything else in the file is left out, in case it is a key.
func (c *Certificates) ClientCA() string {
	caPEM, _ := userfile.ReadText(c.caFile)
	var certificates []byte
	for _, block := range pemBlocks(caPEM) {
		if block.Type == "CERTIFICATE" {
			certificates = append(certificates, pem.EncodeToMemory(block)...)
		}
	}
	return string(certificates)
}

// newestModTime returns the newest modification time of the files.
func (c *Certificates) newestModTime() time.Time {
	var newest time.Time
	for _, f := range []string{c.certFile, c.keyFile, c.caFile} {
		if st, err := os.Stat(f); err == nil && st.ModTime().After(newest) {
			newest = st.ModTime()
		}
	}
	return newest
}

// Watch reloads the certificate files when they change, until ctx is canceled. It checks their modification time every
// interval. It also reloads them whenever a signal arrives on reload.
func (c *Certificates) Watch(ctx context.Context, interval time.Duration, reload <-chan os.Signal) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-reload:
		case <-tick.NextTick(time.Now(), interval):
			if c.newestModTime().Equal(c.current.Load().mtime) {
				continue
			}
		}

		if err := c.Reload(); err != nil {
			c.log.Error("keeping the old certificate", "err", err)
			continue
		}
		c.log.Info("certificate loaded", "file", c.certFile, "expires", c.NotAfter())
	}
}

// Get implements tls.Config.GetCertificate.
func (c *Certificates) Get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	return &c.current.Load().Certificate, nil
}

// NotAfter returns the expiry of the served certificate.
func (c *Certificates) NotAfter() time.Time { return c.current.Load().Leaf.NotAfter }

// CAMismatch returns a message if no CA in this node's CA file signed the API certificate, and otherwise "". The file
// then belongs to another cluster, and the services trust no nats-server, not even the local one.
func (c *Certificates) CAMismatch() string {
	if c.current.Load().signedByCA {
		return ""
	}
	return "not connected to the own nats-server, and the client CA on this node has not signed its certificates: unibusctl pki status --dir pki --inventory nodes.env --nodes"
}

// ValidityProblem returns a message if the served certificate has expired or is not valid yet, and otherwise "".
func (c *Certificates) ValidityProblem(now time.Time) string {
	if leaf := c.current.Load().Leaf; now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return fmt.Sprintf("certificate %s is valid from %s to %s", c.certFile,
			leaf.NotBefore.UTC().Format(time.DateOnly), leaf.NotAfter.UTC().Format(time.DateOnly))
	}
	return ""
}
