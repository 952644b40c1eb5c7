package sys

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/natsd/jsapi"
)

// ConnectOptions describes how a unibus service or command connects to NATS: the server, the static nkey and the
// trusted CA.
type ConnectOptions struct {
	URL      string // one server or a comma list, tls://host:port
	SeedFile string // file with one nkey seed line
	CAFile   string // the client CA
	Name     string // shown in connection lists
	Inbox    string // inbox prefix; static users may subscribe to no other
	Timeout  time.Duration
	Pings    time.Duration // interval of pings; 0: 2 s, by which a service notices a hanging server within 6 s
	Once     bool          // fail if the first attempt fails, as a CLI command does; a service keeps retrying
	Options  []nats.Option
	// Lost is called if a service's connection is closed permanently. The service must then restart.
	Lost func(error)
}

// Connect opens a NATS connection. Unless o.Once is set, it also keeps retrying the first attempt. The connection
// reconnects forever. Authentication errors don't close it, although a NATS client normally gives up after two from one
// server. Some other server errors do close it: see ConnectOptions.Lost.
func Connect(o ConnectOptions) (*nats.Conn, error) {
	auth, err := nkeyOption(o.SeedFile)
	if err != nil {
		return nil, err
	}
	if _, err := userfile.LoadRootCAs(o.CAFile); err != nil {
		return nil, err
	}

	opts := []nats.Option{
		auth,
		nats.Name(o.Name),
		// The client reads the CA file at each connect, so that a service trusts a
		// new CA without a restart.
		nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return userfile.LoadRootCAs(o.CAFile) }),
		nats.CustomInboxPrefix(o.Inbox),
		nats.IgnoreAuthErrorAbort(),
		// Buffer nothing while disconnected, so that no write can arrive after its caller got an error.
		nats.ReconnectBufSize(-1),
		nats.MaxReconnects(-1),
		nats.ReconnectWait(250 * time.Millisecond),
		nats.ReconnectJitter(250*time.Millisecond, 250*time.Millisecond),
		nats.PingInterval(cmp.Or(o.Pings, 2*time.Second)),
		nats.MaxPingsOutstanding(2),
		nats.Timeout(o.Timeout),
		nats.RetryOnFailedConnect(!o.Once),
		nats.NoCallbacksAfterClientClose(),
		nats.IgnoreDiscoveredServers(),
	}
	if o.Lost != nil { // the server can close the connection permanently, for example after a message that exceeds a lowered max_payload
		opts = append(opts, nats.ClosedHandler(func(nc *nats.Conn) {
			o.Lost(bus.E(bus.Unavailable, "the connection %q has ended: %w", o.Name, nc.LastError()))
		}))
	}

	nc, err := nats.Connect(o.URL, append(opts, o.Options...)...)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot reach %s: %w", o.URL, err)
	}
	return nc, nil
}

// IsLeaderless reports whether the connection's server has lost the JetStream leader, as when it is partitioned from the
// others. It returns false if the server does not respond in time.
func IsLeaderless(nc *nats.Conn, timeout time.Duration) bool {
	m, err := nc.Request("$JS.API.INFO", nil, timeout)
	return err == nil && jsapi.HasErrCode(jsapi.Decode(m.Data, nil), jsapi.CodeUnavailable)
}

// nkeyOption returns a NATS option that authenticates with the nkey seed in file. The seed is read for each signature, and
// then wiped from memory.
func nkeyOption(file string) (nats.Option, error) {
	kp, err := userfile.ReadSeed(file)
	if err != nil {
		return nil, err
	}
	defer kp.Wipe()

	pub, err := kp.PublicKey()
	if err != nil || !strings.HasPrefix(pub, "U") {
		return nil, bus.E(bus.Invalid, "%s does not hold a user seed (SU...)", file)
	}

	return nats.Nkey(pub, func(nonce []byte) ([]byte, error) {
		// Sign only what looks like a server's nonce.
		if !bus.IsServerNonce(nonce) {
			return nil, bus.E(bus.Internal, "the server's nonce has no known form")
		}
		kp, err := userfile.ReadSeed(file)
		if err != nil {
			return nil, err
		}
		defer kp.Wipe()
		return kp.Sign(nonce)
	}), nil
}

// TLSConfig returns a TLS configuration that trusts only the CAs in caFile. It reads the file once.
func TLSConfig(caFile string) (*tls.Config, error) {
	pool, err := userfile.LoadRootCAs(caFile)
	if err != nil {
		return nil, err
	}
	return &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, nil
}
