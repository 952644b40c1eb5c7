package sso

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

// This file fetches and caches the identity provider's configuration and signing keys.

// provider is what a node has learned from the identity provider's configuration.
type provider struct {
	keys      *oidc.RemoteKeySet        // fetches the keys at first use, and again when none of them has signed a token
	newKeySet func() *oidc.RemoteKeySet // returns a replacement for keys that has cached nothing
	userinfo  *userinfoClient
}

// cachedProvider is the provider for one revision of the settings.
type cachedProvider struct {
	revision  uint64
	expiresAt time.Time
	keysSince time.Time // when provider.keys was created
	provider
}

// loadProvider returns the identity provider's keys and userinfo client. It refetches the provider's configuration when
// the revision of the settings changes, and after providerCacheTTL. It forgets the keys after keyCacheTTL. Only one
// fetch runs at a time, with a delay after a failure, because any client can send tokens.
func (v *Verifier) loadProvider(ctx context.Context, settings bus.SSOSettings, revision uint64) (provider, error) {
	select {
	case v.fetchLock <- struct{}{}:
		defer func() { <-v.fetchLock }()
	case <-ctx.Done():
		return provider{}, ctx.Err()
	}

	now := v.now()
	if v.cached.revision == revision && now.Before(v.cached.expiresAt) {
		if now.Sub(v.cached.keysSince).Abs() >= keyCacheTTL { // a clock that was set back must not prolong a key
			v.cached.keys = v.cached.newKeySet()
			v.cached.keysSince = now
		}
		return v.cached.provider, nil
	}
	if v.failedRevision == revision && now.Sub(v.failedAt) < providerRetryDelay {
		return provider{}, v.lastErr
	}

	fetched, err := discover(context.WithoutCancel(ctx), settings) // a client that disconnects must not fail the fetch for others
	if err != nil {
		v.failedAt = now
		v.failedRevision = revision
		v.lastErr = err
		return provider{}, err
	}

	v.cached = cachedProvider{revision: revision, expiresAt: now.Add(providerCacheTTL), keysSince: now, provider: fetched}
	return fetched, nil
}

// discover fetches an OpenID Connect provider's configuration. It returns the two clients that a login needs: one for
// the provider's signing keys, and one for its userinfo endpoint.
func discover(ctx context.Context, settings bus.SSOSettings) (provider, error) {
	transport, err := newProviderTransport(settings)
	if err != nil {
		return provider{}, err
	}

	// The HTTP clients for the configuration and the keys are rate limited, so that forged tokens can't make us flood the
	// provider. Each key set has its own limit, so that they can't block its first fetch either.
	withNewClient := func() context.Context {
		return oidc.ClientContext(ctx, &http.Client{
			Timeout:   providerTimeout,
			Transport: &limitedTransport{transport, rate.NewLimiter(rate.Every(providerTimeout), providerBurst), dropUnusableKeys},
		})
	}
	oidcProvider, err := oidc.NewProvider(withNewClient(), settings.Issuer)
	if err != nil {
		return provider{}, err
	}

	var doc struct {
		Keys string `json:"jwks_uri"`
	}
	config := settings.ClientConfig()
	if err := oidcProvider.Claims(&doc); err != nil || !config.AllowsEndpoint(doc.Keys) {
		return provider{}, errors.New("the provider's OpenID configuration has no https URL for its signing keys")
	}

	newKeySet := func() *oidc.RemoteKeySet { return oidc.NewRemoteKeySet(withNewClient(), doc.Keys) }
	return provider{keys: newKeySet(), newKeySet: newKeySet, userinfo: &userinfoClient{
		// Userinfo requests are rate limited per user, in limiters.
		provider: oidcProvider, isEndpointAllowed: config.AllowsEndpoint(oidcProvider.UserInfoEndpoint()), limiters: map[string]*rate.Limiter{},
		http: &http.Client{
			// So this transport only limits the size of responses. It has no rate limit, and its filter (bytes.Clone)
			// changes nothing.
			Timeout: providerTimeout, Transport: &limitedTransport{transport, rate.NewLimiter(rate.Inf, 0), bytes.Clone},
			// An access token must never go to the target of a redirect.
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}}, nil
}

// newProviderTransport returns an HTTP transport for requests to the identity provider. It trusts only the provider's
// CA if the settings have one, and obeys HTTPS_PROXY.
func newProviderTransport(settings bus.SSOSettings) (*http.Transport, error) {
	transport, ok := http.DefaultTransport.(*http.Transport)
	if !ok {
		return nil, errors.New("the default HTTP transport has an unexpected type")
	}

	transport = transport.Clone()
	if settings.CA != "" {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM([]byte(settings.CA)) {
			return nil, errors.New("the provider's CA certificate cannot be read")
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	return transport, nil
}

var errProviderRateLimit = errors.New("this node has sent too many requests to the provider")

// limitedTransport limits the request rate to the provider and the size of its responses. Otherwise forged
// tokens could make a node flood the provider.
type limitedTransport struct {
	http.RoundTripper
	rate   *rate.Limiter
	filter func(body []byte) []byte // rewrites each response body
}

// RoundTrip sends r unless the rate limit is exceeded. It truncates the response body to maxResponseSize, and passes it
// through l.filter.
func (l *limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !l.rate.Allow() {
		return nil, errProviderRateLimit
	}

	resp, err := l.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close() //nolint:errcheck // the body is only read
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseSize))
	if err != nil {
		return nil, err
	}

	resp.Body = io.NopCloser(bytes.NewReader(l.filter(body)))
	resp.ContentLength = -1 // unknown, because the body may have changed
	return resp, nil
}

// dropUnusableKeys removes the keys that cannot be parsed from a JSON Web Key Set, as RFC 7517, section 5 recommends.
// Package oidc would reject the whole set for some of them, such as a key on an unknown curve. Other documents are
// returned unchanged.
func dropUnusableKeys(body []byte) []byte {
	var doc claimSet
	var keys []json.RawMessage
	if json.Unmarshal(body, &doc) != nil || json.Unmarshal(doc["keys"], &keys) != nil {
		return body
	}

	keys = slices.DeleteFunc(keys, func(raw json.RawMessage) bool { return new(jose.JSONWebKey).UnmarshalJSON(raw) != nil })
	doc["keys"], _ = json.Marshal(keys) // both values were parsed from JSON
	body, _ = json.Marshal(doc)
	return body
}

// keySet is an oidc.KeySet that records any error from fetching the provider's keys, so that an unreachable provider
// can be told apart from an invalid signature.
type keySet struct {
	keys     *oidc.RemoteKeySet
	fetchErr error
}

// VerifySignature implements oidc.KeySet.
func (s *keySet) VerifySignature(ctx context.Context, jwt string) ([]byte, error) {
	payload, err := s.keys.VerifySignature(ctx, jwt)
	s.fetchErr = errors.Unwrap(err) // package oidc wraps an error only if fetching the keys failed
	return payload, err
}
