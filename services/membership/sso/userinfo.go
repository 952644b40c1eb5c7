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

// A node asks the userinfo endpoint about one person once in userinfoInterval, after a burst of userinfoBurst.
const (
	userinfoInterval = time.Second
	userinfoBurst    = 10
)

// userinfoClient reads claims from the provider's userinfo endpoint. The node does that itself, because the response is
// not signed: a client could forge a copy.
type userinfoClient struct {
	provider *oidc.Provider
	http     *http.Client
	allowed  bool // the endpoint exists and has TLS

	mu       sync.Mutex
	limiters map[string]*rate.Limiter // by the subject of a verified token; dropped with the cached provider
}

func (c *userinfoClient) allow(subject string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.limiters[subject] == nil {
		c.limiters[subject] = rate.NewLimiter(rate.Every(userinfoInterval), userinfoBurst)
	}
	return c.limiters[subject].Allow()
}

// fetch returns the claims about the person of a verified ID token. Every failure is an error and never an empty
// result, so that it costs nobody their rooms.
func (c *userinfoClient) fetch(ctx context.Context, token *oidc.IDToken, client, accessToken string) (claimSet, error) {
	switch {
	case accessToken == "":
		return nil, bus.E(bus.Invalid, "the groups are read from the provider's userinfo endpoint, and the request has no access token").
			WithHint("upgrade this client, and run: unibusctl join")
	case token.AccessTokenHash != "" && token.VerifyAccessToken(accessToken) != nil:
		// Some providers, such as Dex, respond with the groups from the time when the access token was issued.
		return nil, invalidToken("the access token was not issued with this ID token")
	case !c.allowed:
		return nil, userinfoUnavailable(errors.New("the provider's OpenID configuration has no https URL for this endpoint"))
	case !c.allow(token.Subject):
		return nil, userinfoUnavailable(errProviderRateLimit)
	}
	info, err := c.provider.UserInfo(oidc.ClientContext(ctx, c.http), oauth2.StaticTokenSource(&oauth2.Token{AccessToken: accessToken}))
	var claims claimSet
	if err == nil {
		err = info.Claims(&claims)
	}
	switch {
	case err != nil:
		return nil, userinfoUnavailable(errors.New(redactToken(err.Error(), accessToken)))
	case info.Subject == "": // such as an error document with status 200
		return nil, userinfoUnavailable(errors.New("its response has no subject"))
	case info.Subject != token.Subject:
		return nil, invalidToken("the access token is for another person")
	case token.AccessTokenHash == "" && isForOtherClient(client, claims, accessToken):
		return nil, invalidToken("the access token was issued to a different client")
	}
	return claims, nil
}

// isForOtherClient reports whether a userinfo response, or the access token that the provider has accepted for it, names a
// client other than ours. The audience of an access token is no such name: it is the API at which the token is used.
func isForOtherClient(client string, userinfo claimSet, accessToken string) bool {
	var token claimSet
	if parts := strings.Split(accessToken, "."); len(parts) == 3 {
		payload, _ := base64.RawURLEncoding.DecodeString(strings.TrimRight(parts[1], "="))
		_ = json.Unmarshal(payload, &token) // an opaque token has no claims
	}
	namesOther := func(claims claimSet, names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			clients := parseGroups(claims, name) // a string or a list
			return len(clients) > 0 && !slices.Contains(clients, client)
		})
	}
	// cid is the name at Okta, and appid at Entra ID.
	return namesOther(userinfo, "azp", "client_id", "aud") || namesOther(token, "azp", "client_id", "cid", "appid")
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
