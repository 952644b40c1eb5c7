package netroute

import (
	"crypto/tls"
	"net"
	"strings"
	"time"

	"unibus.internal/bus/wire/userfile"
)

// DialTimeout limits opening a TCP connection.
const DialTimeout = 1500 * time.Millisecond

// TLSTimeout is the time allowed for a TLS handshake, on top of DialTimeout.
const TLSTimeout = 2500 * time.Millisecond

// LoadTLSConfig returns the TLS settings of a connection. It reads the CA file each time, so
// that a new CA needs no restart.
func LoadTLSConfig(base *tls.Config, caFile string) (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if base != nil {
		config = base.Clone()
	}

	var err error
	if caFile != "" {
		config.RootCAs, err = userfile.LoadRootCAs(caFile)
	}
	return config, err
}

// HostPort returns the host:port of an https URL. The default port is 443.
func HostPort(url string) string {
	address := strings.TrimPrefix(url, "https://")
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), "443")
	}
	return address
}

// WriteTimeout is how long a write to a server may block without progress.
const WriteTimeout = 10 * time.Second
