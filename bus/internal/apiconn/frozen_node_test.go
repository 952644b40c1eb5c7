package apiconn

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/internal/nkey"
	"unibus.internal/bus/sig"
)

// A read fails over from a frozen node as soon as another node responds, without waiting for its own
// timeout.
func TestReadFailsOverFromFrozenNode(t *testing.T) {
	t.Parallel()
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{}`) }))
	defer node.Close()
	frozen, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, as the kernel of a frozen node does
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = frozen.Close() }()

	identity, err := sig.ParseIdentity(nkey.EncodeSeed(nkeys.PrefixByteUser, make([]byte, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(node.Certificate())
	c := New([]string{"https://" + frozen.Addr().String(), node.URL}, Config{
		Identity: identity, Routes: netroute.New(netroute.Config{}), Now: time.Now, Rand: rand.Reader, Log: slog.New(slog.DiscardHandler),
		TLSConfig: func() (*tls.Config, error) { return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, nil },
	})
	defer c.CloseIdleConnections()
	for range 10 { // on a busy machine the timeout can be first
		if _, _, err = c.sendOnce(t.Context(), 0,
			Request{Path: "/v1/me", Method: http.MethodGet}); errors.Is(err, errFrozen) {
			return
		}
	}
	t.Errorf("the attempt ends with %v", err)
}
