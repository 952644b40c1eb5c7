// Package sso proves who signs in with a company account (OpenID Connect). It keeps no
// session and decides nothing about access: package access does, with what an ID token says.
//
// A challenge is a time that a node has signed. The nonce of the token contains it, and the
// key of the newcomer. So the token fits one key, and proves a sign-in after that time.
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
	challengeFor  = time.Hour
	challengeForm = "unibus/v1/sso-challenge\x00"
	// ahead is how far the clock of the provider, or of another node, may be ahead of ours.
	ahead = 2 * time.Minute
	// providerFor is how long the provider's keys are used without asking for them again. A
	// key that it has withdrawn counts for so long.
	providerFor = time.Hour
	// askWithin limits one request to the provider, and maxAnswer its answer.
	askWithin = 5 * time.Second
	askAgain  = 2 * time.Second // after a failure
	maxAnswer = 1 << 20
)

// Signer signs with the key of the service, which is the same on every node.
type Signer interface {
	Sign(input []byte) ([]byte, error)
}

// Verifier makes challenges and verifies ID tokens. It is safe for concurrent use.
type Verifier struct {
	signer Signer
	now    func() time.Time

	mu        sync.Mutex
	challenge string // of the second at
	at        int64

	asking   chan struct{} // held while the provider is asked for its configuration; guards the rest
	provider provider
	failed   time.Time // of the last attempt that has failed, and why
	why      error
}

// New returns a Verifier.
func New(signer Signer, now func() time.Time) *Verifier {
	return &Verifier{signer: signer, now: now, asking: make(chan struct{}, 1)}
}

// Challenge returns the challenge of this second. Everybody may ask for one, so each second
// costs one signature.
func (v *Verifier) Challenge() (string, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	at := v.now().Unix()
	if v.at == at && v.challenge != "" {
		return v.challenge, nil
	}
	c, err := v.sign(strconv.FormatInt(at, 10))
	if err == nil {
		v.at, v.challenge = at, c
	}
	return c, err
}

func (v *Verifier) sign(at string) (string, error) {
	s, err := v.signer.Sign([]byte(challengeForm + at))
	if err != nil {
		return "", bus.E(bus.Internal, "the challenge cannot be signed: %w", err)
	}
	return at + "." + base64.RawURLEncoding.EncodeToString(s), nil
}

// signedIn returns the time of a challenge.
func (v *Verifier) signedIn(challenge string) (time.Time, error) {
	text, _, _ := strings.Cut(challenge, ".")
	at, err := strconv.ParseInt(text, 10, 64)
	if err != nil || strconv.FormatInt(at, 10) != text {
		return time.Time{}, unproven("this is no challenge")
	}
	want, err := v.sign(text) // the signature of a text is always the same
	if err != nil {
		return time.Time{}, err
	}
	if subtle.ConstantTimeCompare([]byte(want), []byte(challenge)) != 1 {
		return time.Time{}, unproven("no node of this cluster has signed the challenge")
	}
	made, now := time.Unix(at, 0).UTC(), v.now()
	if now.Sub(made) > challengeFor || made.Sub(now) > ahead {
		return time.Time{}, unproven("the challenge of %s is not valid any more", made.Format(time.RFC3339))
	}
	return made, nil
}

// unproven returns the error for a token that proves nothing. The text is for the log.
func unproven(format string, args ...any) error { return bus.E(bus.Unauthenticated, format, args...) }

// Prove verifies the token that a person has sent with their key. revision is that of the
// record of the provider. The error is Unauthenticated, or Unavailable if the provider cannot
// be asked for its keys.
func (v *Verifier) Prove(ctx context.Context, of bus.SSO, revision uint64, k bus.UserKey, in bus.SignIn) (access.Token, error) {
	var none access.Token
	if of.Issuer == "" {
		return none, unproven("nobody can sign in with an account")
	}
	var signedIn time.Time
	if in.Challenge != "" { // first, because it costs no request
		var err error
		if signedIn, err = v.signedIn(in.Challenge); err != nil {
			return none, err
		}
	}
	known, err := v.providerOf(ctx, of.SSOSettings, revision)
	if err != nil {
		return none, cannotAsk(of.Issuer, err)
	}
	keys := &keySet{keys: known}
	token, err := oidc.NewVerifier(of.Issuer, keys, &oidc.Config{ClientID: of.Client, SupportedSigningAlgs: algorithms, Now: v.now}).Verify(ctx, in.IDToken)
	switch {
	case keys.unasked != nil:
		return none, cannotAsk(of.Issuer, keys.unasked)
	case err != nil:
		return none, unproven("%w", err)
	}
	claims := map[string]json.RawMessage{}
	if err := token.Claims(&claims); err != nil {
		return none, unproven("its claims cannot be read: %w", err)
	}
	if why := noIDToken(in.IDToken, of.Client, token.Audience, claims); why != "" {
		return none, unproven("%s", why)
	}
	switch {
	case in.Challenge != "" && token.Nonce != bus.SSONonce(k, in.Challenge):
		return none, unproven("the token is for another key, or for another challenge")
	case token.Subject == "" || token.IssuedAt.Unix() <= 0:
		return none, unproven("the token has no subject or no time")
	case token.IssuedAt.Sub(v.now()) > ahead:
		return none, unproven("the token is from the future: the clocks of the provider and this node differ by %s", token.IssuedAt.Sub(v.now()).Round(time.Second))
	}
	return access.Token{
		Issuer: of.Issuer, Client: of.Client, Subject: token.Subject, At: token.IssuedAt.UTC(), SignedIn: signedIn,
		Name: nameIn(claims), Groups: groupsIn(claims, of.Claim), GroupsUnreadable: groupsUnreadable(claims, of.Claim),
	}, nil
}

func cannotAsk(issuer string, err error) error {
	return bus.E(bus.Unavailable, "this node cannot ask %s for its keys: %w", issuer, err).WithHint("repeat the command: another node may be able to")
}

// algorithms are those whose keys are public. "none", and keys that both sides share, are not
// among them.
var algorithms = []string{oidc.RS256, oidc.RS384, oidc.RS512, oidc.ES256, oidc.ES384, oidc.ES512, oidc.PS256, oidc.PS384, oidc.PS512, oidc.EdDSA}

// noIDToken returns why a token that the provider has signed is no ID token for this client, or
// "". Providers sign other tokens with the same key: those for resources, which a person's
// programs hand to strangers, and those that end a session.
func noIDToken(raw, client string, audience []string, claims map[string]json.RawMessage) string {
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

// groupsIn returns the groups of a token: a list or a single text. Nil means that the token does
// not say.
func groupsIn(claims map[string]json.RawMessage, claim string) []string {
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

// groupsUnreadable reports whether a token shows that the person has groups, without a list of them: the claim has
// another form, or there are too many for a token (distributed claims, and hasgroups of Entra ID).
func groupsUnreadable(claims map[string]json.RawMessage, claim string) bool {
	claim = cmp.Or(claim, bus.SSOClaim)
	var elsewhere map[string]json.RawMessage
	_ = json.Unmarshal(claims["_claim_names"], &elsewhere) // most tokens have none
	raw, there := claims[claim]
	return groupsIn(claims, claim) == nil &&
		(there && string(raw) != "null" || elsewhere[claim] != nil || claim == bus.SSOClaim && claims["hasgroups"] != nil)
}

// nameIn returns how a person is called, for the proposal of a handle.
func nameIn(claims map[string]json.RawMessage) string {
	for _, claim := range []string{"preferred_username", "nickname", "email", "name"} {
		var s string
		if json.Unmarshal(claims[claim], &s) == nil && bus.HandleFrom(s) != "" {
			return s
		}
	}
	return ""
}

// provider is what a node remembers of the provider.
type provider struct {
	revision uint64
	until    time.Time
	keys     *oidc.RemoteKeySet
}

// providerOf returns the keys of the provider. It asks for them again after a change of its
// record, and after providerFor. One request at a time asks, and after a failure none does for
// a moment: everybody may send tokens.
func (v *Verifier) providerOf(ctx context.Context, of bus.SSOSettings, revision uint64) (*oidc.RemoteKeySet, error) {
	select {
	case v.asking <- struct{}{}:
		defer func() { <-v.asking }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	now := v.now()
	if v.provider.revision == revision && now.Before(v.provider.until) {
		return v.provider.keys, nil
	}
	if now.Sub(v.failed) < askAgain {
		return nil, v.why
	}
	keys, err := keysOf(context.WithoutCancel(ctx), of) // somebody who hangs up must not make others wait
	if err != nil {
		v.failed, v.why = now, err
		return nil, err
	}
	v.provider = provider{revision, now.Add(providerFor), keys}
	return keys, nil
}

func keysOf(ctx context.Context, of bus.SSOSettings) (*oidc.RemoteKeySet, error) {
	client, err := clientOf(of)
	if err != nil {
		return nil, err
	}
	ctx = oidc.ClientContext(ctx, client)
	found, err := oidc.NewProvider(ctx, of.Issuer)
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

// clientOf returns an HTTP client for the provider.
func clientOf(of bus.SSOSettings) (*http.Client, error) {
	transport, ok := http.DefaultTransport.(*http.Transport)
	if !ok {
		return nil, errors.New("no transport")
	}
	transport = transport.Clone()
	if of.CA != "" {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM([]byte(of.CA)) {
			return nil, errors.New("its CA cannot be read")
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	return &http.Client{Timeout: askWithin, Transport: &bounded{transport, rate.NewLimiter(rate.Every(askWithin), 8)}}, nil
}

// bounded limits the requests to the provider, and the size of its answers. Otherwise everybody
// could make a node ask by a forged token.
type bounded struct {
	http.RoundTripper
	rate *rate.Limiter
}

func (b *bounded) RoundTrip(r *http.Request) (*http.Response, error) {
	if !b.rate.Allow() {
		return nil, errors.New("this node has asked too often")
	}
	answer, err := b.RoundTripper.RoundTrip(r)
	if err == nil {
		answer.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(answer.Body, maxAnswer), answer.Body}
	}
	return answer, err
}

// keySet tells a token with a wrong signature from a provider that does not answer.
type keySet struct {
	keys    *oidc.RemoteKeySet
	unasked error
}

// VerifySignature implements oidc.KeySet.
func (s *keySet) VerifySignature(ctx context.Context, jwt string) ([]byte, error) {
	payload, err := s.keys.VerifySignature(ctx, jwt)
	s.unasked = errors.Unwrap(err) // only a request that has failed is a cause
	return payload, err
}
