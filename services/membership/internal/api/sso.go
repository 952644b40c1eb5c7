package api

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/sso"
	"unibus.internal/services/membership/internal/api/throttle"
)

// This file serves the single sign-on (OIDC) offer and the admin routes that configure the identity
// provider. Enrollment is in invites.go.

const (
	// tokenVerifyTimeout limits the verification of an ID token, which may have to fetch the provider's
	// keys and userinfo.
	tokenVerifyTimeout = 8 * time.Second
)

// handleSSOOffer serves GET /sso, which needs no authentication. It tells a client which identity provider to sign in
// with, and gives it a challenge for that sign-in.
func (m *authMiddleware) handleSSOOffer(w http.ResponseWriter, r *http.Request) {
	x := m.newExchange(w, r, route.SSOPath)
	defer x.logRequest()

	offer, err := m.buildSSOOffer(x)
	if err != nil {
		x.writeError(err)
		return
	}
	x.writeResponse(http.StatusOK, offer)
}

// buildSSOOffer returns the identity provider's client settings and a new sign-in challenge. It fails if the client is
// rate limited, this node's access data may be stale, or single sign-on is off.
func (m *authMiddleware) buildSSOOffer(x *exchange) (bus.SSOOffer, error) {
	if wait, ok := m.addressLimiter.Allow(throttle.NetworkOf(x.remoteAddr), m.cfg.Now()); !ok {
		return bus.SSOOffer{}, x.rateLimitError("address", wait, m.addressLimiter.Rate, "UNIBUS_RATE_ADDRESS")
	}

	var provider bus.SSO
	if err := m.cfg.View.Recheck(func(state access.State) error { provider, _ = access.SSO(state); return nil }); err != nil {
		return bus.SSOOffer{}, err
	}
	if provider.Issuer == "" {
		return bus.SSOOffer{}, bus.E(bus.NotFound, "single sign-on is not configured on this cluster").
			WithHint("ask an admin for an invite: unibusctl invite create")
	}

	offer := provider.ClientConfig()
	var err error
	offer.Challenge, err = m.ssoVerifier.Challenge()
	return offer, err
}

// verifyIDToken verifies the OIDC ID token in an enrollment request, and stores the result in x.token. Every invalid
// token gets the same response; the reason is only logged.
func (m *authMiddleware) verifyIDToken(x *exchange, in apibody.Enroll) error {
	var provider bus.SSO
	var revision uint64
	if err := m.cfg.View.Recheck(func(state access.State) error {
		provider, revision = access.SSO(state)
		return nil
	}); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(x.r.Context(), tokenVerifyTimeout)
	defer cancel()
	token, err := m.ssoVerifier.VerifyToken(ctx, provider, revision, x.key,
		bus.SignIn{IDToken: in.IDToken, Challenge: in.Challenge, AccessToken: in.AccessToken})
	if bus.CodeOf(err) == bus.Unauthenticated {
		m.cfg.Log.Info("an ID token is invalid", "request", x.requestID, "err", err)
		return x.rejectAuth("account", err) // "account" is the metrics label for an invalid single sign-on token
	}
	if err != nil {
		m.cfg.Log.Warn("cannot verify an ID token", "request", x.requestID, "err", err)
		return err
	}

	x.token = &token
	return nil
}

type ssoAnswer struct {
	SSO bus.SSO `json:"sso"`
}

type ssoRequest struct{ apibody.SetSSO }

func (r *ssoRequest) check(*caller) error { return r.SSO.Validate() }

type ssoTestRequest struct {
	SSO         bus.SSOSettings `json:"sso"`
	IDToken     string          `json:"id_token" maxLength:"49152"`
	AccessToken string          `json:"access_token,omitempty" maxLength:"32768" doc:"The OAuth access token that was issued with the ID token. Required if the settings enable userinfo."`
	Nonce       string          `json:"nonce,omitempty" maxLength:"200" doc:"The OIDC nonce that was used to sign in. Omit it for a refreshed token."`
}

func (r *ssoTestRequest) check(*caller) error {
	if r.SSO.Issuer == "" {
		return invalidf("issuer is missing")
	}
	return r.SSO.Validate()
}

type ssoTestResponse struct {
	Test sso.Inspection `json:"test"`
}

// testSSO verifies an ID token under the settings in the request, and returns what it read from the token. It changes
// nothing.
func (a *api) testSSO(ctx context.Context, c *caller, in *ssoTestRequest) (ssoTestResponse, error) {
	now := func() time.Time { return c.state.Now }
	return ssoTestResponse{sso.Inspect(ctx, in.SSO, now, bus.SignIn{IDToken: in.IDToken, AccessToken: in.AccessToken}, in.Nonce)}, nil
}

// ssoOperations returns the routes for the SSO identity provider.
func ssoOperations() []operation {
	example := bus.SSOSettings{
		Issuer: "https://id.example.org/realms/corp", Client: "unibus", Lasts: 259200, SignIn: 2592000,
		Groups: []bus.SSOGroup{{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}}},
	}
	return []operation{
		readOperation(route.Spec{
			ID: "showSSO", Method: http.MethodGet, Path: "/v1/sso", Tag: "sso", Summary: "Show the single sign-on settings",
			Detail: "Requires the admin or auditor role. If `issuer` is empty, single sign-on is off.",
			Response: ssoAnswer{bus.SSO{
				V: bus.SSOVersion, SSOSettings: example, ChangedAt: exampleTime,
				ChangedBy: exampleAlice.NKey(),
			}},
			Errors: []int{http.StatusForbidden},
		}, ssoShow, func(_ *api, ctx context.Context, c *caller, _ *emptyRequest) (ssoAnswer, error) {
			provider, err := admin.LiveAccounts{Live: c.admin}.SSO(ctx)
			return ssoAnswer{provider}, err
		}),
		writeOperation(route.Spec{
			ID: "setSSO", Method: http.MethodPut, Path: "/v1/sso", Tag: "sso", Summary: "Change the single sign-on settings",
			Detail: "Requires the admin role. The response is sent once the change has been applied to all single sign-on " +
				"users. If the request is interrupted, send it again. Users are recognised by OIDC issuer and client ID, so " +
				"changing `issuer` or `client` could let a revoked, suspended or removed user sign in as a new user. If so, " +
				"you get status 400 until you list the earlier values in `previous`.",
			Body: apibody.SetSSO{SSO: example},
		}, http.StatusOK, audit.SSOSet, func(_ *api, ctx context.Context, c *caller, in *ssoRequest) (bus.Change, error) {
			if err := c.checkGroupRightsNotDropped(in.SSO); err != nil {
				return bus.Change{}, err
			}
			return admin.LiveAccounts{Live: c.admin}.SetSSO(ctx, in.SSO)
		}),
		queryOperation(route.Spec{
			ID: "testSSO", Method: http.MethodPost, Path: "/v1/sso/test", Tag: "sso", Summary: "Test single sign-on settings with an ID token",
			Detail: "Requires the admin role. The node verifies the ID token using the settings in the request, and returns " +
				"the username and groups that it found. Nothing is changed.",
			Body: ssoTestRequest{SSO: example, IDToken: "eyJh.eyJp.c2ln", Nonce: "MFRGGZDF"},
			Response: ssoTestResponse{sso.Inspection{
				Claims: `{"groups":["oncall"],"preferred_username":"ann","sub":"8f3a"}`, Handle: "ann", Groups: []string{"oncall"}, HasGroups: true,
			}},
			Errors: []int{http.StatusForbidden},
		}, ssoTest, (*api).testSSO), // not for auditors: the node contacts the address in the request
	}
}
