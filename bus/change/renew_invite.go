package change

import (
	"cmp"
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// RenewInvite gives a reusable invite a new token and a new expiry, and makes the caller its admin. The old token stops
// working. The invite keeps its ID, and so its hosts, which no other invite can rebuild. An invite that has ended, in
// whatever way, can be renewed too: the caller decides anew, as for a new invite, and nobody else has the new token.
func (s *Store) RenewInvite(ctx context.Context, id string, r bus.InviteRenewal) (bus.InviteCreated, error) {
	token := newInviteToken()
	token.id = id
	info, _, err := s.updateReusableInvite(ctx, id, func(state access.State, i *access.ReusableInvite) (bool, error) {
		if i.ID == "" {
			return false, noReusableInviteError(id)
		}
		i.Reuse.MaxUses = cmp.Or(r.MaxUses, i.Reuse.MaxUses)
		if err := s.checkRenewal(state, *i, r); err != nil {
			return false, err
		}
		if i.CreatedBy != s.caller.Name {
			i.TakenOverFrom = i.CreatedBy
		}
		i.CreatedBy = s.caller.Name
		i.HeldSince = access.GrantTimestamp(state, s.caller.Key, "")
		i.Status = bus.InviteOpen
		i.Secret = token.hash()
		if state.Level >= stream.Level10 {
			i.SeenBy = []string{s.caller.Name}
		}
		i.ExpiresAt = *earlier(new(timestampOf(state).Add(cmp.Or(r.TTL, bus.DefaultInviteTTL))), i.Until)
		return true, nil
	})
	if err == nil { // the barrier keeps anybody from joining with the old token after this call: see commitInvite
		err = s.core.barrier(ctx)
	}
	if err != nil {
		return bus.InviteCreated{}, err
	}
	return bus.InviteCreated{InviteInfo: info, Token: token.String()}, nil
}

func (s *Store) checkRenewal(state access.State, i access.ReusableInvite, r bus.InviteRenewal) error {
	if err := (bus.NewInvite{Role: bus.Member, TTL: r.TTL, Reusable: &i.Reuse}).Validate(); err != nil {
		return err
	}
	refusal := func(reason string) *bus.Error {
		return bus.E(bus.Conflict, "invite %s cannot be renewed: %s", i.ID, reason).WithHint("unibusctl invite create --help")
	}
	switch {
	case i.RevokingSince != nil:
		return refusal("its users are being revoked").WithHint("unibusctl invite withdraw %s --revoke-users", i.ID)
	case hasOnlyArchivedRooms(state, i):
		return refusal(roomsArchivedReason)
	case hasPassed(i.Until, state.Now):
		return refusal("the access that it gives has ended")
	}
	return access.MayDelegate(state, s.caller.Name, access.Delegation{Until: cmp.Or(i.Until, newUserExpiry(state, s.caller, bus.Member, nil))})
}
