package client

import (
	"cmp"
	"context"
	"crypto/x509"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

var errNoNonce = bus.E(bus.Forbidden, "the server cannot be trusted: it asked this client to sign something that is not a nonce")

// ConnectAccount opens an ordinary NATS connection to an application account. The user must have been granted access to
// that account.
//
// You can get cfg from [Environment]. Only its URLs, TLS, CAFile, Identity, Name and API fields are used. The servers
// close every session after some hours, so the connection is set to reconnect indefinitely. Any options that you pass
// override these settings.
//
// If the user has a private inbox in the account, ConnectAccount gets its prefix from cfg.API and sets it. If the
// application can't reach the API, pass nats.CustomInboxPrefix yourself, or its requests will time out.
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

	defaults := []nats.Option{
		nats.Nkey(cfg.Identity.Key().NKey(), func(nonce []byte) ([]byte, error) {
			// Never sign anything but a nonce. A malicious server could otherwise get an API request signed.
			if !bus.IsServerNonce(nonce) {
				return nil, errNoNonce
			}
			return cfg.Identity.Sign(nonce)
		}),
		nats.Token(account.NATSAccount()), // tells the servers which account to connect to
		nats.Secure(cfg.TLS),
		nats.Name(cfg.Name),
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(),
		nats.PingInterval(serverPingInterval),
	}
	if cfg.CAFile != "" {
		defaults = append(defaults, nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return userfile.LoadRootCAs(cfg.CAFile) }))
	}

	return nats.Connect(strings.Join(cfg.URLs, ","), slices.Concat(defaults, options, []nats.Option{
		useGrantedInbox(cfg.API, account), limitBlockedWrites,
	})...)
}

// inboxLookupTimeout limits how long an unreachable API delays ConnectAccount.
const inboxLookupTimeout = 10 * time.Second

// useGrantedInbox returns a nats.Option that sets the prefix of the user's private inbox in account, unless an earlier
// option has set a prefix. api may be nil.
func useGrantedInbox(api *Client, account bus.AppAccount) nats.Option {
	return func(o *nats.Options) error {
		if api == nil || o.InboxPrefix != "" {
			return nil
		}

		ctx, cancel := context.WithTimeout(context.Background(), inboxLookupTimeout) //nolint:forbidigo // nats.go passes no context
		defer cancel()
		me, _ := api.Me(ctx) // an application without a private inbox must connect even if the API is unreachable
		for _, grant := range me.Grants {
			if grant.Account == account {
				o.InboxPrefix = grant.InboxPrefix()
			}
		}
		return nil
	}
}

// limitBlockedWrites is a nats.Option that closes the connection if a write makes no progress for netroute.WriteTimeout. It does
// so by installing a dialer, unless the caller has chosen their own dialer or write timeout. It reads the other
// options, so it must come last.
func limitBlockedWrites(o *nats.Options) error {
	if o.CustomDialer == nil && o.Dialer == nil && o.FlusherTimeout == nats.GetDefaultOptions().FlusherTimeout {
		o.CustomDialer = dialer{timeout: cmp.Or(o.Timeout, nats.DefaultTimeout)}
		o.SkipHostLookup = true // the dialer resolves host names itself
	}
	return nil
}

// Dial implements nats.CustomDialer.
func (d dialer) Dial(network, address string) (net.Conn, error) {
	return d.dialContext(context.Background(), network, address) //nolint:forbidigo // nats.go passes no context
}
