package change

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file creates, transfers and withdraws reusable invites. enroll.go redeems them.

// maxUnconfirmedRevokes limits the revocations whose acknowledgements a withdrawal collects at one time.
const maxUnconfirmedRevokes = 1000

// reusableInviteInfo returns the public data of a reusable invite. If the invite is open but can't be used, the Dead
// field has the reason.
func reusableInviteInfo(state access.State, invite access.ReusableInvite, revision uint64) bus.InviteInfo {
	info := bus.InviteInfo{
		ID: invite.ID, Status: invite.Status, Role: bus.Member, Rooms: append([]bus.InvitedRoom{}, invite.Rooms...), ExpiresAt: invite.ExpiresAt,
		Access: invite.Access, Until: invite.Until, CreatedAt: invite.CreatedAt, CreatedBy: invite.CreatedBy, Revision: revision,
		Reusable: &invite.Reuse, Uses: access.InviteUses(state, invite.ID), TakenOverFrom: invite.TakenOverFrom,
		Accounts: invite.Accounts, DefaultAccount: invite.DefaultAccount,
	}

	if invite.Status == bus.InviteOpen {
		info.Dead = invalidatedReason(state, invite)
		if info.Dead == "" && hasOnlyArchivedRooms(state, invite) {
			info.Dead = roomsArchivedReason
		}
	}
	return info
}

func reusableInviteInfos(state access.State) (out []bus.InviteInfo) {
	for i, revision := range access.ReusableInvites(state) {
		out = append(out, reusableInviteInfo(state, i, revision))
	}
	return out
}

// invalidatedReason returns why a reusable invite grants nothing any more, or "" if it is valid. It does not consider
// the invite's expiry, after which a host may still finish joining.
func invalidatedReason(state access.State, i access.ReusableInvite) string {
	switch {
	case i.Status != bus.InviteOpen:
		return "it is withdrawn"
	case i.Secret == "":
		return "it was restored from a backup, which has no invite tokens"
	}
	return AdminLostReason(state, i.CreatedBy, i.HeldSince) // its responsible admin must have been an admin without interruption
}

// createReusableInvite implements CreateInvite for a valid request with req.Reusable set.
func (s *Store) createReusableInvite(ctx context.Context, req bus.NewInvite) (bus.InviteCreated, error) {
	token := newInviteToken()
	info, _, err := s.updateReusableInvite(ctx, token.id, func(state access.State, invite *access.ReusableInvite) (bool, error) {
		if err := s.checkNewReusableInvite(state, req); err != nil {
			return false, err
		}

		now := access.GrantTimestamp(state, s.caller.Key, "")
		*invite = access.ReusableInvite{
			V: 1, ID: token.id, Secret: token.hash(), Status: bus.InviteOpen, Reuse: *req.Reusable, Rooms: req.Rooms,
			ExpiresAt: timestampOf(state).Add(cmp.Or(req.TTL, bus.DefaultInviteTTL)), Access: int64(req.Access / time.Second),
			CreatedAt: now, CreatedBy: s.caller.Name, HeldSince: now, Accounts: req.Accounts, DefaultAccount: req.DefaultAccount,
		}
		if req.Until != nil {
			invite.Until = truncateTime(req.Until)
			invite.ExpiresAt = *earlier(&invite.ExpiresAt, invite.Until) // the invite never outlasts the access that it gives
		}
		return true, invite.Validate()
	})
	if err != nil {
		return bus.InviteCreated{}, err
	}
	return bus.InviteCreated{InviteInfo: info, Token: token.String()}, nil
}

// checkNewReusableInvite returns an error if the caller can't create the requested reusable invite, with which many
// hosts (machine users) can register themselves. The possible causes are that the cluster has no admin yet, that one
// of the accounts or rooms can't be granted, or that it gives access for longer than the caller may.
func (s *Store) checkNewReusableInvite(state access.State, req bus.NewInvite) error {
	if err := checkGrantableAccounts(req.Accounts); err != nil {
		return err
	}

	// Bootstrap creates the first admin only while there are no users at all. A host that registered first would make
	// that impossible.
	if state.LastUserSequence() == 0 {
		return bus.E(bus.Conflict, "this cluster has no admin yet").WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
	}

	if err := checkInvitedRooms(state, req.Rooms); err != nil {
		return err
	}
	for _, invited := range req.Rooms {
		if room, _, _ := state.Room(invited.Room); room.Encrypted {
			return bus.E(bus.Conflict,
				"room %s is encrypted, so a reusable invite can't give access to it: only its owners can add members",
				room.ID)
		}
	}
	// The hosts must not outlast the caller. If the invite has an explicit end (req.Until), check that. Otherwise the
	// hosts will inherit the caller's own expiry, so pass that: the time is then acceptable, and MayDelegate still
	// checks that the caller is an admin.
	return access.MayDelegate(state, s.caller.Name,
		access.Delegation{Until: cmp.Or(req.Until, newUserExpiry(state, s.caller, bus.Member, nil))})
}

// earlier returns the earlier of two expiries. nil means never.
func earlier(a, b *time.Time) *time.Time {
	if a == nil || (b != nil && b.Before(*a)) {
		return b
	}
	return a
}

// updateReusableInvite applies edit to the record of a reusable invite, which is zero if there is none, and writes it.
// edit reports whether it changed the record. The results are the invite's public data, and whether it was already in
// that state.
func (s *Store) updateReusableInvite(
	ctx context.Context, id string, edit func(state access.State, i *access.ReusableInvite) (bool, error),
) (info bus.InviteInfo, already bool, err error) {
	if err := s.core.ensureCurrent(ctx); err != nil {
		return info, false, err
	}

	writes := s.newBatch()
	defer writes.end()
	changed, err := writes.commitInvite(ctx, id, edit)
	if err != nil {
		return info, false, err
	}

	// A change that is stored but not yet confirmed by all services (Unproven) is no error here. A service with the old
	// record can't enroll a host, because every enrollment is a compare-and-set that fails after this write.
	if _, err := writes.confirm(ctx); err != nil && !errors.As(err, new(*Unproven)) {
		return info, false, err
	}

	state := s.State()
	invite, revision, _ := access.InviteByID(state, id)
	return reusableInviteInfo(state, invite, revision), !changed, nil
}

// commitInvite applies edit to the record of a reusable invite and writes it. It reports whether edit changed the
// record.
//
// The compare-and-set covers only the invite's record, because a withdrawal must not lose against the joins that it is
// meant to stop. A join that the stream leader accepted at the same moment may therefore be stored after this write,
// but before any later barrier (a marker that is written to the stream and read back).
func (b *batch) commitInvite(
	ctx context.Context, id string, edit func(state access.State, i *access.ReusableInvite) (bool, error),
) (changed bool, err error) {
	err = b.commit(ctx, func() (plannedWrite, error) {
		state := b.State()
		key := access.InviteKey(id)
		if err := state.Unreadable(key); err != nil { // don't overwrite a stored record that can't be decoded
			return plannedWrite{}, err
		}

		invite, revision, _ := access.InviteByID(state, id)
		var err error
		changed, err = edit(state, &invite)
		return plannedWrite{key, invite, writeCondition{revision: revision}}, err
	})
	return changed, err
}

func noReusableInviteError(id string) error {
	return bus.E(bus.NotFound, "no reusable invite %.40s", id).WithHint("unibusctl invite list")
}

// TakeOverInvite makes the caller the admin on whose permissions a reusable invite depends, so that it survives the
// departure of its creator. An invite that is already invalidated stays so, because a thief of the creator's key may
// have made it. already reports that the caller was that admin before.
func (s *Store) TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	return s.updateReusableInvite(ctx, id, func(state access.State, invite *access.ReusableInvite) (bool, error) {
		if invite.ID == "" {
			return false, noReusableInviteError(id)
		}

		reason := invalidatedReason(state, *invite)
		if reason == "" && !state.Now.Before(invite.ExpiresAt) {
			reason = "it has expired"
		}
		if reason != "" {
			return false, bus.E(bus.Conflict, "invite %s cannot be taken over: %s", id, reason).WithHint("unibusctl invite create --help")
		}
		if invite.CreatedBy == s.caller.Name {
			return false, nil
		}

		// The token stays the same, so remember who may know it before CreatedBy is overwritten.
		invite.SeenBy = whoMayKnowToken(*invite)
		invite.TakenOverFrom = invite.CreatedBy
		invite.CreatedBy = s.caller.Name
		invite.HeldSince = access.GrantTimestamp(state, s.caller.Key, "") // the new admin must stay an admin from now on
		return true, access.MayDelegate(state, s.caller.Name, access.Delegation{Until: newUserExpiry(state, s.caller, bus.Member, nil)})
	})
}

// withdrawReusableInvite implements WithdrawInvite for a reusable invite. Its hosts keep their access.
func (s *Store) withdrawReusableInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	info, already, err = s.updateReusableInvite(ctx, id, func(_ access.State, invite *access.ReusableInvite) (bool, error) {
		changed := invite.Status != bus.InviteWithdrawn
		invite.Status = bus.InviteWithdrawn
		return changed, nil
	})
	if err != nil {
		return info, already, err
	}

	// A join may still be in flight. The barrier keeps it from being stored after this call returns: see commitInvite.
	err = s.core.barrier(ctx)
	info.Uses = access.InviteUses(s.State(), id)
	return info, already, err
}

// RevokeInviteUsers withdraws a reusable invite, revokes every user whom it has enrolled, and closes their connections.
// It spares users who have been made admins since, and lists them in Result.What. revoked lists the keys that this call
// revoked, even if there is an error.
//
// After an interruption, repeating the call continues the work, and the nodes also do so automatically.
func (s *Store) RevokeInviteUsers(ctx context.Context, id string) (res Result, revoked []bus.UserKey, err error) {
	if err := s.core.ensureCurrent(ctx); err != nil {
		return res, nil, err
	}

	writes := s.newBatch()
	defer writes.end()

	// First withdraw the invite, so that no more hosts can join. RevokingSince marks the revocations as unfinished.
	wasOpen := false
	_, err = writes.commitInvite(ctx, id, func(state access.State, invite *access.ReusableInvite) (bool, error) {
		if invite.ID == "" {
			return false, noReusableInviteError(id)
		}
		wasOpen = invite.Status == bus.InviteOpen
		invite.Status = bus.InviteWithdrawn
		invite.RevokingSince = timestampOf(state)
		return true, nil
	})
	if err != nil {
		return res, nil, err
	}

	// Write the revocations. They are confirmed together below.
	revoked, err = writes.revokeEnrolledUsers(ctx, id)
	if _, isUnproven := errors.AsType[*Unproven](err); isUnproven || bus.CodeOf(err) == bus.Unavailable {
		return res, revoked, bus.E(bus.Unavailable,
			"invite %s is withdrawn, but some of its users aren't revoked yet. The nodes will keep trying: %v", id, err).
			WithHint("run the command again to confirm that they are all revoked")
	}
	if err != nil {
		return res, revoked, err
	}

	// Mark the revocations as finished. A service acknowledges this record after all earlier ones, so it also confirms
	// the revocations of an interrupted call.
	_, err = writes.commitInvite(ctx, id, func(_ access.State, invite *access.ReusableInvite) (bool, error) {
		invite.RevokingSince = nil
		return true, nil
	})
	if err != nil {
		return res, revoked, err
	}

	// Wait for the confirmation, and then close the connections of all the invite's users, including those that an
	// interrupted call has revoked.
	res, err = writes.confirm(ctx)
	var keys []bus.UserKey
	for u := range access.EnrolledUsers(s.State(), id) {
		keys = append(keys, u.Key)
	}

	res.Already = !wasOpen && len(revoked) == 0
	res.What = describeWithdrawal(s.State(), id, res.Already)
	res, err = writes.closeStaleConnections(ctx, res, err, keys...)
	return res, revoked, err
}

// mustRevokeWithInvite reports whether withdrawing an invite with its users revokes u, one of them. An admin is spared:
// another admin has vouched for them, and they may be the last one.
func mustRevokeWithInvite(u record.User) bool { return u.Status != bus.Revoked && u.Role != bus.Admin }

// revokeEnrolledUsers revokes every user who joined with the withdrawn invite id, except admins. It returns the keys
// that it revoked.
//
// A user can dodge one pass by getting a new key while it runs. So passes are repeated until one finds nobody to
// revoke.
func (b *batch) revokeEnrolledUsers(ctx context.Context, id string) (revoked []bus.UserKey, err error) {
	for {
		if err := b.barrier(ctx); err != nil { // catch up with all stored records
			return revoked, err
		}

		foundAny := false
		for listed := range access.EnrolledUsers(b.State(), id) {
			if !mustRevokeWithInvite(listed.User) {
				continue
			}

			// Another pass is needed even if this user isn't revoked after all. Somebody has then changed the record since
			// it was listed. That may have been a key rotation, whose new key isn't in this pass's list.
			foundAny = true
			didRevoke, err := b.revokeEnrolledUser(ctx, listed.Key)
			if err != nil {
				return revoked, err
			}
			if didRevoke {
				revoked = append(revoked, listed.Key)
			}

			// Don't let too many revocations pile up before the services have confirmed them.
			if len(b.unconfirmed) >= maxUnconfirmedRevokes {
				if _, err := b.confirm(ctx); err != nil {
					return revoked, err
				}
			}
		}
		if !foundAny {
			return revoked, nil
		}
	}
}

// revokeEnrolledUser revokes a user of a withdrawn invite, unless their latest record no longer calls for that.
func (b *batch) revokeEnrolledUser(ctx context.Context, key bus.UserKey) (didRevoke bool, err error) {
	err = b.commitUser(ctx, revocationWriteQueue, func(state access.State) (*record.User, error) {
		didRevoke = false // this callback runs again after a lost compare-and-set
		if u, _, known := state.User(key); known && mustRevokeWithInvite(u) {
			didRevoke = markRevoked(state, &u)
			if didRevoke {
				return &u, nil
			}
		}
		return nil, nil // write nothing
	})
	return didRevoke, err
}

// describeWithdrawal returns the summary (Result.What) for withdrawing invite id and revoking its users. It counts
// usernames rather than keys, and lists the admins who were spared. already says that nothing changed.
func describeWithdrawal(state access.State, id string, already bool) string {
	var admins []string
	for u := range access.EnrolledUsers(state, id) {
		// Skip the new key of an unfinished rotation, which has Becomes set.
		if u.Role == bus.Admin && u.Status != bus.Revoked && u.Becomes == "" {
			admins = append(admins, string(u.Handle))
		}
	}

	what := fmt.Sprintf("invite %s with %s", id, countOf(access.InviteUses(state, id)-len(admins), "user"))
	if len(admins) > 0 {
		slices.Sort(admins)
		what += "; not revoked, because they are admins now: " + strings.Join(admins, ", ")
	}
	if already {
		return "already_withdrawn " + what
	}
	return "withdrew " + what
}

// countOf returns n with the singular or plural of noun, as in "1 user" or "2 users".
func countOf(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
