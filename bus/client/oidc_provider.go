package client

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

// Provider holds the settings for signing in with an OpenID Connect (OIDC) identity provider, including its
// authorization and token endpoints. The resulting tokens are verified by the nodes. Requests respect HTTPS_PROXY and
// NO_PROXY.
type Provider struct {
	Issuer       string `json:"issuer"`
	ClientID     string `json:"client_id"`
	ClientSecret string `json:"client_secret,omitempty"`
	CA           string `json:"ca,omitempty"`
	PageURL      string `json:"-"`
	TokenURL     string `json:"token_url"`
	Scopes       string `json:"-"`

	// BasicAuth makes Exchange try client_secret_basic before client_secret_post.
	BasicAuth bool `json:"basic_auth,omitempty"`
}

// Tokens holds the provider's response to a sign-in or a token refresh.
type Tokens struct {
	ID      string `json:"id_token"`
	Refresh string `json:"refresh_token"` // may be empty
	Access  string `json:"access_token"`  // nodes need it only if bus.SSOClientConfig.Userinfo is set

	// BasicAuth reports whether the provider accepted client_secret_basic. Keep it in Provider.BasicAuth.
	BasicAuth bool `json:"-"`
}

const (
	// providerTimeout limits discovery, and each step of connecting to the provider.
	providerTimeout = 5 * time.Second
	// tokenTimeout limits a request to the token endpoint. It is long because the request may use up a refresh token,
	// whose replacement is only in the response.
	tokenTimeout            = 30 * time.Second
	maxProviderResponseSize = 1 << 20
)

// FindProvider fetches a provider's endpoints by OIDC discovery. It returns a bus.Invalid error if the provider has a
// different issuer or an endpoint without TLS. Every other error is bus.Unavailable; it wraps a bus.NotFound error if a
// server responded, but has no OIDC configuration at this address.
func FindProvider(ctx context.Context, offer bus.SSOOffer) (Provider, error) {
	provider := Provider{Issuer: offer.Issuer, ClientID: offer.ClientID, ClientSecret: offer.ClientSecret, CA: offer.CA}

	ctx, cancel := context.WithTimeout(ctx, providerTimeout)
	defer cancel()
	transport := provider.newTransport(http.ProxyFromEnvironment)
	discovered, err := oidc.NewProvider(oidc.ClientContext(ctx, &http.Client{Transport: transport}), offer.Issuer)

	var metadata struct {
		Keys        string   `json:"jwks_uri"`
		Scopes      []string `json:"scopes_supported"`
		AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
	}
	if err == nil {
		err = discovered.Claims(&metadata)
	}
	if err == nil && (discovered.Endpoint().AuthURL == "" || discovered.Endpoint().TokenURL == "") {
		err = errors.New("an endpoint is missing")
	}
	if err != nil {
		return provider, explainDiscoveryError(offer.Issuer, transport.status, cmp.Or(ctx.Err(), err))
	}

	provider.PageURL = discovered.Endpoint().AuthURL
	provider.TokenURL = discovered.Endpoint().TokenURL
	for _, endpoint := range []string{provider.PageURL, provider.TokenURL, cmp.Or(metadata.Keys, provider.TokenURL)} {
		if !offer.AllowsEndpoint(endpoint) {
			return provider, bus.E(bus.Invalid, "the identity provider %s names the endpoint %.200q, which is not https", offer.Issuer, endpoint).
				WithHint("an admin sets the provider's public URL, or makes its reverse proxy send X-Forwarded-Proto")
		}
	}

	// Use HTTP basic authentication first only if the provider doesn't also accept the secret in the form.
	provider.BasicAuth = provider.ClientSecret != "" && slices.Contains(metadata.AuthMethods, "client_secret_basic") &&
		!slices.Contains(metadata.AuthMethods, "client_secret_post")

	// Unless an admin has chosen the scopes, ask for the useful ones that the provider supports.
	provider.Scopes = offer.Scopes
	if provider.Scopes == "" {
		provider.Scopes = "openid profile"
		for _, scope := range []string{"groups", "offline_access"} { // some providers reject unknown scopes
			if slices.Contains(metadata.Scopes, scope) && (scope != "offline_access" || offer.Renews) { // offline_access gives a refresh token, which is needed only if access is renewed
				provider.Scopes += " " + scope
			}
		}
	}
	return provider, nil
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

// Exchange posts form to the provider's token endpoint and returns the issued tokens. It returns a bus.Unauthenticated
// error if the provider rejects the form, and a bus.Unavailable error if the provider does not respond, or a proxy responds
// in its place. If the response has no ID token, Exchange returns the other tokens and a bus.Invalid error.
func (p Provider) Exchange(ctx context.Context, form url.Values) (t Tokens, err error) {
	return p.exchange(ctx, form, http.ProxyFromEnvironment)
}

// exchange implements Exchange, using the given HTTP proxy function. It adapts to two quirks of providers by repeating
// the request.
func (p Provider) exchange(ctx context.Context, form url.Values, proxy func(*http.Request) (*url.URL, error)) (Tokens, error) {
	ctx, cancel := context.WithTimeout(ctx, tokenTimeout)
	defer cancel()
	// A secret must never go to the target of a redirect.
	ctx = oidc.ClientContext(ctx, &http.Client{Transport: p.newTransport(proxy), CheckRedirect: apiconn.RefuseRedirect})

	basicAuth := p.BasicAuth
	token, err := p.requestToken(ctx, form, basicAuth)
	// If the provider rejects the client, try the other way to send the client secret. Discovery lists the methods of
	// all clients, but many providers accept only one for each client. Package oauth2's own detection would repeat the
	// request after any error, and so could present a refresh token twice.
	if oauthErrorCode(err) == "invalid_client" {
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

// oauthErrorCode returns the code with which the provider rejected a token request (RFC 6749, 5.2). It returns "" for
// every other error, such as the error page of a proxy.
func oauthErrorCode(err error) string {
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

	code := oauthErrorCode(err)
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
