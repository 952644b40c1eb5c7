package health

import (
	"context"
	"crypto/tls"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/internal/health/probe"
)

// maxRejectionAge is how long one rejected login is taken as evidence that a server keeps out anonymous clients. The
// check is rare because nats-server logs each rejection as an error, and changes its login rules only when it starts or
// reloads.
const maxRejectionAge = time.Hour

// serverConfig identifies the configuration that one run of a nats-server has loaded. The zero value means that it is unknown.
type serverConfig struct {
	serverID string // changes at each restart
	loadedAt int64  // Unix time in nanoseconds
}

// anonymousRejection records when the server last rejected a login without credentials, and under which configuration.
type anonymousRejection struct {
	config serverConfig
	at     time.Time
}

func (r anonymousRejection) isValidFor(current serverConfig, now time.Time) bool {
	isUnchanged := current != serverConfig{} && current == r.config
	return isUnchanged && now.Sub(r.at) < maxRejectionAge
}

// rejectsAnonymous reports whether the local nats-server keeps out clients without credentials. It tries to connect as
// such a client, unless the server has recently rejected one under its current configuration. The attempt also shows
// whether the server consults the auth service, and with the right keys. That is stored for the readiness checks.
func (c *Checker) rejectsAnonymous(ctx context.Context) bool {
	// Read the configuration before the login, so that a reload in between causes another login at the next check.
	config := c.readServerConfig(ctx)
	if c.anonymousRejection.isValidFor(config, c.cfg.Now()) && !c.areKeysInDoubt() {
		return true
	}

	c.anonymousRejection = anonymousRejection{}
	serverID := c.cfg.Conn.ConnectedServerId()
	var loginErr error
	isRejected := func() bool {
		loginErr = c.loginAnonymously()
		return errors.Is(loginErr, nats.ErrAuthorization)
	}
	evidence := observeCallout(isRejected, func() (int64, error) { return c.countCalloutMessages(ctx) })
	if c.recordCallout(serverID, evidence) {
		c.anonymousRejection = anonymousRejection{config, c.cfg.Now()}
	}

	if errors.Is(loginErr, nats.ErrAuthorization) {
		c.recordAnsweredLogin()
	} else {
		c.recordUnansweredLogin()
	}

	// A server that is too slow to respond admits nobody, so it passes. One that can't be reached at all wasn't tested,
	// so it fails.
	return loginErr != nil && !errors.Is(loginErr, nats.ErrNoServers)
}

// loginAnonymously connects to the local nats-server without credentials. It returns nil if the server accepts that.
func (c *Checker) loginAnonymously() error {
	url := c.cfg.Conn.ConnectedUrl()
	nc, err := nats.Connect(url, nats.ClientTLSConfig(nil, c.cfg.Roots), nats.NoReconnect(),
		nats.Timeout(probeTimeout), nats.Name(probe.NameWithSeed("unibus posture probe", c.cfg.SeedFile, time.Now())))
	if err != nil {
		return err
	}

	nc.Close()
	c.cfg.Log.Error("a connection without credentials was admitted; this node leaves service", "url", url)
	return nil
}

// readServerConfig identifies the configuration that the local nats-server has loaded. It returns the zero value if the
// server no longer accepts connections or its monitoring endpoint doesn't respond.
func (c *Checker) readServerConfig(ctx context.Context) serverConfig {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	// Test the server with a complete TLS handshake, because a bare TCP connection would leave an error in its log.
	roots, err := c.cfg.Roots()
	if err != nil {
		return serverConfig{}
	}
	if natsinfo.CheckTLS(ctx, c.cfg.Conn.ConnectedUrl(), &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}) != nil {
		return serverConfig{}
	}

	varz, err := c.cfg.Monitor.Varz(ctx)
	if err != nil {
		return serverConfig{}
	}
	return serverConfig{c.cfg.Conn.ConnectedServerId(), varz.ConfigLoadTime.UnixNano()}
}
