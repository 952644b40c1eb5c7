package main

import (
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/services/membership/internal/api/bridge"
)

// newBridge returns the bridge from WebSocket to the local nats-server, or nil if the operator has turned it off.
func newBridge(c config, roots func() (*x509.CertPool, error), log *slog.Logger, metrics prometheus.Registerer) *bridge.Bridge {
	if c.maxWebSockets == 0 {
		return nil
	}
	return bridge.New(bridge.Config{
		Server: c.serverAddress(), Roots: roots, MaxConnections: c.maxWebSockets, Log: log, Metrics: metrics,
	})
}

// serverAddress returns the host:port of the local nats-server. It takes the first URL in natsURL, without any scheme
// or credentials.
func (c config) serverAddress() string {
	address, _, _ := strings.Cut(c.natsURL, ",")
	if _, rest, ok := strings.Cut(address, "://"); ok {
		address = rest
	}
	u := url.URL{Host: strings.Trim(address[strings.LastIndexByte(address, '@')+1:], " /")}
	if u.Port() == "" {
		return net.JoinHostPort(u.Hostname(), "4222") // the default of nats.go
	}
	return u.Host
}

// publicServerAddress returns the host:port at which clients reach this node's nats-server. It combines the API's
// public host with the NATS port, because the deployment inventory gives a node one public address for both.
func (c config) publicServerAddress() string {
	_, port, _ := net.SplitHostPort(c.serverAddress())
	return net.JoinHostPort((&url.URL{Host: c.authorities[0]}).Hostname(), port)
}

// isOrigin reports whether text, which was parsed as u, consists of only an http or https scheme and a host without
// wildcards.
func isOrigin(u *url.URL, text string) bool {
	isWeb := u.Scheme == "https" || u.Scheme == "http"
	return isWeb && u.Hostname() != "" && text == u.Scheme+"://"+u.Host && !strings.Contains(text, "*")
}

// parseOrigins parses a comma-separated list of web origins, and normalizes each to the form that browsers send in the
// Origin header.
func parseOrigins(s string) ([]string, error) {
	origins := splitList(s)
	for i, text := range origins {
		origin := strings.ToLower(strings.TrimSuffix(text, "/"))
		u, err := url.Parse(origin)
		if err != nil || !isOrigin(u, origin) {
			return nil, fmt.Errorf("browser origin %q is not https://HOST or https://HOST:PORT", text)
		}

		// Browsers omit the default port.
		origins[i] = strings.TrimSuffix(origin, map[string]string{"https": ":443", "http": ":80"}[u.Scheme])
	}
	return origins, nil
}
