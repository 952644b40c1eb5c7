package clockguard

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"slices"
	"time"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/services/membership/internal/guard/nodeenv"
)

// queryTimeout is the longest that unreachable peers can delay a server start, or keep the server frozen after a clock
// jump.
const queryTimeout = 2 * time.Second

// readPeers reads the API URLs of the other nodes, and the CA that signs their certificates, from g.EnvFile.
func (g Guard) readPeers() (urls []string, roots *x509.CertPool, err error) {
	settings, err := nodeenv.Read(g.EnvFile)
	if err != nil {
		return nil, nil, err
	}

	roots, err = loadUndatedRoots(settings["UNIBUS_CA"])
	return settings.PeerURLs(), roots, err
}

// IsPeerServing reports whether another node answers /healthz with status 200.
func (g Guard) IsPeerServing(ctx context.Context) bool {
	return slices.ContainsFunc(g.queryPeers(ctx), func(p peerClock) bool { return p.isServing })
}

// queryPeers asks all other nodes for the time in parallel, and returns the responses that arrive in time. It stops
// waiting as soon as one peer agrees with the local clock.
func (g Guard) queryPeers(ctx context.Context) (readings []peerClock) {
	urls, roots, err := g.readPeers()
	if err != nil {
		return nil // Probe reports it
	}

	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	responses := make(chan *peerClock, len(urls))
	for _, url := range urls {
		go func() {
			reading, _ := g.queryPeer(ctx, url, roots) // monitorReach reports peers that don't answer
			responses <- reading
		}()
	}

	for range urls {
		if r := <-responses; r != nil {
			readings = append(readings, *r)
			if r.isAgreeing() {
				break
			}
		}
	}
	return readings
}

// queryPeer compares the local clock with a peer's, using the Date header of /healthz. It
// returns an error if there is no usable response.
func (g Guard) queryPeer(ctx context.Context, url string, roots *x509.CertPool) (*peerClock, error) {
	var sentAt time.Time
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { sentAt = g.Now() }})
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, url+"/healthz", nil)
	if err != nil {
		return nil, err
	}

	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: tlsIgnoringDates(request.URL.Hostname(), roots)}
	defer transport.CloseIdleConnections() // this also ends a dial that has outlived its request
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	_ = response.Body.Close()

	peerTime, err := http.ParseTime(response.Header.Get("Date"))
	if err != nil {
		return nil, err
	}

	// ahead is positive if the local clock is ahead of the peer's, and negative if it is behind. The peer read its
	// clock between sentAt and now, and rounded down to whole seconds, so count only the part of the difference that
	// this can't explain. At most one of the two terms is nonzero.
	ahead := max(sentAt.Sub(peerTime.Add(time.Second)), 0) + min(g.Now().Sub(peerTime), 0)
	return &peerClock{peer: request.URL.Host, ahead: ahead, isServing: response.StatusCode == http.StatusOK}, nil
}

// tlsIgnoringDates returns a TLS configuration that verifies a certificate's chain and host name but not its dates,
// because the local clock may be wrong. roots must come from loadUndatedRoots.
func tlsIgnoringDates(host string, roots *x509.CertPool) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: true, // VerifyConnection replaces the default check
		VerifyConnection: func(s tls.ConnectionState) error {
			options := x509.VerifyOptions{DNSName: host, Roots: roots, Intermediates: x509.NewCertPool()}
			for _, cert := range s.PeerCertificates[1:] {
				options.Intermediates.AddCert(undated(cert))
			}
			_, err := undated(s.PeerCertificates[0]).Verify(options)
			return err
		},
	}
}

// loadUndatedRoots reads the CA certificates in a PEM file, and makes them valid at any time.
func loadUndatedRoots(caFile string) (*x509.CertPool, error) {
	text, err := userfile.ReadCA(caFile)
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	hasCertificate := false
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil { // like crypto/x509, skip other blocks
			roots.AddCert(undated(cert))
			hasCertificate = true
		}
	}
	if !hasCertificate {
		return nil, fmt.Errorf("%s holds no certificate", caFile)
	}
	return roots, nil
}

// undated returns a copy of cert that is valid at any time. Its signature still verifies, because that covers the raw
// bytes. Verifying at a chosen time instead would be fragile: a renewed CA is newer than the certificates it signed.
func undated(cert *x509.Certificate) *x509.Certificate {
	copied := *cert
	copied.NotBefore = time.Time{}
	copied.NotAfter = time.Date(9999, time.December, 31, 0, 0, 0, 0, time.UTC)
	return &copied
}
