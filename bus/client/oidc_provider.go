package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Provider is an OpenID Connect (OIDC) identity provider as a client uses it: an authorization page
// and a token endpoint. The nodes verify the tokens that it issues.
type Provider struct {
	Issuer       string `json:"issuer"`
	ClientID     string `json:"client_id"`
	ClientSecret string `json:"client_secret,omitempty"`
	CA           string `json:"ca,omitempty"`
	PageURL      string `json:"-"`
	TokenURL     string `json:"token_url"`
	Scopes       string `json:"-"`
}

// Tokens holds the provider's response to a sign-in or a token refresh.
type Tokens struct {
	ID      string `json:"id_token"`
	Refresh string `json:"refresh_token"` // may be empty
}

// providerTimeout limits one request to the provider.
const providerTimeout = 5 * time.Second

// FindProvider fetches a provider's endpoints by OIDC discovery.
func FindProvider(ctx context.Context, o bus.SSOOffer) (Provider, error) {
	p := Provider{Issuer: o.Issuer, ClientID: o.ClientID, ClientSecret: o.ClientSecret, CA: o.CA}
	var doc struct {
		Issuer string   `json:"issuer"`
		Page   string   `json:"authorization_endpoint"`
		Token  string   `json:"token_endpoint"`
		Scopes []string `json:"scopes_supported"`
	}
	status, body, err := p.send(ctx, http.MethodGet, strings.TrimSuffix(o.Issuer, "/")+"/.well-known/openid-configuration", nil)
	if err == nil {
		err = json.Unmarshal(body, &doc)
	}
	if err == nil && (status != http.StatusOK || doc.Page == "" || doc.Token == "") {
		err = fmt.Errorf("it has no configuration for OpenID Connect, status %d", status)
	}
	if err != nil {
		return p, bus.E(bus.Unavailable, "the provider of accounts, %s, cannot be used: %w", o.Issuer, err).
			WithHint("is this machine in the right network? Repeat the command")
	}
	p.PageURL, p.TokenURL, p.Scopes = doc.Page, doc.Token, o.Scopes
	if p.Scopes == "" {
		p.Scopes = "openid profile"
		for _, more := range []string{"groups", "offline_access"} { // some providers reject unknown scopes
			if slices.Contains(doc.Scopes, more) && (more != "offline_access" || o.Renews) {
				p.Scopes += " " + more
			}
		}
	}
	return p, nil
}

// Exchange posts form to the provider's token endpoint and returns the issued tokens. It returns a bus.Unauthenticated
// error if the provider rejects the form, and a bus.Unavailable error if the provider does not respond.
func (p Provider) Exchange(ctx context.Context, form url.Values) (t Tokens, err error) {
	form.Set("client_id", p.ClientID)
	if p.ClientSecret != "" {
		form.Set("client_secret", p.ClientSecret)
	}
	status, body, err := p.send(ctx, http.MethodPost, p.TokenURL, form)
	if err != nil {
		return t, bus.E(bus.Unavailable, "the provider of accounts, %s, does not answer: %w", p.Issuer, err).
			WithHint("repeat the command")
	}
	var refusal struct {
		Error string `json:"error"`
		Why   string `json:"error_description"`
	}
	_ = json.Unmarshal(body, &refusal)
	switch {
	case status >= http.StatusInternalServerError || status == http.StatusTooManyRequests:
		return t, bus.E(bus.Unavailable, "the provider of accounts, %s, answers with status %d", p.Issuer, status).
			WithHint("repeat the command")
	case status != http.StatusOK:
		return t, bus.E(bus.Unauthenticated, "the provider of accounts refuses: %.200q",
			cmp.Or(refusal.Why, refusal.Error, http.StatusText(status))).WithHint("unibusctl join")
	}
	if err := json.Unmarshal(body, &t); err != nil || t.ID == "" {
		return t, bus.E(bus.Invalid, "the provider of accounts gives no ID token").
			WithHint("ask an admin: the scopes of the provider need openid")
	}
	return t, nil
}

func (p Provider) send(ctx context.Context, method, to string, form url.Values) (int, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, providerTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, to, strings.NewReader(form.Encode()))
	if err != nil {
		return 0, nil, err
	}
	r.Header.Set("Accept", "application/json")
	if form != nil {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	client := &http.Client{Transport: transport}
	if form != nil { // never send a secret to a redirect target
		client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	}
	if p.CA != "" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(p.CA))
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	answer, err := client.Do(r)
	if err != nil {
		return 0, nil, unwrapURLError(err)
	}
	defer answer.Body.Close() //nolint:errcheck // the body is only read
	body, err := io.ReadAll(io.LimitReader(answer.Body, 1<<20))
	return answer.StatusCode, body, err
}
