package client

import (
	"crypto/x509"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

var errNoNonce = bus.E(bus.Forbidden, "the server asks to sign something that is not a nonce: it cannot be trusted")

// ConnectAccount returns an ordinary NATS connection to an application account, for which the user needs a grant. It uses
// the URLs, TLS, CAFile, Identity and Name of cfg, as from Environment. The connection reconnects without a limit, because
// the servers end each session after some hours. options are applied last. Errors are those of nats.Connect.
func ConnectAccount(cfg DialConfig, account bus.AppAccount, options ...nats.Option) (*nats.Conn, error) {
	if cfg.Identity == nil {
		return nil, bus.E(bus.Invalid, "a connection needs an identity")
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
	}
	if cfg.CAFile != "" {
		own = append(own, nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return bus.LoadRootCAs(cfg.CAFile) }))
	}
	return nats.Connect(strings.Join(cfg.URLs, ","), append(own, options...)...)
}
