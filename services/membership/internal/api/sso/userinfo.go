package sso

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

// A node queries the userinfo endpoint about one user once per userinfoInterval, after a burst of userinfoBurst.
const (
	userinfoInterval = time.Second
	userinfoBurst    = 10
)

// userinfoClient reads claims from the provider's userinfo endpoint. The node does that itself, because the response is
// not signed: a client could forge a copy.
type userinfoClient struct {
	provider          *oidc.Provider
	http              *http.Client
	isEndpointAllowed bool // the endpoint exists and has TLS

	mu       sync.Mutex
	limiters map[string]*rate.Limiter // by the subject of a verified token; dropped with the cached provider
}

// allowRequest reports whether the rate limit permits another request about the user with this OIDC subject.
func (c *userinfoClient) allowRequest(subject string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.limiters[subject] == nil {
		c.limiters[subject] = rate.NewLimiter(rate.Every(userinfoInterval), userinfoBurst)
	}
	return c.limiters[subject].Allow()
}

// fetch returns the userinfo claims about the user of a verified ID token. It checks that accessToken belongs to the
// same user and to clientID. Every failure is an error rather than an empty result, because an empty list of groups
// would remove the user from their rooms.
func (c *userinfoClient) fetch(ctx context.Context, token *oidc.IDToken, clientID, accessToken string) (claimSet, error) {
	switch {
	case accessToken == "":
		return nil, bus.E(bus.Invalid, "the groups are read from the provider's userinfo endpoint, and the request has no access token").
			WithHint("upgrade this client, and run: unibusctl join")
	case token.AccessTokenHash != "" && token.VerifyAccessToken(accessToken) != nil:
		// Some providers, such as Dex, respond with the groups from the time when the access token was issued.
		return nil, invalidToken("the access token was not issued with this ID token")
	case !c.isEndpointAllowed:
		return nil, userinfoUnavailable(errors.New("the provider's OpenID configuration has no https URL for this endpoint"))
	case !c.allowRequest(token.Subject):
		return nil, userinfoUnavailable(errProviderRateLimit)
	}

	info, err := c.provider.UserInfo(oidc.ClientContext(ctx, c.http), oauth2.StaticTokenSource(&oauth2.Token{AccessToken: accessToken}))
	if err != nil {
		return nil, userinfoUnavailable(errors.New(redactToken(err.Error(), accessToken)))
	}
	var claims claimSet
	if err := info.Claims(&claims); err != nil {
		return nil, userinfoUnavailable(errors.New(redactToken(err.Error(), accessToken)))
	}

	switch {
	case info.Subject == "": // such as an error document with status 200
		return nil, userinfoUnavailable(errors.New("its response has no subject"))
	case info.Subject != token.Subject:
		return nil, invalidToken("the access token is for another person")
	case token.AccessTokenHash == "" && isForOtherClient(clientID, claims, accessToken):
		return nil, invalidToken("the access token was issued to a different client")
	}
	return claims, nil
}

// isForOtherClient reports whether a userinfo response, or the access token that the provider accepted for it, names an
// OAuth client other than clientID. The access token's audience is ignored, because it names the API at which the token
// is used.
func isForOtherClient(clientID string, userinfo claimSet, accessToken string) bool {
	var tokenClaims claimSet
	if parts := strings.Split(accessToken, "."); len(parts) == 3 { // a JWT
		payload, _ := base64.RawURLEncoding.DecodeString(strings.TrimRight(parts[1], "="))
		_ = json.Unmarshal(payload, &tokenClaims) // an opaque token has no claims
	}

	namesOtherClient := func(claims claimSet, names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			clients := parseGroups(claims, name) // despite its name, reads any claim that is a string or a list
			return len(clients) > 0 && !slices.Contains(clients, clientID)
		})
	}
	// Okta calls the claim cid, and Entra ID calls it appid.
	return namesOtherClient(userinfo, "azp", "client_id", "aud") || namesOtherClient(tokenClaims, "azp", "client_id", "cid", "appid")
}

// redactToken removes a token from a provider's error text, which is logged. The text may have it escaped for JSON or a URL.
func redactToken(text, token string) string {
	const mark = "[redacted]"
	return strings.NewReplacer(token, mark, url.QueryEscape(token), mark, strings.ReplaceAll(token, "/", `\/`), mark).Replace(text)
}

func userinfoUnavailable(err error) error {
	return bus.E(bus.Unavailable, "this node cannot read the groups from the provider's userinfo endpoint: %.200q", err.Error()).
		WithHint("repeat the command. If it fails again, an admin runs: unibusctl sso test")
}
