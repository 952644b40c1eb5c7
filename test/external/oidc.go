package external

import (
	"testing"

	"unibus.internal/test/cluster"
)

// OIDCProvider runs oidc-provider. Its login page signs everybody in as the user of the last SetNextUser call.
type OIDCProvider struct {
	*Script
	Issuer  string
	options map[string]any
}

// NewOIDCProvider starts a provider with the default options.
func NewOIDCProvider(t *testing.T) *OIDCProvider { return NewOIDCProviderWith(t, map[string]any{}) }

// NewOIDCProviderWith starts a provider with further options of start in provider.mjs.
func NewOIDCProviderWith(t *testing.T, options map[string]any) *OIDCProvider {
	options["op"], options["client"] = "start", "unibus"
	c := &OIDCProvider{Script: NewScript(t, cluster.RepositoryFile("test/external/testdata/company/provider.mjs")), options: options}
	c.Start(t)
	return c
}

// Start starts the provider with its options, and sets Issuer.
func (p *OIDCProvider) Start(t *testing.T) {
	t.Helper()
	var made struct{ Issuer string }
	p.MustCall(t, p.options, &made)
	p.Issuer = made.Issuer
}

// Do calls an operation of provider.mjs that has no arguments.
func (p *OIDCProvider) Do(t *testing.T, op string) {
	t.Helper()
	p.MustCall(t, map[string]any{"op": op}, &struct{}{})
}

// SetNextUser names who signs in next, and in which groups they are from now on.
func (p *OIDCProvider) SetNextUser(t *testing.T, subject, name string, groups ...string) {
	t.Helper()
	p.MustCall(t, map[string]any{"op": "person", "subject": subject, "name": name, "groups": append([]string{}, groups...)}, &struct{}{})
}

// Disable disables a user at the provider.
func (p *OIDCProvider) Disable(t *testing.T, subject string) {
	t.Helper()
	p.MustCall(t, map[string]any{"op": "disable", "subject": subject}, &struct{}{})
}
