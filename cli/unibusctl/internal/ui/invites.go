package ui

import (
	"cmp"
	"context"
	"time"

	"unibus.internal/bus"
)

// createInvite creates an invite that works once, like "unibusctl invite create". It returns the command that the new
// user runs, which the browser receives only in this response.
func createInvite(ctx context.Context, s *server, in actionRequest) (any, error) {
	request, err := in.newInvite()
	if err != nil {
		return nil, err
	}

	defer s.accessChanged.notify()
	invite, err := s.API.CreateInvite(ctx, request)
	if err != nil {
		return nil, err
	}
	joinCommand, err := s.JoinCommand(ctx, invite.Token)
	return map[string]any{"line": joinCommand, "until": invite.ExpiresAt}, err
}

// newInvite returns the invite that the request describes. Unlike the command, it has no default permissions.
func (r actionRequest) newInvite() (bus.NewInvite, error) {
	invite := bus.NewInvite{
		Role: bus.Role(r.Role), Handle: r.Handle, Rooms: r.Rooms, DefaultAccount: r.DefaultAccount,
		TTL: time.Duration(r.ValidHours) * time.Hour, Access: time.Duration(r.Hours) * time.Hour, Until: r.Until,
	}
	if len(r.Accounts) == 0 {
		return invite, nil
	}

	permissions, err := r.Permissions.parse()
	if err != nil {
		return invite, err
	}
	for _, account := range r.Accounts {
		invite.Accounts = append(invite.Accounts, bus.AccountAccess{Account: account, AccountRights: permissions})
	}
	return invite, nil
}

// inviteeName returns the username that an invite is for, the pattern of a reusable invite, or else "any name".
func inviteeName(invite bus.InviteInfo) string {
	if invite.Reusable != nil {
		return invite.Reusable.Handles
	}
	return cmp.Or(string(invite.Handle), "any name")
}
