package ui

import (
	"cmp"
	"context"
	"time"

	"unibus.internal/bus"
)

// inviteRequest describes an invite for one user, or a reusable one for a fleet of hosts.
type inviteRequest struct {
	Handle         bus.Handle        `json:"handle"`
	Role           bus.Role          `json:"role"`
	Rooms          []bus.InvitedRoom `json:"rooms"`
	Accounts       []bus.AppAccount  `json:"accounts"`    // that the invite grants
	Permissions    *permissionsForm  `json:"permissions"` // in each of the accounts
	DefaultAccount bus.AppAccount    `json:"default_account"`
	ValidHours     int               `json:"valid_for"` // how long the invite can be used
	Reusable       *bus.InviteReuse  `json:"reusable"`  // nil: the invite works once
	expiryForm
}

// createInvite creates an invite, like "unibusctl invite create". It returns the command that the new user or each host
// runs, which the browser receives only in this response.
func createInvite(ctx context.Context, s *server, in inviteRequest) (any, error) {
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
	if in.Reusable != nil {
		joinCommand += " --retry 10m" // as in unibusctl invite create, because hosts may boot while nodes are down
	}
	return map[string]any{"line": joinCommand, "until": invite.ExpiresAt, "access_until": invite.Until}, err
}

// newInvite returns the invite that the request describes. Unlike the command, it has no default permissions.
func (r inviteRequest) newInvite() (bus.NewInvite, error) {
	invite := bus.NewInvite{
		Role: r.Role, Handle: r.Handle, Rooms: r.Rooms, DefaultAccount: r.DefaultAccount, Reusable: r.Reusable,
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

// describeOpenInvites returns a row for each of the invites that is open, with the name of its creator.
func (s *server) describeOpenInvites(ctx context.Context, invites []bus.InviteInfo) ([]inviteRow, error) {
	rows := []inviteRow{}
	var creators []string
	for _, invite := range invites {
		if isInviteOpen(invite, s.now()) {
			rows = append(rows, describeInvite(invite, s.now()))
			creators = append(creators, invite.CreatedBy)
		}
	}

	names, err := s.nameActors(ctx, creators...)
	for i := range rows {
		rows[i].Creator = names[rows[i].CreatedBy]
	}
	return rows, err
}
