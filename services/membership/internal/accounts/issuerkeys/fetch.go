package issuerkeys

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	fetchTimeout    = 10 * time.Second
	maxResponseSize = 1 << 20
	maxRedirects    = 3
)

// fetchKeys downloads an issuer's signing keys using OpenID Connect Discovery. Its errors don't quote a response, apart
// from a mismatched issuer name and the URLs that it points to.
func fetchKeys(ctx context.Context, issuer bus.Issuer) ([]bus.IssuerKey, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	client := newClient(issuer)
	defer client.CloseIdleConnections()

	body, err := get(ctx, client, strings.TrimSuffix(issuer.URL, "/")+"/.well-known/openid-configuration")
	if err != nil {
		return nil, err
	}

	var config struct {
		Issuer string `json:"issuer"`
		Keys   string `json:"jwks_uri"`
	}
	if err := json.Unmarshal(body, &config); err != nil {
		return nil, errors.New("its OpenID configuration is no JSON object")
	}
	switch {
	case config.Issuer != issuer.URL:
		return nil, fmt.Errorf("it calls itself %.200q, and the URL must be exactly that", config.Issuer)
	case !allowsEndpoint(issuer, config.Keys):
		return nil, errors.New("its OpenID configuration names no keys at an https address")
	}

	keySet, err := get(ctx, client, config.Keys)
	if err != nil {
		return nil, err
	}
	return bus.ParseIssuerKeys(keySet)
}

func allowsEndpoint(issuer bus.Issuer, address string) bool {
	return bus.SSOOffer{Issuer: issuer.URL}.AllowsEndpoint(address)
}

// newClient returns an HTTP client for an issuer. It trusts only the issuer's CA, if it has one, and honors
// HTTPS_PROXY.
func newClient(issuer bus.Issuer) *http.Client {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if issuer.CA != "" {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM([]byte(issuer.CA)) // an empty pool trusts nobody
	}

	return &http.Client{
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: config},
		CheckRedirect: func(next *http.Request, earlier []*http.Request) error {
			if len(earlier) > maxRedirects || !allowsEndpoint(issuer, next.URL.String()) {
				return errors.New("it redirects too often, or to an address without TLS")
			}
			return nil
		},
	}
}

// get returns up to maxResponseSize bytes of the body at address. Any status other than 200 is an error.
func get(ctx context.Context, client *http.Client, address string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Cache-Control", "no-cache") // a cache on the way could still have a withdrawn key

	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close() //nolint:errcheck // the body is only read

	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s responds with status %d", address, response.StatusCode)
	}
	return io.ReadAll(io.LimitReader(response.Body, maxResponseSize))
}
