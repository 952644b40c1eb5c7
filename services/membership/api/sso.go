package api

import (
	"cmp"
	"context"
	"net/http"
	"reflect"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
)

// This file serves what people need to sign in with a company account, and what admins say
// about its provider. invites.go lets them in.

const (
	// ssoPath is public: who signs in has no key that a node knows.
	ssoPath = "/sso"
	// proveWithin limits the time for the proof of a token. The provider may have to be asked
	// for its keys.
	proveWithin = 8 * time.Second
)

// offerSignIn tells everybody where to sign in, with a challenge.
func (g *gate) offerSignIn(w http.ResponseWriter, r *http.Request) {
	x := &exchange{gate: g, w: w, r: r, id: newID(), start: g.cfg.Now(), from: clientAddress(r, g.cfg.Proxies), route: ssoPath}
	defer x.end()
	w.Header().Set("X-Request-Id", x.id)
	offer, err := g.offer(x)
	if err != nil {
		x.fail(err)
		return
	}
	x.send(http.StatusOK, offer)
}

func (g *gate) offer(x *exchange) (bus.SSOOffer, error) {
	if wait, ok := g.addresses.take(budgetOf(x.from), g.cfg.Now()); !ok {
		return bus.SSOOffer{}, x.limited("address", wait, g.addresses.rate, "UNIBUS_RATE_ADDRESS")
	}
	var is bus.SSO
	if err := g.cfg.View.Recheck(func(now access.State) error { is, _ = access.SSO(now); return nil }); err != nil {
		return bus.SSOOffer{}, err
	}
	if is.Issuer == "" {
		return bus.SSOOffer{}, bus.E(bus.NotFound, "nobody signs in with a company account here").WithHint("ask an admin for an invite: unibusctl invite create")
	}
	challenge, err := g.accounts.Challenge()
	return bus.SSOOffer{
		Issuer: is.Issuer, ClientID: is.Client, Redirect: cmp.Or(is.Redirect, bus.SSORedirect), Renews: is.Renews(), Challenge: challenge,
		Scopes: is.Scopes, Params: is.Params, ClientSecret: is.ClientSecret, CA: is.CA,
	}, err
}

// offerDocument describes the public route.
func offerDocument(c *schemas) object {
	example := bus.SSOOffer{Issuer: "https://id.example.org/realms/corp", ClientID: "unibus", Redirect: bus.SSORedirect, Renews: true, Challenge: "1798093226.gmPh"}
	responses := object{
		"200": object{"description": "The provider, and a challenge.", "content": object{"application/json": object{"schema": c.of(reflect.TypeFor[bus.SSOOffer]()), "example": example}}},
	}
	for _, status := range []string{"404", "429", "500", "503"} {
		responses[status] = object{"$ref": "#/components/responses/" + status}
	}
	return object{"get": object{
		"operationId": "offerSignIn", "tags": []string{"sso"}, "summary": "Where to sign in with a company account", "security": []object{}, "responses": responses,
		"description": "The nonce of the sign-in is base64url(SHA-256(\"unibus/v1/sso\" 00 KEY_HEX 00 CHALLENGE)). The challenge is valid for an hour. 404: there is no provider.",
	}}
}

// checkAccount proves the token of a person. Every failure that is the token's gets the same
// answer, and the log has the reason.
func (g *gate) checkAccount(x *exchange, in enrollRequest) error {
	var is bus.SSO
	var revision uint64
	if err := g.cfg.View.Recheck(func(now access.State) error { is, revision = access.SSO(now); return nil }); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), proveWithin)
	defer cancel()
	token, err := g.accounts.Prove(ctx, is, revision, x.key, bus.SignIn{IDToken: in.IDToken, Challenge: in.Challenge})
	if bus.CodeOf(err) == bus.Unauthenticated {
		g.cfg.Log.Info("the token of an account proves nothing", "request", x.id, "err", err)
		return x.refuse("account", err)
	}
	if err != nil {
		g.cfg.Log.Warn("the token of an account cannot be verified", "request", x.id, "err", err)
		return err
	}
	x.token = &token
	return nil
}

type ssoAnswer struct {
	SSO bus.SSO `json:"sso"`
}

type ssoRequest struct {
	SSO bus.SSOSettings `json:"sso"`
}

func (in *ssoRequest) check(*caller) error { return in.SSO.Validate() }

// ssoOperations returns the routes about the provider of accounts.
func ssoOperations() []operation {
	example := bus.SSOSettings{
		Issuer: "https://id.example.org/realms/corp", Client: "unibus", Lasts: 259200, SignIn: 2592000,
		Groups: []bus.SSOGroup{{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}}},
	}
	return []operation{
		read(spec{
			id: "showSSO", method: http.MethodGet, path: "/v1/sso", tag: "sso", summary: "Show the provider of company accounts",
			detail: "Admins only. An empty issuer means that nobody signs in.",
			answer: ssoAnswer{bus.SSO{V: bus.SSOVersion, SSOSettings: example, ChangedAt: exampleTime, ChangedBy: exampleAlice.NKey()}}, errors: []int{http.StatusForbidden},
		}, ssoShow, func(_ *api, ctx context.Context, c *caller, _ *none) (ssoAnswer, error) {
			is, err := admin.LiveAccounts{Live: c.live}.SSO(ctx)
			return ssoAnswer{is}, err
		}),
		write(spec{
			id: "setSSO", method: http.MethodPut, path: "/v1/sso", tag: "sso", summary: "Change the provider of company accounts",
			detail: "Admins only. Returns when the change has acted on everybody with an account. Repeat the request to finish an interrupted one. " +
				"400 if a revoked, suspended or removed user could sign in under a new name because issuer or client changes: list the earlier ones in previous.",
			body:   ssoRequest{example},
		}, http.StatusOK, admin.SSOSet, func(_ *api, ctx context.Context, c *caller, in *ssoRequest) (bus.Change, error) {
			return admin.LiveAccounts{Live: c.live}.SetSSO(ctx, in.SSO)
		}),
	}
}
