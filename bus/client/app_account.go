package client

import (
	"cmp"
	"context"
	"crypto/x509"
	"net"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

var errNoNonce = bus.E(bus.Forbidden, "the server cannot be trusted: it asked this client to sign something that is not a nonce")

// ConnectAccount opens an ordinary NATS connection to an application account. The user must have been granted access to
// that account.
//
// You can get cfg from [Environment]. Only its URLs, TLS, CAFile, Identity and Name fields are used. The servers close
// every session after some hours, so the connection is set to reconnect indefinitely. Any options that you pass
// override these settings.
//
// If a node stops responding, the connection moves to another one: it pings every 5 seconds, and gives up on a write
// that makes no progress for 10 seconds. To allow more time on a congested link, pass nats.PingInterval and
// nats.FlusherTimeout. Any FlusherTimeout other than the nats.go default of one minute replaces the 10-second limit.
//
// It returns a bus.Invalid error if cfg has no Identity. All other errors come from nats.Connect.
func ConnectAccount(cfg DialConfig, account bus.AppAccount, options ...nats.Option) (*nats.Conn, error) {
	if cfg.Identity == nil {
		return nil, bus.E(bus.Invalid, "can't connect without an identity: set DialConfig.Identity")
	}
	own := []nats.Option{
		nats.Nkey(cfg.Identity.Key().NKey(), func(nonce []byte) ([]byte, error) {
			if !bus.IsServerNonce(nonce) { // never sign other text, which could be a request to the API
				return nil, errNoNonce
			}
			return cfg.Identity.Sign(nonce)
		}),
		nats.Token(account.NATSAccount()),
		nats.Secure(cfg.TLS),
		nats.Name(cfg.Name),
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(),
		nats.PingInterval(serverPingInterval),
	}
	if cfg.CAFile != "" {
		own = append(own, nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return bus.LoadRootCAs(cfg.CAFile) }))
	}
	return nats.Connect(strings.Join(cfg.URLs, ","), slices.Concat(own, options, []nats.Option{limitBlockedWrites})...)
}

// limitBlockedWrites makes nats.go use a writeTimeoutConn, unless the caller has chosen a dialer or a write timeout.
// It reads the other options, so it must come last.
func limitBlockedWrites(o *nats.Options) error {
	if o.CustomDialer == nil && o.Dialer == nil && o.FlusherTimeout == nats.GetDefaultOptions().FlusherTimeout {
		o.CustomDialer = dialer{timeout: cmp.Or(o.Timeout, nats.DefaultTimeout)}
		o.SkipHostLookup = true // dialer resolves host names
	}
	return nil
}

// Dial implements nats.CustomDialer.
func (d dialer) Dial(network, address string) (net.Conn, error) {
	return d.dialContext(context.Background(), network, address) //nolint:forbidigo // nats.go passes no context
}
