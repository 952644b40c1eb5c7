package api

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"unibus.internal/bus/wire/line"
)

// A publish stream request is valid only on the TLS connection for which it was signed. A TLS-terminating
// proxy has two connections, with different bindings.
func TestPublishStreamIsBoundToTLSConnection(t *testing.T) {
	web := httptest.NewTLSServer(nil) // for its certificate
	defer web.Close()
	connect := func(version uint16) (binding string, server tls.ConnectionState) {
		near, far := net.Pipe()
		s := tls.Server(far, &tls.Config{Certificates: web.TLS.Certificates, MinVersion: tls.VersionTLS12})
		trust := web.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
		trust.ServerName, trust.MaxVersion = "example.com", version
		c := tls.Client(near, trust)
		done := make(chan error, 1)
		go func() { done <- s.Handshake() }()
		if err := c.Handshake(); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		is := c.ConnectionState()
		binding, err := line.ChannelBinding(&is)
		if err != nil {
			t.Fatal(err)
		}
		return binding, s.ConnectionState()
	}
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		mine, server := connect(version)
		other, behind := connect(version)
		for _, c := range []struct {
			binding string
			on      *tls.ConnectionState
			want    bool
		}{{mine, &server, true}, {other, &behind, true}, {mine, &behind, false}, {other, &server, false}, {
			"", &server,
			false,
		}, {mine, nil, false}} {
			if got := matchesTLSBinding(c.on, c.binding); got != c.want {
				t.Errorf("TLS %x: %t, want %t", version, got, c.want)
			}
		}
	}
}
