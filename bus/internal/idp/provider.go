// Package idp talks to an OpenID Connect identity provider: it discovers the endpoints and requests tokens. It doesn't
// verify the tokens, because the nodes do that.
package idp

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
)

// Provider holds the settings for signing in. client.Provider has the same fields, and documents them.
type Provider struct {
	Issuer, ClientID, ClientSecret, CA string
	PageURL, TokenURL, Scopes          string
	BasicAuth                          bool
}

// Tokens is the provider's response to a token request. client.Tokens has the same fields, and documents them.
type Tokens struct {
	ID, Refresh, Access string
	BasicAuth           bool
}

const (
	// providerTimeout limits discovery, and each step of connecting to the provider.
	providerTimeout = 5 * time.Second
	// tokenTimeout limits a request to the token endpoint. It is long because the request may use up a refresh token,
	// whose replacement is only in the response.
	tokenTimeout            = 30 * time.Second
	maxProviderResponseSize = 1 << 20
)

// Discover fetches a provider's endpoints by OIDC discovery. It returns a bus.Invalid error if the provider has a
// different issuer or an endpoint without TLS. Every other error is bus.Unavailable.
func Discover(ctx context.Context, offer bus.SSOOffer) (Provider, error) {
	provider := Provider{Issuer: offer.Issuer, ClientID: offer.ClientID, ClientSecret: offer.ClientSecret, CA: offer.CA}

	ctx, cancel := context.WithTimeout(ctx, providerTimeout)
	defer cancel()
	transport := provider.newTransport(http.ProxyFromEnvironment)
	found, err := fetchMetadata(oidc.ClientContext(ctx, &http.Client{Transport: transport}), offer.Issuer)
	if err != nil {
		return provider, explainDiscoveryError(offer.Issuer, transport.status, cmp.Or(ctx.Err(), err))
	}

	provider.PageURL = found.PageURL
	provider.TokenURL = found.TokenURL
	for _, endpoint := range []string{found.PageURL, found.TokenURL, cmp.Or(found.KeysURL, found.TokenURL)} {
		if !offer.AllowsEndpoint(endpoint) {
			return provider, bus.E(bus.Invalid, "the identity provider %s names the endpoint %.200q, which is not https", offer.Issuer, endpoint).
				WithHint("an admin sets the provider's public URL, or makes its reverse proxy send X-Forwarded-Proto")
		}
	}

	// Use HTTP basic authentication first only if the provider doesn't also accept the secret in the form.
	provider.BasicAuth = provider.ClientSecret != "" && slices.Contains(found.AuthMethods, "client_secret_basic") &&
		!slices.Contains(found.AuthMethods, "client_secret_post")
	provider.Scopes = chooseScopes(offer, found.Scopes)
	return provider, nil
}

// metadata is the part of a provider's discovery document that a client needs.
type metadata struct {
	PageURL     string   `json:"authorization_endpoint"`
	TokenURL    string   `json:"token_endpoint"`
	KeysURL     string   `json:"jwks_uri"`
	Scopes      []string `json:"scopes_supported"`
	AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
}

// fetchMetadata fetches the discovery document of issuer, with the HTTP client in ctx.
func fetchMetadata(ctx context.Context, issuer string) (metadata, error) {
	discovered, err := oidc.NewProvider(ctx, issuer)
	if err != nil {
		return metadata{}, err
	}

	var found metadata
	if err := discovered.Claims(&found); err != nil {
		return metadata{}, err
	}
	if found.PageURL == "" || found.TokenURL == "" {
		return metadata{}, errors.New("an endpoint is missing")
	}
	return found, nil
}

// chooseScopes returns the scopes that an admin has chosen, or else the useful ones that the provider supports. Some
// providers reject unknown scopes.
func chooseScopes(offer bus.SSOOffer, supported []string) string {
	if offer.Scopes != "" {
		return offer.Scopes
	}

	scopes := "openid profile"
	if slices.Contains(supported, "groups") {
		scopes += " groups"
	}
	// offline_access gives a refresh token, which is needed only if access is renewed.
	if offer.Renews && slices.Contains(supported, "offline_access") {
		scopes += " offline_access"
	}
	return scopes
}

// explainDiscoveryError converts a failure of OIDC discovery into an error with a hint for the likely cause. status is
// the HTTP status of the last response, or 0 if there was none.
func explainDiscoveryError(issuer string, status int, err error) error {
	hint := "is this machine in the right network, or does it need HTTPS_PROXY? Repeat the command"
	mismatch := new(oidc.IssuerMismatchError)

	switch {
	case errors.As(err, &mismatch) && mismatch.Discovered != "":
		e := bus.E(bus.Invalid, "the identity provider at %s calls itself %.200q, and the issuer must match exactly",
			issuer, mismatch.Discovered)
		if strings.Contains(mismatch.Discovered, "{tenantid}") { // Entra ID's addresses for all tenants
			return e.WithHint("an admin puts the ID of the tenant into issuer, in place of common or organizations")
		}
		return e.WithHint("an admin sets issuer: %s", fmt.Sprintf("%.200s", mismatch.Discovered))
	case errors.As(err, new(*tls.CertificateVerificationError)):
		hint = "if a private CA has signed its certificate, an admin puts that CA into ca in the section sso"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled),
		errors.As(err, new(*url.Error)): // a network problem, for which the default hint fits
	case status == http.StatusOK, status == http.StatusNotFound:
		err = bus.E(bus.NotFound, "it has no configuration for OpenID Connect, status %d", status)
		hint = "check issuer: it is the address before /.well-known/openid-configuration"
	case status != 0: // replace err, because its text contains the whole response
		err = fmt.Errorf("it responds with status %d", status)
	}

	return bus.E(bus.Unavailable, "the identity provider %s cannot be used: %w", issuer, apiconn.UnwrapURLError(err)).
		WithHint("%s", bus.ShellLiteral(hint))
}

// Exchange posts form to the token endpoint, through the HTTP proxy that proxy selects, and returns the issued tokens. It
// adapts to two quirks of providers by repeating the request.
func (p Provider) Exchange(ctx context.Context, form url.Values, proxy func(*http.Request) (*url.URL, error)) (Tokens, error) {
	ctx, cancel := context.WithTimeout(ctx, tokenTimeout)
	defer cancel()
	// A secret must never go to the target of a redirect.
	ctx = oidc.ClientContext(ctx, &http.Client{Transport: p.newTransport(proxy), CheckRedirect: apiconn.RefuseRedirect})

	basicAuth := p.BasicAuth
	token, err := p.requestToken(ctx, form, basicAuth)
	// If the provider rejects the client, try the other way to send the client secret. Discovery lists the methods of
	// all clients, but many providers accept only one for each client. Package oauth2's own detection would repeat the
	// request after any error, and so could present a refresh token twice.
	if ErrorCode(err) == "invalid_client" {
		basicAuth = !basicAuth
		token, err = p.requestToken(ctx, form, basicAuth)
	}

	// Entra ID may require the scopes in a refresh.
	if form.Has("refresh_token") && !form.Has("scope") && needsScopes(err) {
		form = maps.Clone(form)
		form.Set("scope", p.Scopes)
		token, err = p.requestToken(ctx, form, basicAuth)
	}
	if err != nil {
		return Tokens{}, p.explainTokenError(err)
	}

	tokens := Tokens{Refresh: token.RefreshToken, Access: token.AccessToken, BasicAuth: basicAuth}
	tokens.ID, _ = token.Extra("id_token").(string)
	if tokens.ID == "" {
		return tokens, bus.E(bus.Invalid, "the identity provider returned no ID token").
			WithHint("an admin finds the cause with: unibusctl sso test")
	}
	return tokens, nil
}

// requestToken posts form to the token endpoint once. basicAuth sends the client's credentials in the Authorization
// header instead of the form.
func (p Provider) requestToken(ctx context.Context, form url.Values, basicAuth bool) (*oauth2.Token, error) {
	// Despite its name, this type sends any grant: grant_type in EndpointParams replaces its own.
	config := clientcredentials.Config{
		ClientID: p.ClientID, ClientSecret: p.ClientSecret, TokenURL: p.TokenURL, EndpointParams: form, AuthStyle: oauth2.AuthStyleInParams,
	}
	if basicAuth {
		config.AuthStyle = oauth2.AuthStyleInHeader
	}
	return config.Token(ctx)
}

// ErrorCode returns the code with which the provider rejected a token request (RFC 6749, 5.2). It returns "" for
// every other error, such as the error page of a proxy.
func ErrorCode(err error) string {
	e := new(oauth2.RetrieveError)
	rejections := []int{http.StatusOK, http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden} // some providers report an error with status 200
	if !errors.As(err, &e) || !slices.Contains(rejections, e.Response.StatusCode) {
		return ""
	}
	return e.ErrorCode
}

// needsScopes reports whether Entra ID has rejected a refresh because it names no scopes, as it does if the sign-in had
// a scope of the client's own API. Refreshes normally name no scopes, as RFC 6749 allows, because other providers may
// reject a scope that they have not granted.
func needsScopes(err error) bool {
	e, ok := errors.AsType[*oauth2.RetrieveError](err)
	return ok && strings.HasPrefix(e.ErrorDescription, "AADSTS90009:")
}

// explainTokenError converts a failed token request into a *bus.Error with a hint. The code is bus.Unauthenticated if
// the provider itself rejected the request, and bus.Unavailable otherwise.
func (p Provider) explainTokenError(err error) error {
	response := new(oauth2.RetrieveError)
	if !errors.As(err, &response) {
		return bus.E(bus.Unavailable, "the identity provider %s does not answer: %w", p.Issuer, apiconn.UnwrapURLError(err)).
			WithHint("repeat the command")
	}

	code := ErrorCode(err)
	if code == "" {
		return bus.E(bus.Unavailable, "the identity provider %s answers with status %d", p.Issuer, response.Response.StatusCode).
			WithHint("repeat the command")
	}

	e := bus.E(bus.Unauthenticated, "the identity provider refuses: %.200q", cmp.Or(response.ErrorDescription, code))
	e.Err = err
	if code == "invalid_client" {
		return e.WithHint("an admin checks client and client_secret in the section sso, or makes it a public client at the provider")
	}
	return e.WithHint("unibusctl join")
}

// providerTransport limits the size of responses, and records the status of the last one. It serves one call at a time.
type providerTransport struct {
	http.RoundTripper
	status int
}

// newTransport returns an HTTP transport for requests to the provider. If the provider has its own CA, only that CA is
// trusted.
func (p Provider) newTransport(proxy func(*http.Request) (*url.URL, error)) *providerTransport {
	transport := &http.Transport{
		Proxy: proxy, DisableKeepAlives: true,
		DialContext: (&net.Dialer{Timeout: providerTimeout}).DialContext, TLSHandshakeTimeout: providerTimeout,
	}
	if p.CA != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(p.CA))
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	return &providerTransport{RoundTripper: transport}
}

// RoundTrip asks for JSON, records the response's status, and cuts its body off at maxProviderResponseSize.
func (t *providerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Accept", "application/json")
	resp, err := t.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}

	t.status = resp.StatusCode
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(resp.Body, maxProviderResponseSize), resp.Body}
	return resp, nil
}
