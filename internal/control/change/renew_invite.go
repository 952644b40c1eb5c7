package change

import (
	"cmp"
	"context"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// RenewInvite gives a reusable invite a new token and a new expiry, and makes the caller its responsible admin. The old
// token stops working. The invite keeps its ID, and so its enrolled hosts, which can't be rebuilt with any other
// invite.
//
// An invite that has expired, was withdrawn or has lost its admin can be renewed too, because the caller makes a fresh
// decision and nobody else has the new token. Renewal is rejected if the invite's users are being revoked, if it has
// nothing left to give, or if it gives more than the caller may.
func (s *Store) RenewInvite(ctx context.Context, id string, renewal bus.InviteRenewal) (bus.InviteCreated, error) {
	token := newInviteToken()
	token.id = id

	// The callback edits the invite's record, which is zero if there is none, and returns whether it has changed it.
	info, _, err := s.updateReusableInvite(ctx, id, func(state access.State, invite *access.ReusableInvite) (bool, error) {
		if invite.ID == "" {
			return false, noReusableInviteError(id)
		}

		invite.Reuse.MaxUses = cmp.Or(renewal.MaxUses, invite.Reuse.MaxUses)
		if err := s.checkRenewal(state, *invite, renewal); err != nil {
			return false, err
		}

		// An invite works only while the user in CreatedBy has been an admin ever since the time in HeldSince. Make
		// that the caller, starting now.
		if invite.CreatedBy != s.caller.Name {
			invite.TakenOverFrom = invite.CreatedBy
		}
		invite.CreatedBy = s.caller.Name
		invite.HeldSince = access.GrantTimestamp(state, s.caller.Key, "" /* no room */) // the current time, adjusted for differing clocks

		invite.Status = bus.InviteOpen
		invite.Secret = token.hash()
		invite.SeenBy = []string{s.caller.Name} // the admins who may know the token

		// The token expires after the requested TTL, or when the access that it gives ends (Until) if that is sooner.
		invite.ExpiresAt = *earlier(new(timestampOf(state).Add(cmp.Or(renewal.TTL, bus.DefaultInviteTTL))), invite.Until)
		return true, nil
	})
	if err != nil {
		return bus.InviteCreated{}, err
	}

	// A join with the old token may have been accepted at the same moment, and not be stored yet. Flush it out by
	// writing a marker (barrier) to the stream and waiting to read it back. No such join can then appear after this
	// call returns.
	if err := s.core.barrier(ctx); err != nil {
		return bus.InviteCreated{}, err
	}
	return bus.InviteCreated{InviteInfo: info, Token: token.String()}, nil
}

// checkRenewal returns an error if the renewal's settings are invalid, if the reusable invite can no longer be renewed,
// or if it gives access for longer than the caller may.
func (s *Store) checkRenewal(state access.State, invite access.ReusableInvite, renewal bus.InviteRenewal) error {
	// Check the new lifetime and the reuse settings by validating them as if they were a new invite.
	if err := (bus.NewInvite{Role: bus.Member, TTL: renewal.TTL, Reusable: &invite.Reuse}).Validate(); err != nil {
		return err
	}

	rejection := func(reason string) *bus.Error {
		return bus.E(bus.Conflict, "invite %s cannot be renewed: %s", invite.ID, reason).WithHint("unibusctl invite create --help")
	}
	switch {
	case invite.RevokingSince != nil:
		return rejection("its users are being revoked").WithHint("unibusctl invite withdraw %s --revoke-users", invite.ID)
	case hasOnlyArchivedRooms(state, invite):
		return rejection(roomsArchivedReason)
	case hasPassed(invite.Until, state.Now):
		return rejection("the access that it gives has ended")
	}

	// The caller must be allowed to grant access for as long as the invite gives it. If the invite sets no end, its
	// hosts get the caller's own expiry, if any.
	return access.MayDelegate(state, s.caller.Name,
		access.Delegation{Until: cmp.Or(invite.Until, newUserExpiry(state, s.caller, bus.Member, nil))})
}
