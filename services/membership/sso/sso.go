// Package sso verifies single sign-on (OpenID Connect) ID tokens. It keeps no session and makes no access
// decisions: package access does, from the token's claims.
//
// A challenge is a timestamp signed by a node. The token's nonce covers the challenge and the user's key,
// so a token is valid for one key only, and proves a sign-in after that time.
package sso

import (
	"cmp"
	"context"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

const (
	challengeTTL    = time.Hour
	challengePrefix = "unibus/v1/sso-challenge\x00"
	// maxClockSkew is how far the clock of the provider, or of another node, may be ahead of ours.
	maxClockSkew = 2 * time.Minute
	// providerCacheTTL is how long the provider's signing keys are cached. A withdrawn key stays valid for
	// that long.
	providerCacheTTL = time.Hour
	// providerTimeout limits one request to the provider, and maxResponseSize its response.
	providerTimeout    = 5 * time.Second
	providerRetryDelay = 2 * time.Second // after a failure
	maxResponseSize    = 1 << 20
)

// Signer signs with the key of the service, which is the same on every node.
type Signer interface {
	Sign(input []byte) ([]byte, error)
}

// Verifier makes challenges and verifies ID tokens. It is safe for concurrent use.
type Verifier struct {
	signer Signer
	now    func() time.Time

	mu          sync.Mutex
	challenge   string // cached for the Unix second challengeAt
	challengeAt int64

	fetchLock chan struct{} // held while the provider's configuration is fetched; guards the following fields
	provider  cachedProvider
	failedAt  time.Time // time of the last failed fetch
	lastErr   error
}

// New returns a Verifier.
func New(signer Signer, now func() time.Time) *Verifier {
	return &Verifier{signer: signer, now: now, fetchLock: make(chan struct{}, 1)}
}

// Challenge returns a signed timestamp that the client binds into the nonce of its OIDC sign-in. The result is cached
// for the current second, because anybody can request one and each costs a signature.
func (v *Verifier) Challenge() (string, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	at := v.now().Unix()
	if v.challengeAt == at && v.challenge != "" {
		return v.challenge, nil
	}
	c, err := v.signChallenge(strconv.FormatInt(at, 10))
	if err == nil {
		v.challengeAt, v.challenge = at, c
	}
	return c, err
}

func (v *Verifier) signChallenge(at string) (string, error) {
	s, err := v.signer.Sign([]byte(challengePrefix + at))
	if err != nil {
		return "", bus.E(bus.Internal, "the challenge cannot be signed: %w", err)
	}
	return at + "." + base64.RawURLEncoding.EncodeToString(s), nil
}

// verifyChallenge checks the signature and age of a challenge, and returns its timestamp.
func (v *Verifier) verifyChallenge(challenge string) (time.Time, error) {
	text, _, _ := strings.Cut(challenge, ".")
	at, err := strconv.ParseInt(text, 10, 64)
	if err != nil || strconv.FormatInt(at, 10) != text {
		return time.Time{}, invalidToken("this is no challenge")
	}
	want, err := v.signChallenge(text) // the signature of a text is always the same
	if err != nil {
		return time.Time{}, err
	}
	if subtle.ConstantTimeCompare([]byte(want), []byte(challenge)) != 1 {
		return time.Time{}, invalidToken("no node of this cluster has signed the challenge")
	}
	made, now := time.Unix(at, 0).UTC(), v.now()
	if now.Sub(made) > challengeTTL || made.Sub(now) > maxClockSkew {
		return time.Time{}, invalidToken("the challenge of %s is not valid any more", made.Format(time.RFC3339))
	}
	return made, nil
}

// invalidToken returns the error for an invalid token. The text is for the log.
func invalidToken(format string, args ...any) error {
	return bus.E(bus.Unauthenticated, format, args...)
}

// VerifyToken verifies the OIDC ID token that a client has sent together with its key k. revision is the revision of
// settings, and invalidates the cached provider keys when it changes. It returns a bus.Unauthenticated error if the
// token is invalid, or a bus.Unavailable error if the provider's keys cannot be fetched.
func (v *Verifier) VerifyToken(
	ctx context.Context, settings bus.SSO, revision uint64, k bus.UserKey, in bus.SignIn,
) (access.Token, error) {
	var none access.Token
	if settings.Issuer == "" {
		return none, invalidToken("nobody can sign in with an account")
	}
	var signedIn time.Time
	if in.Challenge != "" { // first, because it costs no request
		var err error
		if signedIn, err = v.verifyChallenge(in.Challenge); err != nil {
			return none, err
		}
	}
	known, err := v.providerKeys(ctx, settings.SSOSettings, revision)
	if err != nil {
		return none, providerUnavailable(settings.Issuer, err)
	}
	keys := &keySet{keys: known}
	token, err := oidc.NewVerifier(settings.Issuer, keys,
		&oidc.Config{ClientID: settings.Client, SupportedSigningAlgs: allowedAlgorithms, Now: v.now}).Verify(ctx, in.IDToken)
	switch {
	case keys.fetchErr != nil:
		return none, providerUnavailable(settings.Issuer, keys.fetchErr)
	case err != nil:
		return none, invalidToken("%w", err)
	}
	claims := map[string]json.RawMessage{}
	if err := token.Claims(&claims); err != nil {
		return none, invalidToken("its claims cannot be read: %w", err)
	}
	if why := checkTokenType(in.IDToken, settings.Client, token.Audience, claims); why != "" {
		return none, invalidToken("%s", why)
	}
	switch {
	case in.Challenge != "" && token.Nonce != bus.SSONonce(k, in.Challenge):
		return none, invalidToken("the token is for another key, or for another challenge")
	case token.Subject == "" || token.IssuedAt.Unix() <= 0:
		return none, invalidToken("the token has no subject or no time")
	case token.IssuedAt.Sub(v.now()) > maxClockSkew:
		return none, invalidToken("the token is from the future: the clocks of the provider and this node differ by %s",
			token.IssuedAt.Sub(v.now()).Round(time.Second))
	}
	return access.Token{
		Issuer: settings.Issuer, Client: settings.Client, Subject: token.Subject, At: token.IssuedAt.UTC(), SignedIn: signedIn,
		Name: preferredName(claims), Groups: parseGroups(claims, settings.Claim),
		GroupsUnreadable: groupsUnreadable(claims, settings.Claim),
	}, nil
}

func providerUnavailable(issuer string, err error) error {
	return bus.E(bus.Unavailable, "this node cannot ask %s for its keys: %w", issuer, err).
		WithHint("repeat the command: another node may be able to")
}

// allowedAlgorithms lists the asymmetric signature algorithms. "none" and shared-secret algorithms are
// excluded.
var allowedAlgorithms = []string{
	oidc.RS256, oidc.RS384, oidc.RS512, oidc.ES256, oidc.ES384, oidc.ES512, oidc.PS256,
	oidc.PS384, oidc.PS512, oidc.EdDSA,
}

// checkTokenType checks that a token signed by the provider is an ID token for this client. It returns "" if so, and
// otherwise the reason. The check is needed because providers sign other tokens with the same key: logout tokens, and
// access tokens, which a user's programs pass to third parties.
func checkTokenType(raw, client string, audience []string, claims map[string]json.RawMessage) string {
	text := func(name string) (s string) { _ = json.Unmarshal(claims[name], &s); return s }
	head, _, _ := strings.Cut(raw, ".")
	var header struct {
		Typ string `json:"typ"`
	}
	decoded, err := base64.RawURLEncoding.DecodeString(head)
	if err == nil {
		err = json.Unmarshal(decoded, &header)
	}
	switch {
	case err != nil:
		return "its header cannot be read"
	case header.Typ != "" && !strings.EqualFold(header.Typ, "JWT"):
		return fmt.Sprintf("it is a token of type %.40q", header.Typ)
	case text("typ") != "" && !slices.Contains([]string{"ID", "JWT"}, text("typ")): // Keycloak
		return fmt.Sprintf("it is a token of type %.40q", text("typ"))
	case claims["events"] != nil || claims["scope"] != nil || claims["scp"] != nil:
		return "it is a logout token or an access token"
	case claims["azp"] != nil && text("azp") != client, claims["azp"] == nil && len(audience) > 1:
		return "it was made for another client"
	}
	return ""
}

// parseGroups returns the groups in a token's claim, which is a list or a single string. It returns
// nil if the token has no such claim.
func parseGroups(claims map[string]json.RawMessage, claim string) []string {
	if claim == "" {
		claim = bus.SSOClaim
	}
	raw, there := claims[claim]
	if !there || string(raw) == "null" {
		return nil
	}
	list := []string{}
	if json.Unmarshal(raw, &list) == nil {
		return list
	}
	var one string
	if json.Unmarshal(raw, &one) == nil {
		return []string{one}
	}
	return nil
}

// groupsUnreadable reports whether a token indicates that the user has groups but does not list them in a usable form.
// Either the claim has an unexpected type, or the groups did not fit in the token (distributed claims, or Entra ID's
// hasgroups).
func groupsUnreadable(claims map[string]json.RawMessage, claim string) bool {
	claim = cmp.Or(claim, bus.SSOClaim)
	var elsewhere map[string]json.RawMessage
	_ = json.Unmarshal(claims["_claim_names"], &elsewhere) // most tokens have none
	raw, there := claims[claim]
	return parseGroups(claims, claim) == nil &&
		(there && string(raw) != "null" || elsewhere[claim] != nil || claim == bus.SSOClaim && claims["hasgroups"] != nil)
}

// preferredName returns the user's name from the claims, from which a handle is suggested.
func preferredName(claims map[string]json.RawMessage) string {
	for _, claim := range []string{"preferred_username", "nickname", "email", "name"} {
		var s string
		if json.Unmarshal(claims[claim], &s) == nil && bus.HandleFrom(s) != "" {
			return s
		}
	}
	return ""
}

// cachedProvider holds the cached signing keys of the identity provider.
type cachedProvider struct {
	revision  uint64
	expiresAt time.Time
	keys      *oidc.RemoteKeySet
}

// providerKeys returns the provider's signing keys. It refetches them when the provider's record changes,
// and after providerCacheTTL. Only one fetch runs at a time, with a delay after a failure, because any
// client can send tokens.
func (v *Verifier) providerKeys(ctx context.Context, settings bus.SSOSettings, revision uint64) (*oidc.RemoteKeySet, error) {
	select {
	case v.fetchLock <- struct{}{}:
		defer func() { <-v.fetchLock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	now := v.now()
	if v.provider.revision == revision && now.Before(v.provider.expiresAt) {
		return v.provider.keys, nil
	}
	if now.Sub(v.failedAt) < providerRetryDelay {
		return nil, v.lastErr
	}
	keys, err := discoverKeys(context.WithoutCancel(ctx), settings) // a client that disconnects must not fail the fetch for others
	if err != nil {
		v.failedAt, v.lastErr = now, err
		return nil, err
	}
	v.provider = cachedProvider{revision, now.Add(providerCacheTTL), keys}
	return keys, nil
}

func discoverKeys(ctx context.Context, settings bus.SSOSettings) (*oidc.RemoteKeySet, error) {
	client, err := newProviderClient(settings)
	if err != nil {
		return nil, err
	}
	ctx = oidc.ClientContext(ctx, client)
	found, err := oidc.NewProvider(ctx, settings.Issuer)
	if err != nil {
		return nil, err
	}
	var doc struct {
		Keys string `json:"jwks_uri"`
	}
	if err := found.Claims(&doc); err != nil || doc.Keys == "" {
		return nil, errors.New("its configuration names no keys")
	}
	return oidc.NewRemoteKeySet(ctx, doc.Keys), nil
}

// newProviderClient returns an HTTP client for the provider.
func newProviderClient(settings bus.SSOSettings) (*http.Client, error) {
	transport, ok := http.DefaultTransport.(*http.Transport)
	if !ok {
		return nil, errors.New("no transport")
	}
	transport = transport.Clone()
	if settings.CA != "" {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM([]byte(settings.CA)) {
			return nil, errors.New("its CA cannot be read")
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	return &http.Client{
		Timeout:   providerTimeout,
		Transport: &limitedTransport{transport, rate.NewLimiter(rate.Every(providerTimeout), 8)},
	}, nil
}

// limitedTransport limits the request rate to the provider and the size of its responses. Otherwise forged
// tokens could make a node flood the provider.
type limitedTransport struct {
	http.RoundTripper
	rate *rate.Limiter
}

func (b *limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !b.rate.Allow() {
		return nil, errors.New("this node has asked too often")
	}
	resp, err := b.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxResponseSize), resp.Body}
	}
	return resp, err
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
	s.fetchErr = errors.Unwrap(err) // only a request that has failed is a cause
	return payload, err
}
