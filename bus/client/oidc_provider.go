package client

import (
	"context"
	"net/http"
	"net/url"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/idp"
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

// FindProvider fetches a provider's endpoints by OIDC discovery. It returns a bus.Invalid error if the provider has a
// different issuer or an endpoint without TLS. Every other error is bus.Unavailable; it wraps a bus.NotFound error if a
// server responded, but has no OIDC configuration at this address.
func FindProvider(ctx context.Context, offer bus.SSOOffer) (Provider, error) {
	provider, err := idp.Discover(ctx, offer)
	return Provider(provider), err
}

// Exchange posts form to the provider's token endpoint and returns the issued tokens. It returns a bus.Unauthenticated
// error if the provider rejects the form, and a bus.Unavailable error if the provider does not respond, or a proxy responds
// in its place. If the response has no ID token, Exchange returns the other tokens and a bus.Invalid error.
func (p Provider) Exchange(ctx context.Context, form url.Values) (t Tokens, err error) {
	tokens, err := idp.Provider(p).Exchange(ctx, form, http.ProxyFromEnvironment)
	return Tokens(tokens), err
}
