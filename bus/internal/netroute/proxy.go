package netroute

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
	// HeadStart is how long the preferred way of connecting is tried alone, before an alternative such as a proxy or
	// WebSocket is tried in parallel.
	HeadStart = 300 * time.Millisecond
	// maxProxyResponseSize limits the response to CONNECT.
	maxProxyResponseSize = 16 << 10
)

// ProxyFor returns the proxy for host:port, or nil.
func (r *Routes) ProxyFor(address string) (*url.URL, error) {
	return r.Proxy(&http.Request{URL: &url.URL{Scheme: "https", Host: address}})
}

// DialTLS opens a TLS connection to address. If a proxy is configured, it races a direct connection against one through
// the proxy, and gives a head start to the route that worked last time. A route counts as working only after the TLS
// handshake succeeds, because some firewalls accept every TCP connection.
func (r *Routes) DialTLS(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, r.StepTimeout(DialTimeout+TLSTimeout))
	defer cancel()

	dialDirect := func(ctx context.Context) (*tls.Conn, error) {
		conn, err := (&net.Dialer{Timeout: r.StepTimeout(DialTimeout)}).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return startTLS(ctx, conn, address, config)
	}

	proxy, proxyErr := r.ProxyFor(address)
	if proxy == nil && proxyErr == nil {
		return dialDirect(ctx)
	}

	dialProxied := func(ctx context.Context) (*tls.Conn, error) {
		if proxyErr != nil { // don't include proxyErr, whose text may contain a password
			return nil, errors.New("HTTPS_PROXY is not a valid address")
		}
		conn, err := dialTunnel(ctx, proxy, address)
		if err != nil {
			return nil, fmt.Errorf("through the proxy %s: %w", proxy.Host, err)
		}
		return startTLS(ctx, conn, address, config)
	}

	dials := []func(context.Context) (*tls.Conn, error){dialDirect, dialProxied}
	proxyIndex := 1
	if r.useProxy.Load() {
		dials[0], dials[1] = dialProxied, dialDirect
		proxyIndex = 0
	}

	conn, winner, errs := DialFirst(ctx, HeadStart, dials)
	if errs != nil {
		return nil, fmt.Errorf("%w; %w", errs[1-proxyIndex], errs[proxyIndex]) // the direct error comes first
	}
	r.remember(&r.useProxy, winner == proxyIndex)
	return conn, nil
}

// startTLS performs a client TLS handshake on conn. It closes conn if the handshake fails.
func startTLS(ctx context.Context, conn net.Conn, address string, config *tls.Config) (*tls.Conn, error) {
	config, _ = LoadTLSConfig(config, "" /* no CA file */) // makes a copy, which can be modified
	host, _, _ := net.SplitHostPort(address)
	config.ServerName = cmp.Or(config.ServerName, host)

	tlsConn := tls.Client(conn, config)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return tlsConn, nil
}

// dialTunnel asks an HTTP or HTTPS proxy for a connection to address, which is a host:port.
func dialTunnel(ctx context.Context, proxy *url.URL, address string) (conn net.Conn, err error) {
	defaultPort := map[string]string{"http": "80", "https": "443"}[proxy.Scheme]
	if defaultPort == "" {
		return nil, fmt.Errorf("only http:// and https:// proxies are supported, not %.20s://", proxy.Scheme)
	}

	proxyAddress := net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), defaultPort))
	if conn, err = (&net.Dialer{Timeout: DialTimeout}).DialContext(ctx, "tcp", proxyAddress); err != nil {
		return nil, err
	}
	if proxy.Scheme == "https" {
		if conn, err = startTLS(ctx, conn, proxyAddress, nil /* default TLS settings */); err != nil {
			return nil, err
		}
	}

	// Abort the exchange with the proxy if ctx is canceled.
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if err := requestTunnel(conn, proxy.User, address); err != nil {
		_ = conn.Close()
		return conn, cmp.Or(ctx.Err(), err)
	}
	return conn, nil
}

// requestTunnel sends a CONNECT request for address to the proxy on conn, and checks the response. user holds the
// proxy's credentials, and may be nil.
func requestTunnel(conn net.Conn, user *url.Userinfo, address string) error {
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: http.Header{}}
	if user != nil {
		password, _ := user.Password()
		req.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password)))
	}
	if err := req.Write(conn); err != nil {
		return err
	}
	// The buffered reader can't swallow any data of the tunnel, because a TLS server doesn't speak first.
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxProxyResponseSize)), req) //nolint:bodyclose // it is the tunnel
	switch {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusProxyAuthRequired, resp.StatusCode == http.StatusUnauthorized:
		return errors.New("it needs a valid user and password: HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT")
	case resp.StatusCode < http.StatusOK, resp.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("it refuses the connection with status %d", resp.StatusCode)
	}
	return nil
}

// DialFirst races the dials and returns the first connection that succeeds, with its index. It starts them in order,
// each after delay or as soon as an earlier one fails. It closes any other connections. If all dials fail, errs has
// their errors, in order. Otherwise errs is nil.
func DialFirst[C io.Closer](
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
	raceOver := make(chan struct{})
	defer close(raceOver)

	errs = make([]error, len(dials))
	for started, failed := 0, 0; failed < len(dials); {
		var startNext <-chan time.Time
		if started < len(dials) {
			go func(i int) {
				conn, err := dials[i](ctx)
				select {
				case results <- result{i, conn, err}:
				case <-raceOver: // another dial has won
					if err == nil {
						_ = conn.Close()
					}
				}
			}(started)
			started++
			startNext = time.After(delay)
		}

		select {
		case <-startNext:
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
