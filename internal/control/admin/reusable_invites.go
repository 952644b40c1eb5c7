package admin

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/impact"
)

// ReusableInvites has the operations that only reusable invites have. [Admin] creates, lists and withdraws them. [Live] and
// client.Client implement it.
type ReusableInvites interface {
	// TakeOverInvite makes the caller the admin on whose permissions a valid invite depends, so that it survives the
	// departure of its creator. already reports that the caller was that admin before.
	TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error)
	// RevokeInviteUsers withdraws an invite, revokes every user whom it has enrolled, and closes their connections. It spares
	// users who have been made admins. It also works for an invite that has expired or is withdrawn.
	RevokeInviteUsers(ctx context.Context, id string) (bus.Change, error)
}

var _ ReusableInvites = (*Live)(nil)

// describeReuse returns the settings of a reusable invite for the audit log.
func describeReuse(invite bus.NewInvite) string {
	reuse := invite.Reusable
	words := []string{fmt.Sprintf("reusable uses %d handles %.32s", reuse.MaxUses, reuse.Handles)}
	if reuse.ReclaimAfter != 0 {
		words = append(words, fmt.Sprintf("reclaim_after %ds", reuse.ReclaimAfter))
	}
	if reuse.ExpireAbsent != 0 {
		words = append(words, fmt.Sprintf("expire_absent %ds", reuse.ExpireAbsent))
	}
	return strings.Join(words, " ")
}

// TakeOverInvite makes the caller the admin on whose permissions a reusable invite depends, and audits that. The result
// already is true if the caller was that admin before.
func (l *Live) TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	_, err = l.Record(ctx, audit.InviteTakeOver, bus.AuditEntry{Detail: "invite " + id}, func() (bus.Change, error) {
		var err error
		info, already, err = l.Store.TakeOverInvite(ctx, id)
		return bus.Change{Revision: info.Revision, Already: already, Verified: true}, err
	})
	return info, already, err
}

// RenewInvite gives a reusable invite a new token and expiry, and audits the change: see change.Store.RenewInvite.
func (l *Live) RenewInvite(ctx context.Context, id string, renewal bus.InviteRenewal) (created bus.InviteCreated, err error) {
	detail := fmt.Sprintf("invite %s for %s", id, bus.BriefDuration(cmp.Or(renewal.TTL, bus.DefaultInviteTTL)))
	if renewal.MaxUses != 0 {
		detail += fmt.Sprintf(" uses %d", renewal.MaxUses)
	}

	_, err = l.Record(ctx, audit.InviteRenew, bus.AuditEntry{Detail: detail}, func() (bus.Change, error) {
		var err error
		created, err = l.Store.RenewInvite(ctx, id, renewal)
		return bus.Change{Revision: created.Revision, Verified: true}, err
	})
	return created, err
}

// RevokeInviteUsers withdraws a reusable invite and revokes its users. The audit log gets an outcome entry for each of
// them, so that the history of a host shows why it was revoked.
func (l *Live) RevokeInviteUsers(ctx context.Context, id string) (bus.Change, error) {
	return l.Record(ctx, audit.InviteWithdraw, bus.AuditEntry{Detail: "invite " + id + " with its users"}, func() (bus.Change, error) {
		res, revoked, err := l.Store.RevokeInviteUsers(ctx, id)
		result, err := l.toChange(res, err)

		// The revocations count as confirmed only if the whole change is.
		outcome := "unproven"
		state := l.View.State()
		if err == nil && result.Verified {
			outcome = "ok"
		}

		for _, k := range revoked {
			_, revision, _ := state.User(k)
			l.Config.Audit.RecordAsync(bus.AuditEntry{
				At: l.timestamp(), Kind: bus.AuditOutcome, Action: audit.UserRevoke, Actor: l.caller.Name, User: k.NKey(), From: l.caller.From,
				Request: l.caller.Request, Result: outcome, Revision: revision, Detail: "with invite " + id,
			})
		}
		return result, err
	})
}

// Enroll registers the caller as a host that joins with a reusable invite, as planned by change.Store.PlanEnrollment,
// and audits that. If the host takes over the username of an absent host, the audit entries have the new key as the
// actor and the old key as the user.
func (l *Live) Enroll(ctx context.Context, plan *change.EnrollmentPlan) (bus.Change, error) {
	inviteID, handle, replacedKey := plan.Describe()
	action := audit.InviteRedeem
	entry := bus.AuditEntry{User: l.caller.Name, Detail: fmt.Sprintf("invite %s handle %s", inviteID, handle)}

	if replacedKey != (bus.UserKey{}) {
		action = audit.InviteReclaim
		entry.User = replacedKey.NKey()
		entry.Detail += ", the key of the absent host is revoked"

		// For the audit entry, work out which login tokens stop working, by comparing the old host's access with the
		// same under the new key.
		state := l.View.State()
		former, _, _ := state.User(replacedKey)
		before := access.UserAccess(state, former)
		after := before
		after.User.SignPub = l.caller.Key
		entry.Detail = withEndedTokens(entry.Detail, impact.ConsequencesOf(before, after, state.Now).Ended.Tokens)
	}

	return l.Record(ctx, action, entry, func() (bus.Change, error) { return l.toChange(l.Store.Enroll(ctx, plan)) })
}

// ExpireAbsentHost expires the access of a host from change.Store.ExpiringHosts, which the caller has just found
// absent.
func (l *Live) ExpireAbsentHost(ctx context.Context, host access.UserRevision) (bus.Change, error) {
	entry := bus.AuditEntry{User: host.Key.NKey(), Detail: "absent for longer than invite " + host.Enrollment.Invite + " allows"}
	return l.Record(ctx, audit.UserExpire, entry, func() (bus.Change, error) { return l.toChange(l.Store.ExpireAbsentHost(ctx, host)) })
}
