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
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file creates, transfers and withdraws reusable invites. enroll.go redeems them.

// maxUnconfirmedRevokes bounds the acknowledgements that a withdrawal collects at one time.
const maxUnconfirmedRevokes = 1000

// reusableInviteInfo returns the public data of a reusable invite.
func reusableInviteInfo(state access.State, i access.ReusableInvite, revision uint64) bus.InviteInfo {
	info := bus.InviteInfo{
		ID: i.ID, Status: i.Status, Role: bus.Member, Rooms: append([]bus.InvitedRoom{}, i.Rooms...), ExpiresAt: i.ExpiresAt,
		Access: i.Access, Until: i.Until, CreatedAt: i.CreatedAt, CreatedBy: i.CreatedBy, Revision: revision,
		Reusable: &i.Reuse, Uses: access.InviteUses(state, i.ID), TakenOverFrom: i.TakenOverFrom,
		Accounts: i.Accounts, DefaultAccount: i.DefaultAccount,
	}
	if i.Status == bus.InviteOpen {
		info.Dead = invalidatedReason(state, i)
		if info.Dead == "" && hasOnlyArchivedRooms(state, i) {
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

// invalidatedReason returns why a reusable invite grants nothing any more, or "". It does not consider the invite's expiry,
// after which a host may still finish joining.
func invalidatedReason(state access.State, i access.ReusableInvite) string {
	switch {
	case i.Status != bus.InviteOpen:
		return "it is withdrawn"
	case i.Secret == "":
		return "it was restored from a backup, which has no invite tokens"
	}
	return AdminLostReason(state, i.CreatedBy, i.HeldSince)
}

// createReusableInvite implements CreateInvite for a valid request with r.Reusable set.
func (s *Store) createReusableInvite(ctx context.Context, r bus.NewInvite) (bus.InviteCreated, error) {
	token := newInviteToken()
	info, _, err := s.updateReusableInvite(ctx, token.id, func(state access.State, i *access.ReusableInvite) (bool, error) {
		if err := s.checkNewReusableInvite(state, r); err != nil {
			return false, err
		}
		now := access.GrantTimestamp(state, s.caller.Key, "")
		*i = access.ReusableInvite{
			V: 1, ID: token.id, Secret: token.hash(), Status: bus.InviteOpen, Reuse: *r.Reusable, Rooms: r.Rooms,
			ExpiresAt: timestampOf(state).Add(cmp.Or(r.TTL, bus.DefaultInviteTTL)), Access: int64(r.Access / time.Second),
			CreatedAt: now, CreatedBy: s.caller.Name, HeldSince: now, Accounts: r.Accounts, DefaultAccount: r.DefaultAccount,
		}
		if r.Until != nil {
			i.Until = truncateTime(r.Until)
			i.ExpiresAt = *earlier(&i.ExpiresAt, i.Until)
		}
		return true, i.Validate()
	})
	if err != nil {
		return bus.InviteCreated{}, err
	}
	return bus.InviteCreated{InviteInfo: info, Token: token.String()}, nil
}

func (s *Store) checkNewReusableInvite(state access.State, r bus.NewInvite) error {
	if err := requireLevel(state, stream.Level8, "reusable invites need"); err != nil {
		return err
	}
	if len(r.Accounts) > 0 {
		if err := checkGrantableAccounts(state, r.Accounts); err != nil {
			return err
		}
	}
	if state.LastUserSequence() == 0 { // Bootstrap requires that no record exists yet
		return bus.E(bus.Conflict, "this cluster has no admin yet").WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
	}
	if err := checkInvitedRooms(state, r.Rooms); err != nil {
		return err
	}
	for _, invited := range r.Rooms {
		if room, _, _ := state.Room(invited.Room); room.Encrypted {
			return bus.E(bus.Conflict,
				"room %s is encrypted, so a reusable invite can't give access to it: only its owners can add members",
				room.ID)
		}
	}
	// Each host's access is cut to that of the invite's admin when it joins, so only an explicit end can be too late.
	return access.MayDelegate(state, s.caller.Name, access.Delegation{Until: cmp.Or(r.Until, newUserExpiry(state, s.caller, bus.Member, nil))})
}

// earlier returns the earlier of two expiries. nil means never.
func earlier(a, b *time.Time) *time.Time {
	if a == nil || (b != nil && b.Before(*a)) {
		return b
	}
	return a
}

// updateReusableInvite applies edit to the record of a reusable invite, which is zero if there is none, and writes it. edit
// reports whether it changed the record.
//
// A change that is committed but not confirmed is no error here: every enrollment is a compare-and-set that fails after it.
func (s *Store) updateReusableInvite(
	ctx context.Context, id string, edit func(state access.State, i *access.ReusableInvite) (bool, error),
) (info bus.InviteInfo, already bool, err error) {
	if err := s.core.ensureCurrent(ctx); err != nil {
		return info, false, err
	}
	b := s.newBatch()
	defer b.end()
	changed, err := b.commitInvite(ctx, id, edit)
	if err != nil {
		return info, false, err
	}
	if _, err := b.confirm(ctx); err != nil && !errors.As(err, new(*Unproven)) {
		return info, false, err
	}
	state := s.State()
	i, revision, _ := access.InviteByID(state, id)
	return reusableInviteInfo(state, i, revision), !changed, nil
}

// commitInvite writes the record of a reusable invite as edit leaves it, and reports whether edit changed it.
//
// The condition covers only that record, because a withdrawal must not lose against the joins that it is meant to stop. A join
// that the leader accepted at the same moment may therefore be stored after it, but before any later barrier.
func (b *batch) commitInvite(
	ctx context.Context, id string, edit func(state access.State, i *access.ReusableInvite) (bool, error),
) (changed bool, err error) {
	err = b.commit(ctx, func() (plannedWrite, error) {
		state := b.State()
		key := access.InviteKey(id)
		i, revision, _ := access.InviteByID(state, id)
		err := state.Unreadable(key)
		if err == nil {
			changed, err = edit(state, &i)
		}
		return plannedWrite{key, i, writeCondition{revision: revision}}, err
	})
	return changed, err
}

func noReusableInviteError(id string) error {
	return bus.E(bus.NotFound, "no reusable invite %.40s", id).WithHint("unibusctl invite list")
}

// TakeOverInvite makes the caller the admin on whose rights a reusable invite rests, so that it survives the departure of its
// creator. An invite that is already invalidated stays so, because a thief of the creator's key may have made it.
func (s *Store) TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	return s.updateReusableInvite(ctx, id, func(state access.State, i *access.ReusableInvite) (bool, error) {
		if i.ID == "" {
			return false, noReusableInviteError(id)
		}
		reason := invalidatedReason(state, *i)
		if reason == "" && !state.Now.Before(i.ExpiresAt) {
			reason = "it has expired"
		}
		if reason != "" {
			return false, bus.E(bus.Conflict, "invite %s cannot be taken over: %s", id, reason).WithHint("unibusctl invite create --help")
		}
		if i.CreatedBy == s.caller.Name {
			return false, nil
		}
		if state.Level >= stream.Level10 {
			i.SeenBy = whoMayKnowToken(*i)
		}
		i.TakenOverFrom = i.CreatedBy
		i.CreatedBy = s.caller.Name
		i.HeldSince = access.GrantTimestamp(state, s.caller.Key, "")
		return true, access.MayDelegate(state, s.caller.Name, access.Delegation{Until: newUserExpiry(state, s.caller, bus.Member, nil)})
	})
}

// withdrawReusableInvite implements WithdrawInvite for a reusable invite. Its hosts keep their access.
func (s *Store) withdrawReusableInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	info, already, err = s.updateReusableInvite(ctx, id, func(_ access.State, i *access.ReusableInvite) (bool, error) {
		changed := i.Status != bus.InviteWithdrawn
		i.Status = bus.InviteWithdrawn
		return changed, nil
	})
	if err == nil { // no host joins after this call has returned: see commitInvite
		err = s.core.barrier(ctx)
		info.Uses = access.InviteUses(s.State(), id)
	}
	return info, already, err
}

// RevokeInviteUsers withdraws a reusable invite, revokes every user whom it has enrolled, and closes their connections. It
// spares users who have been made admins since, and names them in Result.What. revoked lists the keys that this call revoked,
// also if there is an error.
//
// It first withdraws the invite, so that no host can join any more. Then it writes the revokes, and confirms them together.
// After an interruption the same call continues, and the nodes do so by themselves.
func (s *Store) RevokeInviteUsers(ctx context.Context, id string) (res Result, revoked []bus.UserKey, err error) {
	if err := s.core.ensureCurrent(ctx); err != nil {
		return res, nil, err
	}
	b := s.newBatch()
	defer b.end()
	wasOpen := false
	_, err = b.commitInvite(ctx, id, func(state access.State, i *access.ReusableInvite) (bool, error) {
		if i.ID == "" {
			return false, noReusableInviteError(id)
		}
		wasOpen = i.Status == bus.InviteOpen
		i.Status = bus.InviteWithdrawn
		i.RevokingSince = timestampOf(state)
		return true, nil
	})
	if err != nil {
		return res, nil, err
	}
	if revoked, err = b.revokeEnrolledUsers(ctx, id); bus.CodeOf(err) == bus.Unavailable || errors.As(err, new(*Unproven)) {
		unfinished := bus.E(bus.Unavailable,
			"invite %s is withdrawn, but some of its users aren't revoked yet. The nodes will keep trying: %v",
			id, err)
		err = unfinished.WithHint("run the command again to confirm that they are all revoked")
	}
	if err != nil {
		return res, revoked, err
	}
	// A service acknowledges this record after all earlier ones, so it also confirms the revokes of an interrupted call.
	_, err = b.commitInvite(ctx, id, func(_ access.State, i *access.ReusableInvite) (bool, error) {
		i.RevokingSince = nil
		return true, nil
	})
	if err != nil {
		return res, revoked, err
	}
	res, err = b.confirm(ctx)
	var keys []bus.UserKey
	for u := range access.EnrolledUsers(s.State(), id) {
		keys = append(keys, u.Key)
	}
	res.Already = !wasOpen && len(revoked) == 0
	res.What = describeWithdrawal(s.State(), id, res.Already)
	res, err = b.closeStaleConnections(ctx, res, err, keys...)
	return res, revoked, err
}

// mustRevokeWithInvite reports whether withdrawing an invite with its users revokes u, one of them. An admin is spared:
// another admin has vouched for them, and they may be the last one.
func mustRevokeWithInvite(u bus.User) bool { return u.Status != bus.Revoked && u.Role != bus.Admin }

// revokeEnrolledUsers revokes the users of a withdrawn invite until none is left. It takes more than one round if hosts rotate
// their keys meanwhile.
func (b *batch) revokeEnrolledUsers(ctx context.Context, id string) (revoked []bus.UserKey, err error) {
	for before := -1; before != len(revoked); {
		before = len(revoked)
		if err := b.barrier(ctx); err != nil {
			return revoked, err
		}
		for listed := range access.EnrolledUsers(b.State(), id) {
			if !mustRevokeWithInvite(listed.User) {
				continue
			}
			changed := false
			err := b.commitUser(ctx, revokeQueue, func(state access.State) (*bus.User, error) {
				u, _, known := state.User(listed.Key)
				changed = known && mustRevokeWithInvite(u) && markRevoked(state, &u)
				if !changed {
					before = -1 // a rotation may have revoked it, in favour of a key that this round has not listed
					return nil, nil
				}
				return &u, nil
			})
			if err != nil {
				return revoked, err
			}
			if changed {
				revoked = append(revoked, listed.Key)
			}
			if len(b.unconfirmed) >= maxUnconfirmedRevokes {
				if _, err := b.confirm(ctx); err != nil {
					return revoked, err
				}
			}
		}
	}
	return revoked, nil
}

// describeWithdrawal returns Result.What of RevokeInviteUsers. It counts handles rather than keys.
func describeWithdrawal(state access.State, id string, already bool) string {
	var admins []string
	for u := range access.EnrolledUsers(state, id) {
		if u.Role == bus.Admin && u.Status != bus.Revoked && u.Becomes == "" {
			admins = append(admins, string(u.Handle))
		}
	}
	users := fmt.Sprintf("%d users", access.InviteUses(state, id)-len(admins))
	if users == "1 users" {
		users = "1 user"
	}
	what := fmt.Sprintf("withdrawn invite %s with %s", id, users)
	if slices.Sort(admins); len(admins) > 0 {
		what += "; not revoked, because they are admins now: " + strings.Join(admins, ", ")
	}
	if already {
		return "already_" + what
	}
	return what
}
