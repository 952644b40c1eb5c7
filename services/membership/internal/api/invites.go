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
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

type invitesAnswer struct {
	Invites []bus.InviteInfo `json:"invites"`
}

type inviteCreatedAnswer struct {
	Invite bus.InviteCreated `json:"invite"`
}

type inviteWithdrawnAnswer struct {
	Invite  bus.InviteInfo `json:"invite"`
	Already bool           `json:"already" doc:"True if the invite had already been withdrawn, so nothing changed."`
}

type createInviteRequest struct{ apibody.CreateInvite }

// target is the account of an invite that gives access to exactly one. The Store rejects an owner's invite that gives
// anything else as well.
func (r *createInviteRequest) target(c *caller) target {
	if len(r.Accounts) != 1 {
		return target{}
	}
	return c.accountTarget(r.Accounts[0].Account)
}

func (a *api) createInvite(ctx context.Context, c *caller, in *createInviteRequest) (inviteCreatedAnswer, error) {
	invite, err := c.admin.CreateInvite(ctx, bus.NewInvite{
		Role: in.Role, Handle: in.Handle, Rooms: in.Rooms, TTL: time.Duration(in.ExpiresIn),
		Access: time.Duration(in.Access), Until: in.AccessUntil, Reusable: in.Reusable,
		Accounts: in.Accounts, DefaultAccount: in.DefaultAccount, Home: in.Home,
	})
	return inviteCreatedAnswer{invite}, err
}

type invitesQuery struct {
	Account bus.AppAccount `query:"app_account" doc:"Only list the invites whose users are confined to this application account."`
}

func (q *invitesQuery) target(c *caller) target { return c.accountTarget(q.Account) }

func (a *api) listInvites(ctx context.Context, c *caller, in *invitesQuery) (invitesAnswer, error) {
	if in.Account != "" {
		invites, err := c.admin.AccountInvites(ctx, in.Account)
		return invitesAnswer{invites}, err
	}

	all, err := c.admin.Invites(ctx)
	if err != nil {
		return invitesAnswer{}, err
	}
	return invitesAnswer{c.visibleInvites(all)}, c.checkClientKnowsOwners(all)
}

type invitePath struct {
	ID schema.InviteID `path:"id"`
}

type withdrawInviteRequest struct{ invitePath }

// target admits every owner, because an invite's account isn't among the records in memory. The Store reports another
// account's invite as not found.
func (*withdrawInviteRequest) target(c *caller) target { return c.anyOwnerTarget() }

func (a *api) withdrawInvite(ctx context.Context, c *caller, in *withdrawInviteRequest) (inviteWithdrawnAnswer, error) {
	invite, already, err := c.admin.WithdrawInvite(ctx, string(in.ID))
	return inviteWithdrawnAnswer{invite, already}, err
}

// enrollOperationID is the ID of the operation that registers a new user. It is the only operation that accepts a
// signature by an unregistered key. Its body is parsed, by authenticateEnrollment, before the invite is verified.
const enrollOperationID = "enroll"

// enrollOperation returns the operation that registers a new user's key, with a single sign-on ID token, a reusable
// invite or a single-use invite. The auth middleware has already verified whichever the request contains.
func enrollOperation(s route.Spec) operation {
	o := baseOperation[apibody.Enroll, bus.Change](s, http.StatusOK, http.StatusCreated, http.StatusAccepted)
	o.serve = func(a *api, x *exchange) error {
		in := x.invite
		if in == nil {
			return errUnauthenticated
		}

		// The body is already decoded. Bind it again only to validate the rest of the request, such as its query
		// string.
		if err := o.Shape.Bind(x.r, x.body, new(apibody.Enroll)); err != nil {
			return err
		}
		if in.Handle != "" {
			if _, err := bus.ParseHandle(in.Handle); err != nil {
				return invalidf("the username (handle) must be 1 to 32 characters from a-z 0-9 _ - and start with a letter")
			}
		}

		done, err := a.enroll(x, in)
		return x.writeChangeResult(http.StatusCreated, done, err)
	}
	return o
}

// enroll registers the key that signed the request, by whichever credential the auth middleware has verified.
func (a *api) enroll(x *exchange, in *apibody.Enroll) (bus.Change, error) {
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
		return done, err
	}

	if x.enrollment != nil { // a reusable invite
		return live.Enroll(ctx, x.enrollment)
	}

	return live.Change(ctx, string(inviteRedeem), bus.AuditEntry{User: x.key.NKey()}, func() (change.Result, error) {
		return live.Store.RedeemInvite(ctx, string(in.Token), x.key, bus.Handle(in.Handle))
	})
}

// inviteOperations returns the routes for invites.
func inviteOperations() []operation {
	return append([]operation{
		writeOperation(route.Spec{
			ID: "createInvite", Method: http.MethodPost, Path: "/v1/invites", Tag: "invites", Summary: "Create an invite for a new user",
			Detail: "Requires the admin role, unless you own the only account in `app_accounts`. An owner's invite must be " +
				"single-use, for a member without rooms, and have a `handle` that starts with the account's name and a hyphen. " +
				"The new user is confined to that account. Save the secret token in the response, because you can't retrieve it later. " +
				"Anyone who has the token can use it to register. It works only once, unless you make the invite reusable.",
			Body: apibody.CreateInvite{
				Role: bus.Member, Handle: "bob",
				Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}, ExpiresIn: apibody.Seconds(time.Hour),
			},
			Response: inviteCreatedAnswer{exampleInviteCreated},
		}, http.StatusCreated, audit.InviteCreate, (*api).createInvite),
		queryOperation(route.Spec{
			ID: "listInvites", Method: http.MethodGet, Path: "/v1/invites", Tag: "invites", Summary: "List invites, newest first",
			Detail: "Available to admins and auditors, and with `app_account` to that account's owners. The invites' secret " +
				"tokens aren't included. Once the cluster has account owners, a request without `app_account` gets status 409 " +
				"unless its `Unibus-Features` header lists `owners`. This stops older clients from pruning what owners manage.",
			Response: invitesAnswer{[]bus.InviteInfo{exampleInvite}}, Errors: []int{http.StatusForbidden, http.StatusConflict},
		}, inviteList, (*api).listInvites),
		writeOperation(route.Spec{
			ID: "withdrawInvite", Method: http.MethodDelete, Path: "/v1/invites/{id}", Tag: "invites",
			Summary:  "Withdraw an invite",
			Detail:   "Available to admins, and to the owners of the invite's `home` account. The invite can no longer be used to register. " + auditNote,
			Response: inviteWithdrawnAnswer{exampleInvite, false},
		}, http.StatusOK, audit.InviteWithdraw, (*api).withdrawInvite),
		enrollOperation(route.Spec{
			ID: enrollOperationID, Method: http.MethodPost, Path: "/v1/enroll", Tag: "invites",
			Summary: "Register as a user with an invite or single sign-on",
			Detail: "Sign this request with the key that you want to register. Include an invite token from an admin, or " +
				"an OIDC ID token. If it isn't accepted, you get status 401, which doesn't reveal why. If the request is " +
				"interrupted, send it again to finish registering. Access through single sign-on lasts a limited time. To " +
				"extend it, even after it has expired, send this request with a newer `id_token`.",
			Body: apibody.Enroll{Token: exampleToken, Handle: "bob"}, Response: exampleChange,
			Errors: []int{http.StatusForbidden, http.StatusConflict},
		}),
	}, reusableInviteOperations()...)
}
