package admin

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
)

// ReusableInvites has the operations that only reusable invites have. [Admin] creates, lists and withdraws them. [Live] and
// client.Client implement it.
type ReusableInvites interface {
	// TakeOverInvite makes the caller the admin on whose rights a valid invite rests, so that it survives the departure of
	// its creator. already reports that the caller was that admin before.
	TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error)
	// RevokeInviteUsers withdraws an invite, revokes every user whom it has enrolled, and closes their connections. It spares
	// users who have been made admins. It also works for an invite that has expired or is withdrawn.
	RevokeInviteUsers(ctx context.Context, id string) (bus.Change, error)
}

var _ ReusableInvites = (*Live)(nil)

// The actions that concern reusable invites.
const (
	InviteRedeem   = "invite.redeem" // also of an invite that works once
	InviteReclaim  = "invite.reclaim"
	InviteTakeOver = "invite.take_over"
	InviteRenew    = "invite.renew"
	UserExpire     = "user.expire" // automatic, after the absence that an invite sets
)

// describeReuse returns the settings of a reusable invite for the audit log.
func describeReuse(i bus.NewInvite) string {
	r := i.Reusable
	words := []string{fmt.Sprintf("reusable uses %d handles %.32s", r.MaxUses, r.Handles)}
	if r.ReclaimAfter != 0 {
		words = append(words, fmt.Sprintf("reclaim_after %ds", r.ReclaimAfter))
	}
	if r.ExpireAbsent != 0 {
		words = append(words, fmt.Sprintf("expire_absent %ds", r.ExpireAbsent))
	}
	return strings.Join(words, " ")
}

// TakeOverInvite makes the caller the admin on whose rights a reusable invite rests.
func (l *Live) TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	_, err = l.Record(ctx, InviteTakeOver, bus.AuditEntry{Detail: "invite " + id}, func() (bus.Change, error) {
		var err error
		info, already, err = l.Store.TakeOverInvite(ctx, id)
		return bus.Change{Revision: info.Revision, Already: already, Verified: true}, err
	})
	return info, already, err
}

// RenewInvite gives a reusable invite a new token: see change.Store.RenewInvite.
func (l *Live) RenewInvite(ctx context.Context, id string, r bus.InviteRenewal) (made bus.InviteCreated, err error) {
	detail := fmt.Sprintf("invite %s for %s", id, bus.BriefDuration(cmp.Or(r.TTL, bus.DefaultInviteTTL)))
	if r.MaxUses != 0 {
		detail += fmt.Sprintf(" uses %d", r.MaxUses)
	}
	_, err = l.Record(ctx, InviteRenew, bus.AuditEntry{Detail: detail}, func() (bus.Change, error) {
		var err error
		made, err = l.Store.RenewInvite(ctx, id, r)
		return bus.Change{Revision: made.Revision, Verified: true}, err
	})
	return made, err
}

// RevokeInviteUsers withdraws a reusable invite and revokes its users. The audit log gets an outcome for each of them, so that
// the history of a host shows why it ended.
func (l *Live) RevokeInviteUsers(ctx context.Context, id string) (bus.Change, error) {
	return l.Record(ctx, InviteWithdraw, bus.AuditEntry{Detail: "invite " + id + " with its users"}, func() (bus.Change, error) {
		res, revoked, err := l.Store.RevokeInviteUsers(ctx, id)
		c, err := l.toChange(res, err)
		result := "unproven"
		state := l.View.State()
		if err == nil && c.Verified {
			result = "ok"
		}
		for _, k := range revoked {
			_, revision, _ := state.User(k)
			l.Config.Audit.RecordAsync(bus.AuditEntry{
				At: l.timestamp(), Kind: bus.AuditOutcome, Action: UserRevoke, Actor: l.caller.Name, User: k.NKey(), From: l.caller.From,
				Request: l.caller.Request, Result: result, Revision: revision, Detail: "with invite " + id,
			})
		}
		return c, err
	})
}

// Enroll registers the caller as a host, as planned by change.Store.PlanEnrollment. If the host reclaims a handle, the audit
// entries have the new key as the actor and the old key as the user.
func (l *Live) Enroll(ctx context.Context, p *change.EnrollmentPlan) (bus.Change, error) {
	invite, handle, replaces := p.Describe()
	action := InviteRedeem
	entry := bus.AuditEntry{User: l.caller.Name, Detail: fmt.Sprintf("invite %s handle %s", invite, handle)}
	if replaces != (bus.UserKey{}) {
		action = InviteReclaim
		entry.User = replaces.NKey()
		entry.Detail += ", the key of the absent host is revoked"
		state := l.View.State()
		former, _, _ := state.User(replaces)
		before := access.UserAccess(state, former)
		after := before
		after.User.SignPub = l.caller.Key
		entry.Detail = withEndedTokens(entry.Detail, bus.ConsequencesOf(before, after, state.Now).Ended.Tokens)
	}
	return l.Record(ctx, action, entry, func() (bus.Change, error) { return l.toChange(l.Store.Enroll(ctx, p)) })
}

// ExpireAbsentHost ends the access of one of change.Store.ExpiringHosts, which the caller has just found absent.
func (l *Live) ExpireAbsentHost(ctx context.Context, host access.UserRevision) (bus.Change, error) {
	entry := bus.AuditEntry{User: host.Key.NKey(), Detail: "absent for longer than invite " + host.Enrollment.Invite + " allows"}
	return l.Record(ctx, UserExpire, entry, func() (bus.Change, error) { return l.toChange(l.Store.ExpireAbsentHost(ctx, host)) })
}
