package api

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
)

type invitesAnswer struct {
	Invites []bus.InviteInfo `json:"invites"`
}

type inviteCreatedAnswer struct {
	Invite bus.InviteCreated `json:"invite"`
}

type inviteWithdrawnAnswer struct {
	Invite  bus.InviteInfo `json:"invite"`
	Already bool           `json:"already"`
}

type createInviteRequest struct {
	Role             bus.Role          `json:"role"`
	Handle           bus.Handle        `json:"handle,omitempty" doc:"if absent, the new user chooses one"`
	Rooms            []bus.InvitedRoom `json:"rooms,omitempty" doc:"the new user becomes a member of these rooms"`
	ExpiresInSeconds int               `json:"expires_in_seconds,omitempty" minimum:"60" maximum:"31536000" doc:"validity of the invite, at most 30 days unless it is reusable; if absent, one day"`
	AccessSeconds    int64             `json:"access_seconds,omitempty" minimum:"60" maximum:"3153600000" doc:"how long the new user has access after registering; if absent, without an end"`
	AccessUntil      *time.Time        `json:"access_until,omitempty" doc:"instead of access_seconds: the time at which the new user's access ends; the invite ends then too, or earlier"`

	Reusable *bus.InviteReuse `json:"reusable,omitempty" doc:"lets max_uses hosts join, with handles that match a pattern such as web-*"`

	Accounts       []bus.AccountAccess `json:"app_accounts,omitempty" doc:"each user who joins is granted these application accounts"`
	DefaultAccount bus.AppAccount      `json:"default_app_account,omitempty" doc:"the account that the user connects to when logging in with only their nkey; it must be one of the invite's accounts, and the invite must have no rooms"`
}

func (a *api) createInvite(ctx context.Context, c *caller, in *createInviteRequest) (inviteCreatedAnswer, error) {
	invite, err := c.admin.CreateInvite(ctx, bus.NewInvite{
		Role: in.Role, Handle: in.Handle, Rooms: in.Rooms, TTL: time.Duration(in.ExpiresInSeconds) * time.Second,
		Access: time.Duration(in.AccessSeconds) * time.Second, Until: in.AccessUntil, Reusable: in.Reusable,
		Accounts: in.Accounts, DefaultAccount: in.DefaultAccount,
	})
	return inviteCreatedAnswer{invite}, err
}

func (a *api) listInvites(ctx context.Context, c *caller, _ *emptyRequest) (invitesAnswer, error) {
	all, err := c.admin.Invites(ctx)
	return invitesAnswer{c.visibleInvites(all)}, err
}

type invitePath struct {
	ID inviteID `path:"id"`
}

func (a *api) withdrawInvite(ctx context.Context, c *caller, in *invitePath) (inviteWithdrawnAnswer, error) {
	invite, already, err := c.admin.WithdrawInvite(ctx, string(in.ID))
	return inviteWithdrawnAnswer{invite, already}, err
}

// enrollOperationID is the ID of the operation that registers a new user. It is the only operation that accepts a
// signature by an unregistered key. Its body is parsed, by authenticateEnrollment, before the invite is verified.
const enrollOperationID = "enroll"

type enrollRequest struct {
	Token  inviteToken `json:"token,omitempty" doc:"of the invite; absent with an id_token"`
	Handle string      `json:"handle,omitempty" maxLength:"64" doc:"required if the invite sets no handle and is not reusable"`

	IDToken   string `json:"id_token,omitempty" maxLength:"49152" doc:"of the identity provider, in place of an invite"`
	Challenge string `json:"challenge,omitempty" maxLength:"200" doc:"of GET /sso; absent for a refreshed token, which only prolongs access"`
	Replace   bool   `json:"replace,omitempty" doc:"ends the key that the person has on another machine"`

	AccessToken string `json:"access_token,omitempty" maxLength:"32768" doc:"issued with the id_token; only if GET /sso has userinfo"`
}

// enrollOperation returns the operation that registers a new user's key, with a single sign-on ID token, a reusable
// invite or a single-use invite. The auth middleware has already verified whichever the request contains.
func enrollOperation(s operationSpec) operation {
	o := baseOperation[enrollRequest, bus.Change](s, http.StatusOK, http.StatusCreated, http.StatusAccepted)
	o.serve = func(a *api, x *exchange) error {
		in := x.invite
		if in == nil {
			return errUnauthenticated
		}

		// The body is already decoded. Bind it again only to validate the rest of the request, such as its query
		// string.
		if err := o.shape.bind(x.r, x.body, new(enrollRequest)); err != nil {
			return err
		}
		if in.Handle != "" {
			if _, err := bus.ParseHandle(in.Handle); err != nil {
				return invalidf("the username (handle) must be 1 to 32 characters from a-z 0-9 _ - and start with a letter")
			}
		}

		// Finish the change even if the client disconnects. The caller isn't a user yet, so there are no permissions to
		// check again.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), a.changeTimeout)
		defer cancel()
		live := a.adminAs(x.newCaller(), func(access.State) error { return nil })

		if x.token != nil {
			done, err := admin.LiveAccounts{Live: live}.SignIn(ctx, *x.token, x.key, bus.Handle(in.Handle), in.Replace)
			if err == nil && done.Ended != nil { // the sign-in replaced the user's earlier key; admins have an alert for that
				a.metrics.selfRotations.Inc()
			}
			return x.writeChangeResult(http.StatusCreated, done, err)
		}

		if x.enrollment != nil { // a reusable invite
			done, err := live.Enroll(ctx, x.enrollment)
			return x.writeChangeResult(http.StatusCreated, done, err)
		}

		done, err := live.Change(ctx, string(inviteRedeem), bus.AuditEntry{User: x.key.NKey()}, func() (change.Result, error) {
			return live.Store.RedeemInvite(ctx, string(in.Token), x.key, bus.Handle(in.Handle))
		})
		return x.writeChangeResult(http.StatusCreated, done, err)
	}
	return o
}

// inviteOperations returns the routes for invites.
func inviteOperations() []operation {
	return append([]operation{
		writeOperation(operationSpec{
			id: "createInvite", method: http.MethodPost, path: "/v1/invites", tag: "invites", summary: "Invite somebody",
			detail: "Admins only. Only this response contains the token. Anybody who has the token can become a user with it: once, unless it is reusable.",
			body: createInviteRequest{
				Role: bus.Member, Handle: "bob",
				Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}, ExpiresInSeconds: 3600,
			},
			response: inviteCreatedAnswer{exampleInviteCreated},
		}, http.StatusCreated, admin.InviteCreate, (*api).createInvite),
		queryOperation(operationSpec{
			id: "listInvites", method: http.MethodGet, path: "/v1/invites", tag: "invites", summary: "List invites, newest first",
			detail:   "Admins and auditors only. The response contains no tokens.",
			response: invitesAnswer{[]bus.InviteInfo{exampleInvite}}, errors: []int{http.StatusForbidden},
		}, inviteList, (*api).listInvites),
		writeOperation(operationSpec{
			id: "withdrawInvite", method: http.MethodDelete, path: "/v1/invites/{id}", tag: "invites",
			summary:  "Withdraw an invite",
			detail:   "Admins only. Works even if the audit log cannot be written.",
			response: inviteWithdrawnAnswer{exampleInvite, false},
		}, http.StatusOK, admin.InviteWithdraw, (*api).withdrawInvite),
		enrollOperation(operationSpec{
			id: enrollOperationID, method: http.MethodPost, path: "/v1/enroll", tag: "invites",
			summary: "Become a user with an invite or through single sign-on",
			detail:  "The new user signs the request with the new key. Every failure before the invite or the ID token is accepted gives the same 401. Repeat the request to finish an interrupted one. With a refreshed id_token a user prolongs their access, also after its end.",
			body:    enrollRequest{Token: exampleToken, Handle: "bob"}, response: exampleChange,
			errors: []int{http.StatusForbidden, http.StatusConflict},
		}),
	}, reusableInviteOperations()...)
}
