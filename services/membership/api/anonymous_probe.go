package api

import (
	"context"
	"crypto/tls"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/sys"
	"unibus.internal/internal/probe"
)

// maxRefusalAge is how long one refused login proves that a server keeps out anonymous clients. nats-server logs each refusal
// as an error, and changes whom it admits only when it starts or reloads.
const maxRefusalAge = time.Hour

// serverConfig identifies the configuration that one run of a nats-server has loaded. The zero value means that it is unknown.
type serverConfig struct {
	server   string // its ID, which changes at a restart
	loadedAt int64  // in nanoseconds
}

// refusalProof says under which configuration an anonymous login was last refused, and when.
type refusalProof struct {
	config serverConfig
	at     time.Time
}

func (p refusalProof) isValidFor(current serverConfig, now time.Time) bool {
	isUnchanged := current != serverConfig{} && current == p.config
	return isUnchanged && now.Sub(p.at) < maxRefusalAge
}

// rejectsAnonymous reports whether the local nats-server keeps out a client without credentials. Unless it has shown that with
// its current configuration, rejectsAnonymous tries to connect as one. If the connection is accepted, the node must go out of
// service at once. A server that does not respond admits nobody, so it passes the check. An unreachable server does not pass.
func (h *Health) rejectsAnonymous(ctx context.Context) bool {
	config := h.readServerConfig(ctx) // before the login, so that a reload in between leads to another
	if h.refusal.isValidFor(config, h.cfg.Now()) {
		return true
	}
	h.refusal = refusalProof{}
	nc, err := nats.Connect(h.cfg.Conn.ConnectedUrl(), nats.ClientTLSConfig(nil, h.cfg.Roots), nats.NoReconnect(),
		nats.Timeout(probeTimeout), nats.Name(probe.NameWithSeed("unibus posture probe", h.cfg.SeedFile, time.Now())))
	if err == nil {
		nc.Close()
		h.cfg.Log.Error("a connection without credentials was admitted; this node leaves service", "url", nc.ConnectedUrl())
		return false
	}
	if errors.Is(err, nats.ErrAuthorization) {
		h.refusal = refusalProof{config, h.cfg.Now()}
	}
	return !errors.Is(err, nats.ErrNoServers) // an unreachable server proves nothing
}

// readServerConfig returns the configuration of the local nats-server, if that still accepts connections. A complete TLS
// handshake, unlike a mere connection, leaves no error in its log.
func (h *Health) readServerConfig(ctx context.Context) serverConfig {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	roots, err := h.cfg.Roots()
	if err != nil {
		return serverConfig{}
	}
	if sys.CheckTLS(ctx, h.cfg.Conn.ConnectedUrl(), &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}) != nil {
		return serverConfig{}
	}
	varz, err := h.cfg.Monitor.Varz(ctx)
	if err != nil {
		return serverConfig{}
	}
	return serverConfig{h.cfg.Conn.ConnectedServerId(), varz.ConfigLoadTime.UnixNano()}
}
