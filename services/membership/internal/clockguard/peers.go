package clockguard

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptrace"
	"os"
	"strings"
	"time"

	"unibus.internal/bus"
)

// askTimeout is the longest that unreachable peers delay a start, or keep the server frozen after a step.
const askTimeout = 2 * time.Second

// readPeers returns the API URLs of the other nodes, and the CAs of their certificates.
func (g Guard) readPeers() (urls []string, roots *x509.CertPool, err error) {
	text, err := os.ReadFile(g.EnvFile)
	if err != nil {
		return nil, nil, err
	}
	env := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		env[name] = value
	}
	roots, err = bus.LoadRootCAs(env["UNIBUS_CA"])
	return strings.Split(env["UNIBUS_API_URL"], ",")[1:], roots, err // this node is listed first
}

// askPeers asks all other nodes at once. It stops waiting as soon as one agrees with our clock.
func (g Guard) askPeers(ctx context.Context) (readings []reading) {
	urls, roots, err := g.readPeers()
	if err != nil {
		return nil // Probe reports it
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	responses := make(chan *reading, len(urls))
	for _, url := range urls {
		go func() { responses <- g.askPeer(ctx, url, roots) }()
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

// askPeer reads the Date header of /healthz, which every release sends. It returns nil if there is no usable response.
func (g Guard) askPeer(ctx context.Context, url string, roots *x509.CertPool) *reading {
	var sent time.Time
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { sent = g.Now() }})
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, url+"/healthz", nil)
	if err != nil {
		return nil
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: undatedTLS(request.URL.Hostname(), roots)}
	defer transport.CloseIdleConnections() // this also ends a dial that has outlived its request
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil
	}
	_ = response.Body.Close()
	date, err := http.ParseTime(response.Header.Get("Date"))
	if err != nil {
		return nil
	}
	ahead := max(sent.Sub(date.Add(time.Second)), 0) + min(g.Now().Sub(date), 0) // the header is rounded down to seconds
	return &reading{peer: request.URL.Host, ahead: ahead, isServing: response.StatusCode == http.StatusOK}
}

// undatedTLS verifies a certificate's chain and host name, but not its dates, because our clock is what is in question.
func undatedTLS(host string, roots *x509.CertPool) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: true, // VerifyConnection replaces the default check
		VerifyConnection: func(s tls.ConnectionState) error {
			options := x509.VerifyOptions{DNSName: host, Roots: roots, Intermediates: x509.NewCertPool()}
			for _, cert := range s.PeerCertificates {
				options.Intermediates.AddCert(cert)
				if cert.NotBefore.After(options.CurrentTime) {
					options.CurrentTime = cert.NotBefore
				}
			}
			_, err := s.PeerCertificates[0].Verify(options)
			return err
		},
	}
}
