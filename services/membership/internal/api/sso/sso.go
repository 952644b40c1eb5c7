// Package sso verifies OpenID Connect ID tokens for single sign-on. It keeps no sessions, and doesn't decide what a
// signed-in user may do. That is the job of the internal/control/access package.
//
// A sign-in starts with a challenge, which is a timestamp signed by a node. The token's nonce is derived from the
// challenge and the user's key. This ties the token to that key, and proves that the user signed in after the challenge
// was issued.
package sso

import (
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
)

const (
	challengeTTL    = time.Hour
	challengePrefix = "unibus/v1/sso-challenge\x00"
	// maxClockSkew is how far the clock of the provider, or of another node, may be ahead of ours.
	maxClockSkew = 2 * time.Minute
	// providerCacheTTL is how long the provider's configuration is cached.
	providerCacheTTL = time.Hour
	// keyCacheTTL is how long the provider's signing keys are cached, and so how long a withdrawn key stays valid. A longer
	// time would gain little, because nobody can sign in while the provider is down.
	keyCacheTTL = 10 * time.Second
	// providerTimeout limits one request to the provider, and maxResponseSize its response.
	providerTimeout    = 5 * time.Second
	providerRetryDelay = 2 * time.Second // after a failure
	providerBurst      = 8               // requests for its keys within keyCacheTTL; then one per providerTimeout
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

	fetchLock      chan struct{} // held while the provider's configuration is fetched; guards the following fields
	cached         cachedProvider
	failedAt       time.Time // time of the last failed fetch
	failedRevision uint64    // revision of the settings in that fetch
	lastErr        error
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

	now := v.now().Unix()
	if v.challengeAt == now && v.challenge != "" {
		return v.challenge, nil
	}

	challenge, err := v.signChallenge(strconv.FormatInt(now, 10))
	if err == nil {
		v.challengeAt = now
		v.challenge = challenge
	}
	return challenge, err
}

// signChallenge returns the challenge for a Unix timestamp, in the form TIMESTAMP.SIGNATURE.
func (v *Verifier) signChallenge(timestamp string) (string, error) {
	signature, err := v.signer.Sign([]byte(challengePrefix + timestamp))
	if err != nil {
		return "", bus.E(bus.Internal, "the challenge cannot be signed: %w", err)
	}
	return timestamp + "." + base64.RawURLEncoding.EncodeToString(signature), nil
}

// verifyChallenge checks the signature and age of a sign-in challenge, which has the form TIMESTAMP.SIGNATURE, and
// returns its timestamp.
func (v *Verifier) verifyChallenge(challenge string) (time.Time, error) {
	timestamp, _, _ := strings.Cut(challenge, ".")
	unixSeconds, err := strconv.ParseInt(timestamp, 10, 64)
	if err != nil || strconv.FormatInt(unixSeconds, 10) != timestamp {
		return time.Time{}, invalidToken("the challenge is malformed")
	}

	// Signatures are deterministic and all nodes share the key, so sign the timestamp again and compare.
	want, err := v.signChallenge(timestamp)
	if err != nil {
		return time.Time{}, err
	}
	if subtle.ConstantTimeCompare([]byte(want), []byte(challenge)) != 1 {
		return time.Time{}, invalidToken("no node of this cluster has signed the challenge")
	}

	issuedAt := time.Unix(unixSeconds, 0).UTC()
	now := v.now()
	if now.Sub(issuedAt) > challengeTTL || issuedAt.Sub(now) > maxClockSkew {
		return time.Time{}, invalidToken("the challenge of %s is not valid any more", issuedAt.Format(time.RFC3339))
	}
	return issuedAt, nil
}

// invalidToken returns the error for an invalid token. The text is for the log.
func invalidToken(format string, args ...any) error {
	return bus.E(bus.Unauthenticated, format, args...)
}

// VerifyToken verifies the OIDC ID token that a client has sent together with its public key. revision is the revision
// of settings, and invalidates the cached provider keys when it changes. It returns a bus.Unauthenticated error if the
// token is invalid, or a bus.Unavailable error if the provider's keys cannot be fetched.
func (v *Verifier) VerifyToken(
	ctx context.Context, settings bus.SSO, revision uint64, key bus.UserKey, in bus.SignIn,
) (access.Token, error) {
	var none access.Token
	if settings.Issuer == "" {
		return none, invalidToken("single sign-on is not configured")
	}

	// A new sign-in has a challenge, which determines the token's nonce. A refreshed token has none. Check the
	// challenge first, because that needs no request to the provider.
	var signedIn time.Time
	var nonce string
	if in.Challenge != "" {
		var err error
		if signedIn, err = v.verifyChallenge(in.Challenge); err != nil {
			return none, err
		}
		nonce = protocol.SSONonce(key, in.Challenge)
	}
	contents, err := v.readToken(ctx, settings.SSOSettings, revision, in, nonce)
	if err != nil {
		return none, err
	}
	contents.SignedIn = signedIn
	return contents.Token, nil
}

// tokenContents is the result of readToken, with the claims that it was derived from.
type tokenContents struct {
	access.Token
	claims, userinfo claimSet
}

// readToken verifies an ID token, and extracts the user's name and groups. nonce is empty for a refreshed token. After
// an error the result has only the claims that were read until then.
func (v *Verifier) readToken(
	ctx context.Context, settings bus.SSOSettings, revision uint64, in bus.SignIn, nonce string,
) (out tokenContents, err error) {
	idp, err := v.loadProvider(ctx, settings, revision)
	if err != nil {
		return out, providerUnavailable(settings.Issuer, err)
	}

	keys := &keySet{keys: idp.keys}
	token, err := oidc.NewVerifier(settings.Issuer, keys,
		&oidc.Config{ClientID: settings.Client, SupportedSigningAlgs: allowedAlgorithms, Now: v.now}).Verify(ctx, in.IDToken)
	switch {
	case keys.fetchErr != nil:
		return out, providerUnavailable(settings.Issuer, keys.fetchErr)
	case err != nil:
		return out, invalidToken("%w", err)
	}

	if err := token.Claims(&out.claims); err != nil {
		return out, invalidToken("its claims cannot be read: %w", err)
	}
	switch problem := checkTokenType(in.IDToken, settings.Client, token.Audience, out.claims, nonce != ""); {
	case problem != "":
		return out, invalidToken("%s", problem)
	case nonce != "" && token.Nonce != nonce:
		return out, invalidToken("the token is for another key, or for another challenge")
	case token.Subject == "" || token.IssuedAt.Unix() <= 0:
		return out, invalidToken("the token has no subject or no time")
	case token.IssuedAt.Sub(v.now()) > maxClockSkew:
		return out, invalidToken("the token is from the future: the clocks of the provider and this node differ by %s",
			token.IssuedAt.Sub(v.now()).Round(time.Second))
	}
	// The signed groups of the ID token take precedence. Ask the userinfo endpoint only for what the token lacks.
	groups := parseGroups(out.claims, settings.Claim)
	unreadable := groupsUnreadable(out.claims, settings.Claim)  // the user has groups, but they can't be read
	needsName := nonce != "" && preferredName(out.claims) == "" // a name is needed only for a new sign-in
	if settings.UsesUserinfo() && (groups == nil || needsName) {
		if out.userinfo, err = idp.userinfo.fetch(ctx, token, settings.Client, in.AccessToken); err != nil {
			return out, err
		}
	}
	if groups == nil {
		groups = parseGroups(out.userinfo, settings.Claim)
		unreadable = groups == nil && (unreadable || groupsUnreadable(out.userinfo, settings.Claim))
	}

	out.Token = access.Token{
		Issuer: settings.Issuer, Client: settings.Client, Subject: token.Subject, At: token.IssuedAt.UTC(),
		Name: cmp.Or(preferredName(out.claims), preferredName(out.userinfo)), Groups: groups, GroupsUnreadable: unreadable,
	}
	return out, nil
}

func providerUnavailable(issuer string, err error) error {
	return bus.E(bus.Unavailable, "this node cannot fetch the keys of %s: %w", issuer, err).
		WithHint("run the command again, because another node may be able to reach the provider")
}

// allowedAlgorithms lists the asymmetric signature algorithms. "none" and shared-secret algorithms are
// excluded.
var allowedAlgorithms = []string{
	oidc.RS256, oidc.RS384, oidc.RS512, oidc.ES256, oidc.ES384, oidc.ES512, oidc.PS256,
	oidc.PS384, oidc.PS512, oidc.EdDSA,
}

// checkTokenType checks that rawToken, which the provider has signed, is an ID token for clientID. It returns "" if so,
// and otherwise the reason. The check is needed because providers sign other tokens with the same key: logout tokens,
// and access tokens, which a user's applications pass to third parties. checksNonce says that the caller checks the
// nonce.
func checkTokenType(rawToken, clientID string, audience []string, claims claimSet, checksNonce bool) string {
	stringClaim := func(name string) (s string) { _ = json.Unmarshal(claims[name], &s); return s }

	encodedHeader, _, _ := strings.Cut(rawToken, ".")
	var header struct {
		Typ string `json:"typ"`
	}
	decoded, err := base64.RawURLEncoding.DecodeString(encodedHeader)
	if err != nil || json.Unmarshal(decoded, &header) != nil {
		return "its header cannot be read"
	}

	hasScope := claims["scope"] != nil || claims["scp"] != nil
	provesIDToken := checksNonce || claims["azp"] != nil || claims["at_hash"] != nil
	switch {
	case header.Typ != "" && !strings.EqualFold(header.Typ, "JWT"):
		return fmt.Sprintf("it is a token of type %.40q", header.Typ)
	case stringClaim("typ") != "" && !slices.Contains([]string{"ID", "JWT"}, stringClaim("typ")): // Keycloak puts the type in a claim
		return fmt.Sprintf("it is a token of type %.40q", stringClaim("typ"))
	case claims["events"] != nil:
		return "it is a logout token"
	case hasScope && !provesIDToken:
		// Some providers put the scope into ID tokens too. Such a token must show that it was issued to this client, and is not an
		// access token that another client has requested for this audience.
		return "it is an access token"
	case claims["azp"] != nil && stringClaim("azp") != clientID, claims["azp"] == nil && len(audience) > 1:
		// azp names the client to which the token was issued.
		return "it was made for another client"
	}
	return ""
}
