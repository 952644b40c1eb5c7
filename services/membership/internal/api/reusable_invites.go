package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/route"
)

// reclaimRetryAfter is the Retry-After delay for a host whose username is still in use by another host.
const reclaimRetryAfter = 10 * time.Second

type inviteTakenOverAnswer struct {
	Invite  bus.InviteInfo `json:"invite"`
	Already bool           `json:"already" doc:"True if you already owned the invite, so nothing changed."`
}

func (a *api) takeOverInvite(ctx context.Context, c *caller, in *invitePath) (inviteTakenOverAnswer, error) {
	invite, already, err := c.admin.TakeOverInvite(ctx, string(in.ID))
	return inviteTakenOverAnswer{invite, already}, err
}

type renewInviteRequest struct {
	invitePath
	apibody.RenewInvite
}

func (a *api) renewInvite(ctx context.Context, c *caller, in *renewInviteRequest) (inviteCreatedAnswer, error) {
	renewal := bus.InviteRenewal{TTL: time.Duration(in.ExpiresIn), MaxUses: in.MaxUses}
	invite, err := c.admin.RenewInvite(ctx, string(in.ID), renewal)
	return inviteCreatedAnswer{invite}, err
}

func (a *api) revokeInviteUsers(ctx context.Context, c *caller, in *invitePath) (bus.Change, error) {
	return c.admin.RevokeInviteUsers(ctx, string(in.ID))
}

// planEnrollment handles a host's request to join with a reusable invite. There are three outcomes:
//
//   - The host may join. It sets x.enrollment, and returns nil.
//   - The token isn't that of a reusable invite. It does nothing, and returns nil.
//   - The host is rejected, or has to wait. It returns an error.
//
// It decides before the request's nonce is stored, so that a host which is rejected in a loop fills neither the nonce
// bucket nor the audit log.
func (m *authMiddleware) planEnrollment(ctx context.Context, x *exchange, in apibody.Enroll) error {
	plan, err := m.cfg.Store.PlanEnrollment(ctx, string(in.Token), x.key, bus.Handle(in.Handle), m.cfg.Presence.IsAbsent)

	// Any error other than Unauthenticated means that the token is right, but the host was rejected. Audit that.
	if e := new(bus.Error); errors.As(err, &e) && e.Code != bus.Unauthenticated {
		// Log it as Unauthenticated. The audit log merges repeated entries with that code even if their keys differ, so
		// the host can't flood it by making new keys.
		//
		// The token is "ubi_", the invite's public ID of 16 characters, and a secret. Log only the ID.
		m.audit.recordDenial(x.newCaller(), inviteRedeem, target{}, bus.Unauthenticated, fmt.Sprintf("invite %.16s: %s", in.Token[4:], e.Msg))
		if errors.Is(err, change.ErrNotAbsent) { // the host that has this username hasn't been gone for long enough
			return problem.RateLimited(e, reclaimRetryAfter)
		}
	}
	if plan == nil { // rejected, or (with a nil err) not a reusable invite
		return err
	}
	// Hosts enroll one at a time. Limit those that are waiting, so that they can't take the slots of other requests.
	// The zero key makes all hosts share one limit.
	if x.releaseEnrollment, err = m.acquireSlot(m.enrollments, bus.UserKey{}); err != nil {
		return problem.RateLimited(bus.E(bus.Unavailable, "too many hosts are joining at the "+
			"moment; try again").WithHint("repeat the command"), time.Second)
	}
	x.enrollment = plan
	return nil
}

// reusableInviteOperations returns the routes that only reusable invites have.
func reusableInviteOperations() []operation {
	reusable := exampleInvite
	reusable.Handle = ""
	reusable.Reusable = &bus.InviteReuse{MaxUses: 400, Handles: "web-*"}
	reusable.Uses = 12

	return []operation{
		writeOperation(route.Spec{
			ID: "takeOverInvite", Method: http.MethodPost, Path: "/v1/invites/{id}/take-over", Tag: "invites",
			Summary: "Take ownership of a reusable invite",
			Detail: "Requires the admin role. A reusable invite lets many hosts register with one token. It stops working " +
				"when the admin who owns it loses the admin role, so take it over before that person leaves. You can't take " +
				"over an invite that is already invalid.",
			Response: inviteTakenOverAnswer{reusable, false},
		}, http.StatusOK, audit.InviteTakeOver, (*api).takeOverInvite),
		writeOperation(route.Spec{
			ID: "renewInvite", Method: http.MethodPost, Path: "/v1/invites/{id}/renew", Tag: "invites",
			Summary: "Replace a reusable invite's token",
			Detail: "Requires the admin role. A reusable invite lets many hosts register with one token. The old token " +
				"stops working, but hosts that already joined keep their access, and can register again with the new one. " +
				"You become the invite's owner, so it stops working if you stop being an admin. You can also use this to " +
				"reactivate an invite that is no longer valid.",
			Body:     map[string]any{"expires_in_seconds": 7776000},
			Response: inviteCreatedAnswer{bus.InviteCreated{InviteInfo: reusable, Token: string(exampleToken)}},
		}, http.StatusOK, audit.InviteRenew, (*api).renewInvite),
		writeOperation(route.Spec{
			ID: "revokeInviteUsers", Method: http.MethodPost, Path: "/v1/invites/{id}/revoke-users", Tag: "invites",
			Summary: "Withdraw a reusable invite and revoke everyone who joined with it",
			Detail: "Requires the admin role. Use this if the token of a reusable invite, which many hosts can register " +
				"with, has leaked. The revoked users' connections are closed. Users who have since become admins aren't " +
				"revoked. If you get status 503, send the request again to finish. " + auditNote,
		}, http.StatusOK, audit.InviteWithdraw, (*api).revokeInviteUsers),
	}
}
