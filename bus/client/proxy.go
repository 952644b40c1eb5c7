package client

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"
)

const (
	// headStart is how long the preferred way of connecting is tried alone, before an alternative such as a proxy or
	// WebSocket is tried in parallel.
	headStart = 300 * time.Millisecond
	// maxProxyResponseSize limits the response to CONNECT.
	maxProxyResponseSize = 16 << 10
)

// DialTLS opens a TLS connection to host:port as a Client does. It connects directly. If that fails or takes long, it
// also tries the proxy that HTTPS_PROXY specifies, unless NO_PROXY excludes the host. It gives up after 4 s.
func DialTLS(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	return newRoutes(nil, "").dialTLS(ctx, address, config)
}

// proxyFor returns the proxy for host:port, or nil.
func (r *routes) proxyFor(address string) (*url.URL, error) {
	return r.proxy(&http.Request{URL: &url.URL{Scheme: "https", Host: address}})
}

// dialTLS opens a TLS connection to address, directly or through the proxy, and remembers which way worked. A way is
// considered working only after the TLS handshake succeeds, because some firewalls accept every TCP connection.
func (r *routes) dialTLS(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, r.stepTimeout(dialTimeout+tlsTimeout))
	defer cancel()
	direct := func(ctx context.Context) (*tls.Conn, error) {
		conn, err := (&net.Dialer{Timeout: r.stepTimeout(dialTimeout)}).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return startTLS(ctx, conn, address, config)
	}
	proxy, badSetting := r.proxyFor(address)
	if proxy == nil && badSetting == nil {
		return direct(ctx)
	}
	proxied := func(ctx context.Context) (*tls.Conn, error) {
		if badSetting != nil { // its text may contain a password
			return nil, errors.New("HTTPS_PROXY is not a valid address")
		}
		conn, err := dialTunnel(ctx, proxy, address)
		if err != nil {
			return nil, fmt.Errorf("through the proxy %s: %w", proxy.Host, err)
		}
		return startTLS(ctx, conn, address, config)
	}
	ways := []func(context.Context) (*tls.Conn, error){direct, proxied}
	proxyIndex := 1
	if r.useProxy.Load() {
		ways[0], ways[1] = proxied, direct
		proxyIndex = 0
	}
	conn, winner, errs := dialFirst(ctx, headStart, ways)
	if errs != nil {
		return nil, fmt.Errorf("%w; %w", errs[1-proxyIndex], errs[proxyIndex])
	}
	r.remember(&r.useProxy, winner == proxyIndex)
	return conn, nil
}

// startTLS performs a client TLS handshake on conn. It closes conn if the handshake fails.
func startTLS(ctx context.Context, conn net.Conn, address string, config *tls.Config) (*tls.Conn, error) {
	config, _ = loadTLSConfig(config, "") // a copy
	host, _, _ := net.SplitHostPort(address)
	config.ServerName = cmp.Or(config.ServerName, host)
	secured := tls.Client(conn, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return secured, nil
}

// dialTunnel asks an HTTP proxy for a connection to host:port.
func dialTunnel(ctx context.Context, proxy *url.URL, address string) (conn net.Conn, err error) {
	defaultPort := map[string]string{"http": "80", "https": "443"}[proxy.Scheme]
	if defaultPort == "" {
		return nil, fmt.Errorf("only http:// and https:// proxies are supported, not %.20s://", proxy.Scheme)
	}
	proxyAddress := net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), defaultPort))
	if conn, err = (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", proxyAddress); err != nil {
		return nil, err
	}
	if proxy.Scheme == "https" {
		if conn, err = startTLS(ctx, conn, proxyAddress, nil); err != nil {
			return nil, err
		}
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if err := requestTunnel(conn, proxy.User, address); err != nil {
		_ = conn.Close()
		return conn, cmp.Or(ctx.Err(), err)
	}
	return conn, nil
}

func requestTunnel(conn net.Conn, user *url.Userinfo, address string) error {
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: http.Header{}}
	if user != nil {
		password, _ := user.Password()
		req.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password)))
	}
	if err := req.Write(conn); err != nil {
		return err
	}
	// The buffer can hold nothing of the tunnel, because a TLS server does not speak first.
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxProxyResponseSize)), req) //nolint:bodyclose // it is the tunnel
	switch {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusProxyAuthRequired, resp.StatusCode == http.StatusUnauthorized:
		return errors.New("it needs a valid user and password: HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT")
	case !isSuccess(resp.StatusCode):
		return fmt.Errorf("it refuses the connection with status %d", resp.StatusCode)
	}
	return nil
}

// dialFirst races the dials and returns the first connection that succeeds, with its index. It starts them in order,
// each after delay or as soon as an earlier one fails. It closes any other connections. If all dials fail, it returns
// their errors, in order.
func dialFirst[C io.Closer](
	ctx context.Context, delay time.Duration, dials []func(context.Context) (C, error),
) (conn C, index int, errs []error) {
	type result struct {
		index int
		conn  C
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	decided := make(chan struct{})
	defer close(decided)
	errs = make([]error, len(dials))
	for started, failed := 0, 0; failed < len(dials); {
		var next <-chan time.Time
		if started < len(dials) {
			go func(i int) {
				conn, err := dials[i](ctx)
				select {
				case results <- result{i, conn, err}:
				case <-decided:
					if err == nil {
						_ = conn.Close()
					}
				}
			}(started)
			started++
			next = time.After(delay)
		}
		select {
		case <-next:
		case r := <-results:
			if r.err == nil {
				return r.conn, r.index, nil
			}
			errs[r.index] = r.err
			failed++
		}
	}
	return conn, -1, errs
}
